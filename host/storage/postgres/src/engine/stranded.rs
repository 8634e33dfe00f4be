//! Makes stranded messages deliverable again, during an upgrade.
//!
//! An old message can have a number from a sequence that was behind the data. It then lies below its lane's head,
//! where no fetch looks, and its lane may have been deleted as empty.

use sprag_sql::common::fault::Fault;
use sprag_store::Error;

use crate::{
    connections::{Around, Step, column},
    driver::ReadColumn as _,
    engine::{change, lane::Lane, queues::Queues, routing},
    schema,
};

const LANES_PER_TRANSACTION: usize = 100;

const FIND: &str = "SELECT lane FROM (SELECT lane, min(seq) AS lowest FROM sprag_message WHERE part = 0 GROUP BY lane) m \
     LEFT JOIN sprag_lane l USING (lane) WHERE l.head IS NULL OR l.head > m.lowest ORDER BY lane";

/// Renumbers all active messages of each lane in the order of their arrival, because a stranded message may be newer
/// than some of the others and older than the rest. The lane's holder knows the old numbers, so its lease is revoked.
const RENUMBER: &str = "WITH revoked AS (UPDATE sprag_lane l SET token = NULL, ready_at = 0 WHERE lane = ANY ($1::bytea[]) \
     AND head > (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 0 ORDER BY seq LIMIT 1) RETURNING lane), \
     drawn AS MATERIALIZED (SELECT place, nextval('sprag_sequence') AS number FROM (SELECT ctid AS place FROM sprag_message \
     WHERE lane = ANY (ARRAY(SELECT lane FROM revoked)) AND part = 0 ORDER BY enqueued_at, seq) m), \
     renumbered AS (UPDATE sprag_message m SET seq = d.number FROM drawn d WHERE m.ctid = d.place) \
     SELECT lane FROM revoked";

pub(super) async fn rescue_stranded(queues: &Queues) -> Result<(), Error> {
    let found = queues.call(|connection| {
        Box::pin(async move {
            let rows = schema::scan(connection, FIND).await?;
            rows.iter().map(|row| Ok(Lane(row.read(0)?))).collect::<Result<Vec<_>, Fault>>()
        })
    });
    let (mut lanes, catalog) = (found.await?, queues.catalog());
    lanes.retain(|lane| catalog.by_id(lane.entity()).is_ok_and(|entity| !entity.is_deleted()));
    let mut rescued = 0;
    for batch in lanes.chunks(LANES_PER_TRANSACTION).map(<[Lane]>::to_vec) {
        let entities = Vec::from_iter(batch.iter().map(Lane::entity));
        let renumbered = queues.call(move |connection| {
            Box::pin(async move {
                let mut steps = vec![routing::check_sequence(entities, &batch)];
                steps.extend(change::lock(&batch));
                steps.push(Step { sql: RENUMBER, values: vec![column(&Vec::from_iter(&batch), |lane| &lane.0)] });
                Ok(connection.together(Around::Both, &steps).await?.last().map_or(0, Vec::len))
            })
        });
        rescued += renumbered.await?;
    }
    if rescued > 0 {
        tracing::warn!(sessions = rescued, "found messages that a reset sequence had stranded; they will be delivered");
    }
    Ok(())
}
