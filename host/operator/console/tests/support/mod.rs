//! A host whose operations answer from a table, and a client for its API.

use std::{
    collections::BTreeMap,
    io::{Seek as _, Write as _},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use serde_json::Value as Json;
use sprag_api::{
    AuditFilter, Caller, Error, EventAction, EventFilter, GroupAction, InboxFilter, Live, Operations, OutboxFilter,
    OutboxResolution, Page, Part, PlaceFilter, PurgeEvents, Result, SessionFilter, SkipSession, TakenBackup,
    entities::{Entity, EntityDeletion},
    exchange::{ExportedEvent, ExportedFrom, Import, Imported, VERSION},
    record::{LookedAt, Presence, RecordCheck, RecordSkipped, RecordedEnd},
    replay::{EventReplay, ReplayRequest},
    state::{StateEntry, StateFilter, StateKey, StateUpdate, StateValue},
    view::{self, Listing},
};
use sprag_console::{Config, Console, Metrics};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, Digest, EndpointName, EntityName, SequenceNumber, SessionId},
    message::{Body, Message, Trace, Value},
    outcome::{Failure, Outcome},
    time::Timestamp,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::{mpsc, oneshot},
};

pub(crate) const TOKEN: &str = "a-token";
const AT: Timestamp = Timestamp(1_796_000_461_007);

/// It is as long as several parts of an answer.
pub(crate) fn backup() -> String {
    "page".repeat(300_000)
}

/// What the fake was asked, in words.
pub(crate) struct Fake(mpsc::UnboundedSender<String>);

impl Fake {
    fn note(&self, text: String) {
        self.0.send(text).expect("the test listens");
    }
}

pub(crate) fn event() -> view::Event {
    view::Event {
        event_id: "order-1".into(),
        message_id: Some("m1".into()),
        endpoint: "billing".into(),
        session: Some("customer-1".into()),
        event_type: "OrderPlaced".into(),
        outcome: Outcome::DeadLettered,
        reason: None,
        error: Some(Failure::new("timeout", "took longer than 5s")),
        attempts: 2,
        handler: Some("payment".into()),
        digest: Some(Digest([0xab; 32]).to_string()),
        enqueued_at: AT.into(),
        updated_at: AT.after(Duration::from_millis(500)).into(),
    }
}

fn reference(event: &str, endpoint: &str) -> view::EventRef {
    view::EventRef { event_id: event.into(), endpoint: endpoint.into(), outcome: Outcome::Completed }
}

fn action(kind: ActionKind, state: &str) -> view::Action {
    view::Action {
        id: ActionId(7),
        kind,
        endpoint: "billing".into(),
        event_id: Some("order-1".into()),
        session: Some("customer-1".into()),
        reason: None,
        by: "tester".to_owned(),
        at: AT.into(),
        state: state.to_owned(),
        text: (state != "open").then(|| "completed".to_owned()),
        ended_at: (state != "open").then(|| AT.into()),
    }
}

fn because(caller: &Caller) -> String {
    caller.reason.as_ref().map(|reason| format!(" because {reason}")).unwrap_or_default()
}

fn done(count: u64) -> view::Done {
    view::Done { count, audit_error: None }
}

/// Three events, the last of another endpoint; then nothing more happens, which is noted.
struct Happening(u32, mpsc::UnboundedSender<String>);

#[async_trait]
impl Live for Happening {
    async fn next(&mut self) -> Option<view::LiveEvent> {
        if self.0 == 0 {
            self.1.send("heard".to_owned()).expect("the test listens");
            return std::future::pending().await;
        }
        self.0 -= 1;
        Some(view::LiveEvent {
            at: AT.into(),
            kind: "completed".to_owned(),
            endpoint: Some(if self.0 == 0 { "shipping".into() } else { "billing".into() }),
            session: None,
            event_id: Some(format!("order-{}", self.0).as_str().into()),
            event_type: Some("OrderPlaced".into()),
            handler: Some("payment".into()),
            attempt: 1,
            took_ms: Some(2),
            error: None,
            text: None,
            retry_in_ms: None,
        })
    }
}

