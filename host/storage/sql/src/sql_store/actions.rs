//! Operators' actions and the audit log.

use std::collections::HashMap;

use sprag_core::{
    action::{Action, ActionKind, ActionState},
    ids::ActionId,
    time::Timestamp,
};
use sprag_store::{
    ActionRefused, NewAction,
    query::{AuditEntry, AuditFilter, AuditRow, Listing, Page},
    race::{self, ActionSnapshot, Rivals},
};

use super::link::{Link, sql};
use crate::common::{
    action::action_key,
    fault::Fault,
    row::{Row, named, number, optional_number, optional_text, scalar, text},
    write::{control, digest_key},
};

type Acceptance = Result<ActionId, ActionRefused>;

/// Begins a transaction, which the caller ends.
pub(super) async fn create(
    link: &mut Link,
    requests: &[NewAction],
    entry: AuditEntry,
) -> Result<Vec<Acceptance>, Fault> {
    link.begin_actions().await?;
    let (at, audit) = (entry.at, add_audit(link, entry).await?);
    let recent = sql!(link.rows(actions_after, race::oldest_snapshot(requests).0))?;
    let recent = recent.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    let (rivals, mut answers, mut controls) = (Rivals::new(&recent), Vec::new(), Vec::new());
    for request in requests {
        let target = action_key(&request.endpoint, request.event_id.as_ref(), request.session.as_ref());
        if let Some(answer) = earlier_answer(link, request, &target).await?.or(rivals.refusal(request).map(Err)) {
            answers.push(answer);
            continue;
        }
        if request.is_edit {
            sql!(link.execute(keep_original, &target[..]))?;
        }
        let id = ActionId(link.insert_action(request, &target, at, audit).await?);
        controls.push(control(request, id)?);
        answers.push(Ok(id));
    }
    let controls: Vec<_> = controls.iter().collect();
    link.add_to_outbox(&controls).await?;
    Ok(answers)
}

/// The answer that stored rows dictate: that of a repeated request, a missing event or an open action.
async fn earlier_answer(link: &mut Link, request: &NewAction, target: &[u8]) -> Result<Option<Acceptance>, Fault> {
    if let Some(key) = &request.idempotency_key
        && let Some(id) = of_key(link, key).await?
    {
        return Ok(Some(Ok(id)));
    }
    if request.event_id.is_some() && sql!(link.rows(event_exists, target))?.is_empty() {
        return Ok(Some(Err(ActionRefused::NoSuchEvent)));
    }
    let Some(row) = sql!(link.rows(open_action, target))?.pop() else { return Ok(None) };
    let (id, kind) = (ActionId(number(&row, 0)?), named(&row, 1, ActionKind::from_name)?);
    Ok(Some(Err(ActionRefused::Open { id, kind, by: text(&row, 2)? })))
}

pub(super) async fn add_audit(link: &mut Link, entry: AuditEntry) -> Result<i64, Fault> {
    let AuditEntry { at, by, verb, endpoint, target, reason, count } = entry;
    let (endpoint, count) = (endpoint.map(|name| name.to_string()), i64::try_from(count).unwrap_or(i64::MAX));
    scalar(&sql!(link.rows(add_audit, at.0, by, verb, endpoint, target, reason, count))?)
}

pub(super) async fn snapshot(link: &mut Link) -> Result<ActionSnapshot, Fault> {
    let newest = scalar(&sql!(link.rows(newest_action))?)?;
    let open = sql!(link.rows(open_in_snapshot, newest - race::SNAPSHOT_IDS))?;
    Ok(ActionSnapshot { newest: ActionId(newest), open: open.iter().map(read).collect::<Result<_, _>>()? })
}

pub(super) async fn of_key(link: &mut Link, key: &str) -> Result<Option<ActionId>, Fault> {
    sql!(link.rows(action_of_key, digest_key(key)))?.first().map(|row| number(row, 0).map(ActionId)).transpose()
}

pub(super) async fn audit(link: &mut Link, filter: AuditFilter, page: Page) -> Result<Listing<AuditRow>, Fault> {
    let (limit, below) = (page.rows_to_read()?, page.after_id()?.unwrap_or(i64::MAX));
    let rows = link.list_audit(filter, below, limit).await?;
    let ids = rows.iter().map(|row| number(row, 0)).collect::<Result<Vec<i64>, _>>()?;
    let mut actions: HashMap<i64, Vec<Action>> = HashMap::new();
    for row in sql!(link.rows(actions_of_audit, ids.clone()))? {
        actions.entry(number(&row, 11)?).or_default().push(read(&row)?);
    }
    let mut found = Vec::with_capacity(rows.len());
    for (row, id) in rows.iter().zip(ids) {
        let entry = AuditEntry {
            at: Timestamp(number(row, 1)?),
            by: text(row, 2)?,
            verb: text(row, 3)?,
            endpoint: optional_text(row, 4)?.map(Into::into),
            target: text(row, 5)?,
            reason: optional_text(row, 6)?,
            count: u64::try_from(number(row, 7)?).unwrap_or(0),
        };
        found.push((id, AuditRow { id, entry, actions: actions.remove(&id).unwrap_or_default() }));
    }
    Ok(page.cut(found, i64::to_string)?)
}

pub(super) fn read(row: &Row) -> Result<Action, Fault> {
    let text_of_end = optional_text(row, 9)?.unwrap_or_default();
    let at = Timestamp(optional_number(row, 10)?.unwrap_or_default());
    Ok(Action {
        id: ActionId(number(row, 0)?),
        kind: named(row, 1, ActionKind::from_name)?,
        endpoint: text(row, 2)?.into(),
        event_id: optional_text(row, 3)?.map(Into::into),
        session: optional_text(row, 4)?.map(Into::into),
        reason: optional_text(row, 5)?,
        by: text(row, 6)?,
        at: Timestamp(number(row, 7)?),
        state: match text(row, 8)?.as_str() {
            "open" => ActionState::Open,
            "applied" => ActionState::Applied { text: text_of_end, at },
            "conflict" => ActionState::Conflict { text: text_of_end, at },
            _ => return Err(Fault::Unreadable("an action's state is not known".to_owned())),
        },
    })
}
