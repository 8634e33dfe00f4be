// The server of test_fetch_cases.js, as a stub for the test host and on a loopback port.

import { once } from "node:events";
import { createServer } from "node:http";
import { brotliCompressSync, deflateSync, gzipSync } from "node:zlib";

const COMPRESSORS = { gzip: gzipSync, deflate: deflateSync, br: brotliCompressSync };
const ECHOED_HEADERS = ["accept", "authorization", "cookie", "content-type", "x-key", "sprag-decompress"];

export function respond({ method, url, headers, body }) {
  const { pathname, search, searchParams } = new URL(url);
  const { status, location, coding } = Object.fromEntries(searchParams);
  switch (pathname) {
    case "/redirect":
      return { status: Number(status), headers: [["location", location]] };
    case "/loop":
      return { status: 302, headers: [["location", "/loop"]] };
    case "/status":
      return { status: Number(status), headers: [["retry-after", "7"]] };
    case "/compressed":
      return { headers: [["content-encoding", coding]], body: COMPRESSORS[coding](`"${coding}"`) };
    case "/headers": {
      const lines = ["x-twice:1", "x-empty:", "X-Twice:2", "x-latin:\xe9\xff", "set-cookie:a=1, 2", "set-cookie:b=3"];
      return { headers: lines.map((line) => line.split(":")) };
    }
    case "/bytes":
      return { body: Uint8Array.of(0xef, 0xbb, 0xbf, 0x41, 0xff) };
    case "/mirror":
      return { headers: [["content-type", headers["content-type"] ?? "application/octet-stream"]], body };
    default:
      return { body: JSON.stringify([method, pathname + search, ECHOED_HEADERS.map((it) => headers[it]), `${body}`]) };
  }
}

/** Returns the origin of a server that stops when the test ends. */
export async function listen(test) {
  const pair = [];
  const server = createServer(async (request, response) => {
    const { method, url, headers } = request;
    if (url === "/silent") return;
    const body = Buffer.concat(await request.toArray());
    if (url === "/reset") return request.socket.destroy();
    if (url === "/stall") return response.write("a");
    if (url === "/truncated") return request.socket.end("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\na");
    if (url === "/pair") return pair.push(response) === 2 && pair.splice(0).forEach((it) => it.end("true"));
    const answer = respond({ method, url: `http://server${url}`, headers, body });
    response.writeHead(answer.status ?? 200, (answer.headers ?? []).flat()).end(answer.body);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}
