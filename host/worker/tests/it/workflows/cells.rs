//! Calls to sessions whose Kafka records another cell reads.

use std::sync::Arc;

use sprag_core::{
    ids::{EntityName, SessionId},
    workflow::kind,
};
use sprag_macros::async_trait;
use sprag_worker::readers::{Reader, Readers};

use super::fixture::{Fixture, completed};
use crate::{
    fake_workflow::{BATCH, Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, returned},
    world::{Bench, ENDPOINT},
};

crate::bench::on_bench! { virtual_time Embedded:
    only_derived_sessions_without_signals_run_outside_their_cell
}

/// Every session but `local` belongs to another cell.
struct FakeCell;

#[async_trait]
impl Readers for FakeCell {
    async fn find(&self, _: &EntityName, session: &SessionId) -> Result<Reader, sprag_transport::Error> {
        Ok(match session.as_str() {
            "local" => Reader::Local,
            _ => Reader::OtherCell { endpoint: ENDPOINT.into(), topic: "orders".to_owned(), partition: 17 },
        })
    }
}

async fn only_derived_sessions_without_signals_run_outside_their_cell(bench: Bench) {
    const ANSWERED: &str = "answered";
    // A batch receives signals, a shipment does not, and an invoice has a plain handler.
    const CASES: [(&str, &str, &str); 8] = [
        (BATCH, "local", ANSWERED),
        (SHIPMENT, "order-7/north", ANSWERED),
        (INVOICE, "invoice:order-7", ANSWERED),
        (INVOICE, "order-7", ANSWERED),
        (BATCH, "order-7/south", kind::CALL_REFUSED),
        (DECISION, "order-7/west", kind::CALL_REFUSED),
        (SHIPMENT, "order-71", kind::CALL_REFUSED),
        (INVOICE, "account-3", kind::CALL_REFUSED),
    ];
    let function = async |context: Context| {
        let mut results = Vec::new();
        if context.event_type == ORDER {
            for (event_type, session, _) in CASES {
                results.push(match context.call(event_type, session, "").await {
                    Ok(_) => ANSWERED.to_owned(),
                    Err(Raised::Failed(failure)) => failure.kind.to_string(),
                    Err(other) => return Err(other),
                });
            }
        }
        Ok(returned(&results.join(" ")))
    };
    let mut fixture = Fixture::start(bench, function).await;
    fixture.world.stop().await;
    fixture.world.endpoint.readers = Some(Arc::new(FakeCell));
    fixture.start_host().await;
    fixture.send("order-7", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("order-7").await, completed(&CASES.map(|(.., result)| result).join(" ")));
    fixture.world.end().await;
}
