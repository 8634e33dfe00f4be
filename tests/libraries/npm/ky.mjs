import ky from "ky";

export async function run(prefixUrl) {
  const beforeRequest = [(request) => request.headers.set("X-Order", "7")];
  const client = ky.create({ prefixUrl, hooks: { beforeRequest } });
  return [
    await client.post("echo", { json: { name: "Müller" }, searchParams: { page: 2 } }).json(),
    await client.get("gzip").text(),
    await client.get("status/409").catch(async (error) => [error.name, await error.response.json()]),
  ];
}
