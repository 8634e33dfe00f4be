"""Requests, responses and retries without I/O, shared by the synchronous and the asynchronous client."""

import base64
import json
import math
import random
import re
import ssl
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from email.utils import parsedate_to_datetime
from typing import Any, TypeVar
from urllib.parse import quote, unquote, urlencode

import httpx

from ._json import dumps
from ._types import (
    CallFailed,
    CallPending,
    CallReference,
    Message,
    OutcomeUnknown,
    PendingStatus,
    Repeat,
    Reply,
    SpragError,
)

# 507 is a full queue.
RETRIED_STATUSES = {429, 502, 503, 504, 507}
# An earlier attempt with the same Idempotency-Key is still running.
KEY_IN_USE = "SPR0217"
# Longer waits take several requests, so that proxies do not close an idle connection.
MAX_WAIT = 30.0
# Replaces a connection whose peer has vanished.
MAX_ATTEMPT = 60.0
FIRST_BACKOFF = 0.1
MAX_BACKOFF = 5.0
ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))

Fields = Mapping[str, str | None]


@dataclass
class Attempt:
    """A request to make after `delay` seconds, and to abandon after another `timeout` seconds."""

    delay: float
    timeout: float
    request: dict[str, Any] = field(repr=False)


T = TypeVar("T")
Steps = Generator[Attempt, httpx.Response | Exception, T]


def check_url(url: str) -> str:
    """Returns the address without a final slash."""
    try:
        base = httpx.URL(url)
    except httpx.InvalidURL:
        base = httpx.URL()
    if base.scheme not in ("http", "https") or not base.host or base.userinfo or base.query or base.fragment:
        raise ValueError("url must be an http or https address without credentials, query or fragment")
    return str(base).rstrip("/")


def check_token(token: str) -> str:
    # Checked here because the HTTP library's own error would quote the token.
    if not token or not re.fullmatch("[!-~]+", token.strip()):
        raise ValueError("token must be a non-empty string of printable ASCII characters")
    return token.strip()


class Connection:
    def __init__(self, url: str, token: str, timeout: float) -> None:
        self.url = check_url(url)
        self.authorization = f"Bearer {check_token(token)}"
        self.timeout = timeout


