"""Decompresses a stub's response as the host does for a request that opts in."""

import zlib


def decompress(method: str, status: int, headers: list[tuple[str, bytes]], body: bytes, limit: int) -> bytes | str:
    """Returns the decoded body, or the cause of the failure. Removes the headers that describe the encoded body."""
    declared = b",".join(value for name, value in headers if name == "content-encoding")
    names = [name.strip() for name in declared.decode("latin-1").lower().split(",")]
    codings = [name for name in names if name in ("gzip", "x-gzip", "deflate", "br", "zstd", "compress", "x-compress")]
    if not codings or method == "HEAD" or status in (204, 304):
        return body
    headers[:] = [field for field in headers if field[0] not in ("content-encoding", "content-length")]
    for name in reversed(codings):
        if not body:
            break
        if name == "br":
            raise NotImplementedError(
                "the test host cannot decode br; return the decoded body without Content-Encoding"
            )
        if name not in ("gzip", "x-gzip", "deflate"):
            return f'its response has the unsupported content coding "{name}"; gzip, deflate and br are supported'
        try:
            body = _inflate(name, body)
        except zlib.error as error:
            return f"its response is not valid {name}: {error}"
        if len(body) > limit:
            return "its response exceeds limits.http_bytes after decompression"
    return body


def _inflate(name: str, body: bytes) -> bytes:
    if name == "deflate":
        has_zlib_header = body[0] & 15 == 8 and int.from_bytes(body[:2]) % 31 == 0
        return zlib.decompress(body, zlib.MAX_WBITS if has_zlib_header else -zlib.MAX_WBITS)
    decoder = zlib.decompressobj(16 + zlib.MAX_WBITS)
    member = decoder.decompress(body)
    if not decoder.eof:
        raise zlib.error("incomplete stream")
    return member + _inflate(name, decoder.unused_data) if decoder.unused_data.startswith(b"\x1f\x8b") else member
