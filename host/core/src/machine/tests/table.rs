//! A snapshot of the machine's complete output for the situations in `table.txt`.
//!
//! The explorer proves invariants; this pins the details that operators see, so that a change to one shows in review.
//! An unindented line describes a situation in the words of [`Situation::apply`]. The lines below it show how the
//! output differs from that of an ordinary event. `SPRAG_BLESS=1` rewrites them.

use std::fmt::Debug;

use super::*;
use crate::{
    action::ActionKind,
    call::{self, CallStatus, Progress, Record, Ticket},
    effect::{HistoryKind, HistoryLine, OutcomeGuard},
    ids::ActionId,
    outcome::Failure,
    retry::{Jitter, Schedule, Strategy},
    run::{StateWrite, Version},
};

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/machine/tests/table.txt");
const NOW: Timestamp = Timestamp(10);

#[test]
fn decisions_match_the_table() {
    let table = std::fs::read_to_string(TABLE).expect("readable");
    let mut actual = vec![];
    for line in table.lines().filter(|line| !line.starts_with(' ')) {
        actual.push(line.to_owned());
        if !line.is_empty() && !line.starts_with('#') {
            actual.extend(Situation::new(line).output().iter().map(|line| format!("  {}", line.trim_end())));
        }
    }
    let actual = actual.join("\n") + "\n";
    if std::env::var_os("SPRAG_BLESS").is_some() {
        std::fs::write(TABLE, &actual).expect("writable");
    }
    for (number, (actual, expected)) in (1..).zip(actual.split('\n').zip(table.split('\n'))) {
        assert_eq!(actual, expected, "{TABLE}:{number}");
    }
}

pub(super) fn block(event: &str, source: &str) -> Block {
    let (event_id, source_id) = (event.into(), Some(source.into()));
    Block { event_id, source_id, kind: BlockKind::Failure, attempt: 2, since_attempt: 1, since: Timestamp(5) }
}

struct Situation {
    case: Case,
    delivery: Delivery,
    action: Option<Action>,
    end: Option<End>,
    record: Option<Record>,
    /// The words that select behaviour later on.
    flags: Vec<String>,
}

impl Situation {
    fn new(words: &str) -> Self {
        let delivery = Delivery {
            sequence: SequenceNumber(7),
            origin: Origin::Main,
            lock: LockToken(1),
            delivery_count: 1,
            max_delivery_count: 10,
            enqueued_at: Timestamp(1),
            parked_as: None,
            id_assigned: false,
            message: arrival(Origin::Main, |_| {}).message,
        };
        let mut situation =
            Self { case: Case::default(), delivery, action: None, end: None, record: None, flags: vec![] };
        words.split(' ').for_each(|word| situation.apply(word));
        situation
    }

