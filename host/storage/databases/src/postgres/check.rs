//! What is known about deliveries: any number of questions in one round trip.

use std::collections::HashMap;

use sprag_core::effect::Decision;
use sprag_store::{Answer, EventOwner, StoredOutcome, decision};
use tokio_postgres::Row;

use crate::calls::Asked;

use super::{
    connections::Connection,
    fault::Fault,
    text::{optional_text, text},
    write::{Key, outcome_of},
};

// Only what is there is answered: of the usual message nothing is.
//
// A look-up with `LIMIT 1` for each id, and neither a plain join nor `= ANY`: where the server takes the table for small it answers those by reading the
// table whole, with a plan that is kept while the table grows. On tables that are new, until they are analysed for the first time, that made a check as slow
// as the table is long (measured: docs/performance.md).
const CHECK: &str = "SELECT 'inbox', q.hash, NULL::text, NULL::bytea, NULL::bigint, NULL::text, NULL::text, NULL::text \
     FROM unnest($1::bytea[]) AS q(hash), \
     LATERAL (SELECT 1 FROM sprag_inbox WHERE hash = q.hash LIMIT 1) i \
     UNION ALL SELECT 'final', q.hash, NULL, NULL, NULL, NULL, NULL, NULL FROM unnest($2::bytea[]) AS q(hash), \
     LATERAL (SELECT 1 FROM sprag_final WHERE hash = q.hash LIMIT 1) f \
     UNION ALL SELECT 'decision', q.hash, d.outcome, d.rest, NULL, NULL, NULL, NULL FROM unnest($3::bytea[]) AS q(hash), \
     LATERAL (SELECT outcome, rest FROM sprag_decision WHERE hash = q.hash LIMIT 1) d \
     UNION ALL SELECT 'event', q.hash, e.outcome, NULL, e.attempts, e.source_id, e.session, e.event_type \
     FROM unnest($4::bytea[]) AS q(hash), \
     LATERAL (SELECT outcome, attempts, source_id, session, event_type FROM sprag_event WHERE hash = q.hash LIMIT 1) e";

/// A number that is small and not negative, in a column of `bigint`.
pub(crate) fn count(row: &Row, column: usize) -> Result<u32, Fault> {
    u32::try_from(row.try_get::<_, i64>(column)?)
        .map_err(|_| Fault::Unreadable("a number is out of its range".to_owned()))
}

/// The rows that were found, by what they are and whose.
#[derive(Default)]
struct Found<'r>(HashMap<(&'r str, &'r [u8]), &'r Row>);

impl<'r> Found<'r> {
    fn new(rows: &'r [Row]) -> Result<Self, Fault> {
        rows.iter().map(|row| Ok(((row.try_get(0)?, row.try_get(1)?), row))).collect::<Result<_, Fault>>().map(Self)
    }

    fn get(&self, what: &str, key: Option<&Key>) -> Option<&'r Row> {
        self.0.get(&(what, key?.as_slice())).copied()
    }

    fn answer(&self, asked: Asked) -> Result<Answer, Fault> {
        let Asked { own, source, event, message_id, inbox } = asked;
        let (own, source) = (own.as_ref(), source.as_ref());
        let decision = match (message_id, self.get("decision", own)) {
            (Some(message_id), Some(row)) => {
                let (attempt, rest) = decision::decode(row.try_get(3)?)?;
                Some(Decision { message_id, outcome: outcome_of(&text(row, 2)?)?, attempt, rest })
            }
            _ => None,
        };
        let (mut outcome, mut owner) = (None, None);
        if let Some(row) = self.get("event", event.as_ref()) {
            if let Some(name) = optional_text(row, 2)? {
                outcome = Some(StoredOutcome { outcome: outcome_of(&name)?, attempts: count(row, 4)? });
            }
            owner = Some(EventOwner {
                source_id: optional_text(row, 5)?.map(Into::into),
                session: optional_text(row, 6)?.map(Into::into),
                event_type: text(row, 7)?.into(),
            });
        }
        Ok(Answer {
            own_recorded: inbox && self.get("inbox", own).is_some(),
            source_recorded: inbox && self.get("inbox", source).is_some(),
            is_final: self.get("final", own).or(self.get("final", source)).is_some(),
            decision,
            outcome,
            owner,
        })
    }
}

/// Answers in the order of the questions. A row that cannot be read fails its own question only.
pub(crate) async fn check(connection: Connection<'_>, asked: Vec<Asked>) -> Result<Vec<Result<Answer, Fault>>, Fault> {
    let rows = {
        let own = || asked.iter().filter_map(|it| it.own.as_ref());
        let both = || own().chain(asked.iter().filter_map(|it| it.source.as_ref()));
        let inbox = asked.iter().filter(|it| it.inbox).flat_map(|it| it.own.iter().chain(&it.source));
        let (inbox, finals): (Vec<&Key>, Vec<&Key>) = (inbox.collect(), both().collect());
        let (decisions, events): (Vec<&Key>, Vec<&Key>) =
            (own().collect(), asked.iter().filter_map(|it| it.event.as_ref()).collect());
        connection.rows(CHECK, &[&inbox, &finals, &decisions, &events]).await?
    };
    let found = Found::new(&rows)?;
    Ok(asked.into_iter().map(|asked| found.answer(asked)).collect())
}

/// The name in a column, as what it stands for.
pub(crate) fn named<T>(row: &Row, column: usize, from_name: impl FnOnce(&str) -> Result<T, Fault>) -> Result<T, Fault> {
    from_name(&text(row, column)?)
}
