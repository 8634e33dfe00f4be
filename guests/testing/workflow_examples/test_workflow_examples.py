"""Runs and cancels the Python workflows of the manual, as test_driver.ts describes.

`run` copies this into a new project, and sets WORKFLOW_EXAMPLES to the output of extract.mjs.
"""

import os
import textwrap
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import sprag
from sprag.testing import Request, Response, TestHost
from test_workflows import empty_handler  # noqa: F401 (a fixture)

DIRECTORY = Path(os.environ["WORKFLOW_EXAMPLES"], "python")
FIRST = "handlers-python.workflows"
TIMEOUT = "timeout"


@dataclass
class Route:
    """One path through an example. `output` and `effects` are those without a cancellation."""

    output: Any
    effects: tuple[str, ...] = ()
    events: tuple[str, ...] = ()
    """Signals and timeouts. Each comes when no step is open, and before any call is answered."""


@dataclass
class Example:
    event_type: str
    json: Any
    routes: list[Route]
    is_balanced: Callable[[TestHost, Any], bool] = lambda _host, _output: True
    """What the example's text promises about the state and the output, which is None after a cancellation."""
    steps: tuple[str, ...] = ()
    """Its step functions that use only state. The first try of each call fails."""


def is_reserved_only_if(outcome: str) -> Callable[[TestHost, Any], bool]:
    return lambda host, output: (host.state.get_json("lamp") or 0) == (1 if output == {outcome: "lamp"} else 0)


EXAMPLES = {
    FIRST: Example(
        "PlaceOrder",
        {"item": "lamp"},
        [Route({"confirmed": "lamp"}, events=("Approved",)), Route({"expired": "lamp"})],
        is_reserved_only_if("confirmed"),
        steps=("reserve",),
    ),
    "handlers-python.workflows.2": Example(
        "PayAll",
        ["a", "b", "c"],
        [Route({"a": 100, "b": 100, "c": 100})],
        lambda host, output: all(host.state.get_json(account) == (100 if output else None) for account in "abc"),
        steps=("pay",),
    ),
    "handlers-python.deadlines-and-compensation": Example(
        "Book",
        {"item": "lamp"},
        [Route({"booked": "lamp"}, events=("Paid",)), Route({"expired": "lamp"})],
        is_reserved_only_if("booked"),
        steps=("reserve",),
    ),
    "handlers-python.deadlines-and-compensation.2": Example(
        "Flow", None, [Route("Ship", ("Ship",)), Route("Ship", ("apology", "Ship"), events=(TIMEOUT,))]
    ),
    "handlers-python.slow-providers": Example("Summarize", {"text": "long"}, [Route(["one", "two"])]),
}


class Stubs:
    """Each request has its effect at its first try, and loses that response."""

    def __init__(self) -> None:
        self.keys: dict[str, set[str]] = defaultdict(set)
        self.tries: Counter[str] = Counter()

    def is_first_try(self, name: str) -> bool:
        self.tries[name] += 1
        return self.tries[name] == 1

    def fail_at_first(self, code: Callable[..., Any]) -> Callable[..., Any]:
        def step(key: str, *args: Any) -> Any:
            result = code(key, *args)
            if self.is_first_try(key):
                raise RuntimeError("the response was lost")
            return result

        return step

    def send_apology(self, key: str, _order: object) -> None:
        self.keys["apology"].add(key)

    def respond(self, request: Request) -> Response | OSError:
        return ConnectionError() if self.is_first_try(request.url) else Response(body="one\ntwo")


def define(name: str, stubs: Stubs) -> None:
    """Declares the example's workflow. The page's later examples use the definitions of its first."""
    example, code = EXAMPLES[name], (DIRECTORY / name).read_text()
    if example.event_type == "Flow":
        code = f'@workflow("Flow")\nasync def flow(w, message):\n{textwrap.indent(code, "    ")}'
    names = {"order": {}, "send_apology": stubs.fail_at_first(stubs.send_apology)}
    for source in ((DIRECTORY / FIRST).read_text(), code):
        sprag._workflows.clear()
        exec(compile(source, name, "exec"), names)
    for step in example.steps:
        names[step] = stubs.fail_at_first(names[step])


def run(name: str, route: Route, cancel_at: int | None = None) -> int:
    """Returns the number of points that the run has passed."""
    example, stubs = EXAMPLES[name], Stubs()
    define(name, stubs)
    host = TestHost(sprag, http=stubs.respond)
    events, answered = list(route.events), 0
    host.deliver(example.event_type, json=example.json)
    for point in count():
        assert point < 50, "the workflow does not end"
        if point == cancel_at:
            host.cancel()
            events = [event for event in events if event != TIMEOUT]
        flow = host.workflow(example.event_type)
        if flow.phase != "running":
            break
        is_in_step = any(operation.startswith("step ") for operation in flow.waiting_for)
        event = events.pop(0) if events and not is_in_step else None
        if event and event != TIMEOUT:
            host.deliver(event)
        elif not event and not is_in_step and flow.calls[answered:]:
            call = flow.calls[answered]
            stubs.keys[call.event_type].add(str(answered))
            answered += 1
            host.answer(call, call.event_type)
        else:
            wake = host._relay.next_wake()
            assert wake, "the workflow waits for an event that its route does not have"
            host.advance(max(wake - host.now, timedelta()))

    summary = f"{route}, cancelled at {cancel_at}: {flow}, {host.state}"
    if cancel_at is None:
        assert (flow.phase, flow.output, tuple(stubs.keys)) == ("completed", route.output, route.effects), summary
    assert flow.phase in ("completed", "cancelled"), summary
    assert all(len(keys) == 1 for keys in stubs.keys.values()), summary
    assert example.is_balanced(host, flow.output), summary
    return point


def test_every_workflow_example_has_an_entry() -> None:
    assert sorted(path.name for path in DIRECTORY.iterdir()) == sorted(EXAMPLES)


# The host warns about a step that follows a cancellation.
@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_is_balanced_wherever_it_is_cancelled(name: str) -> None:
    points = [(route, point) for route in EXAMPLES[name].routes for point in range(run(name, route))]
    for route, point in points:
        run(name, route, point)
    print(f"{name}: cancelled at {len(points)} points")