    fn apply(&mut self, word: &str) {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let number = || value.parse::<u32>().expect(word);
        let Case { rules, state, answer, .. } = &mut self.case;
        let message = Arc::make_mut(&mut self.delivery.message);
        match name {
            // The message.
            "event" => {}
            "id" => message.message_id = Some(value.into()).filter(|_| !value.is_empty()),
            "assigned-id" => self.delivery.id_assigned = true,
            "anonymous-id" => message.message_id = Some(crate::identity::anonymous_copy_id("q#7")),
            "session" => message.session_id = Some(value.into()),
            "reply-to" => message.reply_to = Some("replies".into()),
            "source" => message.set_property(property::INBOX_MESSAGE_ID, Value::string(value)),
            "copy" => message.set_property(property::DEFERRAL_SEQUENCE, Value::Uint(number())),
            "without" => drop(message.properties.remove(value).expect(word)),
            "with" => {
                let (name, value) = value.split_once(':').expect(word);
                message.set_property(name, Value::string(value));
            }
            "cloudevent" => {
                for (name, value) in [("specversion", "1.0"), ("id", "C1"), ("source", "app"), ("type", "T")] {
                    message.set_property(&format!("cloudEvents:{name}"), Value::string(value));
                }
            }
            "delivery" => self.delivery.delivery_count = number(),
            "max-deliveries" => (self.delivery.max_delivery_count, rules.max_deliveries) = (number(), number()),
            "no-broker-limit" => self.delivery.max_delivery_count = u32::MAX,
            "from-parked" => (self.delivery.origin, self.delivery.parked_as) = (Origin::Parked, value.parse().ok()),
            "since" => message.set_property(property::SINCE_ATTEMPT, Value::Uint(number())),
            "call" => Ticket::attach(message, &"m1".into(), "nonce"),
            "no-action" => self.action = None,
            "other-action" => self.action.as_mut().expect(word).event_id = Some("E0".into()),
            // The endpoint.
            "no-sessions" => (rules.sessions, message.session_id) = (false, None),
            "no-inbox" => rules.inbox = false,
            "keep-bodies" => rules.keep_bodies = true,
            "retries" => {
                let (strategy, base) = (Strategy::Exponential, Duration::from_millis(100));
                let schedule = Schedule { strategy, base, max: None, attempts: 9, jitter: Jitter::None };
                let on = value.split_terminator(',').map(String::from).collect();
                rules.retry = Some(RetryPolicy { schedule, on, rules: vec![] });
            }
            "no-handler" => self.case.claim = Claim::Nobody,
            "crashes" => self.case.host_ended = number(),
            "too-large" => self.case.too_large = Some("too large"),
            "lease" => self.case.lease = Lease::Held("host".into()),
            "lease-handed-off" => self.case.lease = Lease::HandedOff,
            // The session.
            "blocks" => state.block = Some(Block { attempt: value.parse().unwrap_or(2), ..block("E1", "m1") }),
            "behind" => state.block = Some(block(if value.is_empty() { "E0" } else { value }, "m0")),
            "no-block-source" => state.block.as_mut().expect(word).source_id = None,
            "by-handoff" => state.block.as_mut().expect(word).kind = BlockKind::Handoff,
            "parked" => (state.parked, state.next_sequence) = (number(), 5),
            "skipping" => state.skip_parked = Some(SkipParked { below: 3, reason: "why".into(), by: "op".into() }),
            // The stored decision's own mark has been written.
            "marked" => {
                let rest = &answer.decision.as_ref().expect(word).rest;
                let written = rest.iter().find_map(|it| if let Effect::SetState(it) = it { Some(it) } else { None });
                state.skip_parked = written.expect(word).skip_parked.clone();
            }
            "backoff" => {
                let (event_id, ended_by) = (value.into(), "wake".into());
                state.backoff = Some(Box::new(Backoff {
                    event_id,
                    failures: 2,
                    until: Timestamp(20),
                    ended_by,
                    awaits_replays: false,
                }));
            }
            "over" => state.backoff.as_mut().expect(word).until = NOW,
            // The store.
            "recorded" => answer.own_recorded = true,
            "source-recorded" => answer.source_recorded = true,
            "final" => answer.is_final = true,
            "is" => {
                answer.outcome = Some(StoredOutcome { outcome: Outcome::from_name(value).expect(word), attempts: 2 });
                let session = message.session_id.clone();
                answer.owner = Some(EventOwner {
                    source_id: Some("m1".into()),
                    session,
                    event_type: "T".into(),
                    payload_digest: None,
                });
            }
            "pending" => {
                let session = message.session_id.clone();
                answer.owner = Some(EventOwner {
                    source_id: Some("m1".into()),
                    session,
                    event_type: "T".into(),
                    payload_digest: None,
                });
            }
            "other-event" => self.record.as_mut().expect(word).event_id = "E2".into(),
            "attempts" => answer.outcome.as_mut().expect(word).attempts = number(),
            "in-other-session" => answer.owner.as_mut().expect(word).session = Some("t".into()),
            "no-owner" => answer.owner = None,
            "record" => self.record = Some(record(value)),
            "record-session" => self.record.as_mut().expect(word).session = Some(value.into()),
            "in-queue" => {
                let record = self.record.as_mut().expect(word);
                record.queued_since = Some(1);
                record.sequence = Some(self.delivery.sequence);
            }
            "other-request" => self.record.as_mut().expect(word).nonce = "other".into(),
            // The handler's result.
            "succeeds" => self.end = Some(End::Done),
            "fails" => self.end = Some(End::failed("kind", "text")),
            "discards" => self.end = Some(End::Discard { reason: "why".into() }),
            "dead-letters" => self.end = Some(End::DeadLetter { reason: "why".into(), text: "text".into() }),
            "hands-off" => {
                self.end =
                    Some(End::Handoff { reason: "job".into(), external_id: None, expected_by: Some(Timestamp(99)) });
            }
            "transient" => {
                self.end = Some(End::Transient {
                    text: "busy".into(),
                    retry_after: value.parse().ok().map(Duration::from_secs),
                });
            }
            // The decision so far is stored, and the session is as the following words say.
            "redelivered" => {
                let Ok(Concluded::Commit(commit)) = self.evaluate() else { panic!("nothing was decided") };
                self.case.answer.decision = commit.write().and_then(|write| write.decision.clone());
                self.case.state = SessionState::default();
            }
            "signed" | "unsigned" | "drained" | "effects" | "read" | "ownership" | "pause" | "acknowledge"
            | "after-drain" | "reserve" | "broker-dead-letter" | "cancel-retry" | "skip-lost" | "nimbus" | "outage" => {
                self.flags.push(word.to_owned());
            }
            _ => {
                let kind = MessageType::ALL.into_iter().find(|kind| format!("{kind:?}") == word).expect(word);
                message.message_id = Some("c1".into());
                message.set_property(property::MESSAGE_TYPE, Value::string(kind.name()));
                message.set_property(property::INBOX_MESSAGE_ID, Value::string("m1"));
                self.action =
                    ActionKind::ALL.into_iter().find(|action| action.message_type() == kind).map(|action| Action {
                        id: ActionId(1),
                        kind: action,
                        endpoint: "e".into(),
                        event_id: (!word.ends_with("Session")).then(|| "E1".into()),
                        session: Some("s".into()),
                        reason: Some("asked".into()),
                        by: "op".into(),
                        at: NOW,
                        state: ActionState::Open,
                    });
                let (name, number) =
                    if self.action.is_some() { (property::ACTION_ID, 1) } else { (property::RETRY_COUNT, 2) };
                message.set_property(name, Value::Long(number));
                self.flags.push("signed".into());
            }
        }
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|it| it == flag)
    }

    fn arrival(&self) -> Arrival {
        let mut delivery = self.delivery.clone();
        if self.has("signed") && !self.has("unsigned") {
            self.case.rules.seal.sign(Arc::make_mut(&mut delivery.message));
        }
        let read = Arrival::read(&"q".into(), &delivery, &self.case.rules.seal, &Default::default());
        Arrival { on_nimbus_topology: self.has("nimbus"), ..read }
    }

    fn known(&self) -> Known<'_> {
        Known { action: self.action.as_ref(), state_changed: self.has("drained"), ..self.case.known() }
    }

    fn call(&self) -> Option<StoredCall> {
        let arrival = self.arrival();
        let key = call::key(call_id(&arrival, &self.case.state)?);
        let version = Version(self.record.is_some().into());
        Some(StoredCall { key, record: self.record.clone(), version, retention: Duration::from_secs(60) })
    }

    /// The write of a function that decides without a commit, if the situation names one.
    fn other_write(&self) -> Option<Option<StoreWrite>> {
        let arrival = self.arrival();
        let call = self.call();
        let row = self.case.answer.outcome.as_ref().map(|stored| OutcomeWrite {
            outcome: stored.outcome,
            attempts: stored.attempts,
            error: Some(Failure::new("kind", "text")),
            keep: Some(Box::default()),
            ..arrival.undecided(Timestamp(5))
        });
        Some(if self.has("reserve") {
            reserve_call(&self.case.rules, &arrival, &Known { call: call.as_ref(), ..self.known() })
        } else if self.has("broker-dead-letter") {
            let message = Message::clone(&arrival.message);
            let letter =
                BrokerDeadLetter { message, failure: Failure::new("expired", "text"), noticed_at: NOW, has_job: false };
            record_dead_letter(&arrival, &self.case.answer, call.as_ref(), letter)
        } else if self.has("cancel-retry") {
            cancel_call_retry(&arrival, &call?, &row?, HistoryLine::new("E1".into(), HistoryKind::Action, NOW))
        } else if self.has("skip-lost") {
            let line =
                HistoryLine { reason: Some("lost".into()), ..HistoryLine::new("E1".into(), HistoryKind::Action, NOW) };
            skip_lost_call(&call?, &row?, line)
        } else {
            return None;
        })
    }

    fn evaluate(&self) -> Result<Concluded, Next> {
        let call = self.call();
        let known = &Known { call: call.as_ref(), ..self.known() };
        let rules = &self.case.rules;
        let arrival = &self.arrival();
        let outgoing = Outgoing { entity: "out".into(), message: Message::default() };
        let unit = self.has("effects").then(|| UnitOfWork {
            outgoing: vec![outgoing.clone()],
            writes: vec![StateWrite { key: crate::timer::key(None, "t"), value: None, ttl: None }],
            log_tail: Some("log".into()),
            recording: Some("inputs".into()),
            ..UnitOfWork::default()
        });
        match (decide(rules, arrival, known), self.end.clone()) {
            _ if self.has("pause") => Ok(Concluded::Commit(pause_drain(rules, arrival, known.state, NOW).0)),
            _ if self.has("acknowledge") => Ok(Concluded::Commit(acknowledge(rules, arrival, known, Some(outgoing)))),
            (Next::Commit(commit), _) => Ok(Concluded::Commit(commit)),
            (Next::Run { attempt }, Some(end)) => {
                let (unit, handler, digest) = (unit.unwrap_or_default(), &"h".into(), Digest([0; 32]));
                let (started_at, took) = (Timestamp(9), Duration::from_millis(1));
                let reply = Some(Reply { body: "reply".into(), ..Reply::default() });
                let ended = Ended {
                    end,
                    unit,
                    reply,
                    attempt,
                    handler,
                    digest,
                    started_at,
                    took,
                    random: 0.5,
                    must_park: false,
                    is_outage: self.has("outage"),
                    is_in_doubt: false,
                };
                Ok(conclude(rules, arrival, known, ended))
            }
            (next, _) => Err(next),
        }
    }

    fn output(&self) -> Vec<String> {
        let (read, usual, state) = (self.arrival(), arrival(Origin::Main, |_| {}), &self.case.state);
        if self.has("read") {
            let ids = |it: Arrival| {
                let lease = it.leased_as().cloned();
                let it = Arrival { message: Arc::clone(&usual.message), decoded: Arc::clone(&usual.decoded), ..it };
                format!("lease {lease:?} {}", changes(&it, &usual))
            };
            return [Some(read.clone()), read.undecoded()].into_iter().flatten().map(ids).collect();
        } else if self.has("ownership") {
            return vec![format!("{:?}", read.ownership(&self.case.answer))];
        } else if self.has("after-drain") {
            return vec![changes(&after_drain(state), state)];
        }
        if let Some(write) = self.other_write() {
            return write.map_or_else(|| vec!["nothing".into()], |write| self.write(write));
        }
        let (mut lines, commit) = match self.evaluate() {
            Err(next) => return vec![format!("{next:?}")],
            Ok(Concluded::Commit(commit)) => (vec![], Some(commit)),
            Ok(Concluded::PutBack { delay, note, postpone }) => {
                ([vec![format!("put back for {delay:?}")], self.write(*note)].concat(), postpone)
            }
        };
        let Some(commit) = commit else { return lines };
        let (after, is_unsaved) = after_commit(&self.known(), &read, &commit);
        for effect in commit.effects {
            lines.extend(match effect {
                Effect::Store(write) => self.write(*write),
                Effect::Enqueue(message) => vec![format!("enqueue {}", self.message(*message))],
                Effect::Park { sequence, copy } => vec![format!("park as {sequence} {}", self.message(*copy))],
                Effect::SetState(new) => vec![format!("state {}", changes(&new, state))],
                other => vec![format!("{other:?}")],
            });
        }
        lines.extend(
            (is_unsaved || read.origin == Origin::Parked)
                .then(|| format!("then unsaved:{is_unsaved} {}", changes(&after, state))),
        );
        lines
    }

    fn write(&self, mut write: StoreWrite) -> Vec<String> {
        let id = || Some(MessageId::from("m1"));
        let usual_line = HistoryLine { message_id: id(), ..HistoryLine::new("E1".into(), HistoryKind::Run, NOW) };
        let usual_outcome = OutcomeWrite {
            message_id: id(),
            source_id: id(),
            session: self.delivery.message.session_id.clone(),
            event_type: "T".into(),
            guard: OutcomeGuard::Newer,
            enqueued_at: Timestamp(1),
            ..OutcomeWrite::pending("E1".into(), NOW)
        };
        let UnitOfWork { outgoing, writes, .. } = std::mem::take(&mut write.unit);
        let (records, writes): (Vec<_>, Vec<_>) = writes.into_iter().partition(|it| call::is_key(&it.key));
        let parts = [
            records.first().map(|it| format!("  call {}", describe_record(it))),
            write.outcome.as_mut().and_then(|it| it.keep.take()).map(|it| format!("  keep {}", self.message(*it))),
            write.outcome.take().map(|it| {
                format!(
                    "  row {}",
                    changes(&OutcomeWrite { payload_digest: None, reason_kind: None, ..it }, &usual_outcome)
                )
            }),
            write
                .history
                .take()
                .map(|it| format!("  history {}", changes(&HistoryLine { reason_kind: None, ..it }, &usual_line))),
            (outgoing.len() + writes.len() > 0).then(|| format!("  publish {} write {}", outgoing.len(), writes.len())),
        ];
        let verb =
            write.decision.take().map_or("store".into(), |it| format!("decide {}/{}", it.message_id, it.attempt));
        [format!("{verb} {}", changes(&write, &StoreWrite::default()))]
            .into_iter()
            .chain(parts.into_iter().flatten())
            .collect()
    }

    fn message(&self, mut message: Message) -> String {
        let signed = if self.case.rules.seal.holds(&message) { "signed " } else { "" };
        message.properties.remove(property::SIGNATURE);
        format!("{signed}{}", changes(&message, &arrival(Origin::Main, |_| {}).message))
    }
}

