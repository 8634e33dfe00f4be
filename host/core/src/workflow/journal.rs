//! A workflow's journal, and the check that a replay repeats it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::protocol::{Command, OperationId, Resolution, StoredMessage, WORKFLOW_SCOPE};
use crate::{
    call,
    ids::{Digest, EntityName, EventId, EventType, MessageId, SessionId},
    time::Timestamp,
};

/// A longer tail becomes a part with its own key. Every turn rewrites the tail, and a short workflow has only that.
const MAX_TAIL: usize = 4 << 10;
/// A part ends with the entry that reaches this size, because a replay holds several parts at a time.
const FULL_PART: usize = 512 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Entry {
    Started {
        at: Timestamp,
        message: StoredMessage,
    },
    Opened {
        id: OperationId,
        name: String,
        /// The digest of a step's arguments, or of a receive's key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        arguments: Option<String>,
        /// `None`: the workflow. Only timelines read it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        scope: Option<OperationId>,
    },
    /// The workflow's cancellation or a scope's timeout has taken effect. The function learns of it only through
    /// outcomes.
    Cancelled {
        scope: OperationId,
        at: Timestamp,
        reason: String,
    },
    Abandoned {
        id: OperationId,
    },
    Finished {
        id: OperationId,
        at: Timestamp,
        resolution: Resolution,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<Details>,
    },
}

/// What operators see of a finished operation, apart from its result. Replays ignore it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Details {
    Tries(Vec<StepTry>),
    Call(SentCall),
    /// It did not run, because the function opened it without a shield after receiving its cancellation.
    Unshielded,
}

/// One try of a step, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepTry {
    /// From 1.
    pub number: u32,
    pub began_at: Timestamp,
    pub ended_at: Timestamp,
    /// The event of its turn.
    pub event_id: EventId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentCall {
    pub id: MessageId,
    /// The queue or subscription that it went to.
    pub entity: EntityName,
    pub session: SessionId,
    pub event_type: EventType,
    /// It has started a workflow, whose steps a second call would repeat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_begun: bool,
    /// Set if it repeats an earlier call, whose key a service has to see again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_call: Option<MessageId>,
}

impl SentCall {
    /// The call whose key a repeat has after this one has failed as `kind`. `None` if the repeat is new work, because
    /// the key is another workflow's, or its job's result would discard the message again.
    pub(super) fn first_call_after(&self, kind: &str) -> Option<MessageId> {
        let is_same_work = kind != call::kind::ID_USED && kind != call::kind::DISCARDED;
        is_same_work.then(|| self.first_call.as_ref().unwrap_or(&self.id).clone())
    }
}

impl Entry {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an entry has only texts and numbers")
    }

    /// The entry that records a command, if replays compare it.
    pub(super) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Open(id, operation) => {
                Some(Self::Opened { id: *id, name: operation.name(), arguments: operation.arguments(), scope: None })
            }
            Command::Abandon(id) => Some(Self::Abandoned { id: *id }),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The earlier entries are in this many keys, each a JSON list.
    pub parts: u32,
    pub tail: Vec<Entry>,
    tail_bytes: usize,
    /// Of all parts and the tail.
    pub entries: u64,
    pub bytes: usize,
    /// How many operations the function has opened.
    pub operations: u32,
    /// The function's response to the last entry is not recorded yet.
    pub is_behind: bool,
    /// The positions, from 1, of the outcomes that replays skip, because a repair has reopened their operations.
    #[serde(default)]
    pub retracted: BTreeSet<u64>,
    /// How many entries an operator's resubmission has found. Until the function opens another operation, the
    /// resubmission also applies to the failures among them that the function raises next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resubmitted_entries: Option<u64>,
    /// A hash chain over the entries and their corrections.
    #[serde(default)]
    pub(super) digest: u64,
}

/// The next link of a journal's digest.
pub(super) fn chain(digest: u64, mut change: Vec<u8>) -> u64 {
    change.extend(digest.to_le_bytes());
    let hash = Digest::of(&change).0;
    u64::from_le_bytes(std::array::from_fn(|index| hash[index]))
}

impl Journal {
    pub(super) fn push(&mut self, entry: Entry) {
        let encoded = entry.encode();
        let bytes = encoded.len();
        self.digest = chain(self.digest, encoded);
        self.tail_bytes += bytes;
        self.bytes += bytes;
        self.entries += 1;
        match entry {
            Entry::Started { .. } | Entry::Finished { .. } => self.is_behind = true,
            Entry::Opened { .. } => {
                self.operations += 1;
                self.resubmitted_entries = None;
            }
            Entry::Abandoned { .. } | Entry::Cancelled { .. } => {}
        }
        self.tail.push(entry);
    }

    pub(super) fn push_response(&mut self, commands: &[Command]) {
        for (index, command) in commands.iter().enumerate() {
            let Some(mut entry) = Entry::of(command) else { continue };
            if let Entry::Opened { scope, .. } = &mut entry
                && let Some(Command::Join(_, membership)) = commands.get(index + 1)
            {
                *scope = Some(membership.scope).filter(|scope| *scope != WORKFLOW_SCOPE);
            }
            self.push(entry);
        }
        self.is_behind = false;
    }