class Operation:
    """Yields the attempts of one operation, and receives each one's response or connection error."""

    def __init__(
        self,
        connection: Connection,
        timeout: float | None = None,
        traceparent: str | None = None,
        on_repeat: Callable[[Repeat], object] | None = None,
    ) -> None:
        timeout = connection.timeout if timeout is None else timeout
        if not timeout > 0:
            raise ValueError("timeout must be a positive number of seconds")
        self.connection = connection
        self.traceparent = traceparent
        self.on_repeat = on_repeat
        self.timeout = timeout
        self.deadline = time.monotonic() + timeout
        # Leaves time for the host's "pending" response to arrive before the deadline.
        self.wait_until = self.deadline - min(1, timeout / 5)
        self.message_ids: list[str] = []
        self.maybe_stored = False

    def send(self, entity: str, messages: Iterable[Message]) -> Steps[list[str]]:
        records = [to_record(message) for message in messages]
        self.message_ids = [record["id"] for record in records]
        if records:
            headers = {"content-type": "application/json", "idempotency-key": str(uuid.uuid4())}
            response = yield from self.request("POST", "send", entity, {}, headers, to_json(records).encode())
            if "items" not in parse_object(response):
                raise self.unexpected(response)
        return self.message_ids

    def call(self, entity: str, message: Message, endpoint: str | None) -> Steps[Reply]:
        call = CallReference(entity, id_of(message), endpoint)
        response = yield from self.post_call(call, message)
        return (yield from self.await_answer(call, response, while_delayed=False))

    def start_workflow(self, entity: str, message: Message, endpoint: str | None) -> Steps[CallReference]:
        call = CallReference(entity, id_of(require_session(message)), endpoint)
        response = yield from self.post_call(call, message, timeout="0s")
        if response.status_code == 202:
            return self.read_accepted(call, response)[1]
        if "sprag-message-id" not in response.headers:
            raise self.unexpected(response)
        return call

    def wait(self, call: CallReference) -> Steps[Reply]:
        self.message_ids = [call.message_id]
        response = yield from self.get_answer(call)
        return (yield from self.await_answer(call, response, while_delayed=True))

    def query(self, endpoint: str, message: Message) -> Steps[Reply]:
        return to_reply((yield from self.request("POST", "query", endpoint, *to_request("query", message))))

    def await_answer(self, call: CallReference, response: httpx.Response, while_delayed: bool) -> Steps[Reply]:
        while response.status_code == 202:
            status, call = self.read_accepted(call, response)
            if (status != "pending" and not while_delayed) or time.monotonic() >= self.wait_until:
                raise CallPending(status, call)
            # A host that is stopping ends each wait immediately.
            response = yield from self.get_answer(call, max(0, min(0.1, self.wait_until - time.monotonic())))
        return to_reply(response)

    def read_accepted(self, call: CallReference, response: httpx.Response) -> tuple[PendingStatus, CallReference]:
        accepted = parse_object(response)
        status, location = accepted.get("status"), accepted.get("location")
        if status is None or location is None:
            raise self.unexpected(response)
        parameters = httpx.URL(location).params
        # On a topic, the host may have chosen the endpoint by the subscriptions' filters.
        endpoint = parameters.get("endpoint", call.endpoint)
        return status, replace(call, endpoint=endpoint, request=parameters.get("request"))

    def get_answer(self, call: CallReference, delay: float = 0) -> Steps[httpx.Response]:
        # Builds the address itself: the host's `Location` lacks a proxy's path prefix.
        query = {"id": call.message_id, "endpoint": call.endpoint, "request": call.request}
        return self.request("GET", "call", call.entity, query, {}, None, delay)

    def post_call(self, call: CallReference, message: Message, timeout: str | None = None) -> Steps[httpx.Response]:
        self.message_ids = [call.message_id]
        query, headers, body = to_request("call", message)
        ids = {"id": call.message_id, "endpoint": call.endpoint, "correlation_id": message.correlation_id}
        return self.request("POST", "call", call.entity, {**query, **ids, "timeout": timeout}, headers, body)

    def request(
        self,
        method: str,
        route: str,
        name: str,
        query: Fields,
        headers: Fields,
        body: bytes | None,
        delay: float = 0,
        *,
        long_poll: bool = False,
    ) -> Steps[httpx.Response]:
        """Returns a successful response, or 304 for a conditional request.

        With `long_poll`, the host holds the first attempt until the answer changes, and the timeout starts when that
        attempt fails. The retries are not held, so that a recovery shows at once.
        """
        if name in ("", ".", ".."):
            raise ValueError(f"invalid entity or endpoint {name!r}")
        base, backoff = self.connection.url, FIRST_BACKOFF
        headers = present({**headers, "traceparent": self.traceparent})
        for header, value in headers.items():
            if not re.fullmatch("[!-~]([ -~]*[!-~])?", value):
                raise ValueError(f"invalid {header} {value!r}")
        headers["authorization"] = self.connection.authorization
        while True:
            start = time.monotonic() + delay
            parameters = present(query)
            if route == "call":
                wait_ms = max(1, math.ceil(min(MAX_WAIT, self.wait_until - start) * 1000))
                parameters.setdefault("timeout", f"{wait_ms}ms")
            if long_poll:
                parameters["wait"] = f"{MAX_WAIT * 1000:.0f}ms"
            search = urlencode(parameters, quote_via=quote)
            url = f"{base}/api/{route}/{quote(name, safe='')}{search and '?'}{search}"
            timeout = MAX_ATTEMPT if long_poll else max(0.001, min(MAX_ATTEMPT, self.deadline - start))
            request = {"method": method, "url": url, "headers": headers, "content": body, "timeout": timeout}
            response = yield Attempt(delay, timeout, request | {"follow_redirects": False})
            if long_poll:
                long_poll = False
                self.deadline = time.monotonic() + self.timeout

            delay, backoff = backoff * random.uniform(0.5, 1), min(MAX_BACKOFF, backoff * 2)
            if isinstance(response, Exception):
                if reason := refusal(response):
                    raise self.error(f"cannot connect to {base}: {reason}") from response
                self.maybe_stored = True
                error = self.error(f"no response from {base}: {str(response) or 'timed out or disconnected'}")
                error.__cause__ = response
            else:
                status = response.status_code
                self.maybe_stored |= "sprag-message-id" in response.headers or (status >= 500 and status != 507)
                self.report_repeat(response.headers)
                if response.is_success or (status == 304 and "if-none-match" in headers):
                    return response
                problem = parse_object(response)
                code, detail = problem.get("code"), problem.get("detail")
                if status == 422 and "kind" in problem:
                    raise CallFailed(problem["kind"], problem["text"], problem["outcome"], self.message_ids, code)
                error = self.error(f"{base} responded with {status}{f': {detail}' if detail else ''}", status, code)
                if status not in RETRIED_STATUSES and code != KEY_IN_USE:
                    raise error
                delay += retry_after(response)
            if time.monotonic() + delay >= self.deadline:
                raise error

    def report_repeat(self, headers: httpx.Headers) -> None:
        """Calls `on_repeat` at most once."""
        if self.on_repeat is None or "sprag-repeated" not in headers:
            return
        differs = headers.get("sprag-body-differs")
        self.on_repeat(Repeat(None if differs is None else differs == "true"))
        self.on_repeat = None

    def unexpected(self, response: httpx.Response) -> SpragError:
        self.maybe_stored = True
        return self.error(f"{self.connection.url} did not respond like a Sprag host", response.status_code)

    def error(self, message: str, http_status: int | None = None, code: str | None = None) -> SpragError:
        error_type = OutcomeUnknown if self.maybe_stored and self.message_ids else SpragError
        return error_type(message, self.message_ids, http_status, code)


