//! What is known about deliveries: any number of questions in one round trip.

use sprag_sql::common::{check::Asked, row::Row};
use sprag_store::Answer;

use super::{
    connections::Connection,
    fault::Fault,
    script::{for_rows, number, values},
};

/// Every part is a look-up by a unique key, so no question has more than one row.
const ASK: &str = "SELECT q.n, CASE WHEN io.IdentityHash IS NULL THEN 0 ELSE 1 END, CASE WHEN ir.IdentityHash IS NULL THEN 0 ELSE 1 END, \
     CASE WHEN fo.hash IS NULL AND fr.hash IS NULL THEN 0 ELSE 1 END, d.rest, d.outcome, e.outcome, e.attempts, \
     e.source_id, e.session_id, e.event_type, e.payload_digest FROM (...) \
     AS q(n, own, source, event) LEFT JOIN #inbox AS io ON io.IdentityHash = q.own LEFT JOIN #inbox AS ir ON ir.IdentityHash = q.source \
     LEFT JOIN #final AS fo ON fo.hash = q.own LEFT JOIN #final AS fr ON fr.hash = q.source \
     LEFT JOIN #decision AS d ON d.hash = q.own LEFT JOIN #event AS e ON e.hash = q.event \
     WHERE q.n IS NOT NULL ORDER BY q.n;";
const QUESTION: &str = "(CAST(? AS bigint), CAST(? AS binary(32)), CAST(? AS binary(32)), CAST(? AS binary(32)))";

/// Answers in the order of the questions. A row that cannot be read fails its own question only.
pub(crate) async fn check(connection: &mut Connection, asked: &[&Asked]) -> Result<Vec<Result<Answer, Fault>>, Fault> {
    let values = (0_i64..).zip(asked).map(|(n, it)| values![n, &it.own, &it.source, &it.event]).collect();
    let rows = connection.all_rows(for_rows(ASK, QUESTION, values)).await?;
    if rows.len() != asked.len() {
        return Err(Fault::Unreadable("an inbox check returned the wrong number of rows".to_owned()));
    }
    let answer = |(asked, row): (&&Asked, &Row)| {
        let ids = [number(row, 1)?, number(row, 2)?, number(row, 3)?];
        asked.answer(ids.map(|found| found == 1), row.get(4..), row.get(6..))
    };
    Ok(asked.iter().zip(&rows).map(answer).collect())
}
