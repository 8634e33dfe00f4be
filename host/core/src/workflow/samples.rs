//! Workflows for the tests of other modules, which cannot reach the private fields.

use super::{
    control::ReturnAddress,
    journal::SentCall,
    keys,
    record::{CallWait, Cancellation, OpenOperation, Phase, Wait, Wake, Workflow},
};
use crate::{seal::Seal, time::Timestamp};

/// The token of the call in [`running`] and [`return_address`].
pub(crate) const CALL_TOKEN: &str = "t1";

/// The id of an event that belongs to a workflow of the type `Order`.
pub(crate) fn event_id(rest: &str) -> String {
    keys::event_id(&keys::slot(&"Order".into()), rest)
}

pub(crate) fn return_address(seal: &Seal) -> ReturnAddress {
    ReturnAddress::new(seal, "q".into(), "s".into(), "Order".into(), CALL_TOKEN.into(), None, None)
}

/// The address of a call that repeats the one of [`return_address`].
pub(crate) fn repeat_address(seal: &Seal) -> ReturnAddress {
    let first_call = Some(return_address(seal).call());
    ReturnAddress::new(seal, "q".into(), "s".into(), "Order".into(), "t2".into(), None, first_call)
}

/// A workflow of the type `Order` that waits for this wake and for one call.
pub(crate) fn running(wake: &str) -> Workflow {
    let mut workflow = Workflow::new("Order".into(), "s".into(), "secret".into(), Timestamp(1));
    workflow.phase = Phase::Running;
    workflow.wake = Some(Wake { id: wake.into(), at: Timestamp(2), carrier: None });
    let id = super::control::call_id(CALL_TOKEN);
    let sent = SentCall {
        id,
        entity: "q".into(),
        session: "t".into(),
        event_type: "Pay".into(),
        has_begun: false,
        first_call: None,
    };
    let wait = Wait::Call(CallWait { sent: Some(sent), ..CallWait::default() });
    workflow.operations.insert(1, OpenOperation::new("pay".into(), Timestamp(1), wait));
    workflow
}

/// The same after its function has got a cancellation.
pub(crate) fn compensating(wake: &str) -> Workflow {
    let cancellation = Cancellation {
        at: Timestamp(1),
        reason: "why".into(),
        is_raised: true,
        is_delivered: true,
        position: 0,
        dismissed: None,
        is_concluding: false,
        function_ends_at: None,
    };
    Workflow { cancellation: Some(cancellation), ..running(wake) }
}

pub(crate) fn is_interrupted(workflow: &Workflow) -> bool {
    workflow.is_interrupted
}
