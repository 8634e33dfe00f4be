//! The failure kinds and dead-letter reasons of workflows.

use super::entry::{Group, Kind};

pub(super) const WORKFLOWS: Group = Group {
    title: "Workflows",
    page: "reference/workflows.md",
    kinds: &[
        Kind {
            name: "step-failing",
            meaning: "A step has failed, and is still being retried. A workflow's timeline shows this kind from the \
                      first failed try, and notifications from the third. Only operators see it.",
            advice: "Fix the cause in the step's error. The workflow continues when a try succeeds.",
        },
        Kind {
            name: "gave-up",
            meaning: "A step was still failing at the end of its `giveUpAfter`, or at the last of its `maxAttempts`.",
            advice: "Catch the error in the workflow's function, or fix the cause and run `sprag workflows retry \
                     --session ID --yes`.",
        },
        Kind {
            name: "cancelled",
            meaning: "The workflow, the operation or the called workflow was cancelled.",
            advice: "Nothing, if that was intended. The error has the cancellation's reason.",
        },
        Kind {
            name: "needs-step",
            meaning: "The workflow's function used state, SQL, HTTP, random bytes or another effect outside a step.",
            advice: "Move that code into a step and deploy the handler, then run `sprag workflows retry --session ID \
                     --yes`.",
        },
        Kind {
            name: "timed-out",
            meaning: "A scope's timeout cancelled its body, and the workflow's function did not catch `TimedOut`.",
            advice: "Catch `TimedOut` around the scope and deploy the handler, then run `sprag workflows retry \
                     --session ID --yes`.",
        },
        Kind {
            name: "nested-operation",
            meaning: "A step used the workflow's context, or awaited one of its operations.",
            advice: "Return a value from the step, and use the context in the workflow's function.",
        },
        Kind {
            name: "nondeterministic",
            meaning: "The workflow's function did not repeat the operations in its journal. The error shows the first \
                      difference.",
            advice: "Restore the code or the values that produced the journal, then run `sprag workflows retry \
                     --session ID --yes`. If \
                     only `args` differ, a retry without restoring them accepts the change. Otherwise, cancel the \
                     workflow with `--force`.",
        },
        Kind {
            name: "environment-changed",
            meaning: "A value in `env` or `config` has changed since the workflow's function read it outside a step, \
                      and the workflow repeats a step or a call without `args`. If that value selects the loop's work, \
                      the workflow could repeat or skip work.",
            advice: "Restore the previous values, then run `sprag workflows retry --session ID --yes`. If the change \
                     does not affect the \
                     finished steps, retry without restoring them, which accepts the new values.",
        },
        Kind {
            name: "unexpected-outcome",
            meaning: "In Rust, an operation's recorded outcome does not fit the current code. For example, a new \
                      version has removed a timeout that had already expired.",
            advice: "Deploy a version that handles the recorded outcome, then run `sprag workflows retry --session ID \
                     --yes`.",
        },
        Kind {
            name: "workflow-invalid",
            meaning: "The workflow's function requested an operation that is invalid, or misused a scope. Examples are \
                      a receive's key over 1 KiB, a sleep of more than 3,650 days, and a missing `await`.",
            advice: "Correct the operation that the error names and deploy the handler, then run `sprag workflows \
                     retry`.",
        },
        Kind {
            name: "workflow-limit",
            meaning: "A workflow exceeded a limit on its journal, its open operations, its status or its unreceived \
                      signals, or kept opening operations in a cancelled scope. A signal over the limit becomes a dead \
                      letter.",
            advice: "Use `restart` to shorten a long journal, and open fewer operations at a time. Let `Cancelled` \
                     leave a loop that retries. Resubmit a signal after the workflow has received the earlier ones.",
        },
        Kind {
            name: "workflow-unavailable",
            meaning: "The endpoint cannot run the workflow, or the workflow's stored version or data cannot be loaded. \
                      A start message without a session fails in the same way.",
            advice: "Restore the configuration that the error names, then resubmit the event.",
        },
        Kind {
            name: "not-received",
            meaning: "A signal became a dead letter, because its workflow ended without receiving it or did not start \
                      in time.",
            advice: "Check the signal's endpoint and session. Resubmit it once its workflow runs, or drop the dead \
                     letter.",
        },
        Kind {
            name: "still-running",
            meaning: "A start message became a dead letter, because the session's workflow of that type was still \
                      running.",
            advice: "Resubmit the event after that workflow has ended.",
        },
        Kind {
            name: "dropped",
            meaning: "An operator removed this signal from a failed workflow, which made it a dead letter.",
            advice: "Drop the dead letter, or resubmit the signal with a corrected body.",
        },
        Kind {
            name: "repair-refused",
            meaning: "An operator has changed a signal or named a failed step that the workflow does not have, or has \
                      already acted on.",
            advice: "Check the signal or the step with `sprag workflows show`. If the workflow has acted on it, deploy \
                     a version that handles it, or cancel the workflow.",
        },
        Kind {
            name: "call-refused",
            meaning: "A workflow's call cannot be sent. It has no destination or several, no endpoint reads its queue, \
                      its session belongs to another Kafka cell, or calls are nested too deeply.",
            advice: "Correct the call's destination or the topology, then run `sprag workflows retry --session ID \
                     --yes`.",
        },
        Kind {
            name: "call-removed",
            meaning: "A call's message or its callee was removed, for example by an erasure. A call also fails this \
                      way if its answer was lost and the callee's `inbox.retention` has passed.",
            advice: "Check whether the callee did its work. Catch this kind in the caller to compensate.",
        },
        Kind {
            name: "bad-reply",
            meaning: "In JavaScript or Python, the reply to a workflow's call is not valid JSON.",
            advice: "Make the callee reply with JSON.",
        },
    ],
};
