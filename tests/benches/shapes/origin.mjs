// node origin.mjs HTTP_PORT HTTPS_PORT KEY CERTIFICATE: answers every request with a small JSON body.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";

const [httpPort, httpsPort, key, certificate] = process.argv.slice(2);
const BODY = JSON.stringify({ status: "ok" });

/** @type {http.RequestListener} */
function respond(_, response) {
  response.writeHead(200, { "content-type": "application/json", "content-length": BODY.length }).end(BODY);
}

const tls = { key: readFileSync(key), cert: readFileSync(certificate) };
await once(http.createServer(respond).listen(Number(httpPort), "127.0.0.1"), "listening");
await once(https.createServer(tls, respond).listen(Number(httpsPort), "127.0.0.1"), "listening");
console.log("listening");
