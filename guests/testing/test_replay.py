"""Replays the runs that host/build/tests/conformance/test_hosts.rs recorded on the real runtime."""

import json
import os
from pathlib import Path

import handler
from sprag.testing import Limits, Response, TestHost


def respond(request):
    match request.url.split("/")[3:]:
        case ["status", code, header, body]:
            return Response(status=int(code), headers=dict([header.split(":")]), body=body)
    return Response(json=len(request.body)) if "/length" in request.url else ConnectionError()


recorded = json.loads(Path(os.environ["CASES"]).read_bytes())
for body, expected in recorded["cases"]:
    host = TestHost(
        handler,
        config={"currency": "EUR", "limits": {"max": 3}},
        destinations=["out", "reports"],
        limits=Limits(outgoing_bytes=recorded["outgoing_bytes"]),
        http=respond,
    )
    host.state.update({"seed/a": b"1", "seed/b": b"2"})
    run = host.deliver(
        "Conformance",
        body=body,
        session_id="s-1",
        correlation_id="c-1",
        reply_to="sb://namespace/out?type=queue",
        reply_to_session_id="client",
        properties={"RetryCount": 0},
    )
    published = [
        [
            it.entity,
            it.session_id,
            it.correlation_id,
            it.at and round(it.at.timestamp() * 1000),
            it.json() if it.entity == "reports" else len(it.body),
        ]
        for it in run.published
    ]
    actual = [run.kind or run.result, {key: len(value) for key, value in host.state.items()}, published]
    actual.append([timer.name for timer in host.timers])
    assert actual == expected, f"{body[:500]}\n{actual}\n{expected}"
