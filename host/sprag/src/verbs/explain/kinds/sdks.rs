//! The failure kinds that the SDKs give to a handler's errors.

use super::entry::{Group, Kind};

pub(super) const SDKS: Group = Group {
    title: "Errors in handler code",
    page: "handlers/handlers.md",
    kinds: &[
        Kind {
            name: "exception",
            meaning: "A JavaScript or Python handler did not catch an exception.",
            advice: "Read the error and the log with `sprag events show EVENT`. Fix the handler, then resubmit the \
                     event.",
        },
        Kind {
            name: "error",
            meaning: "A Rust handler returned an error that has no kind of its own.",
            advice: "Read the error and the log with `sprag events show EVENT`. Fix the handler, then resubmit the \
                     event.",
        },
        Kind {
            name: "bad-body",
            meaning: "A message's body is not valid JSON or does not fit the type that reads it, its envelope is \
                      malformed, or a connector could not read or store it. It blocks its session without retries. \
                      A call, a workflow's signal and a message without a session become dead letters instead.",
            advice: "Resubmit the event with a corrected `--body`, deploy a handler that reads it and resubmit it, or \
                     skip it.",
        },
        Kind {
            name: "json",
            meaning: "A Rust or C handler could not convert a value to or from JSON.",
            advice: "Correct the value or its type, then resubmit the event.",
        },
        Kind {
            name: "configuration",
            meaning: "In Rust, a `config` value does not fit the type that reads it.",
            advice: "Correct the key that the error names in the handler's section of `sprag.toml`, then resubmit the \
                     event.",
        },
        Kind {
            name: "handoff-invalid",
            meaning: "A C handler gave a handoff an invalid deadline.",
            advice: "Pass `expected_by` in milliseconds since 1970.",
        },
        Kind {
            name: "publish-not-allowed",
            meaning: "The destination does not exist, the endpoint may not publish to it, or the message has passed \
                      through too many handlers. Catching that error does not save the run.",
            advice: "Create the entity, or add it to the endpoint's `publish` list.",
        },
        Kind {
            name: "publish-invalid",
            meaning: "An outgoing message is invalid. For example, it has a reserved property name, or an id that is \
                      too long.",
            advice: "Correct the field that the error names.",
        },
        Kind {
            name: "publish-too-much",
            meaning: "A message exceeds `limits.outgoing` or `limits.body`. The run then fails as `output-limit`, even \
                      if the handler catches the error.",
            advice: "Publish fewer or smaller messages, or raise the limit.",
        },
        Kind {
            name: "state-invalid",
            meaning: "A state operation has an invalid argument. The key is empty, reserved or over 1,024 bytes, the \
                      value is over 1 MiB, or a number is out of range.",
            advice: "Correct the key or the value that the error names.",
        },
        Kind {
            name: "state-value",
            meaning: "In Rust, a stored value does not fit the type that reads it.",
            advice: "Make the type accept the stored value, or correct the value with `sprag state set`.",
        },
    ],
};

pub(super) const SQL: Group = Group {
    title: "SQL in handlers",
    page: "handlers/sql.md",
    kinds: &[
        Kind {
            name: "sql",
            meaning: "The database rejected a statement, which changed nothing. The error has the database's text and \
                      code.",
            advice: "Correct the statement or the data. Catch the errors that you expect, such as a duplicate key.",
        },
        Kind {
            name: "sql-failed",
            meaning: "The database rejected a statement of a JavaScript handler. The other SDKs call this kind `sql`.",
            advice: "Correct the statement or the data. Catch the errors that you expect, such as a duplicate key.",
        },
        Kind {
            name: "sql-refused",
            meaning: "The database is not granted, a driver's address is not the store's, or handlers may not run this \
                      statement.",
            advice: "Grant the database to the handler, list the address in `sql_aliases` if it means the store, or \
                     replace the statement.",
        },
        Kind {
            name: "sql-too-much",
            meaning: "A statement returned more than `limits.sql_rows` or `limits.sql_bytes` allow. The run is not \
                      retried automatically.",
            advice: "Select fewer rows or columns, or raise the limit.",
        },
        Kind {
            name: "sql-over",
            meaning: "A JavaScript handler ran a statement after its transaction had ended. The host decides the run's \
                      result.",
            advice: "Look for the earlier statement that timed out or aborted the transaction.",
        },
        Kind {
            name: "sql-overlap",
            meaning: "A statement waited for another connection's transaction, which could not end, or a rollback \
                      dropped the messages of a concurrent task.",
            advice: "Run the statements on the transaction's connection, or after it has ended. Publish after all \
                     transactions have ended. Check for a missing `await`.",
        },
        Kind {
            name: "sql-column",
            meaning: "Several columns of a row have the requested name. In Rust, also: a row lacks the requested \
                      column, or its value does not fit the requested type.",
            advice: "Give the columns aliases, or correct the column's name, index or type.",
        },
    ],
};

pub(super) const HTTP: Group = Group {
    title: "HTTP requests from handlers",
    page: "handlers/outgoing-http.md",
    kinds: &[
        Kind {
            name: "http-status",
            meaning: "A response has a status that a retry is unlikely to change. Statuses such as 429 and 5xx are \
                      transient instead.",
            advice: "Correct the request or its credentials, or handle the status in the handler.",
        },
        Kind {
            name: "http-answer",
            meaning: "A response's body cannot be decoded as text or JSON.",
            advice: "Check the response's content type, and the type that reads it.",
        },
        Kind {
            name: "http-denied",
            meaning: "The handler has no grant for the host. With `http:*`, the address may also not be public.",
            advice: "Add the grant that the host's log shows.",
        },
        Kind {
            name: "http-invalid",
            meaning: "A request is invalid, for example in its URL or a header.",
            advice: "Correct the part that the error names.",
        },
        Kind {
            name: "http-too-much",
            meaning: "A run exceeded `limits.http_requests` or `limits.http_bytes`. It is not retried automatically.",
            advice: "Make fewer or smaller requests, or raise the limit.",
        },
        Kind {
            name: "http-unsupported",
            meaning: "A Python library used a network feature that Sprag's HTTP client lacks, such as its own CA \
                      certificates or request trailers. Within a run, this is reported as `refused`.",
            advice: "Remove the option. The error names the alternative.",
        },
    ],
};
