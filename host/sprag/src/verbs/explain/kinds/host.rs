//! The failure kinds that the host gives to runs, deliveries, handoffs and calls.

use super::entry::{Group, Kind};

pub(super) const RUNS: Group = Group {
    title: "Runs that the host stops",
    page: "handlers/handlers.md",
    kinds: &[
        Kind {
            name: "timeout",
            meaning: "A run exceeded its time limit. The limit is `limits.time`, `sql_time` for SQL, or the `timeout` \
                      of a workflow's step. A run that hangs on a file fails in the same way.",
            advice: "Find the slow part, or raise the limit that the error names. Move long work into a workflow's \
                     step or a handoff.",
        },
        Kind {
            name: "memory-limit",
            meaning: "A run needed more memory, or more open resources, than it may have.",
            advice: "Process less data at a time, or raise `limits.memory` or the host's memory. Then resubmit the event.",
        },
        Kind {
            name: "stack-overflow",
            meaning: "A run exhausted its stack.",
            advice: "Look for unbounded recursion. If the depth is intended and the error names `limits.stack`, raise \
                     that limit.",
        },
        Kind {
            name: "output-limit",
            meaning: "A run produced more output than its limits allow. It published too many messages, or a message, \
                      property, timer, result or progress report was too large.",
            advice: "Send less, or raise the limit that the error names, such as `limits.outgoing` or `limits.body`.",
        },
        Kind {
            name: "refused",
            meaning: "The handler tried to do I/O through an API that the sandbox lacks, such as a socket, called \
                      into an unavailable package, left a timer behind that would have had an effect, or formatted a \
                      date in a locale that it does not include. Catching an error does not save the run.",
            advice: "Use the alternative that the error names. If the handler can do without the effect, list its \
                     name in `ignore_refusals`.",
        },
        Kind {
            name: "request-after-write",
            meaning: "The handler tried to send a request with an unsafe method after a SQL write. The request was \
                      not sent, because a repeated run could send it with other generated values.",
            advice: "Send the request first, use two steps of a workflow, or publish a message whose handler sends \
                     it. `allow_requests_after_writes` accepts the risk.",
        },
        Kind {
            name: "trap",
            meaning: "The component crashed. Causes include a Rust panic, an invalid memory access and an exit of the \
                      program.",
            advice: "Read the attempt's log with `sprag events show EVENT`. Fix the handler, then resubmit the event.",
        },
        Kind {
            name: "bad-result",
            meaning: "A result cannot be read or encoded. The component returned an unreadable value, or the result of \
                      a workflow or step does not fit JSON or the expected type.",
            advice: "Return a value that JSON can hold and that matches the type which reads it.",
        },
        Kind {
            name: "component-error",
            meaning: "The handler failed without naming a kind, or its effects were rejected at the commit.",
            advice: "Fix the cause that the error names, then resubmit the event.",
        },
        Kind {
            name: "host-capability",
            meaning: "The host could not provide a granted capability, such as a folder that cannot be opened.",
            advice: "Fix the folder or the grant on the host, then resubmit the event.",
        },
        Kind {
            name: "sql-aborted",
            meaning: "One of the handler's SQL statements aborted its transaction, or a driver's transaction was \
                      still open at the end of the run.",
            advice: "Change the statement, or commit or roll back the transaction. Then resubmit the event.",
        },
        Kind {
            name: "read-only",
            meaning: "A query tried to write. Writes include changes to state, timers or SQL rows, publishing, a \
                      handoff, and HTTP requests other than `GET` and `HEAD`.",
            advice: "Remove the write from the query, or send the message as a call instead.",
        },
    ],
};

