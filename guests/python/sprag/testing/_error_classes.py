"""The fake of `context.classify`. The conformance tests compare it with the host's table."""

import re

from wit_world.imports import context

_THROTTLING = re.compile("throttl|ratelimit|toomanyrequests|throughputexceeded|requestlimitexceeded")
_RETRY_HEADERS = {("x-should-retry", "true"), ("stripe-should-retry", "true"), ("x-ratelimit-remaining", "0")}


def classify(error: context.RequestError) -> context.ErrorClass:
    if isinstance(error, context.RequestError_Response):
        if _is_transient(error.value):
            return context.ErrorClass_Transient(error.value.retry_after)
        return context.ErrorClass_Failed("http-status")
    code, detail = error.value
    kind = _kind_of_fault(_normalize(code), detail or "")
    return context.ErrorClass_Failed(kind) if kind else context.ErrorClass_Transient(None)


def _normalize(code: str) -> str:
    return re.sub("[^a-z0-9]", "", code.lower())


def _kind_of_fault(code: str, detail: str) -> str | None:
    if code in ("httprequestdenied", "destinationipprohibited"):
        return "http-denied"
    if code == "connectionlimitreached" or "limits.http_bytes" in detail:
        return "http-too-much"
    return "http-invalid" if code.startswith("httprequest") else None


def _is_transient(response: context.ErrorResponse) -> bool:
    status: int = response.status
    if not 400 <= status <= 499:
        return status >= 500
    if status in (401, 408, 409, 425, 429) or response.retry_after is not None or response.is_retryable:
        return True
    headers = {name.lower(): value for name, value in response.headers}
    names = [*response.codes, headers.get("x-amzn-errortype", ""), response.text if status == 403 else ""]
    return bool(_RETRY_HEADERS & headers.items()) or any(_THROTTLING.search(_normalize(name)) for name in names)