fn record(progress: &str) -> Record {
    let ticket = Ticket { fingerprint: "f", nonce: "nonce", id: "m1" };
    let mut record = Record::new(ticket, "E1".into(), None);
    match progress {
        "queued" => record.queued_since = Some(1),
        "parked" => record.progress = Progress::Waiting(CallStatus::Parked),
        "retrying" => record.progress = Progress::Waiting(CallStatus::Retrying),
        "handed-off" => {
            record.progress = Progress::Waiting(CallStatus::HandedOff);
            record.reply = Some(Reply { body: "early".into(), ..Reply::default() });
        }
        "completed" => record.progress = Progress::Completed,
        "failed" => {
            record.progress = Progress::Failed { failure: Failure::new("kind", "text"), outcome: Outcome::Failed }
        }
        "dead-lettered" => {
            record.progress = Progress::Failed { failure: Failure::new("kind", "text"), outcome: Outcome::DeadLettered }
        }
        "refused" => return record.refused(),
        _ => panic!("{progress}"),
    }
    record
}

fn describe_record(write: &StateWrite) -> String {
    let written = Record::decode(write.value.as_ref().expect("the machine deletes no record")).expect("readable");
    let base = Record { fingerprint: written.fingerprint.clone(), ..record("queued") };
    format!("{}expires:{}", changes(&written, &Record { queued_since: None, ..base }), write.ttl.is_some())
}

/// The fields of a struct that differ from those of `base`, on one line.
fn changes<T: Debug>(value: &T, base: &T) -> String {
    let fields = |value: &T| {
        let mut fields: Vec<String> = vec![];
        for line in format!("{value:#?}").lines().filter_map(|line| line.strip_prefix("    ")) {
            match fields.last_mut().filter(|_| !line.starts_with(char::is_alphabetic)) {
                Some(field) => field.push_str(line.trim()),
                None => fields.push(line.to_owned()),
            }
        }
        fields
    };
    let base = fields(base);
    let text = fields(value).into_iter().filter(|field| !base.contains(field)).collect::<Vec<_>>().join(" ") + " ";
    let noise = [(",)", ""), (",}", "}"), (",]", "]"), (", ", " "), (": ", ":"), ("\"", "")];
    let text = noise.iter().fold(text, |text, (from, to)| text.replace(from, to));
    ["Some(", "Timestamp(", "String(", "Long(", "Uint(", "Int(", "ActionId("]
        .iter()
        .fold(text, |text, it| text.replace(it, ""))
}
