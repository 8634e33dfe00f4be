"""Growth of the host's peak RSS while it refuses one large HTTP request. Each request gets a new host."""

import json
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path

from processes import Host, request, run_host
from report import Report

SIZE = 22 << 20
CONFIG = """
    embedded = { listen = "off", administration = "off" }
    queue = [{ name = "q", requires_session = true }]
    endpoint = [{ name = "q", source.queue = "q", inbox = false }]
    handler.h.grant = ["state", "config"]
"""
CLOUD_EVENT = '"specversion":"1.0","type":"t","source":"s","id":"1","subject":"s"'
EXPORT = (
    '{"file":{"sprag_event":1,"exported_at":"2026-01-01T00:00:00Z","event":{"event_id":"e","endpoint":"q",'
    '"event_type":"t","outcome":"failed","enqueued_at":"2026-01-01T00:00:00Z"},"message":{"session":"s",%s}}}'
)


@dataclass(frozen=True)
class Shape:
    name: str
    path: str
    text: str
    encoding: str = "utf-8"
    headers: dict[str, str] = field(default_factory=dict)
    chunked: bool = False


def fill(unit: str, size: int = SIZE) -> str:
    return unit * (size // len(unit.encode()))


def keys(count: int) -> str:
    return ",".join(f'"h{number:07}":0' for number in range(count))


def send(members: str) -> str:
    return '{"entity":"q","messages":[{"session":"s",' + members + "}]}"


def shapes() -> Iterator[Shape]:
    text, numbers = f'"{fill("x")}"', f"[{fill('0,')}0]"
    body, many_keys = send(f'"body":{text}'), keys(SIZE // 13)
    yield Shape("header_list", "send", send(f'"headers":{{"h":{numbers}}}'))
    yield Shape("header_text", "send", send(f'"headers":{{"h":{text}}}'))
    yield Shape("many_headers", "send", send(f'"headers":{{{many_keys}}}'))
    yield Shape("batch_of_headers", "send/q", f'{{"headers":{{{keys(SIZE // 13_000)}}}}}\n' * 1_000)
    yield Shape("batch_of_subjects", "send/q", f'{{"subject":"{fill("x", SIZE // 1_000)}"}}\n' * 1_000)
    yield Shape("tiny_messages", "send", f'{{"entity":"q","messages":[{fill("{},")}{{}}]}}')
    yield Shape("subject", "send", send(f'"subject":{text}'))
    yield Shape("unknown_field", "send", send(f"{text}:1"))
    yield Shape("wrong_type", "send", send(f'"ttl_ms":"{fill(chr(127))}"'))
    yield Shape("nesting", "send", send(f'"body":{fill("[")}'))
    yield Shape("body_text", "send", body)
    yield Shape("body_escapes", "send", send('"body":"' + fill("abc\\n") + '"'))
    yield Shape("body_json", "send", send(f'"body":{numbers}'))
    yield Shape("body_base64", "send", send(f'"body_base64":{text}'))
    yield Shape("chunked", "send", body, chunked=True)
    yield Shape("idempotency_key", "send", body, headers={"idempotency-key": "k"})
    yield Shape("utf16", "send", send(f'"body":"{fill("x", SIZE // 2)}"'), "utf-16")
    yield Shape("utf16_chinese", "send", send(f'"body":"{fill("中", SIZE * 3 // 2)}"'), "utf-16")
    yield Shape("over_the_limit", "send", body + fill(" "))
    yield Shape("file", "send/q", f'{{"session":"s","body":{text}}}')
    yield Shape("cloud_event_data", "send/q", f'{{{CLOUD_EVENT},"data":{text}}}')
    yield Shape("cloud_event_quotes", "send/q", f'{{{CLOUD_EVENT},"data":"' + fill('\\"') + '"}')
    yield Shape("cloud_event_list", "send/q", f'{{{CLOUD_EVENT},"extension":{numbers}}}')
    yield Shape("cloud_event_extensions", "send/q", f"{{{CLOUD_EVENT},{many_keys}}}")
    yield Shape("import_body", "import", EXPORT % f'"body":{text}')
    yield Shape("import_text_value", "import", EXPORT % f'"body_value":{text}')
    yield Shape("import_list_value", "import", EXPORT % f'"body_value":{numbers}')
    yield Shape("import_header", "import", EXPORT % f'"headers":{{"h":{numbers}}}')
    yield Shape("resubmit_body", "events/failed/resubmit", f'{{"body":{text}}}')
    yield Shape("resubmit_header", "events/failed/resubmit", f'{{"headers":{{"h":{numbers}}}}}')
    yield Shape("state", "state/set", f'{{"key":"k","version":0,"value":{text}}}')
    yield Shape("sequence_numbers", "dead-letters/replay", f'{{"entity":"x","sequence_numbers":{numbers}}}')
    yield Shape("component", "replay/component?event=failed", fill("x"))
    yield Shape("sign_in", "session", f'{{"ticket":{text}}}')


def measure(host: Host, shape: Shape) -> tuple[int, int, float]:
    """Returns the status, the response's size, and the growth of the peak as a multiple of the request's size."""
    failing = {"id": "failed", "session": "s", "type": "probe", "body": "failed"}
    request(host.port, "/api/send", {"entity": "q", "messages": [failing]}, host.token)
    host.server.wait_until(lambda: json.loads(request(host.port, "/api/events/failed", token=host.token))["error"])
    # Resets the peak to the current RSS, so that compiling the handler hides nothing.
    Path(f"/proc/{host.server.process.pid}/clear_refs").write_text("5")
    before, data = host.server.peak_mib(), shape.text.encode(shape.encoding)
    connection = HTTPConnection("127.0.0.1", host.port)
    headers = shape.headers | {"authorization": f"Bearer {host.token}"}
    connection.request("POST", f"/api/{shape.path}", iter([data]) if shape.chunked else data, headers)
    response = connection.getresponse()
    length = len(response.read())
    return response.status, length, (host.server.peak_mib() - before) * (1 << 20) / len(data)


def compare(options: Namespace, report: Report) -> None:
    for shape in shapes():
        ratios = []
        for _ in range(options.rounds):
            with run_host(options.sprag, CONFIG, "test-probe") as host:
                status, length, ratio = measure(host, shape)
            if status < 400:
                raise SystemExit(f"{shape.name} was accepted")
            ratios.append(ratio)
        report.values(f"refusal_{shape.name}", ratios, 1, f"x the request; status {status}, {length} bytes")
