//! What is known about deliveries: any number of questions in one round trip.

use sprag_core::effect::Decision;
use sprag_store::{Answer, EventOwner, StoredOutcome, decision};
use tiberius::Row;

use crate::calls::Asked;

use super::{
    connections::Connection,
    fault::Fault,
    script::{Script, bytes, count, known, number, optional_text},
};

/// Every part is a look-up by a unique key, so no question has more than one row.
const ASK: &str = "SELECT q.n, CASE WHEN io.IdentityHash IS NULL THEN 0 ELSE 1 END, CASE WHEN ir.IdentityHash IS NULL THEN 0 ELSE 1 END, \
     CASE WHEN fo.hash IS NULL AND fr.hash IS NULL THEN 0 ELSE 1 END, d.outcome, d.rest, e.outcome, e.attempts, \
     e.source_id, e.session_id, e.event_type FROM ";
const OF: &str = " AS q(n, own, source, event) LEFT JOIN #inbox AS io ON io.IdentityHash = q.own LEFT JOIN #inbox AS ir ON ir.IdentityHash = q.source \
     LEFT JOIN #final AS fo ON fo.hash = q.own LEFT JOIN #final AS fr ON fr.hash = q.source \
     LEFT JOIN #decision AS d ON d.hash = q.own LEFT JOIN #event AS e ON e.hash = q.event \
     WHERE q.n IS NOT NULL ORDER BY q.n";
const QUESTION: &str = "(CAST(? AS bigint), CAST(? AS binary(32)), CAST(? AS binary(32)), CAST(? AS binary(32)))";

fn read(asked: Asked, row: &Row) -> Result<Answer, Fault> {
    let decision = match (asked.message_id, optional_text(row, 4)?) {
        (Some(message_id), Some(outcome)) => {
            let (attempt, rest) = decision::decode(bytes(row, 5)?)?;
            Some(Decision { message_id, outcome: outcome_of(&outcome)?, attempt, rest })
        }
        _ => None,
    };
    let outcome = match optional_text(row, 6)? {
        Some(outcome) => Some(StoredOutcome { outcome: outcome_of(&outcome)?, attempts: count(row, 7)? }),
        None => None,
    };
    let (source_id, session) = (optional_text(row, 8)?.map(Into::into), optional_text(row, 9)?.map(Into::into));
    let owner = optional_text(row, 10)?.map(|name| EventOwner { source_id, session, event_type: name.into() });
    Ok(Answer {
        own_recorded: asked.inbox && number(row, 1)? == 1,
        source_recorded: asked.inbox && number(row, 2)? == 1,
        is_final: number(row, 3)? == 1,
        decision,
        outcome,
        owner,
    })
}

pub(crate) fn outcome_of(name: &str) -> Result<sprag_core::outcome::Outcome, Fault> {
    known(sprag_core::outcome::Outcome::from_name(name), "an outcome")
}

/// Answers in the order of the questions. A row that cannot be read fails its own question only.
pub(crate) async fn check(connection: &mut Connection, asked: Vec<Asked>) -> Result<Vec<Result<Answer, Fault>>, Fault> {
    let names = connection.names();
    let mut script = Script::new(&names);
    let values = |(n, it): (usize, &Asked)| {
        vec![(n as i64).into(), it.own.clone().into(), it.source.clone().into(), it.event.clone().into()]
    };
    let table = script.table(QUESTION, asked.iter().enumerate().map(values));
    script.add(&format!("{ASK}{table}{OF}"), vec![]);
    let rows = connection.rows(script).await?;
    if rows.len() != asked.len() {
        return Err(Fault::Unreadable("a check has not as many answers as questions".to_owned()));
    }
    Ok(asked.into_iter().zip(&rows).map(|(asked, row)| read(asked, row)).collect())
}
