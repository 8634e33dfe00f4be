"""Replaces the bindings that componentize-py generates during a build. Calls go to the fakes in `sprag.testing`."""

import sys
from dataclasses import make_dataclass
from enum import Enum
from functools import partial, reduce
from importlib import import_module
from operator import or_
from types import ModuleType
from typing import Any


class WitWorld:
    """The base class of a component's exports."""


imports = sys.modules["wit_world.imports"] = ModuleType("wit_world.imports")


def _call(fake: str, function: str, *arguments: object) -> Any:
    # Imported late because the fakes import the SDK, which imports this module.
    return getattr(import_module(f"sprag.testing.{fake}"), function)(*arguments)


def _add_interface(name: str, fake: str = "", functions: str = "", **records: str) -> Any:
    module = sys.modules[f"wit_world.imports.{name}"] = ModuleType(f"wit_world.imports.{name}")
    vars(module).update({function: partial(_call, fake, function) for function in functions.split()})
    vars(module).update({record: make_dataclass(record, fields.split()) for record, fields in records.items()})
    setattr(imports, name, module)
    return module


def _add_variant(module: ModuleType, name: str, with_value: str = "", empty: str = "") -> None:
    cases = [make_dataclass(f"{name}_{case}", ["value"]) for case in with_value.split()]
    cases += [make_dataclass(f"{name}_{case}", []) for case in empty.split()]
    vars(module).update({case.__name__: case for case in cases}, **{name: reduce(or_, cases)})


_types = _add_interface(
    "types",
    Property="name value",
    Message="message_id event_id event_type session_id correlation_id content_type subject reply_to enqueued_at "
    "properties body body_kind",
    HandlerInfo="event_types",
    Handoff="reason external_id expected_by",
    Transient="text retry_after",
    Failed="kind text retry_after",
    DeadLetter="reason text",
)
_add_variant(_types, "PropertyValue", "Boolean Integer Unsigned Float Text Bytes Timestamp Uuid", empty="Null")
_add_variant(_types, "BodyKind", "Sections", empty="None_ Data Value")
_add_variant(_types, "Success", "Discard Handoff", empty="Done")
_add_variant(_types, "Failure", "Transient Failed DeadLetter")

_add_interface("config", "_context", "get all")
_context = _add_interface(
    "context",
    "_context",
    "endpoint handler attempt delivery_count remaining trace refuse",
    TraceContext="traceparent tracestate",
    ErrorResponse="status retry_after headers codes text is_retryable is_from_library",
)
_context.classify = partial(_call, "_error_classes", "classify")
_add_variant(_context, "RequestError", "NoResponse Response")
_add_variant(_context, "ErrorClass", "Transient Failed")
Level = Enum("Level", "DEBUG INFO WARN ERROR", start=0)
_add_interface("log", "_context", "write").Level = Level
_add_interface(
    "envelope",
    "_context",
    "payload get_metadata",
    Metadata="format event_types deduplication_id payload_content_type attributes system_properties annotations footer",
)

_outgoing = _add_interface(
    "outgoing",
    "_outgoing",
    "publish schedule publish_request reply set_timer cancel_timer mark roll_back release",
    ReplyAddress="entity session_id",
    Content="event_type correlation_id content_type properties body",
    OutgoingMessage="entity event_type message_id session_id correlation_id content_type properties body",
)
_add_variant(_outgoing, "PublishError", "NotAllowed Invalid TooMuch")

