"""Reads HTTP/1.1 requests from the bytes that a library writes."""

import re
from collections.abc import Generator
from dataclasses import dataclass

from .errors import not_http, unsupported_option

_TOKEN = rb"[\w!#$%&'*+.^`|~-]"
_REQUEST_LINE = re.compile(rb"(%s+) (\S+) HTTP/1\.([01])" % _TOKEN)
_START_OF_REQUEST_LINE = re.compile(rb"%s*( \S*( [HTP/1.0\r]*)?)?" % _TOKEN)


@dataclass
class Message:
    method: str
    target: str
    is_http_1_0: bool
    #: Names are in lower case.
    headers: list[tuple[str, bytes]]
    body: bytes = b""

    def header(self, name: str) -> str:
        """All values of the header, in lower case."""
        return b", ".join(value for other, value in self.headers if other == name).decode("latin-1").lower()


class Parser:
    def __init__(self, peer: str) -> None:
        self._peer = peer
        self._buffer = bytearray()
        self._steps = self._parse()
        #: Whether the client waits for `100 Continue` before it sends the current request's body.
        self.expects_continue = False
        #: Whether the data ends before a first line that could show its protocol.
        self.has_partial_line = False

    def feed(self, data: bytes) -> list[Message]:
        """Returns the requests that this data completes."""
        self._buffer += data
        return list(iter(self._steps.__next__, None))

    def _parse(self) -> Generator[Message | None, None, None]:
        """Yields None when it needs more data."""
        while True:
            # Other protocols must fail on their first write, because they then wait for a reply.
            while b"\n" not in self._buffer and _START_OF_REQUEST_LINE.fullmatch(self._buffer):
                self.has_partial_line = bool(self._buffer)
                yield None
            self.has_partial_line = False
            start = _REQUEST_LINE.fullmatch((yield from self._read_line())) if b"\n" in self._buffer else None
            if not start:
                raise not_http(f"socket:{self._peer}", f"the protocol spoken to {self._peer}")
            headers = yield from self._read_fields()
            message = Message(start[1].decode(), start[2].decode("latin-1"), start[3] == b"0", headers)
            self.expects_continue = message.header("expect") == "100-continue"
            if message.header("transfer-encoding") == "chunked":
                message.body = yield from self._read_chunks()
            else:
                message.body = yield from self._read_exactly(int(message.header("content-length") or 0))
            self.expects_continue = False
            yield message

    def _read_line(self) -> Generator[None, None, bytes]:
        while (end := self._buffer.find(b"\n")) < 0:
            yield
        return (yield from self._read_exactly(end + 1)).rstrip(b"\r\n")

    def _read_exactly(self, size: int) -> Generator[None, None, bytes]:
        while len(self._buffer) < size:
            yield
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def _read_fields(self) -> Generator[None, None, list[tuple[str, bytes]]]:
        fields: list[tuple[str, bytes]] = []
        while line := (yield from self._read_line()):
            if fields and line[0] in b" \t":
                fields[-1] = (fields[-1][0], b"%s %s" % (fields[-1][1], line.strip()))
            else:
                name, _, value = line.partition(b":")
                fields.append((name.decode("latin-1").lower(), value.strip()))
        return fields

    def _read_chunks(self) -> Generator[None, None, bytes]:
        chunks = []
        while size := int((yield from self._read_line()).partition(b";")[0], 16):
            chunks.append((yield from self._read_exactly(size)))
            yield from self._read_line()
        if (yield from self._read_fields()):
            raise unsupported_option(f"{self._peer}: request trailers are not supported; send them as headers")
        return b"".join(chunks)
