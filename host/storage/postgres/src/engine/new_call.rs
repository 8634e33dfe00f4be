//! Looks up a call's id and sends the call in one round trip.
//!
//! The lookup only keeps a repeat from queueing behind its session's messages. It takes no lock: if two requests pass
//! it, the call's record still lets only one run.

use sprag_core::{
    call,
    ids::{EndpointName, MessageId},
};
use sprag_macros::async_trait;
use sprag_sql::{
    common::write::{QueueChange as _, message_key},
    sql_store::calls::{Call, Results},
};
use sprag_transport::Receipt;

use super::{calls::Insert, change, routing, send_claim};
use crate::{
    connections::{Step, column},
    driver::{ReadColumn as _, Text},
    pool::{Connections, Lease},
};

/// Returns whether each id is new. Repeats are normal, so they skip the later statements instead of raising an error.
const LOOK_UP: &str = "SELECT flags, set_config('sprag.are_new', (true = ALL (flags))::text, true) \
     FROM (SELECT ARRAY(SELECT coalesce(\
     (SELECT false FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key LIMIT 1), \
     (SELECT false FROM sprag_inbox WHERE hash = q.hash LIMIT 1), \
     (SELECT false FROM sprag_final WHERE hash = q.hash LIMIT 1), \
     (SELECT false FROM sprag_decision WHERE hash = q.hash LIMIT 1), \
     (SELECT false FROM sprag_event WHERE hash = q.hash LIMIT 1), true) \
     FROM unnest((SELECT $1::text[]), $2::bytea[], $3::bytea[]) WITH ORDINALITY AS q(endpoint, key, hash, n) \
     ORDER BY n) AS flags OFFSET 0) f";

/// Returns no receipt, and sends nothing, if the endpoint knows the id.
pub(super) struct NewCall {
    pub(super) insert: Insert,
    pub(super) endpoint: EndpointName,
    pub(super) id: MessageId,
}

#[async_trait]
impl Call for NewCall {
    type Pool = Connections;
    type Output = Vec<Receipt>;
    const CAN_FAIL_ALONE: bool = true;

    fn weight(&self) -> usize {
        self.insert.weight()
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Vec<Receipt>> {
        let inserts = Vec::from_iter(calls.iter().map(|call| &call.insert));
        let results = Insert::execute(lease.connection(), &inserts, steps(calls), send_claim::CLAIM_IF_NEW).await?;
        let are_new: Vec<bool> = results[0][0].read(0)?;
        let new = Vec::from_iter(inserts.iter().zip(&are_new).filter(|(_, is_new)| **is_new).map(|(it, _)| *it));
        if new.len() == inserts.len() {
            return Insert::read_receipts(&inserts, &results);
        }
        let mut outputs = vec![Ok(Vec::new()); calls.len()];
        if !new.is_empty() {
            let sent = Insert::commit(lease.connection(), &new).await?;
            for (position, receipts) in (0..calls.len()).filter(|position| are_new[*position]).zip(sent) {
                outputs[position] = receipts;
            }
        }
        Ok(outputs)
    }
}

fn steps(calls: &[NewCall]) -> Vec<Step<'_>> {
    let calls = Vec::from_iter(calls);
    let values = vec![
        column(&calls, |it| Text(&it.endpoint)),
        column(&calls, |it| call::key(it.id.as_str()).into_bytes()),
        column(&calls, |it| message_key(&it.endpoint, &it.id)),
    ];
    let sent = Vec::from_iter(calls.iter().flat_map(|call| &call.insert.change.sends));
    let lock = change::lock(sent.iter().flat_map(|routed| routed.lanes()));
    let mut steps = vec![Step { sql: LOOK_UP, values }];
    steps.extend(Step::allow_upload(calls.iter().map(|call| call.insert.change.bytes()).sum()));
    steps.extend(lock.map(|step| Step { sql: change::LOCK_IF_NEW, ..step }));
    steps.extend(routing::steps(&sent).into_iter().map(|step| Step { sql: routing::INSERT_IF_NEW, ..step }));
    steps
}
