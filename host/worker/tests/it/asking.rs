//! What operators are told: who did what and why, parts of listings, parts of groups.

use std::time::Duration;

use sprag_api::{
    AuditFilter, Caller, CancelScheduled, DropDeadLetters, Error, EventAction, EventFilter, GroupAction, OutboxFilter,
    OutboxResolution, Page, PlaceFilter,
};
use sprag_core::{
    action::ActionKind,
    effect::StoreWrite,
    ids::{EndpointName, SequenceNumber},
    message::Message,
    outcome::Outcome,
    run::{End, Outgoing, UnitOfWork},
};
use sprag_testkit::faulty_store::Call;
use sprag_transport::Part;

use crate::world::{
    Bench, ENDPOINT, SOURCE, Setup, World, event, event_of, fails, on_every_bench, operator, simulated, until,
};

simulated! {
    a_send_reports_a_failed_audit_write
}

on_every_bench! { remote in variants:
    the_audit_knows_who_did_what_and_why
    parked_messages_are_found_by_type_and_time
    a_part_of_a_group_is_acted_on
    the_outbox_is_asked_for_in_parts
    a_whole_id_comes_before_what_else_begins_so
}

crate::bench::on_bench! { postgres Postgres: what_was_done_without_its_audit_line_says_so }

fn because(reason: &str) -> Caller {
    Caller { reason: Some(reason.to_owned()), ..operator() }
}

fn cancellation(sequence_number: SequenceNumber) -> CancelScheduled {
    CancelScheduled { entity: SOURCE.into(), sequence_number, reason: Some("too late".to_owned()) }
}

/// Spec 6: also of what takes effect at once. Dead letters are dropped for a reason, and are gone.
async fn the_audit_knows_who_did_what_and_why(bench: Bench) {
    let gives_up = End::DeadLetter { reason: "unreadable".into(), text: String::new() };
    let world = World::start(bench, Setup::default(), move |_, _| gives_up.clone()).await;
    let source = SOURCE.into();
    let later =
        Message { scheduled_for: Some(sprag_clock::now().after(Duration::from_secs(3_600))), ..event("s", "E2") };
    world.sends.send(&source, vec![event("s", "E1"), later], None, &because("a try")).await.expect("they are sent");
    // A send does not wait for a slow audit write.
    let audit =
        async || world.operations.audit.audit(AuditFilter::default(), Page::default()).await.expect("a listing");
    until("the send is audited", async || !audit().await.items.is_empty()).await;
    world.until_outcome("E1", Outcome::DeadLettered).await;
    until("it is buried", async || !world.peek(SOURCE, Part::DeadLetters).await.is_empty()).await;
    let scheduled =
        world.operations.scheduled.scheduled(PlaceFilter::default(), Page::default()).await.expect("a listing").items;
    let number = scheduled[0].sequence_number;
    world.operations.scheduled.cancel_scheduled(cancellation(number), &operator()).await.expect("it is cancelled");

    let drop = async |numbers: &[SequenceNumber], reason: &str| {
        let (sequence_numbers, all) = (numbers.to_vec(), numbers.is_empty());
        let request = DropDeadLetters {
            entity: SOURCE.into(),
            sequence_numbers,
            all,
            filter: Default::default(),
            dry_run: false,
            reason: reason.to_owned(),
        };
        world.operations.dead_letters.drop_dead_letters(request, &operator()).await
    };
    let unsaid = drop(&[], "").await;
    assert!(matches!(unsaid, Err(Error::Invalid(_))), "{unsaid:?}");
    let none = drop(&[SequenceNumber(i64::MAX >> 2)], "r").await;
    assert!(matches!(none, Err(Error::NotFound(_))), "{none:?}");
    let dropped = drop(&[], "a test's").await.expect("they are dropped");
    assert_eq!((dropped.count, dropped.audit_error), (1, None));
    assert!(world.peek(SOURCE, Part::DeadLetters).await.is_empty());
    assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped), "its event is resolved");

    let listed = async |filter: AuditFilter| {
        let lines = world.operations.audit.audit(filter, Page::default()).await.expect("the audit is listed").items;
        lines.into_iter().map(|line| format!("{} {}", line.verb, line.reason.unwrap_or_default())).collect::<Vec<_>>()
    };
    let all = ["dead-letters-drop a test's", "scheduled-cancel too late", "send a try"];
    let of_endpoint = AuditFilter { endpoint: Some(ENDPOINT.into()), by: Some("ada".into()), ..AuditFilter::default() };
    assert_eq!(listed(of_endpoint).await, all);
    assert_eq!(listed(AuditFilter { verb: Some("send".into()), ..AuditFilter::default() }).await, all[2..]);
    assert!(
        listed(AuditFilter {
            until: Some(sprag_clock::now().before(Duration::from_secs(600)).into()),
            ..AuditFilter::default()
        })
        .await
        .is_empty()
    );
    world.end().await;
}

