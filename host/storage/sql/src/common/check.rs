//! The lookup that precedes a run: its keys, and its answer from the rows found.

use sprag_core::{effect::Decision, ids::MessageId};
use sprag_store::{Answer, EventOwner, Question, StoredOutcome, decision};

use super::{
    fault::Fault,
    row::{Cells, bytes, count, optional_number, optional_outcome, optional_text},
    write::{Key, event_key, message_key},
};

/// A [`Question`] as values for a statement.
#[derive(Debug)]
pub struct Asked {
    pub own: Option<Key>,
    pub source: Option<Key>,
    pub event: Option<Key>,
    pub message_id: Option<MessageId>,
    pub inbox: bool,
}

impl Asked {
    pub fn new(question: &Question<'_>) -> Self {
        let key = |id: Option<&MessageId>| id.map(|id| message_key(question.endpoint, id));
        Self {
            own: key(question.message_id),
            source: key(question.source_id),
            event: question.outcome.then(|| event_key(question.endpoint, question.event_id)),
            message_id: question.message_id.cloned(),
            inbox: question.inbox,
        }
    }

    /// `decided` has the columns rest and outcome; `event` has outcome, attempts, source id, session, type and
    /// payload digest.
    pub fn answer(
        &self,
        [own, source, is_final]: [bool; 3],
        decided: Option<&Cells>,
        event: Option<&Cells>,
    ) -> Result<Answer, Fault> {
        let (own_recorded, source_recorded) = (self.inbox && own, self.inbox && source);
        let mut answer = Answer { own_recorded, source_recorded, is_final, ..Answer::default() };
        if let (Some(row), Some(id)) = (decided, &self.message_id)
            && let Some(outcome) = optional_outcome(row, 1)?
        {
            let (attempt, rest) = decision::decode(bytes(row, 0)?)?;
            answer.decision = Some(Decision { message_id: id.clone(), outcome, attempt, rest });
        }
        let Some(row) = event else { return Ok(answer) };
        if let Some(outcome) = optional_outcome(row, 0)? {
            answer.outcome = Some(StoredOutcome { outcome, attempts: count(row, 1)? });
        }
        let (source_id, session) = (optional_text(row, 2)?.map(Into::into), optional_text(row, 3)?.map(Into::into));
        let payload_digest = optional_number(row, 5)?;
        let owner = |name: String| EventOwner { source_id, session, event_type: name.into(), payload_digest };
        answer.owner = optional_text(row, 4)?.map(owner);
        Ok(answer)
    }
}
