import axios from "axios";

export async function run(baseURL) {
  const client = axios.create({ baseURL, timeout: 30_000, auth: { username: "shop", password: "test" } });
  return [
    (await client.post("/echo", { name: "Müller" }, { params: { page: 2 } })).data,
    (await client.put("/echo", new URLSearchParams({ a: "b c" }))).data.body,
    (await client.get("/redirect")).data.query,
    (await client.get("/gzip")).data,
    await client.get("/status/409").catch((error) => [error.message, error.response.data]),
  ];
}
