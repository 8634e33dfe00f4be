//! Finds the new messages of held sessions, for all of a host's waiting steps in one statement.

use sprag_macros::async_trait;
use sprag_sql::sql_store::calls::{Call, Results};

use super::lane::Lane;
use crate::{
    connections::{borrowed, column},
    driver::ReadColumn as _,
    pool::{Connections, Lease},
};

const NEXT: &str = "SELECT (SELECT seq FROM sprag_message WHERE lane = q.lane AND part = 0 AND seq >= q.lowest \
     AND seq > (SELECT seq FROM sprag_message WHERE lane = q.lane AND part = 0 \
       AND seq >= (SELECT head FROM sprag_lane WHERE lane = q.lane) ORDER BY seq LIMIT 1) ORDER BY seq LIMIT 1) \
     FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[])) WITH ORDINALITY AS q(lane, lowest, n) ORDER BY n";

pub(super) struct NextQueued {
    pub(super) lane: Lane,
    pub(super) from: i64,
}

#[async_trait]
impl Call for NextQueued {
    type Pool = Connections;
    type Output = Option<i64>;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Option<i64>> {
        let calls = Vec::from_iter(calls);
        let values = [column(&calls, |call| &call.lane.0), column(&calls, |call| call.from)];
        let rows = lease.connection().rows(NEXT, &borrowed(&values)).await?;
        rows.iter().map(|row| Ok(Ok(row.read(0)?))).collect()
    }
}
