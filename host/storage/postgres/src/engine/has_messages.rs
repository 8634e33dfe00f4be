//! Finds the parts that are empty, so that the polls of all endpoints for new dead letters share one statement.

use sprag_macros::async_trait;
use sprag_sql::sql_store::calls::{Call, Results};

use crate::{
    connections::{borrowed, column},
    driver::ReadColumn as _,
    pool::{Connections, Lease},
};

const HAS_MESSAGES: &str = "SELECT (SELECT seq FROM sprag_message WHERE entity = q.entity AND part = q.part \
     AND seq >= q.lowest ORDER BY seq LIMIT (SELECT 1)) IS NOT NULL \
     FROM unnest((SELECT $1::int[]), (SELECT $2::smallint[]), (SELECT $3::bigint[])) \
     WITH ORDINALITY AS q(entity, part, lowest, n) ORDER BY n";

pub(super) struct HasMessages {
    pub(super) entity: i32,
    pub(super) part: i16,
    pub(super) from: i64,
}

#[async_trait]
impl Call for HasMessages {
    type Pool = Connections;
    type Output = bool;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<bool> {
        let calls = Vec::from_iter(calls);
        let values = [column(&calls, |it| it.entity), column(&calls, |it| it.part), column(&calls, |it| it.from)];
        let rows = lease.connection().rows(HAS_MESSAGES, &borrowed(&values)).await?;
        rows.iter().map(|row| Ok(Ok(row.read(0)?))).collect()
    }
}
