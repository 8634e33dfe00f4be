//! Which checks and which writes go together, and what each of their callers is told: the same on every database.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use sprag_core::ids::MessageId;
use sprag_store::{Answer, Error, Question, Written};

use crate::{
    postgres::write::{Key, event_key, message_key},
    together::{Shared, Together, Waiting},
};

/// Round trips of checks, and of writes, at the same time, where they take long.
const MOST_UNDER_WAY: usize = 2;
/// Calls in one round trip, and about as many bytes.
const MOST_TOGETHER: usize = 512;
const MOST_BYTES: usize = 4 << 20;

/// A database that answers and writes what has come together. Each call runs to its end.
pub(crate) trait Database: Clone + Send + Sync + 'static {
    type Write: Write;

    /// Asks all questions in one round trip, and answers in their order.
    fn check(&self, asked: Vec<Asked>) -> impl Future<Output = Result<Vec<Result<Answer, Error>>, Error>> + Send;

    /// Writes all in one transaction, and answers in their order.
    fn write(&self, batch: Arc<Vec<Self::Write>>) -> impl Future<Output = Result<Vec<Written>, Failed>> + Send;
}

/// A write as its database takes it.
pub(crate) trait Write: Send + Sync + Sized + 'static {
    /// May share a transaction.
    fn may_be_shared(&self) -> bool;

    /// The keys of all rows that it writes and another could: two writes that have one in common do not share a transaction.
    fn keys(&self) -> impl Iterator<Item = &Key>;

    /// About as many bytes as it has on the wire.
    fn bytes(&self) -> usize;
}

/// A write is large, and is handed on several times before it is written.
impl<W: Write> Write for Box<W> {
    fn may_be_shared(&self) -> bool {
        (**self).may_be_shared()
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        (**self).keys()
    }

    fn bytes(&self) -> usize {
        (**self).bytes()
    }
}

/// A [`Question`] as values for a statement.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) own: Option<Key>,
    pub(crate) source: Option<Key>,
    pub(crate) event: Option<Key>,
    pub(crate) message_id: Option<MessageId>,
    pub(crate) inbox: bool,
}

impl Asked {
    fn new(question: &Question<'_>) -> Self {
        let key = |id: Option<&MessageId>| id.map(|id| message_key(question.endpoint, id));
        Self {
            own: key(question.message_id),
            source: key(question.source_id),
            event: question.outcome.then(|| event_key(question.endpoint, question.event_id)),
            message_id: question.message_id.cloned(),
            inbox: question.inbox,
        }
    }
}

/// Why nothing of a batch was written.
pub(crate) struct Failed {
    pub(crate) error: Error,
    /// One of the batch may be what was wrong.
    pub(crate) of_one: bool,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self { error, of_one: false }
    }
}

impl Shared for Asked {
    type Answer = Answer;

    fn take(waiting: &mut VecDeque<Waiting<Self>>) -> Vec<Waiting<Self>> {
        let most = waiting.len().min(MOST_TOGETHER);
        waiting.drain(..most).collect()
    }
}

