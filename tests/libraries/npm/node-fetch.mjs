import fetch from "node-fetch";

export async function run(url) {
  const headers = { "Content-Type": "application/json", "X-Order": "7" };
  const echo = await fetch(`${url}/echo`, { method: "POST", headers, body: JSON.stringify({ name: "Müller" }) });
  const conflict = await fetch(`${url}/status/409`);
  return [await echo.json(), await (await fetch(`${url}/gzip`)).text(), conflict.status, await conflict.json()];
}