def refusal(error: BaseException | None) -> str | None:
    """The reason, if the connection failed before the request was sent and would fail again."""
    if isinstance(error, httpx.ProxyError) and re.match(r"(?!408|429)[34]\d\d\b", str(error)):
        return f"the proxy responded with {error}"
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        # httpcore passes the original error as the argument of its own.
        error = error.__cause__ or next((it for it in error.args if isinstance(it, BaseException)), None)
    return None if error is None else str(error)


def id_of(message: Message) -> str:
    return str(uuid.uuid4() if message.id is None else message.id)


def require_session(message: Message) -> Message:
    if not message.session:
        raise ValueError("session is required for a watch or a workflow")
    return message


def to_cancellation(session: str, workflow: str | None, reason: str | None, force: bool, id: str | None) -> Message:
    body = present({"workflow": workflow, "reason": reason, "force": force})
    return Message("sprag.CancelWorkflow", body, session=session, id=id)


def present(fields: Mapping[str, T | None]) -> dict[str, T]:
    return {name: value for name, value in fields.items() if value is not None}


def to_json(value: object) -> str:
    return dumps(value, ENCODER)


def encode_body(message: Message) -> tuple[str | bytes | None, str | None]:
    body, content_type = message.body, message.content_type
    if body is None:
        return None, content_type
    if isinstance(body, str):
        return body, content_type or "text/plain; charset=utf-8"
    if isinstance(body, bytes | bytearray | memoryview):
        return bytes(body), content_type or "application/octet-stream"
    return to_json(body), content_type or "application/json"


def to_request(route: str, message: Message) -> tuple[Fields, Fields, bytes | None]:
    """The parameters, the headers and the body of a call or a query."""
    if message.at is not None or message.ttl is not None:
        raise ValueError(f"a {route} cannot have `at` or `ttl`; use send")
    if route == "query" and (message.id is not None or message.correlation_id is not None):
        raise ValueError("a query cannot have `id` or `correlation_id`; use call")
    body, content_type = encode_body(message)
    headers = to_json(dict(message.headers)) if message.headers else None
    query = {"type": message.type, "session": message.session, "headers": headers}
    return query, {"content-type": content_type}, body.encode() if isinstance(body, str) else body


def to_record(message: Message) -> dict[str, Any]:
    body, content_type = encode_body(message)
    record: dict[str, Any] = {
        "id": id_of(message),
        "type": message.type,
        "session": message.session,
        "content_type": content_type,
        "headers": dict(message.headers) if message.headers else None,
        "correlation_id": message.correlation_id,
    }
    record |= {"body_base64": base64.b64encode(body).decode()} if isinstance(body, bytes) else {"body": body}
    if isinstance(message.at, timedelta):
        record["delay_ms"] = math.ceil(message.at / timedelta(milliseconds=1))
    elif message.at is not None:
        record["at"] = message.at.isoformat()
    if message.ttl is not None:
        record["ttl_ms"] = math.ceil(message.ttl / timedelta(milliseconds=1))
    return present(record)


def to_reply(response: httpx.Response) -> Reply:
    reply_type = response.headers.get("sprag-reply-type")
    return Reply(reply_type and unquote(reply_type), response.headers.get("content-type"), response.content)


def parse_object(response: httpx.Response) -> dict[str, Any]:
    """The body's members, or none if it is not a JSON object, as in a proxy's error page."""
    try:
        value = response.json()
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


def retry_after(response: httpx.Response) -> float:
    value = response.headers.get("retry-after", "")
    try:
        return int(value) if value.isdigit() else max(0, parsedate_to_datetime(value).timestamp() - time.time())
    except ValueError:
        return 0
