"""Interprets the response headers `Retry-After` and `Content-Type` (RFC 9110)."""

import re
import time
from datetime import timedelta

# Longer delays are read as this one (RFC 9111, section 1.2.2).
_MAX_SECONDS = 2**31
_PARAMETER = re.compile(r';\s*([^\s;=]+)=("(?:[^"\\]|\\.)*"|[^\s;]*)')


def retry_delay(value: str, date: str) -> timedelta | None:
    """The delay of a `Retry-After` value. A date counts from the response's `Date`, not from this clock."""
    if value.isdecimal():
        seconds = float(value)
    elif (retry_at := _parse_date(value)) is not None:
        seconds = retry_at - (_parse_date(date) or time.time())
    else:
        return None
    return timedelta(seconds=min(max(seconds, 0), _MAX_SECONDS))


def _parse_date(text: str) -> int | None:
    """Seconds since 1970, or None if the text is not a date."""
    if not text:
        return None
    # Few responses need it, and an import at top level would add the package to every component's memory.
    from email.utils import mktime_tz, parsedate_tz

    try:
        parsed = parsedate_tz(text)
        return mktime_tz(parsed) if parsed else None
    except (ValueError, OverflowError):
        return None


def decode_text(data: bytes, content_type: str) -> str:
    """Uses the `charset` parameter of the media type, or else UTF-8."""
    values = (value for name, value in _PARAMETER.findall(content_type) if name.lower() == "charset")
    charset = re.sub(r'["\\]', "", next(values, "")).lower() or "utf-8"
    try:
        return data.decode(charset).removeprefix("\ufeff")
    except LookupError as error:
        raise ValueError(f"unknown charset {charset!r}; decode `body` yourself") from error