/// What stands for a key among those of one round trip. Two keys with the same start are taken for one, which does no harm.
fn start(key: &Key) -> u64 {
    key.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

impl<W: Write> Shared for W {
    type Answer = Written;

    /// Those that have no key in common; the others stay, in their order.
    fn take(waiting: &mut VecDeque<Waiting<Self>>) -> Vec<Waiting<Self>> {
        let (mut taken, mut left) = (Vec::new(), VecDeque::new());
        let (mut keys, mut bytes): (HashSet<u64>, usize) = Default::default();
        while let Some(next) = waiting.pop_front() {
            let size = next.call.bytes();
            let room = taken.len() < MOST_TOGETHER && (taken.is_empty() || bytes + size <= MOST_BYTES);
            let apart = next.call.keys().all(|key| !keys.contains(&start(key)));
            // What stays keeps its keys from those behind it.
            keys.extend(next.call.keys().map(start));
            if room && apart {
                bytes += size;
                taken.push(next);
                continue;
            }
            left.push_back(next);
            if !room {
                break;
            }
        }
        left.append(waiting);
        *waiting = left;
        taken
    }
}

/// The calls to one database.
pub(crate) struct Calls<D: Database> {
    database: D,
    checks: Together<Asked>,
    writes: Together<D::Write>,
}

impl<D: Database> Clone for Calls<D> {
    fn clone(&self) -> Self {
        Self { database: self.database.clone(), checks: self.checks.clone(), writes: self.writes.clone() }
    }
}

impl<D: Database> Calls<D> {
    /// `connections`: how many the database has at most.
    pub(crate) fn new(database: D, connections: usize) -> Self {
        let under_way = MOST_UNDER_WAY.min(connections.div_ceil(2));
        Self { database, checks: Together::new(under_way), writes: Together::new(under_way) }
    }

    pub(crate) async fn check(&self, question: &Question<'_>) -> Result<Answer, Error> {
        let database = self.database.clone();
        self.checks.call(Asked::new(question), move |waiting| check(database.clone(), waiting)).await
    }

    pub(crate) async fn write(&self, write: D::Write) -> Result<Written, Error> {
        if !write.may_be_shared() {
            return alone(&self.database, write).await;
        }
        let database = self.database.clone();
        self.writes.call(write, move |waiting| together(database.clone(), waiting)).await
    }
}

async fn check(database: impl Database, waiting: Vec<Waiting<Asked>>) {
    let (asked, callers): (Vec<_>, Vec<_>) = waiting.into_iter().map(|it| (it.call, it.answer)).unzip();
    match database.check(asked).await {
        // Whoever has gone away needs no answer.
        Ok(answers) => callers.into_iter().zip(answers).for_each(|(caller, answer)| drop(caller.send(answer))),
        Err(error) => callers.into_iter().for_each(|caller| drop(caller.send(Err(error.clone())))),
    }
}

/// Writes all in one transaction. Where one of them is at fault, or what it waits for, each goes on alone.
async fn together<D: Database>(database: D, waiting: Vec<Waiting<D::Write>>) {
    let (writes, callers): (Vec<_>, Vec<_>) = waiting.into_iter().map(|it| (it.call, it.answer)).unzip();
    let writes = Arc::new(writes);
    match database.write(Arc::clone(&writes)).await {
        Ok(written) => callers.into_iter().zip(written).for_each(|(caller, one)| drop(caller.send(Ok(one)))),
        Err(Failed { of_one: true, .. }) if callers.len() > 1 => {
            let writes = Arc::into_inner(writes).expect("the batch has ended");
            for (write, caller) in writes.into_iter().zip(callers) {
                let database = database.clone();
                tokio::spawn(async move { drop(caller.send(alone(&database, write).await)) });
            }
        }
        Err(Failed { error, .. }) => callers.into_iter().for_each(|caller| drop(caller.send(Err(error.clone())))),
    }
}

/// Writes one in a transaction of its own.
pub(crate) async fn alone<D: Database>(database: &D, write: D::Write) -> Result<Written, Error> {
    let written = database.write(Arc::new(vec![write])).await.map_err(|failed| failed.error)?;
    written.into_iter().next().ok_or_else(|| Error::Unavailable("a write has no answer".to_owned()))
}

#[cfg(test)]
mod tests {
    use sprag_testkit::store::sample;
    use tokio::sync::oneshot;

    use super::*;
    use crate::postgres::write::Prepared;

    /// Two writes of one key are two transactions, in their order, and so is what shares a key with one that waits.
    #[test]
    fn writes_of_one_key_do_not_go_together() {
        let mut waiting = VecDeque::new();
        for ids in [vec!["a"], vec!["b"], vec!["a", "c"], vec!["c"], vec!["d"]] {
            let call = Prepared::new(&sample::endpoint(), sample::record(&ids)).unwrap();
            waiting.push_back(Waiting { call, answer: oneshot::channel().0 });
        }
        let mut rounds = Vec::new();
        while !waiting.is_empty() {
            let taken = Prepared::take(&mut waiting);
            let ids = |it: &Waiting<Prepared>| {
                it.call.records.iter().map(|row| row.message_id.0.to_string()).collect::<String>()
            };
            rounds.push(taken.iter().map(ids).collect::<Vec<_>>().join(" "));
        }
        assert_eq!(rounds, ["a b d", "ac", "c"]);
    }
}