#[async_trait]
impl Operations for Fake {
    async fn events(&self, filter: EventFilter, page: Page) -> Result<Listing<view::Event>> {
        self.note(format!("events {filter:?} {page:?}"));
        Ok(Listing { items: vec![event()], next: Some("c1".to_owned()) })
    }

    async fn event(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<view::EventDetail> {
        match (id, endpoint) {
            ("twice", None) => {
                Err(Error::Ambiguous { id: id.to_owned(), choices: vec!["billing".to_owned(), "shipping".to_owned()] })
            }
            ("gone", _) => Err(Error::NotFound("there is no event \"gone\"".to_owned())),
            _ => {
                let message =
                    Message { message_id: Some("m1".into()), body: Body::Data("{}".into()), ..Message::default() };
                Ok(view::EventDetail {
                    event: event(),
                    source_id: Some("m0".into()),
                    duplicates: 1,
                    group: None,
                    open_action: None,
                    retry_at: None,
                    trace_id: Some("0af7651916cd43dd8448eb211c80319c".to_owned()),
                    cause: Some(view::Related {
                        message_id: "cart-1".into(),
                        events: Some(vec![reference("cart-1", "shipping")]),
                    }),
                    elsewhere: vec![reference("order-1", "shipping")],
                    history: vec![view::History {
                        kind: "run".to_owned(),
                        at: AT.into(),
                        message_id: Some("m0".into()),
                        outcome: Some(Outcome::Failed),
                        attempt: 1,
                        started_at: Some(AT.into()),
                        took_ms: Some(5_000),
                        handler: Some("payment".into()),
                        digest: None,
                        reason: None,
                        error: Some(Failure::new("timeout", "took longer than 5s")),
                        by: None,
                        queued_ms: Some(12),
                        published_count: 1,
                        published: vec![view::Sending {
                            entity: "invoices".into(),
                            message_id: Some("o1".into()),
                            event_type: "InvoiceWanted".into(),
                            session: None,
                            due_at: None,
                            events: Some(vec![reference("o1", "billing"), reference("o1", "shipping")]),
                        }],
                        retry_at: Some(AT.into()),
                        log: Some("INFO  charging".to_owned()),
                        why_no_log: None,
                    }],
                    message: Some((&message).into()),
                    original: None,
                    why_no_message: None,
                })
            }
        }
    }

    async fn groups(&self, filter: EventFilter, page: Page) -> Result<Listing<view::Group>> {
        self.note(format!("groups {filter:?} {page:?}"));
        Ok(Listing::whole(vec![view::Group {
            key: "3f2a9c01d4e5b677".to_owned(),
            endpoint: "billing".into(),
            event_type: "OrderPlaced".into(),
            kind: "timeout".to_owned(),
            first_line: "took longer than 5s".to_owned(),
            count: 3,
            oldest_at: AT.into(),
            newest_at: AT.into(),
            digests: vec![Digest([0xab; 32]).to_string()],
        }]))
    }

    async fn sessions(&self, filter: SessionFilter, _: Page) -> Result<Listing<view::SessionLine>> {
        self.note(format!("sessions {filter:?}"));
        let line = |session: &str, blocked_by: Option<view::BlockedBy>| view::SessionLine {
            endpoint: "billing".into(),
            session: session.into(),
            blocked: Some(blocked_by.is_some()),
            blocked_by,
            parked: 2,
            oldest_parked_at: Some(AT.into()),
        };
        let block = |event_id, kind: &str, since| Some(view::BlockedBy { event_id, kind: kind.to_owned(), since });
        Ok(Listing::whole(vec![
            line("customer-1", block(Some("order-1".into()), "failure", Some(AT.into()))),
            line("customer-2", None),
            line("customer-3", block(None, "unreadable", None)),
            view::SessionLine { blocked: None, ..line("customer-4", None) },
        ]))
    }

    async fn parked(&self, filter: PlaceFilter, _: Page) -> Result<Listing<view::ParkedMessage>> {
        self.note(format!("parked {filter:?}"));
        Ok(Listing::whole(vec![view::ParkedMessage {
            endpoint: "billing".into(),
            session: Some("customer-1".into()),
            position: Some(0),
            event_id: "order-2".into(),
            message_id: Some("m2".into()),
            event_type: "OrderPlaced".into(),
            sequence_number: SequenceNumber(12),
            enqueued_at: AT.into(),
            parked_at: Some(AT.into()),
        }]))
    }

    async fn scheduled(&self, _: PlaceFilter, _: Page) -> Result<Listing<view::ScheduledMessage>> {
        Ok(Listing::whole(vec![view::ScheduledMessage {
            entity: "orders".into(),
            endpoint: None,
            sequence_number: SequenceNumber(13),
            kind: "retry".to_owned(),
            event_id: "order-1".into(),
            message_id: Some("r1".into()),
            event_type: "OrderPlaced".into(),
            session: Some("customer-1".into()),
            attempt: Some(1),
            due_at: Some(AT.into()),
            enqueued_at: AT.into(),
        }]))
    }

    async fn dead_letters(&self, _: PlaceFilter, _: Page) -> Result<Listing<view::DeadLetter>> {
        Ok(Listing::whole(vec![view::DeadLetter {
            entity: "orders".into(),
            endpoint: Some("billing".into()),
            sequence_number: SequenceNumber(14),
            event_id: "order-3".into(),
            message_id: Some("m3".into()),
            event_type: "OrderPlaced".into(),
            session: None,
            reason: Some("MaxDeliveryCountExceeded".to_owned()),
            description: None,
            delivery_count: 10,
            enqueued_at: AT.into(),
            dead_at: Some(AT.into()),
        }]))
    }

    async fn inbox(&self, filter: InboxFilter, _: Page) -> Result<Listing<view::InboxLine>> {
        self.note(format!("inbox {filter:?}"));
        let record = view::InboxLine {
            endpoint: "billing".into(),
            message_id: "m1".into(),
            recorded_at: AT.into(),
            state: "processed".to_owned(),
            expires_at: None,
            owner: None,
        };
        let lease = view::InboxLine {
            message_id: "m2".into(),
            state: "in-progress".to_owned(),
            expires_at: Some(AT.into()),
            owner: Some("here/7/00000000000000aa/1".to_owned()),
            ..record.clone()
        };
        Ok(Listing::whole(vec![record, lease]))
    }

    async fn audit(&self, filter: AuditFilter, _: Page) -> Result<Listing<view::AuditLine>> {
        self.note(format!("audit {filter:?}"));
        Ok(Listing::whole(vec![view::AuditLine {
            id: 1,
            at: AT.into(),
            by: "tester".to_owned(),
            verb: "resubmit-group".to_owned(),
            endpoint: Some("billing".into()),
            target: "3f2a9c01d4e5b677".to_owned(),
            reason: None,
            count: 3,
            actions: view::ActionCounts { open: 0, applied: 3, conflict: 0 },
        }]))
    }

    async fn outbox(&self, filter: OutboxFilter, _: Page) -> Result<Listing<view::OutboxLine>> {
        self.note(format!("outbox {filter:?}"));
        Ok(Listing::whole(vec![view::OutboxLine {
            id: 4,
            endpoint: "billing".into(),
            entity: "invoices".into(),
            message_id: Some("o1".into()),
            event_id: Some("order-1".into()),
            session: None,
            created_at: AT.into(),
            tries: 3,
            error: Some("there is no entity \"invoices\"".to_owned()),
            poison: true,
        }]))
    }

    async fn handlers(&self) -> Result<Listing<view::Handler>> {
        Ok(Listing::whole(vec![view::Handler {
            name: "payment".into(),
            file: Some("handlers/payment.wasm".to_owned()),
            digest: Some(Digest([0xab; 32]).to_string()),
            event_types: vec!["OrderPlaced".to_owned()],
            endpoints: vec!["billing".into()],
            state: "serving".to_owned(),
            error: None,
            loaded_at: Some(AT.into()),
            isolation: Some("message".to_owned()),
            grants: vec!["state".to_owned()],
            limits: [("time".to_owned(), "5s".to_owned()), ("memory".to_owned(), "64MiB".to_owned())].into(),
            running: vec![view::Running { digest: Digest([0xab; 32]).to_string(), runs: 2 }],
        }]))
    }

    async fn set_handler_retired(
        &self,
        name: &sprag_core::ids::HandlerName,
        retired: bool,
        caller: &Caller,
    ) -> Result<view::Done> {
        self.note(format!("retired {name} {retired}{}", because(caller)));
        Ok(view::Done { count: 1, audit_error: None })
    }

    async fn pause_endpoint(
        &self,
        endpoint: &EndpointName,
        reason: &str,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        self.note(format!("pause {endpoint} {reason:?} by {}", caller.name));
        Ok(view::EndpointTurned { endpoint: self.endpoints().await?.items.remove(0), audit_error: None })
    }

    async fn resume_endpoint(
        &self,
        endpoint: &EndpointName,
        reason: Option<&str>,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        self.note(format!("resume {endpoint} {reason:?} by {}", caller.name));
        Ok(view::EndpointTurned { endpoint: self.endpoints().await?.items.remove(0), audit_error: None })
    }

    async fn endpoints(&self) -> Result<Listing<view::Endpoint>> {
        Ok(Listing::whole(vec![view::Endpoint {
            endpoint: "billing".into(),
            source: "shop/billing".into(),
            state: "paused".to_owned(),
            reasons: vec!["not loaded: payment".to_owned()],
            requires_session: Some(true),
            concurrency: 64,
            handlers: vec!["payment".into()],
            inbox: Some("record".to_owned()),
            active: Some(1),
            scheduled: Some(2),
            parked: Some(3),
            dead_letters: Some(4),
            oldest_parked_at: Some(AT.into()),
        }]))
    }

    async fn blocked_sessions(&self) -> Vec<(EndpointName, Option<u64>)> {
        vec![("billing".into(), Some(1))]
    }

    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        _: Option<&SessionId>,
        _: Page,
    ) -> Result<Listing<view::PeekedMessage>> {
        if entity.as_str() == "empty" {
            return Ok(Listing::whole(Vec::new()));
        }
        let message =
            Message { message_id: Some("m1".into()), body: Body::Data(vec![0xff].into()), ..Message::default() };
        Ok(Listing::whole(vec![view::PeekedMessage {
            event_id: Some("m1".into()),
            event_type: Some("OrderPlaced".into()),
            entity: entity.clone(),
            part,
            sequence_number: SequenceNumber(1),
            enqueued_at: AT.into(),
            due_at: None,
            delivery_count: 0,
            message: (&message).into(),
        }]))
    }

