"""Continues a message's trace, if the application uses OpenTelemetry."""

import json
import sys
from collections.abc import Callable

from .._protocol import present
from ._event import Event
from ._results import Result


def start_span(event: Event) -> Callable[[Result], None] | None:
    """Makes the span current in the calling context, which must be the job's own. Returns a function that ends it."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    from opentelemetry import context, trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    headers = present({"traceparent": event.traceparent, "tracestate": event.tracestate})
    attributes = {
        "messaging.system": "sprag",
        "messaging.operation.type": "process",
        "messaging.destination.name": event.endpoint,
        "messaging.message.id": event.id,
    }
    parent = TraceContextTextMapPropagator().extract(headers)
    tracer = trace.get_tracer("sprag_client.service")
    span = tracer.start_span(f"process {event.type}", parent, trace.SpanKind.CONSUMER, attributes)
    context.attach(trace.set_span_in_context(span, parent))

    def end(result: Result) -> None:
        if not result.is_success:
            span.set_status(trace.StatusCode.ERROR, json.loads(result.members["text"]))
        span.end()

    return end
