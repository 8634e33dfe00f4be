"""Interprets the response headers `Retry-After` and `Content-Type` (RFC 9110)."""

import contextlib
import re
from datetime import UTC, datetime, timedelta

_MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
# Longer delays are read as this one (RFC 9111, section 1.2.2).
_MAX_SECONDS = 2**31
_TIME = r"(?P<hour>[01]\d|2[0-3]):(?P<minute>[0-5]\d):(?P<second>[0-5]\d|60)"
_DATE = re.compile(rf"\w+, (?P<day>\d\d?)[ -](?P<month>\w{{3}})[ -](?P<year>\d{{4}}|\d\d) {_TIME} GMT")
_ASCTIME = re.compile(rf"\w+ (?P<month>\w{{3}}) +(?P<day>\d\d?) {_TIME} (?P<year>\d{{4}})")
_PARAMETER = re.compile(r';\s*([^\s;=]+)=("(?:[^"\\]|\\.)*"|[^\s;]*)')


def retry_delay(value: str, date: str) -> timedelta | None:
    """The delay of a `Retry-After` value. A date counts from the response's `Date`, not from this clock."""
    if value.isdecimal():
        seconds = float(value)
    elif time := _parse_date(value):
        seconds = (time - (_parse_date(date) or datetime.now(UTC))).total_seconds()
    else:
        return None
    return timedelta(seconds=min(max(seconds, 0), _MAX_SECONDS))


def _parse_date(text: str) -> datetime | None:
    """Reads the three formats of section 5.6.7."""
    found = _DATE.fullmatch(text) or _ASCTIME.fullmatch(text)
    if not found:
        return None
    year, day, hour, minute, second = map(int, found.group("year", "day", "hour", "minute", "second"))
    if len(found["year"]) == 2:
        # The latest year with these digits that is at most 50 years ahead.
        latest = datetime.now(UTC).year + 50
        year = latest - (latest - year) % 100
    try:
        month = _MONTHS.index(found["month"]) + 1
        return datetime(year, month, day, hour, minute, tzinfo=UTC) + timedelta(seconds=second)
    except (ValueError, OverflowError):
        return None


def charset_of(content_type: str) -> str | None:
    """The `charset` parameter of a media type, in lower case."""
    values = (value for name, value in _PARAMETER.findall(content_type) if name.lower() == "charset")
    return re.sub(r'["\\]', "", next(values, "")).lower() or None


def decode_text(data: bytes, charset: str) -> str:
    if charset == "utf-16":
        charset = "utf-16be" if data.startswith(b"\xfe\xff") else "utf-16le"
    # Servers often put their default charset on UTF-8, and other text is hardly ever valid UTF-8.
    if not charset.startswith(("utf-16", "utf-32", "iso-2022")):
        with contextlib.suppress(UnicodeDecodeError):
            return data.decode()
    try:
        return data.decode(charset).removeprefix("\ufeff")
    except LookupError as error:
        raise ValueError(f"unknown charset {charset!r}; decode `body` yourself") from error
