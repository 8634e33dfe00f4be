//! What is known about deliveries: any number of questions in one round trip.

use std::collections::HashMap;

use sprag_sql::common::{
    check::Asked,
    row::{bytes, number},
    write::Key,
};
use sprag_store::Answer;

use super::{connections::Connection, driver::convert, fault::Fault};

// Only what is there is answered: of the usual message nothing is.
//
// A look-up with `LIMIT 1` for each id, and neither a plain join nor `= ANY`: where the server takes the table for small it answers those by reading the
// table whole, with a plan that is kept while the table grows. On tables that are new, until they are analysed for the first time, that made a check as slow
// as the table is long.
//
// The subqueries hide the arrays' lengths from the planner. It would otherwise plan each short check again.
const CHECK: &str = "SELECT 0::bigint, q.hash, NULL::bytea, NULL::text, NULL::bigint, NULL::text, NULL::text, NULL::text, \
     NULL::bigint \
     FROM unnest((SELECT $1::bytea[])) AS q(hash), \
     LATERAL (SELECT 1 FROM sprag_inbox WHERE hash = q.hash LIMIT 1) i \
     UNION ALL SELECT 1, q.hash, NULL, NULL, NULL, NULL, NULL, NULL, NULL FROM unnest((SELECT $2::bytea[])) AS q(hash), \
     LATERAL (SELECT 1 FROM sprag_final WHERE hash = q.hash LIMIT 1) f \
     UNION ALL SELECT 2, q.hash, d.rest, d.outcome, NULL, NULL, NULL, NULL, NULL FROM unnest((SELECT $3::bytea[])) AS q(hash), \
     LATERAL (SELECT outcome, rest FROM sprag_decision WHERE hash = q.hash LIMIT 1) d \
     UNION ALL SELECT 3, q.hash, NULL, e.outcome, e.attempts, e.source_id, e.session, e.event_type, e.payload_digest \
     FROM unnest((SELECT $4::bytea[])) AS q(hash), \
     LATERAL (SELECT outcome, attempts, source_id, session, event_type, payload_digest FROM sprag_event \
     WHERE hash = q.hash LIMIT 1) e";

/// Answers in the order of the questions. A row that cannot be read fails its own question only.
pub(crate) async fn check(connection: Connection<'_>, asked: &[&Asked]) -> Result<Vec<Result<Answer, Fault>>, Fault> {
    let rows = {
        let own = || asked.iter().filter_map(|it| it.own.as_ref());
        let both = || own().chain(asked.iter().filter_map(|it| it.source.as_ref()));
        let inbox = asked.iter().filter(|it| it.inbox).flat_map(|it| it.own.iter().chain(&it.source));
        let (inbox, finals): (Vec<&Key>, Vec<&Key>) = (inbox.collect(), both().collect());
        let (decisions, events): (Vec<&Key>, Vec<&Key>) =
            (own().collect(), asked.iter().filter_map(|it| it.event.as_ref()).collect());
        convert(connection.rows(CHECK, &[&inbox, &finals, &decisions, &events]).await?)?
    };
    let found = rows.iter().map(|row| Ok(((number(row, 0)?, bytes(row, 1)?), row)));
    let found = found.collect::<Result<HashMap<_, _>, Fault>>()?;
    let get = |table: i64, key: &Option<Key>| found.get(&(table, key.as_deref()?)).copied();
    let (inbox, finals, decisions, events) = (0, 1, 2, 3);
    let answer = |it: &&Asked| {
        let ids = [get(inbox, &it.own), get(inbox, &it.source), get(finals, &it.own).or(get(finals, &it.source))];
        let (decision, event) = (get(decisions, &it.own), get(events, &it.event));
        it.answer(ids.map(|row| row.is_some()), decision.map(|row| &row[2..]), event.map(|row| &row[3..]))
    };
    Ok(asked.iter().map(answer).collect())
}
