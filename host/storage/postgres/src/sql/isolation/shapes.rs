//! Finds the shapes of statements, and remembers them, because each takes several round trips.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::sql::StatementError;

use super::{
    row_locks::RowLock,
    shape::{self, Catalog, Shape},
};
use crate::sql::{
    guard::{Checked, Verb},
    inquiry::Inquiry,
    lexer::{Kind, Token},
};

/// A migration can change what a statement means. The cache is emptied as a whole, so its entries agree on names.
const LIFETIME: Duration = Duration::from_secs(30);
const CAPACITY: usize = 4_096;

pub(super) struct Analysis {
    /// Equal for statements that differ only in their literals.
    pub(super) id: u64,
    pub(super) shape: Shape,
    row_locks: Mutex<HashMap<String, Arc<RowLock>>>,
}

impl Analysis {
    pub(super) fn new(id: u64, shape: Shape) -> Arc<Self> {
        Arc::new(Self { id, shape, row_locks: Mutex::default() })
    }

    pub(super) async fn row_lock(
        &self,
        inquiry: &mut Inquiry<'_>,
        table: &str,
    ) -> Result<Arc<RowLock>, StatementError> {
        if let Some(lock) = self.row_locks.lock().get(table) {
            return Ok(Arc::clone(lock));
        }
        let lock = Arc::new(Box::pin(RowLock::find(inquiry, &self.shape, table)).await?);
        self.row_locks.lock().insert(table.to_owned(), Arc::clone(&lock));
        Ok(lock)
    }
}

#[derive(Default)]
pub(super) struct Shapes(Mutex<Option<Generation>>);

struct Generation {
    began: Instant,
    entries: HashMap<u64, Arc<Analysis>>,
}

impl Shapes {
    /// `None` if the server cannot plan the statement. With `is_fresh`, it is asked in any case.
    pub(super) async fn find(
        &self,
        inquiry: &mut Inquiry<'_>,
        is_fresh: bool,
    ) -> Result<Option<Arc<Analysis>>, StatementError> {
        let Checked { verb, tokens, .. } = inquiry.checked;
        let id = fingerprint(tokens);
        let shape = match verb {
            Verb::Show => Shape::without_tables(true),
            Verb::Command => Shape::without_tables(false),
            Verb::WritingCommand => Shape::opaque(),
            Verb::Planned => {
                if let Some(cached) = self.with_entries(|entries| entries.get(&id).cloned()).filter(|_| !is_fresh) {
                    return Ok(Some(cached));
                }
                let analysis = Box::pin(ask(inquiry)).await?.map(|shape| Analysis::new(id, shape));
                self.with_entries(|entries| match analysis.as_ref().filter(|it| !it.shape.is_incomplete) {
                    Some(analysis) => entries.insert(id, Arc::clone(analysis)),
                    None => entries.remove(&id),
                });
                return Ok(analysis);
            }
        };
        Ok(Some(Analysis::new(id, shape)))
    }

    fn with_entries<T>(&self, access: impl FnOnce(&mut HashMap<u64, Arc<Analysis>>) -> T) -> T {
        let mut generation = self.0.lock();
        generation.take_if(|it| it.began.elapsed() >= LIFETIME || it.entries.len() >= CAPACITY);
        access(
            &mut generation
                .get_or_insert_with(|| Generation { began: Instant::now(), entries: HashMap::new() })
                .entries,
        )
    }
}

async fn ask(inquiry: &mut Inquiry<'_>) -> Result<Option<Shape>, StatementError> {
    let Checked { text, tokens, .. } = inquiry.checked;
    let Some(plan) = inquiry.explain(&text[inquiry.checked.start()..]).await? else { return Ok(None) };
    let catalog: Catalog = inquiry.catalog(shape::CATALOG, shape::catalog_parameters(&plan, tokens)).await?;
    Ok(Some(Shape::new(&plan, &catalog, tokens)))
}

/// Some drivers put their parameters into the text, so literals do not count.
fn fingerprint(tokens: &[Token<'_>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for token in tokens {
        match &token.kind {
            Kind::String(_) | Kind::OtherLiteral => 0.hash(&mut hasher),
            Kind::Word(word) => (1, word).hash(&mut hasher),
            Kind::QuotedName(name) => (2, name).hash(&mut hasher),
            Kind::Parameter(index) => (3, index).hash(&mut hasher),
            Kind::Symbol(symbol) => (4, symbol).hash(&mut hasher),
        }
    }
    hasher.finish()
}