    pub(super) fn retract(&mut self, position: u64) {
        self.retracted.insert(position);
        self.is_behind &= position != self.entries;
    }

    /// An entry has been replaced, so no instance that has seen it may continue.
    pub(super) fn note_correction(&mut self, entry: &Entry) {
        self.digest = chain(self.digest, entry.encode());
    }

    /// Recomputes the sizes and the digest after entries have changed in place. `parts` has the earlier entries.
    pub(super) fn recount(&mut self, parts: &[Vec<Entry>]) {
        self.bytes = 0;
        self.digest = 0;
        for encoded in parts.iter().flatten().chain(&self.tail).map(Entry::encode) {
            self.bytes += encoded.len();
            self.digest = chain(self.digest, encoded);
        }
        self.tail_bytes = self.tail.iter().map(|entry| entry.encode().len()).sum();
    }

    /// Moves the beginning of a long tail into a new part. Returns the part's number and entries.
    pub(super) fn split_tail(&mut self) -> Option<(u32, Vec<Entry>)> {
        if self.tail_bytes < MAX_TAIL {
            return None;
        }
        let mut bytes = 0;
        let fills_part = |entry: &Entry| {
            bytes += entry.encode().len();
            bytes >= FULL_PART
        };
        let last = if self.tail_bytes > FULL_PART { self.tail.iter().position(fills_part) } else { None };
        let rest = self.tail.split_off(last.map_or(self.tail.len(), |index| index + 1));
        self.tail_bytes = if rest.is_empty() { 0 } else { self.tail_bytes.saturating_sub(bytes) };
        self.parts += 1;
        Some((self.parts - 1, std::mem::replace(&mut self.tail, rest)))
    }
}

/// The first difference between a journal and its replay.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("after {after}, the journal has {recorded}, but the function has {found}")]
pub struct Mismatch {
    pub after: String,
    pub recorded: String,
    pub found: String,
}

/// Compares a function's commands with the journal. Pass every entry to [`Self::entry`]; after a `Started` or
/// `Finished` one, run the function and pass its commands to [`Self::respond`]. The history compares the arguments.
#[derive(Debug, Default)]
pub struct ReplayCheck {
    /// The commands since the last outcome that no entry has matched yet.
    unmatched: VecDeque<Command>,
    /// The names of the open operations.
    names: BTreeMap<OperationId, String>,
    /// The operation that ended last.
    last: Option<String>,
}

const NOTHING: &str = "no further operation";

impl ReplayCheck {
    pub fn entry(&mut self, entry: &Entry) -> Result<(), Mismatch> {
        match entry {
            Entry::Started { .. } | Entry::Cancelled { .. } => return Ok(()),
            Entry::Finished { id, .. } => {
                self.finish()?;
                self.last = self.names.remove(id);
                return Ok(());
            }
            Entry::Opened { .. } | Entry::Abandoned { .. } => {}
        }
        let found = self.unmatched.pop_front();
        match (entry, found.as_ref().and_then(Entry::of)) {
            (Entry::Opened { id, name, .. }, Some(Entry::Opened { id: new_id, name: new_name, .. }))
                if *id == new_id && *name == new_name =>
            {
                self.names.insert(*id, new_name);
            }
            (_, Some(same)) if same == *entry => {}
            _ => return Err(self.mismatch(Some(entry), found.as_ref())),
        }
        Ok(())
    }

    pub fn respond(&mut self, commands: Vec<Command>) {
        self.unmatched = commands.into_iter().filter(Command::is_action).collect();
    }

    /// Fails if the function has given more commands than the journal has.
    pub fn finish(&self) -> Result<(), Mismatch> {
        match self.unmatched.front() {
            Some(extra) => Err(self.mismatch(None, Some(extra))),
            None => Ok(()),
        }
    }

    /// The mismatch of a function that fails where the journal continues.
    pub fn failed(&self, error: &str) -> Mismatch {
        Mismatch { recorded: "no error".to_owned(), found: format!("failed: {error}"), ..self.mismatch(None, None) }
    }

    fn mismatch(&self, recorded: Option<&Entry>, found: Option<&Command>) -> Mismatch {
        let after = self.last.as_ref().map_or_else(|| "the start".to_owned(), |name| format!("`{name}`"));
        let found = match found {
            Some(Command::End(_)) => "ended".to_owned(),
            other => self.describe(other.and_then(Entry::of).as_ref()),
        };
        Mismatch { after, recorded: self.describe(recorded), found }
    }

    fn describe(&self, entry: Option<&Entry>) -> String {
        match entry {
            Some(Entry::Opened { name, .. }) => format!("`{name}`"),
            Some(Entry::Abandoned { id }) => {
                format!("abandoned `{}`", self.names.get(id).map_or("an operation", String::as_str))
            }
            _ => NOTHING.to_owned(),
        }
    }
}
