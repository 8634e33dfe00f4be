//! The failure kinds of service handlers, from the host and from the libraries.

use super::entry::{Group, Kind};

pub(super) const SERVICES: Group = Group {
    title: "Service handlers",
    page: "handlers/services.md",
    kinds: &[
        Kind {
            name: "service-response",
            meaning: "A worker has sent a result that is outside the protocol. Its job may have taken effect.",
            advice: "Correct the member that the error names, and resubmit the event.",
        },
        Kind {
            name: "worker-ended",
            meaning: "The job's worker ended or lost its lease during three runs, the last time while the job ran \
                      alone. The retry policy does not apply unless it names this kind.",
            advice: "Look in the application's log for a crash or a lack of memory. Then resubmit or skip the event.",
        },
        Kind {
            name: "outcome-unknown",
            meaning: "A caller gets this kind if its event has failed without the job's own answer: after a crash, a \
                      time limit, a refused result or an error after `once`. The job may have taken effect. The text \
                      begins with the event's own kind. A calling workflow waits instead.",
            advice: "Resubmit the event, which `once` makes safe. Skip it only after you have checked the job's data.",
        },
        Kind {
            name: "wait",
            meaning: "A service could not run the job yet, for the reason in the text. This kind appears in an event's \
                      history, and does not fail the event or use a delivery.",
            advice: "Nothing, unless it persists. Then check the service's workers with `sprag endpoints`, or skip the \
                     event.",
        },
        Kind {
            name: "needs-component",
            meaning: "A query or a replay has reached a service handler. Sprag cannot keep a service from having \
                      effects.",
            advice: "Use a call instead of the query, or handle this type in a component.",
        },
        Kind {
            name: "unknown-type",
            meaning: "A unit test has given a service a message whose type it has no handler for.",
            advice: "Add a handler for the type.",
        },
        Kind {
            name: "once-setup",
            meaning: "The application's database lacks the tables of `once`. An erasure also fails with this kind if \
                      the application has not stated its `databases`.",
            advice: "Create the tables with the library's function or SQL, and resubmit the event. For an erasure, \
                     list the databases, or give an empty list if the application does not use `once`.",
        },
        Kind {
            name: "once-conflict",
            meaning: "The marker for this message's id belongs to a message with another session, type or payload. The \
                      job has not run. An edit of a message whose job has committed also fails with this kind.",
            advice: "Send the message with a new id, or skip the event and run `sprag resubmit --again`. To get the \
                     committed job's result, resubmit the message without the edit.",
        },
        Kind {
            name: "once-refused",
            meaning: "`once` has rolled the job back, because Sprag would refuse one of its messages for its entity or \
                      size, or because the job has deferred work until after the commit.",
            advice: "Correct the entity or limit that the error names, or publish a message for the deferred work. \
                     Then resubmit the event.",
        },
        Kind {
            name: "after-once",
            meaning: "The handler has published a message, changed a timer or discarded the event after `once`. The \
                      job's SQL has committed, and the refused messages were not sent.",
            advice: "Move these calls into the job, and resubmit the event. That sends only the job's own messages, so \
                     send the ones in the error yourself.",
        },
        Kind {
            name: "once-aborted",
            meaning: "The job's transaction had ended when it returned. It has rolled back, or has caught an error \
                      that aborts the transaction, or has not committed a transaction that `once` joined. Statements \
                      that ran after that end may have committed without a marker.",
            advice: "Let the error reach `once`, or run the statement that may fail inside a savepoint. Check the \
                     job's data before you resubmit the event.",
        },
        Kind {
            name: "once-incomplete",
            meaning: "An earlier run committed its marker, but did not finish. The job has committed the transaction \
                      itself, so a part of its work may be missing.",
            advice: "Check the job's data. Then skip the event, or delete the marker that the error names and \
                     resubmit it. Leave the commit to `once`.",
        },
    ],
};
