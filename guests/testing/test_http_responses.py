"""How `sprag.http` reads responses. `run` copies this into a new project."""

import gzip
import zlib
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
import sprag
from sprag import http
from sprag.testing import Response, RunResult, TestHost

NOW = datetime(1994, 11, 6, 8, 49, tzinfo=UTC)


def get(response: Response, read: Callable[[http.Answer], object] = repr, decompress: bool = True) -> RunResult:
    def handle(_message: sprag.Message) -> object:
        return sprag.discard(repr(read(http.get("https://api.test/", decompress=decompress).success())))

    sprag.on("Event")(handle)
    return TestHost(sprag, now=NOW, http=lambda _: response).deliver("Event")


@pytest.mark.parametrize(
    ("coding", "body"),
    [
        ("gzip", gzip.compress(b"hel") + gzip.compress(b"lo")),
        ("deflate", zlib.compress(b"hello")),
        ("Deflate, gzip", gzip.compress(zlib.compress(b"hello", wbits=-15))),
    ],
    ids=["members", "zlib", "stacked"],
)
def test_compressed_bodies_are_decoded_unless_the_request_opts_out(coding: str, body: bytes) -> None:
    def read(answer: http.Answer) -> object:
        return answer.header("content-encoding"), answer.body

    response = Response(headers={"Content-Encoding": coding}, body=body)
    run = get(response, read)
    assert (run.reason, run.requests[0].headers) == (repr((None, b"hello")), {})
    assert get(response, read, decompress=False).reason == repr((coding, body))
    assert "is not valid" in get(Response(headers={"Content-Encoding": coding}, body=body[:-5])).text


@pytest.mark.parametrize(
    ("parameters", "body", "text"),
    [
        ("", "efbbbfc3a9e282ac", "é€"),
        (";charset=ISO-8859-1", "c3a9", "Ã©"),
        ('; note="x;charset=utf-16" ; CharSet="Windows-1252"', "e980", "é€"),
        ("; charset=utf-16", "feff00e920ac", "é€"),
        ("; charset=utf-16", "e900ac20", "é€"),
    ],
)
def test_text_uses_the_declared_charset(parameters: str, body: str, text: str) -> None:
    response = Response(headers={"Content-Type": f"text/plain{parameters}"}, body=bytes.fromhex(body))
    assert get(response, http.Answer.text).reason == repr(text)


def test_json_ignores_the_declared_charset() -> None:
    headers = {"Content-Type": "application/json; charset=ISO-8859-1"}
    for encoding in ("utf-8", "utf-8-sig"):
        assert get(Response(headers=headers, body='"é"'.encode(encoding)), http.Answer.json).reason == repr("é")
    run = get(Response(headers=headers, body='"é"'.encode("latin-1")), http.Answer.json)
    assert run.kind == "http-answer" and "UTF-8" in run.text


def test_repeated_headers_are_readable() -> None:
    assert http.Answer("", 200, [("x", b""), ("x", b"caf\xe9")], b"").header_values("X") == ["", "café"]


# The dates are those of RFC 9110, section 5.6.7.
@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"Retry-After": "Sun, 06 Nov 1994 08:49:37 GMT"}, 37),
        ({"Retry-After": "Sunday, 06-Nov-94 08:49:37 GMT"}, 37),
        ({"Retry-After": "Sun Nov  6 08:49:37 1994", "Date": "Sun, 06 Nov 1994 08:49:30 GMT"}, 7),
        ({"Retry-After": "Sat, 05 Nov 1994 08:49:37 GMT"}, 0),
        ({"Retry-After": "9" * 30}, 2**31),
        ({"Retry-After": "Sun, 06 Nov 99999 08:49:37 GMT"}, None),
        ({"Retry-After": "soon"}, None),
    ],
)
def test_retry_after_may_be_seconds_or_a_date(headers: dict[str, str], seconds: int | None) -> None:
    run = get(Response(503, headers))
    assert (run.result, run.retry_after) == ("transient", None if seconds is None else timedelta(seconds=seconds))
