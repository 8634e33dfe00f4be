"""Lets the host classify the errors of HTTP requests, for `sprag.http` and for libraries."""

from collections.abc import Mapping, Sequence

from wit_world.imports import context

from . import Failure, failed, transient
from ._arguments import to_display, to_duration
from ._http_fields import retry_delay

#: How much of a response's body the host reads.
BODY_START = 1024


def classify_fault(code: str, detail: str | None) -> str | None:
    """The kind of failure for a request without a complete response, or None if the fault is transient."""
    verdict = context.classify(context.RequestError_NoResponse((code, detail)))
    return verdict.value if isinstance(verdict, context.ErrorClass_Failed) else None


def classify_response(
    status: int, headers: Mapping[str, str], body: str, text: str, codes: Sequence[str] = (), is_library: bool = False
) -> Failure:
    """The failure with this text for a status other than 2xx. Header names are in lower case."""
    delay = to_duration("Retry-After", retry_delay(headers.get("retry-after", ""), headers.get("date", "")))
    fields = [(to_display(name), to_display(value)) for name, value in headers.items()]
    names = list(map(to_display, codes))
    response = context.ErrorResponse(status, delay, fields, names, to_display(body), False, is_library)
    verdict = context.classify(context.RequestError_Response(response))
    if isinstance(verdict, context.ErrorClass_Transient):
        return transient(text, verdict.value)
    failure = failed(verdict.value, text)
    failure.details = {"status": status}
    return failure
