"""Values keep their meaning in JSON. `run` copies this into a new project."""

import copy
import math
from decimal import Decimal

import pytest
import sprag
from sprag import JsonNumber, http, sql, state
from sprag.testing import Response, RunResult, TestHost

EXACT = (
    '{"id": 820982911946154508, "n": [340282366920938463463374607431768211455, 0.1234567890123456789012, '
    '9007199254740993.0, 1e999, -1E-999, -0.0, 0.10000000000000001], "7": "\\ud800"}'
)


def publish(value: object) -> RunResult:
    @sprag.on("Event")
    def handle(_: sprag.Message) -> None:
        sprag.publish("q", "T", json=value)

    return TestHost(sprag).deliver("Event")


def test_a_body_survives_state_sql_http_and_publishing() -> None:
    @sprag.on("Event")
    def relay(message: sprag.Message) -> None:
        state.set_json("k", copy.deepcopy(message.json()))
        row = sql.database("db").one("SELECT $1", [state.get_json("k")])
        sprag.publish("q", "T", json=http.post("https://api.test/", json=row["document"]).json())

    host = TestHost(sprag, sql=lambda it: [{"document": it.parameters[0]}], http=lambda it: Response(body=it.body))
    assert host.deliver("Event", body=EXACT).published[0].text() == EXACT


def test_only_numbers_that_a_float_would_change_get_another_type() -> None:
    texts = ["0.30000000000000004", "1.50000000000000000000", "1e300", "0.0", "33.333333333333333333333333333"]
    *floats, third = publish([JsonNumber(text) for text in texts]).published[0].json()
    assert [type(number) for number in floats] == [float] * 4
    assert (Decimal(str(third)), third * 3) == (Decimal(texts[-1]), 100)


@pytest.mark.parametrize("value", [[math.nan], math.inf, {1: "a", "1": "b"}, [{None: 1, "null": 2}], b"a", object()])
def test_a_value_that_would_be_lost_is_refused(value: object) -> None:
    assert "json cannot be written as JSON" in publish(value).text


def test_ordinary_values_are_written_as_usual() -> None:
    value = {1: Decimal("19.90"), None: ({2}, JsonNumber(Decimal("19.90")))}
    assert publish(value).published[0].text() == '{"1": "19.90", "null": [[2], 19.90]}'


def test_state_holds_infinity() -> None:
    @sprag.on("Event")
    def handle(_: sprag.Message) -> None:
        state.set_json("lowest", math.inf)
        assert state.get_json("lowest") == math.inf

    assert TestHost(sprag).deliver("Event").result == "done"


def test_an_unreadable_body_fails_a_message_that_has_a_session_unless_it_is_a_call() -> None:
    @sprag.on("Event")
    def handle(message: sprag.Message) -> None:
        message.json()

    run = TestHost(sprag).deliver("Event", body="{", session_id="s")
    assert (run.result, run.kind) == ("failed", "bad-body")
    assert TestHost(sprag).deliver("Event", body="{", session_id="s", reply_to="$caller").result == "dead-letter"