/// What takes effect at once has done so when its line is written: a line that cannot be is told beside the success. What is accepted together with its
/// line is not accepted without it.
async fn what_was_done_without_its_audit_line_says_so(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    let later =
        |id| Message { scheduled_for: Some(sprag_clock::now().after(Duration::from_secs(3_600))), ..event("l", id) };
    world.send(vec![event("s", "E1"), later("L1"), later("L2")]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let numbers: Vec<_> = world.peek(SOURCE, Part::Scheduled).await.iter().map(|it| it.sequence).collect();
    let client = world.database().client().await;
    client.batch_execute("ALTER TABLE sprag_audit RENAME TO elsewhere").await.expect("it is renamed");

    let cancelled = world.operations.scheduled.cancel_scheduled(cancellation(numbers[0]), &operator()).await;
    let cancelled = cancelled.expect("it is cancelled all the same");
    assert!(cancelled.count == 1 && cancelled.audit_error.is_some_and(|why| !why.is_empty()));
    assert_eq!(world.peek(SOURCE, Part::Scheduled).await.len(), 1);
    let refused = world.act(ActionKind::Skip, "E1").await;
    assert!(matches!(refused, Err(Error::Unavailable(_))), "{refused:?}");

    client.batch_execute("ALTER TABLE elsewhere RENAME TO sprag_audit").await.expect("it is back");
    let cancelled = world.operations.scheduled.cancel_scheduled(cancellation(numbers[1]), &operator()).await;
    assert_eq!(cancelled.expect("it is cancelled").audit_error, None);
    assert_eq!(world.outcome("E1").await, Some(Outcome::Failed), "nobody skipped it");
    let lines = world.operations.audit.audit(AuditFilter::default(), Page::default()).await.expect("a listing").items;
    assert_eq!(lines.iter().map(|line| line.verb.as_str()).collect::<Vec<_>>(), ["scheduled-cancel"]);
    world.end().await;
}

/// On virtual time, because a send waits only a second for its audit write.
async fn a_send_reports_a_failed_audit_write() {
    let world =
        World::build(Bench::Memory, Setup::default(), |_, _| async { (End::Done, UnitOfWork::default()) }).await;
    world.memory().store.faults().fail(Call::Actions, 1, sprag_store::Error::Unavailable("down".into()));
    let sent = world.sends.send(&SOURCE.into(), vec![event("s", "E1")], None, &because("a try")).await;
    assert!(sent.expect("it is sent all the same").audit_error.is_some_and(|why| !why.is_empty()));
    assert_eq!(world.peek(SOURCE, Part::Active).await.len(), 1);
}

async fn parked_messages_are_found_by_type_and_time(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    let mut sent = vec![event("s", "E0")];
    sent.extend((1..=6).map(|n| event_of("s", &format!("E{n}"), if n % 2 == 0 { "Paid" } else { "Order" })));
    world.send(sent).await;
    world.until_outcome("E6", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let paid = || PlaceFilter { event_type: Some("Paid".into()), ..PlaceFilter::default() };
    for filter in [paid(), PlaceFilter { session: Some("s".into()), ..paid() }] {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = Page { after, limit: 2 };
            let part = world.operations.queues.parked(filter.clone(), page).await.expect("they are listed");
            found.extend(part.items.into_iter().map(|message| message.event_id.to_string()));
            after = part.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, ["E2", "E4", "E6"], "{filter:?}");
    }
    let hour = Duration::from_secs(3_600);
    for (since, until, count) in [
        (Some(sprag_clock::now().before(hour)), None, 6),
        (Some(sprag_clock::now().after(hour)), None, 0),
        (None, Some(sprag_clock::now().before(hour)), 0),
    ] {
        let filter =
            PlaceFilter { since: since.map(Into::into), until: until.map(Into::into), ..PlaceFilter::default() };
        let found = world.operations.queues.parked(filter, Page::default()).await.expect("they are listed").items;
        assert_eq!(found.len(), count, "{since:?} {until:?}");
    }
    world.end().await;
}

/// One session's failures of a kind, and not the others'. Numbers in the error keep nothing apart.
async fn a_part_of_a_group_is_acted_on(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, _| fails(&format!("no {}", input.event_id))).await;
    world.send(vec![event("a", "E1"), event("b", "E2")]).await;
    for id in ["E1", "E2"] {
        world.until_outcome(id, Outcome::Failed).await;
    }
    let groups =
        world.operations.events.groups(Default::default(), Page::default()).await.expect("they are listed").items;
    assert_eq!((groups.len(), groups[0].count, groups[0].first_line.as_str()), (1, 2, "no E#"));
    let wish = |dry_run: bool| GroupAction {
        session: Some("a".into()),
        reason: Some("a is gone".into()),
        dry_run,
        ..GroupAction::default()
    };
    let skip = async |request| {
        world.operations.actions.act_on_group(ActionKind::Skip, &groups[0].key, request, &operator()).await
    };
    for reason in [None, Some(" ".to_owned())] {
        let unsaid = GroupAction { reason: reason.clone(), ..wish(false) };
        let refused = skip(unsaid).await.expect_err("nobody would know why");
        assert!(refused.to_string().contains("`reason`"), "{refused}");
        let unsaid = EventAction {
            kind: ActionKind::Skip,
            event: "E1".into(),
            endpoint: None,
            reason,
            body: None,
            headers: Default::default(),
            again: false,
            steps: Vec::new(),
            seen_attempts: None,
            seen_failure: None,
            original: false,
        };
        let refused = world.operations.actions.act(unsaid, &operator()).await.expect_err("nobody would know why");
        assert!(matches!(&refused, Error::Invalid(text) if text.contains("`reason`")), "{refused}");
    }
    let dry = skip(wish(true)).await.expect("it is looked at");
    assert_eq!(dry.events.iter().map(|id| id.as_str()).collect::<Vec<_>>(), ["E1"]);
    let done = skip(wish(false)).await.expect("it is accepted");
    assert_eq!((done.count, done.accepted), (1, 1));
    world.until_outcome("E1", Outcome::Skipped).await;
    assert_eq!(world.outcome("E2").await, Some(Outcome::Failed));
    let audit =
        world.operations.audit.audit(AuditFilter::default(), Page::default()).await.expect("the audit is listed");
    assert_eq!(audit.items[0].target, format!("{} session a", groups[0].key));
    world.end().await;
}

