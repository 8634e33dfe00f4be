//! The records of calls, which are keys in their endpoint's state. The machine decides what a record says.

use std::time::Duration;

use bytes::Bytes;
use sprag_core::{
    call::{self, Record, StoredCall, acceptance},
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};

use crate::{Store, error::Error, state::Versioned};

/// One endpoint's calls. The worker reads them to decide, and a caller reads them for its answer.
#[derive(Clone, Copy)]
pub struct CallRecords<'a> {
    pub store: &'a dyn Store,
    pub endpoint: &'a EndpointName,
    /// How long the endpoint keeps answers.
    pub retention: Duration,
}

impl CallRecords<'_> {
    pub async fn read(self, id: &str) -> Result<StoredCall, Error> {
        self.read_key(call::key(id)).await
    }

    pub async fn reread(self, earlier: &StoredCall) -> Result<StoredCall, Error> {
        self.read_key(earlier.key.clone()).await
    }

    /// What [`Self::read`] returns for an id without a record.
    pub fn absent(self, id: &str) -> StoredCall {
        StoredCall { key: call::key(id), record: None, version: Version::default(), retention: self.retention }
    }

    pub async fn read_acceptance(self, id: &str) -> Result<Option<Versioned>, Error> {
        self.store.state_get(self.endpoint, &acceptance::key(&call::key(id))).await
    }

    /// Records that the caller with this fingerprint may be waiting for the id. See [`acceptance`].
    pub async fn record_acceptance(self, id: &str, fingerprint: &str) -> Result<(), Error> {
        while let Some(write) = self.acceptance_write(id, fingerprint).await? {
            match self.store.reserve_call(self.endpoint, write).await {
                Err(Error::StateConflict) => {}
                written => return written.map(drop),
            }
        }
        Ok(())
    }

    /// `None` if the stored acceptance already covers this fingerprint.
    async fn acceptance_write(self, id: &str, fingerprint: &str) -> Result<Option<StoreWrite>, Error> {
        let stored = self.read_acceptance(id).await?;
        let earlier = stored.as_ref().map(|stored| &stored.value[..]);
        let Some(value) = acceptance::after_accepting(earlier, fingerprint) else { return Ok(None) };
        let key = acceptance::key(&call::key(id));
        let version = stored.as_ref().map(|stored| stored.version).unwrap_or_default();
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: key.clone(), version }],
            writes: vec![StateWrite { key, value: Some(Bytes::copy_from_slice(value)), ttl: Some(self.retention) }],
            ..UnitOfWork::default()
        };
        Ok(Some(StoreWrite { unit, ..StoreWrite::default() }))
    }

    async fn read_key(self, key: String) -> Result<StoredCall, Error> {
        let retention = self.retention;
        let Some(stored) = self.store.state_get(self.endpoint, &key).await? else {
            return Ok(StoredCall { key, record: None, version: Version::default(), retention });
        };
        let record = Record::decode(&stored.value)
            .map_err(|error| Error::Invalid(format!("the stored answer {key} is unreadable: {error}")))?;
        Ok(StoredCall { key, record: Some(record), version: stored.version, retention })
    }
}