pub(super) const DELIVERY: Group = Group {
    title: "Delivery, handoffs and calls",
    page: "repair/failures.md",
    kinds: &[
        Kind {
            name: "no-handler",
            meaning: "No handler accepts the message's type. On a queue that only senders and handlers feed, this \
                      blocks the session. A workflow's signal also fails this way on an endpoint without sessions.",
            advice: "Deploy a handler that claims the type and resubmit the event, or skip it. Send signals to an \
                     endpoint with sessions.",
        },
        Kind {
            name: "deliveries-exhausted",
            meaning: "The message reached its source's `max_delivery_count` without a result. Usually, every try was \
                      transient.",
            advice: "Restore the dependency that the error names, then resubmit the event.",
        },
        Kind {
            name: "host-ended",
            meaning: "The host crashed during `host_ended_limit` runs of this event.",
            advice: "Check the host's log and memory for the cause. Resubmit the event once that is fixed, or skip it.",
        },
        Kind {
            name: "store-error",
            meaning: "The store kept failing for this message while it served others.",
            advice: "The error has the database's text. Fix its cause, then resubmit the event.",
        },
        Kind {
            name: "id-reused",
            meaning: "An earlier message had the same id, but another type, session or payload. This one has not run, \
                      and is a dead letter. Its session continues.",
            advice: "Give each message its own id, and resubmit this event if it should run too. If the sender's \
                     retries differ, for example in a timestamp, set the endpoint's `id_from`.",
        },
        Kind {
            name: "too-large-to-move",
            meaning: "The message cannot be parked, or its retry or handoff deadline cannot be scheduled. The copy \
                      with Sprag's properties exceeds the entity's size limit.",
            advice: "Resubmit the event with a smaller `--body`, or raise the entity's size limit.",
        },
        Kind {
            name: "transient",
            meaning: "A try ended with a transient result. This kind appears in an event's history, and does not fail \
                      the event.",
            advice: "Nothing, unless it persists: the message is redelivered after a delay.",
        },
        Kind {
            name: "not-committed",
            meaning: "A try ended without a commit. This kind appears in an event's history, and does not fail the \
                      event.",
            advice: "Nothing, unless it persists: the message is redelivered. Check the store with `sprag doctor`.",
        },
        Kind {
            name: "handoff-expired",
            meaning: "A handed-off job was not settled before its deadline.",
            advice: "If the job has finished, run `sprag handoff complete EVENT`. Otherwise, resubmit or skip the \
                     event.",
        },
        Kind {
            name: "handoff-failed",
            meaning: "A handed-off job was reported as failed.",
            advice: "Fix the job's error and resubmit the event, or skip it.",
        },
        Kind {
            name: "left-by-nimbus",
            meaning: "NimBus failed or handed off the event before Sprag took its endpoint over.",
            advice: "NimBus's web application has its error and its message. Resubmit it there, skip it, or complete \
                     its handoff.",
        },
        Kind {
            name: "command-refused",
            meaning: "Sprag refused a command from NimBus. This kind appears in the response to NimBus.",
            advice: "The error and the host's log have the reason. Correct it, and repeat the command.",
        },
        Kind {
            name: "discarded",
            meaning: "A call has no result, because the handler discarded its message.",
            advice: "Handle this kind in the caller. The error has the reason.",
        },
        Kind {
            name: "skipped",
            meaning: "A call has no result, because an operator skipped its message.",
            advice: "Handle this kind in the caller. To run the message after all, use `sprag resubmit EVENT --again`.",
        },
        Kind {
            name: "id-used",
            meaning: "A call has the id of an earlier message that was not this call. An HTTP caller gets a conflict \
                      instead of this kind.",
            advice: "Repeat the call with a new id. A workflow does that automatically.",
        },
        Kind {
            name: "failed",
            meaning: "A call's event has failed, and has no recorded error.",
            advice: "Read its history with `sprag events show EVENT`, then resubmit or skip it.",
        },
        Kind {
            name: "dead-lettered",
            meaning: "A call's or workflow's event was dead-lettered, and has no recorded error.",
            advice: "Find the reason with `sprag dead-letters`.",
        },
        Kind {
            name: "unsupported",
            meaning: "A workflow ended because its event became unsupported.",
            advice: "Read the reason with `sprag events show EVENT`. Deploy a handler for the type, then resubmit the \
                     event.",
        },
        Kind {
            name: "live-check",
            meaning: "`sprag check --live` failed a message on purpose.",
            advice: "Nothing. The failure is part of the check.",
        },
    ],
};
