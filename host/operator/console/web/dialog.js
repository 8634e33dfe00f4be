// Questions before something is changed, and short notes about what came of it.

import { button, h, problem } from "./dom.js";

const CONFLICT = "SPR0203";

function field(spec, id) {
  const attributes = { id, name: spec.name, required: spec.required, maxlength: spec.max, placeholder: spec.placeholder, spellcheck: "false", autocomplete: "off" };
  if (spec.type === "text-area") return h("textarea", { ...attributes, rows: spec.rows ?? 10, value: spec.value ?? "" });
  if (spec.type === "choice") {
    return h("select", attributes, spec.choices.map((choice) => h("option", { value: choice, selected: choice === spec.value }, choice)));
  }
  if (spec.type === "file") return h("input", { ...attributes, type: "file", accept: ".json,application/json" });
  return h("input", { ...attributes, type: "text", value: spec.value ?? "" });
}

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [type] `text-area`, `choice` or `file`. By default, one line of text.
 * @property {string} [value]
 * @property {string[]} [choices]
 * @property {boolean} [required]
 * @property {number} [max]
 * @property {number} [rows]
 * @property {string} [placeholder]
 * @property {string | null} [hint]
 */
/** @typedef {Record<string, string>} Values */

/**
 * Asks, then calls `run`, and stays open while that fails. Resolves with its result, or with undefined if the operator
 * closes the dialog. A request cannot be taken back, so the dialog cannot be closed while `run` is under way.
 * @param {{ title: string, about?: unknown, fields?: Field[], verb: string, danger?: boolean,
 *   run: (values: Values) => Promise<any> }} question
 * @returns {Promise<any>}
 */
export function ask({ title, about, fields = [], verb, danger = false, run }) {
  return new Promise((resolve) => {
    let isSending = false;
    const leave = button("Close", () => dialog.close());
    const setSending = (value) => {
      isSending = go.disabled = value;
      leave.hidden = value;
      value ? go.setAttribute("aria-busy", "true") : go.removeAttribute("aria-busy");
    };
    const note = h("div", { class: "note", "aria-live": "assertive" });
    const go = h("button", { type: "submit", class: danger ? "danger" : "primary" }, verb);
    const inputs = fields.map((spec, n) => [spec, field(spec, `field-${n}`)]);
    const form = h("form", {
      novalidate: true,
      onsubmit: async (event) => {
        event.preventDefault();
        const missing = inputs.find(([spec, input]) => spec.required && !input.value.trim());
        if (missing) {
          note.replaceChildren(problem({ title: "Missing value", message: `${missing[0].label} is required${missing[0].name === "reason" ? " for the audit log" : ""}.` }));
          missing[1].focus();
          return;
        }
        setSending(true);
        note.replaceChildren();
        try {
          const values = Object.fromEntries(inputs.map(([spec, input]) => [spec.name, spec.type === "file" ? input.files[0] : input.value]));
          resolve(await run(values));
          dialog.close();
        } catch (error) {
          if (error.code === CONFLICT) error.title = "Conflict: your action had no effect";
          if (dialog.open) note.replaceChildren(problem(error));
          else {
            notify("bad", h("p", { class: "what" }, `${verb}: ${error.title ?? "Request failed"}`), error.message);
            resolve(undefined);
          }
        }
        setSending(false);
        if (dialog.open) go.focus();
      },
    },
    h("h2", { id: "dialog-title" }, title),
    about && h("div", { class: "about" }, about),
    inputs.map(([spec, input]) => h("div", { class: "field" }, h("label", { for: input.id }, spec.label), input, spec.hint && h("p", { class: "hint" }, spec.hint))),
    note,
    h("div", { class: "buttons" }, leave, go));
    const dialog = h("dialog", {
      "aria-labelledby": "dialog-title",
      oncancel: (event) => isSending && event.preventDefault(),
      // Navigation, or a second Escape, closes it anyway. The result is then still reported.
      onclose: () => {
        dialog.remove();
        if (!isSending) resolve(undefined);
      },
    }, form);
    document.body.append(dialog);
    dialog.showModal();
    (inputs[0]?.[1] ?? go).focus();
  });
}

export const REASON = { name: "reason", label: "Reason", placeholder: "Reason for the audit log", required: true, max: 500 };
export const MAY_SAY_WHY = { ...REASON, required: false };

export const closeDialogs = () => document.querySelectorAll("dialog").forEach((dialog) => dialog.close());

export function show(title, ...content) {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title", onclose: () => dialog.remove() },
    h("h2", { id: "dialog-title" }, title), content, h("div", { class: "buttons" }, button("Close", () => dialog.close())));
  document.body.append(dialog);
  dialog.showModal();
}

const fade = (toast) => setTimeout(() => toast.remove(), 8_000);

// Said aloud to those who do not see it. A bad one stays until it is closed, a busy one until `settle` says how it ended.
export function notify(tone, ...content) {
  const toast = h("div", { class: `toast ${tone}` }, h("div", {}, ...content), button("×", () => toast.remove(), { "aria-label": "Dismiss" }));
  document.querySelector("#notes").append(toast);
  if (tone === "good" || tone === "plain") fade(toast);
  return toast;
}

export function settle(toast, tone) {
  toast.classList.replace("busy", tone);
  if (tone !== "bad") fade(toast);
}