    async fn send(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
    ) -> Result<view::AllSent> {
        let within = within.and_then(Trace::id).map(|id| format!(" within {id}")).unwrap_or_default();
        self.note(format!("send {} to {entity}{within}{}", messages.len(), because(caller)));
        if entity.as_str() == "full" {
            return Err(Error::Full("the disk is full".to_owned()));
        }
        let sent = |(number, message): (usize, &Message)| view::Sent {
            message_id: message.message_id.clone(),
            sequence_number: Some(SequenceNumber(number as i64 + 1)),
            unmatched: false,
        };
        let messages = Listing::whole(messages.iter().enumerate().map(sent).collect());
        Ok(view::AllSent { messages, audit_error: caller.reason.as_ref().map(|_| "the disk is full".to_owned()) })
    }

    async fn act(&self, wish: EventAction, caller: &Caller) -> Result<view::Action> {
        self.note(format!(
            "{} {} by {} key {:?} body {:?} headers {:?} again {}",
            wish.kind.name(),
            wish.event,
            caller.name,
            caller.idempotency_key,
            wish.body,
            wish.headers,
            wish.again
        ));
        match wish.event.as_str() {
            "skipped" => Err(Error::Conflict("event \"skipped\" is skipped since then".to_owned())),
            _ => Ok(action(wish.kind, "open")),
        }
    }

