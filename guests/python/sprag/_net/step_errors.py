"""Decides whether a step is retried after a library's error for an HTTP response, by the JavaScript SDK's rule."""

import re
from typing import TYPE_CHECKING

from .. import Failure, failed, transient
from .._http_fields import retry_delay

if TYPE_CHECKING:
    from ..http import Answer

# Ending a step on a 401 would make every workflow compensate while an operator replaces an expired key.
_RETRIED_STATUSES = (401, 408, 409, 425, 429)
# AWS and Stripe can report throttling as 400, and GitHub and Google as 403.
_THROTTLING = re.compile(r"throttl|rate.?limit|too.?many.?requests|(?:throughput|requestlimit)exceeded", re.IGNORECASE)


def is_error_response(error: BaseException, status: int, response: "Answer | None") -> bool:
    """Without a matching response, as from a client that is built on `sprag.http`, a bare `code` can mean anything."""
    names = ("status_code", "http_status", "status", "response")
    return 400 <= status <= 599 and (response is not None or any(hasattr(error, name) for name in names))


def to_failure(error: BaseException, status: int, response: "Answer | None", text: str) -> Failure:
    headers = _headers(error, response)
    delay = retry_delay(headers.get("retry-after", ""), headers.get("date", ""))
    is_retry_requested = "true" in (headers.get("x-should-retry"), headers.get("stripe-should-retry"))
    code = _code(error)
    # The message of a 400 can quote the request.
    is_throttled = _THROTTLING.search(f"{type(error).__name__} {code} {error if status == 403 else ''}")
    if status >= 500 or status in _RETRIED_STATUSES or delay is not None or is_retry_requested or is_throttled:
        return transient(text, delay)
    failure = failed("http-status", text)
    failure.details = {"status": status} if code is None else {"status": status, "code": code}
    return failure


def _headers(error: BaseException, response: "Answer | None") -> dict[str, str]:
    if response:
        return {name: value.decode("latin-1") for name, value in response.headers}
    for holder in (error, getattr(error, "response", None)):
        if items := getattr(getattr(holder, "headers", None), "items", None):
            return {str(name).lower(): str(value) for name, value in items()}
    return {}


def _code(error: BaseException) -> str | None:
    """The provider's own name for the error, such as `card_declined`. botocore has it in a dict."""
    response = getattr(error, "response", None)
    code = response.get("Error", {}).get("Code") if isinstance(response, dict) else getattr(error, "code", None)
    return code if isinstance(code, str) else None
