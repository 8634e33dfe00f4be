// A fake host for the tests that concern only this library. The shared suite has the rules of the protocol.

import { randomBytes, randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { createService } from "@sprag/client/service";
import { WebSocketServer } from "ws";

const WELCOME = { frame: "welcome", protocol: 1, lease_ms: 15_000, max_result_bytes: 1e7, max_messages: 1000 };

const SCOPE = "0123456789abcdef";

/** Emits each frame under its kind, a result under its run's id, and `stopping` for a concurrency of 0. */
class FakeHost extends EventEmitter {
  #socket;
  connected = once(this, "hello");

  constructor(server, welcome) {
    super();
    this.url = `http://127.0.0.1:${server.address().port}`;
    this.sockets = new WebSocketServer({ server }).on("connection", (socket, request) => {
      this.#socket = socket;
      this.request = request;
      socket.on("message", (data) => {
        const frame = JSON.parse(data);
        const answer = frame.frame === "hello" ? { ...WELCOME, ...welcome } : { frame: "done", run: frame.run };
        socket.send(JSON.stringify(answer));
        this.emit(frame.run ?? frame.frame, frame);
        if (frame.concurrency === 0) this.emit("stopping");
      });
    });
  }

  /** Returns the `result` frame. `data` is the payload's JSON text. */
  async run({ data = "{}", time_ms = 300_000, types = ["Test"], ...attributes } = {}) {
    await this.connected;
    const run = randomUUID();
    const event = JSON.stringify({
      ...{ specversion: "1.0", id: run, source: "/endpoints/billing", type: "Test", spragendpoint: "billing" },
      ...{ spragattempt: 1, spragdelivery: 1, spragkey: randomBytes(32).toString("hex"), spragdispatched: "1" },
      ...{ spragdigest: SCOPE.repeat(4), datacontenttype: "application/json", ...attributes },
    });
    const head = JSON.stringify({ frame: "run", run, types, time_ms });
    this.#socket.send(`${head.slice(0, -1)},"event":${event.slice(0, -1)},"data":${data}}}`);
    return (await once(this, run))[0];
  }

  erase(sessions) {
    return this.run({
      types: ["sprag.forget"],
      type: "sprag.forget",
      data: JSON.stringify({ sessions, scope: SCOPE }),
    });
  }
}

export async function startFakeHost(context, { server = createServer(), welcome } = {}) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  const host = new FakeHost(server, welcome);
  context.after(() => {
    for (const socket of host.sockets.clients) socket.terminate();
    server.close();
  });
  return host;
}

/** Runs a worker in this process, against a fake host of its own. `logs` emits `line`. */
export async function startWorker(context, handlers, { welcome, databases, ...options } = {}) {
  const host = await startFakeHost(context, { welcome });
  const service = createService({ handlers, databases });
  const logs = new EventEmitter();
  const log = (line) => logs.emit("line", line);
  const running = service.run({ handler: "billing", url: host.url, token: "secret", log, ...options });
  context.after(service.stop);
  return { host, service, running, logs };
}
