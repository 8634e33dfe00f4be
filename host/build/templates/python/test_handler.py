import handler
from sprag.testing import Response, TestHost {{http}}
from sprag.testing import TestHost {{no-http}}


def test_greets_by_name() -> None:
    host = TestHost(handler)
    host.config = {"greeting": "Welcome"} {{config}}
    host.http = lambda request: Response(200) {{http}}
    host.sql = lambda statement: [{"name": "WORLD"}] {{sql}}
    host.state.set_json("greeted/world", 1) {{state}}

    run = host.deliver("Greeting", json={"name": "world"})

    assert run.result == "done", run.text
    assert run.logs[-1].text == "Welcome, world!" {{config}}
    assert run.logs[-1].text == "Hello, world!" {{no-config}}
    assert run.requests[0].url == "http://localhost:8080/healthz" {{http}}
    assert run.statements[0].parameters == ["world"] {{sql}}
    assert host.state.get_json("greeted/world") == 2 {{state}}


def test_fails_on_an_empty_name() -> None:
    assert TestHost(handler).deliver("Greeting", json={"name": ""}).kind == "no-name"