    async fn act_on_group(&self, wish: GroupAction, _: &Caller) -> Result<view::GroupResult> {
        self.note(format!("{wish:?}"));
        Ok(view::GroupResult {
            group: wish.group,
            kind: wish.kind,
            dry_run: wish.dry_run,
            cut_off: wish.until.unwrap_or(AT).into(),
            count: 2,
            accepted: 1,
            refused: vec![view::Refused { event_id: "order-2".into(), text: "an action is open".to_owned() }],
            events: vec![],
            actions: vec![ActionId(7)],
        })
    }

    async fn skip_session(&self, wish: SkipSession, _: &Caller) -> Result<view::SessionSkip> {
        Ok(view::SessionSkip {
            endpoint: "billing".into(),
            session: wish.session,
            dry_run: wish.dry_run,
            cut_off: AT.into(),
            blocked_by: Some("order-1".into()),
            parked: 40,
            queued: 0,
            action: (!wish.dry_run).then_some(ActionId(8)),
        })
    }

    async fn mend_session(
        &self,
        session: &SessionId,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<view::Action> {
        let endpoint = endpoint.map(EndpointName::as_str).unwrap_or_default();
        self.note(format!("mend {session} of {endpoint} by {} because {reason}", caller.name));
        Ok(action(ActionKind::MendSession, "open"))
    }

    async fn copy_to(
        &self,
        event: &str,
        _: Option<&EndpointName>,
        to: &EndpointName,
        caller: &Caller,
    ) -> Result<view::Copied> {
        self.note(format!("copy {event} to {to}{}", because(caller)));
        let sent = view::Sent { message_id: Some("copy".into()), sequence_number: None, unmatched: false };
        Ok(view::Copied { sent, audit_error: None })
    }

    async fn check_record(&self, _: &str, _: Option<&EndpointName>) -> Result<RecordCheck> {
        Ok(RecordCheck {
            event: event(),
            checked_at: AT.into(),
            recorded: Some(RecordedEnd {
                outcome: Outcome::Completed,
                message_id: Some("m0".into()),
                attempt: 1,
                at: AT.into(),
                is_overtaken: true,
            }),
            message: Presence::Unknown,
            places: vec![LookedAt {
                messages: 2_000,
                unknown: Some("there are more".to_owned()),
                ..LookedAt::new("orders".into(), Part::Active)
            }],
            can_skip: false,
            why_not: Some("a place could not be looked at".to_owned()),
        })
    }

    async fn skip_record(
        &self,
        id: &str,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<RecordSkipped> {
        self.note(format!("skip-record {id} {endpoint:?} {reason:?} by {}", caller.name));
        Ok(RecordSkipped { event: event(), audit_error: Some("the disk is full".to_owned()) })
    }

    async fn export(
        &self,
        id: &str,
        endpoint: Option<&EndpointName>,
        unmasked: bool,
        caller: &Caller,
    ) -> Result<ExportedEvent> {
        self.note(format!("export {id} {endpoint:?} unmasked {unmasked} by {}", caller.name));
        let event = event();
        let body = if id == "large" { "x".repeat(5 << 20) } else { "{}".to_owned() };
        let mut message =
            Message { message_id: Some("m1".into()), body: Body::Data(body.into()), ..Message::default() };
        message.set_property("copies", Value::Int(2));
        Ok(ExportedEvent {
            sprag_event: VERSION,
            exported_at: AT.into(),
            event: ExportedFrom {
                event_id: event.event_id,
                endpoint: event.endpoint,
                event_type: event.event_type,
                outcome: event.outcome,
                enqueued_at: event.enqueued_at,
            },
            message: (&message).into(),
            masked: Vec::new(),
        })
    }

    async fn import(&self, import: Import, caller: &Caller) -> Result<Imported> {
        let Import { file, to, only, .. } = &import;
        self.note(format!("import {} to {to:?} by {} who sees {only:?}", file.event.event_id, caller.name));
        let endpoint = import.to.unwrap_or(import.file.event.endpoint);
        Ok(Imported { endpoint, event_id: "new".into(), message_id: "new".into(), audit_error: None })
    }

    async fn action(&self, id: ActionId, wait: Duration) -> Result<view::Action> {
        self.note(format!("action {id} wait {wait:?}"));
        if id.0 == 9 {
            // Never ends: only the host's stop ends the wait for it.
            if !wait.is_zero() {
                std::future::pending::<()>().await;
            }
            return Ok(action(ActionKind::Skip, "open"));
        }
        Ok(action(ActionKind::Resubmit, if wait.is_zero() { "open" } else { "applied" }))
    }

    async fn cancel_scheduled(&self, _: &EntityName, _: SequenceNumber, caller: &Caller) -> Result<view::Done> {
        self.note(format!("cancel{}", because(caller)));
        Ok(done(1))
    }

    async fn replay_dead_letters(
        &self,
        _: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<view::Replayed> {
        self.note(format!("replay{}", because(caller)));
        let why = "event \"order-3\" has an open action already: 7".to_owned();
        Ok(view::Replayed { count: sequences.len() as u64, left: 1, why_left: Some(why), audit_error: None })
    }

    async fn drop_dead_letters(
        &self,
        _: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<view::Done> {
        self.note(format!("drop{}", because(caller)));
        Ok(done(sequences.len() as u64))
    }

    async fn resolve_outbox(&self, _: i64, resolution: OutboxResolution, caller: &Caller) -> Result<view::Done> {
        self.note(format!("{resolution:?}{}", because(caller)));
        Ok(done(1))
    }

    async fn purge_inbox(&self, _: &EndpointName, _: Timestamp, caller: &Caller) -> Result<view::Done> {
        self.note(format!("purge{}", because(caller)));
        Ok(view::Done { count: 5, audit_error: Some("the disk is full".to_owned()) })
    }

    async fn purge_events(&self, request: PurgeEvents, caller: &Caller) -> Result<view::Done> {
        self.note(format!("{request:?}{}", because(caller)));
        Ok(view::Done { count: 3, audit_error: None })
    }

    async fn note(&self, verb: &str, target: &str, caller: &Caller) -> Result<()> {
        self.note(format!("{verb} {target} by {}", caller.name));
        Ok(())
    }

    async fn backup(&self, file: &str, _: &Caller) -> Result<view::BackupDone> {
        Ok(view::BackupDone { file: file.to_owned(), bytes: 4_096, audit_error: None })
    }

    async fn take_backup(&self, caller: &Caller) -> Result<TakenBackup> {
        self.note(format!("take-backup by {}", caller.name));
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(backup().as_bytes()).and_then(|()| file.rewind()).expect("written");
        Ok(TakenBackup { file, audit_error: Some("the disk is\nfull".to_owned()) })
    }

    fn live(&self) -> Box<dyn Live> {
        Box::new(Happening(3, self.0.clone()))
    }

    async fn overview(&self, only: Option<&EndpointName>) -> Result<view::Overview> {
        let endpoints: Vec<_> = ["billing", "shipping"]
            .into_iter()
            .filter(|name| only.is_none_or(|only| only.as_str() == *name))
            .map(|name| view::EndpointMinutes {
                endpoint: name.into(),
                completed: vec![3],
                failed: vec![0],
                parked: vec![0],
            })
            .collect();
        let total = view::Counted { completed: 3 * endpoints.len() as u64, ..view::Counted::default() };
        let minutes = vec![view::Minute { at: AT.into(), counted: total }];
        Ok(view::Overview { since: AT.into(), minutes, total, endpoints })
    }

    async fn list_state(&self, _: StateFilter, _: Page) -> Result<Listing<StateEntry>> {
        Ok(Listing::whole(Vec::new()))
    }

    async fn get_state(&self, key: StateKey, _: bool, _: &Caller) -> Result<StateValue> {
        Err(Error::NotFound(key.key))
    }

    async fn update_state(&self, _: StateUpdate, _: &Caller) -> Result<view::Done> {
        Ok(done(1))
    }

    async fn replay(&self, _: ReplayRequest, _: &Caller) -> Result<Listing<EventReplay>> {
        Ok(Listing::whole(Vec::new()))
    }

    async fn entities(&self) -> Result<Listing<Entity>> {
        Ok(Listing::whole(Vec::new()))
    }

    async fn delete_entity(&self, _: &EntityName, dry_run: bool, _: &Caller) -> Result<EntityDeletion> {
        Ok(EntityDeletion { entities: Vec::new(), dry_run, audit_error: None })
    }

    async fn health(&self) -> view::Health {
        self.note("health".to_owned());
        view::Health {
            ready: false,
            checks: vec![view::HealthCheck {
                name: "endpoint billing".to_owned(),
                ok: false,
                needed: true,
                reason: Some("not loaded: payment".to_owned()),
            }],
            ..view::Health::of(Vec::new())
        }
    }
}

/// A serving API.
pub(crate) struct Served {
    pub(crate) address: SocketAddr,
    pub(crate) asked: mpsc::UnboundedReceiver<String>,
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) served: tokio::task::JoinHandle<()>,
}

pub(crate) async fn serve() -> Served {
    serve_with(None).await
}

pub(crate) async fn serve_with(metrics: Option<Metrics>) -> Served {
    let (note, asked) = mpsc::unbounded_channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let config = Config {
        listen: "127.0.0.1:0".parse().expect("an address"),
        token: TOKEN.to_owned(),
        operator: "tester".to_owned(),
        names: vec!["sprag.example".to_owned()],
        tokens: None,
        clock: || AT,
    };
    let mut console = Console::bind(config).await.expect("a free port");
    if let Some(metrics) = metrics {
        console = console.with_metrics(metrics);
    }
    let address = console.address();
    let served = tokio::spawn(async move {
        let stop = async {
            let _ = stopped.await;
        };
        console.serve(Arc::new(Fake(note)), stop).await.expect("served");
    });
    Served { address, asked, stop, served }
}

/// An answer of the API.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// By name in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Json,
}

/// One request with the right token and host unless a header says otherwise; an empty header is left out. Over a bare socket, so that a request can be as
/// wrong as a test needs it.
pub(crate) async fn ask(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<Vec<u8>>,
) -> Answer {
    let body = body.unwrap_or_default();
    let mut head = format!("{method} {path} HTTP/1.1\r\ncontent-length: {}\r\nconnection: close\r\n", body.len());
    let (host, token) = (address.to_string(), format!("Bearer {TOKEN}"));
    for (name, value) in [("host", host.as_str()), ("authorization", token.as_str())] {
        if !headers.iter().any(|(other, _)| *other == name) {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
    }
    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str("\r\n");
    let (mut read, mut write) = TcpStream::connect(address).await.expect("the API listens").into_split();
    let writing = tokio::spawn(async move {
        // An API that has heard enough answers and closes, and the rest cannot be written.
        if write.write_all(head.as_bytes()).await.is_ok() {
            let _ = write.write_all(&body).await;
        }
        write
    });
    let mut answer = Vec::new();
    // What came before a connection that was cut is the answer.
    let _ = read.read_to_end(&mut answer).await;
    drop(writing);
    let text = String::from_utf8(answer).expect("text");
    let (head, body) = text.split_once("\r\n\r\n").expect("an answer with a head");
    let mut lines = head.lines();
    let status =
        lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|status| status.parse().ok()).expect("a status");
    let header = |line: &str| line.split_once(": ").map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    let body = serde_json::from_str(body).unwrap_or_else(|_| Json::String(body.to_owned()));
    Answer { status, headers: lines.filter_map(header).collect(), body }
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> Answer {
    ask(address, "GET", path, &[], None).await
}

pub(crate) async fn post(address: SocketAddr, path: &str, body: &Json) -> Answer {
    ask(address, "POST", path, &[], Some(body.to_string().into_bytes())).await
}
