//! The types of a statement's parameters and columns, from which the host chooses each column's format.
//!
//! Handlers' statements are parsed at every execution. A prepared statement would keep its parameters' types after a
//! migration, and for instance ignore the offset of a time whose column has become `timestamptz`. A cached signature is
//! only a prediction, which each response confirms.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use parking_lot::Mutex;
use sprag_core::sql::{StatementError, Value};
use tokio_postgres::types::{Kind, Type};

use crate::{connections::Connection, fault::Fault};

/// The cache is emptied when its statements and their types add up to this number.
const CAPACITY: usize = 1 << 16;

pub(super) struct Signature {
    pub(super) parameters: Vec<Type>,
    pub(super) columns: Vec<Type>,
}

impl Signature {
    pub(super) fn check_parameters(&self, values: &[Value]) -> Result<(), StatementError> {
        if self.parameters.len() != values.len() {
            let text = format!("the statement has {} parameters, {} were given", self.parameters.len(), values.len());
            return Err(StatementError::failed("08P01", text));
        }
        for (index, (expected, value)) in self.parameters.iter().zip(values).enumerate() {
            let problem = match value {
                Value::Bytes(_) if *expected != Type::BYTEA => {
                    format!("bytes are given where the statement needs {expected}")
                }
                Value::Array(_) if !matches!(expected.kind(), Kind::Array(_)) => format!(
                    "an array is given where the statement needs {expected}; use = ANY($1) for a list, or pass JSON"
                ),
                _ => continue,
            };
            return Err(StatementError::Refused(format!("cannot send parameter ${}: {problem}", index + 1)));
        }
        Ok(())
    }
}

/// Looks up types by their OIDs. The driver offers its catalog lookup only for the types of a statement.
pub(super) async fn resolve(connection: Connection<'_>, oids: Vec<u32>) -> Result<Vec<Type>, Fault> {
    let mut unknown = Vec::new();
    for oid in oids.iter().filter(|oid| Type::from_oid(**oid).is_none()) {
        unknown.push(Type::new(String::new(), *oid, Kind::Simple, String::new()));
    }
    if !unknown.is_empty() {
        unknown = connection.bounded(connection.client().prepare_typed("SELECT", &unknown)).await?.params().to_vec();
    }
    let mut resolved = unknown.into_iter();
    Ok(oids.into_iter().filter_map(|oid| Type::from_oid(oid).or_else(|| resolved.next())).collect())
}

/// Keyed by a hash of the text. A collision is merely a wrong prediction.
#[derive(Default)]
pub(super) struct SignatureCache {
    hasher: RandomState,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    signatures: HashMap<u64, Arc<Signature>>,
    size: usize,
}

impl SignatureCache {
    pub(super) fn get(&self, text: &str) -> Option<Arc<Signature>> {
        let key = self.hasher.hash_one(text);
        self.entries.lock().signatures.get(&key).cloned()
    }

    pub(super) fn insert(&self, text: &str, signature: Arc<Signature>) {
        let key = self.hasher.hash_one(text);
        let mut entries = self.entries.lock();
        if entries.size >= CAPACITY {
            *entries = Entries::default();
        }
        entries.size += 1 + signature.parameters.len() + signature.columns.len();
        entries.signatures.insert(key, signature);
    }
}