_workflow = _add_interface(
    "workflow",
    "_workflow_instance",
    "declare describe_error error_data get_progress report_progress get_step_progress get_task add_request "
    "add_note get_undo set_step_result report_causes",
    Document="content_type body",
    Step="name give_up_after cancellable",
    Receive="event_types timeout",
    Call="entity event_type session_id input cancellable",
    Signal="message payload",
    Problem="kind text",
    Resumption="id outcome",
    ErrorDetails="data signal",
    StepLimits="timeout max_attempts",
    StepProgress="step attempt value",
    StepTry="id key",
    UndoTry="value",
    Membership="id scope cancellable",
    OperationRequest="member operation arguments key limits",
    ScopeRequest="member timeout",
    ScopeClosing="id failed",
    Progress="phase status output problem waiting_for",
)
Phase = Enum("Phase", "RUNNING COMPLETED CANCELLED FAILED", start=0)
_workflow.Phase = Phase
Note = Enum("Note", "HAS_UNDO SCOPE_FAILED DROP_UNDOS BODY_HAS_OPENED WAIT_ENDED", start=0)
_workflow.Note = Note
_add_variant(_workflow, "Operation", "Step Sleep Receive Call")
_add_variant(_workflow, "Ending", "Returned Discarded Restarted", empty="Cancelled")
_add_variant(_workflow, "Outcome", "Returned Received Failed Cancelled", empty="Elapsed")
_add_variant(_workflow, "Task", "Resume RunStep", empty="Start")
_add_variant(_workflow, "Request", "Open OpenScope CloseScope Cancel Drop SetStatus End")

_state = _add_interface("state", "_state", "get set set_with_ttl delete compare_and_set scan", Entry="key value")
_add_variant(_state, "StateError", "Invalid", empty="Unavailable")

_sql = _add_interface(
    "sql",
    "_sql",
    "query execute query_typed query_columns query_text connect query_driver query_in_transaction roll_back_to",
    Server="settings catalog",
    Catalog="version default_schema hstore has_deferrable_constraints immediate_constraints setters setting_names",
    Address="host port database",
    DriverParameter="value type_oid",
    TextParameter="value type_oid",
    Column="name type_oid type_modifier",
    TextRows="columns rows affected",
    TextError="error fields",
    Rows="columns rows",
    TypedRows="columns rows affected",
    TypedColumns="names values row_count affected",
    Failure="code constraint text",
)
_add_variant(_sql, "Scalar", "Boolean Integer Float Text Bytes Decimal Timestamp Uuid Json Date", empty="Null")
JsonCase = Enum("JsonCase", "PLAIN DECIMAL TIMESTAMP UUID JSON DATE", start=0)
_sql.JsonCase = JsonCase
_add_variant(_sql, "ColumnValues", "Json Typed")
_add_variant(_sql, "DriverValue", "Text Binary", empty="Null")
_add_variant(_sql, "TypedValue", "Scalar Array")
_add_variant(_sql, "Value", "Boolean Integer Float Text Bytes Decimal Timestamp Uuid Json", empty="Null")
_add_variant(_sql, "SqlError", "Refused Failed TooMuch Over")

_http = _add_interface(
    "http",
    "_http",
    "send start wait start_and_wait cancel stage_body",
    Request="method url headers body negotiation connect_timeout read_timeout",
    Head="status headers",
    Response="head body",
    HttpError="code detail",
    Part="id head body is_last error",
)
Negotiation = Enum("Negotiation", "RAW ACCEPT DECOMPRESS", start=0)
_http.Negotiation = Negotiation

_add_interface("outgoing_handler", "_wasi_http", "handle")
_add_variant(_add_interface("streams"), "StreamError", "LastOperationFailed", empty="Closed")
_wasi_http = _add_interface(
    "wasi_http_types",
    "_wasi_http",
    "OutgoingRequest",
    Fields="",
    OutgoingBody="",
    RequestOptions="",
    IncomingResponse="",
)
_wasi_http.Fields.from_list = partial(_call, "_wasi_http", "to_headers")
_wasi_http.OutgoingBody.finish = lambda body, trailers: None
for _phase in ("connect", "first_byte", "between_bytes"):
    setattr(_wasi_http.RequestOptions, f"set_{_phase}_timeout", lambda self, timeout: None)
_add_variant(_wasi_http, "Method", "Other")
_add_variant(_wasi_http, "Scheme", empty="Http Https")
_add_variant(
    _wasi_http,
    "ErrorCode",
    "HttpRequestHeaderSize HttpRequestBodySize",
    empty="HttpRequestDenied DestinationIpProhibited HttpRequestUriInvalid HttpRequestMethodInvalid "
    "ConnectionLimitReached ConnectionReadTimeout ConnectionRefused ConnectionTerminated",
)