async fn the_outbox_is_asked_for_in_parts(bench: Bench) {
    // No host runs, so nothing leaves.
    let world = World::build(bench, Setup::default(), |_, _| async { (End::Done, UnitOfWork::default()) }).await;
    let message = |n: u32| Message { session_id: Some(format!("s{}", n % 2).into()), ..event("", &format!("O{n}")) };
    let outgoing = (0..6).map(|n| Outgoing { entity: "elsewhere".into(), message: message(n) }).collect();
    let write = StoreWrite { unit: UnitOfWork { outgoing, ..UnitOfWork::default() }, ..StoreWrite::default() };
    world.store.write(&ENDPOINT.into(), write).await.expect("it is written");
    let of_session = OutboxFilter { session: Some("s1".into()), ..OutboxFilter::default() };
    let first =
        world.operations.outbox.outbox(of_session.clone(), Page { after: None, limit: 2 }).await.expect("a listing");
    let rest = Page { after: first.next.clone(), limit: 2 };
    let rest = world.operations.outbox.outbox(of_session, rest).await.expect("a listing");
    let ids: Vec<_> = first.items.iter().chain(&rest.items).filter_map(|line| line.message_id.clone()).collect();
    assert_eq!(ids.iter().map(|id| id.as_str()).collect::<Vec<_>>(), ["m-O1", "m-O3", "m-O5"]);
    assert_eq!(rest.next, None);
    let id = first.items[0].id;
    world.store.outbox_failed(&[id], "there is no such entity", 10, None).await.expect("it is noted");
    let poison = OutboxFilter { poison: true, ..OutboxFilter::default() };
    let found = world.operations.outbox.outbox(poison, Page::default()).await.expect("a listing").items;
    assert_eq!(found.iter().map(|line| line.id).collect::<Vec<_>>(), [id]);
    world
        .operations
        .outbox
        .resolve_outbox(id, OutboxResolution::Drop, &because("it is late"))
        .await
        .expect("it is dropped");
    let audit =
        world.operations.audit.audit(AuditFilter::default(), Page::default()).await.expect("the audit is listed");
    let line = &audit.items[0];
    assert_eq!(
        (line.endpoint.as_ref(), line.reason.as_deref()),
        (Some(&EndpointName::from(ENDPOINT)), Some("it is late"))
    );
    world.end().await;
}

/// Who searches by a whole id has its event with the first part, however old it is, and every other one once.
async fn a_whole_id_comes_before_what_else_begins_so(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| End::Done).await;
    let events = ["E1", "E10", "E11", "E2", "E12"];
    world.send_events("s", &events).await;
    world.until_outcomes(&events, Outcome::Completed).await;
    let search = async |id: &str, limit: u32| {
        let filter = EventFilter { id: Some(id.to_owned()), ..EventFilter::default() };
        let (mut parts, mut page) = (Vec::new(), Page { after: None, limit });
        loop {
            let part = world.operations.events.events(filter.clone(), page.clone()).await.expect("a listing");
            let ids: Vec<String> = part.items.iter().map(|event| event.event_id.to_string()).collect();
            assert!(ids.len() <= limit as usize, "{ids:?}");
            parts.push(ids);
            page.after = part.next;
            if page.after.is_none() {
                return parts;
            }
        }
    };
    let sorted = |parts: Vec<Vec<String>>| {
        let mut ids = parts.concat();
        ids.sort_unstable();
        ids
    };
    for limit in [1, 2, 3, 100] {
        let parts = search("E1", limit).await;
        assert_eq!(parts[0][0], "E1", "{parts:?}");
        assert_eq!(sorted(parts), ["E1", "E10", "E11", "E12"], "{limit} at a time");
        assert_eq!(sorted(search("E", limit).await), ["E1", "E10", "E11", "E12", "E2"], "{limit} at a time");
    }
    assert_eq!(search("E3", 10).await, [[""; 0]]);
    world.end().await;
}
