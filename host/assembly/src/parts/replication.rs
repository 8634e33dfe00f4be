//! Reports the PostgreSQL stores whose commits wait for a synchronous standby.

use sprag_api::view::HealthCheck;
use sprag_config::{Config, StoreKind};
use sprag_postgres::StandbyWait;
use sprag_worker::Stop;

use crate::{
    databases::postgres_options,
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopStep},
};

pub(crate) struct ReplicationPart(Vec<(String, StandbyWait)>);

impl ReplicationPart {
    pub(crate) fn new(config: &Config) -> Self {
        let mut stores = Vec::new();
        for (name, database) in config.stores.iter().filter(|(_, database)| database.kind == StoreKind::Postgres) {
            stores.push((name.clone(), StandbyWait::of(&postgres_options(config, name, database))));
        }
        Self(stores)
    }
}

/// A standby that is only slow must not take all hosts out of service, so the check does not affect readiness.
fn check((store, wait): &(String, StandbyWait)) -> Option<HealthCheck> {
    Some(HealthCheck { name: format!("replication {store}"), ok: false, needed: false, reason: Some(wait.reason()?) })
}

impl Part for ReplicationPart {
    fn health(&self) -> Option<HealthProbe> {
        let stores = self.0.clone();
        Some(Box::new(move || stores.iter().filter_map(check).collect()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        Ok(Vec::new())
    }
}
