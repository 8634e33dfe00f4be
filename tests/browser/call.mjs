// The form for calls and queries.

import assert from "node:assert/strict";

import { close } from "./actions.mjs";
import { go, tab, test } from "./host.mjs";

export function call(world) {
  test("a call or a query shows its reply as text, its failure, or why it waits", async () => {
    const { host } = world;
    const page = await tab(world.browser, host);
    const answer = page.getByRole("region", { name: "Answer" });
    const submit = async (name, command, id) => {
      if (id) await page.getByLabel("Message id").fill(id);
      await page.getByLabel("Body").fill(JSON.stringify(command));
      await page.getByRole("button", { name, exact: true }).click();
    };
    const reply = (body) => ({ steps: [{ op: "reply", event_type: "Result", body }] });
    await go(page, host, "call?entity=jobs&endpoint=jobs&type=Conformance&session=form");

    await submit("Call", { end: { as: "failed", kind: "sold-out", text: "<b>no tea</b>" } }, "form-1");
    assert.equal(await answer.getByLabel("Failure").textContent(), "<b>no tea</b>");
    await submit("Call", reply("<img src=x>"), "form/2");
    await answer.getByText("parked", { exact: true }).waitFor();
    assert.equal(host.sprag("skip", "form-1", "--reason", "test").code, 0);
    await host.outcome("form/2", "completed", "jobs");
    await answer.getByRole("button", { name: "Keep waiting" }).click();
    assert.equal(await answer.getByLabel("Reply").textContent(), "<img src=x>");
    assert.equal(await answer.getByRole("link").getAttribute("href"), "#/events/form%2F2?endpoint=jobs");

    await submit("Call", reply("another body"), "form/2");
    await page.getByText("That request had another body, and yours was ignored.").waitFor();

    await page.getByLabel("Mode").selectOption("query");
    await submit("Query", reply("read"));
    await answer.getByText("read", { exact: true }).waitFor();
    await submit("Query", { steps: [{ op: "state-set", key: "form", value: "1" }] });
    await answer.getByText("read-only", { exact: true }).waitFor();
    await close(page);
  });
}
