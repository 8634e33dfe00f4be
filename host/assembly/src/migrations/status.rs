//! Reports pending migrations to `check` and the health checks.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::view::HealthCheck;
use sprag_config::Config;
use sprag_migrations::MigrationError;
use sprag_worker::{Stop, Wait};

use super::targets::{Target, targets};

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The problems for `check`. They are warnings because a host does not need the files. A store that cannot be opened
/// is left to the check of that store.
pub async fn warnings(config: &Config) -> Vec<String> {
    let targets = match targets(config) {
        Ok(targets) => targets,
        Err(failure) => return vec![failure.text],
    };
    let mut warnings = Vec::new();
    for target in targets {
        warnings.extend(target.skipped());
        if let Ok(pending) = target.pending(config).await {
            warnings.extend(describe(&target, pending).map(|text| format!("store {}: {text}", target.store.name())));
        }
    }
    warnings
}

/// `None` if the store is up to date.
pub(super) fn describe(target: &Target, pending: Result<Vec<usize>, MigrationError>) -> Option<String> {
    let pending = match pending {
        Ok(pending) => pending,
        Err(error) => return Some(error.to_string()),
    };
    let first = &target.migrations[*pending.first()?].name;
    Some(match pending.len() {
        1 => format!("migration {first} is pending; run `sprag migrate`"),
        count => format!("{count} migrations are pending, starting with {first}; run `sprag migrate`"),
    })
}

/// The latest health check of each store's migrations.
#[derive(Clone, Default)]
pub(crate) struct MigrationHealth(Arc<Mutex<Vec<HealthCheck>>>);

impl MigrationHealth {
    /// Checks now, and again until the host stops.
    pub(crate) async fn watch(config: &Config, stop: Stop) -> Self {
        let status = Self::default();
        let mut up_to_date = Vec::new();
        if config.host.migrations.is_some() {
            status.refresh(config, &mut up_to_date).await;
            let status = status.clone();
            let config = config.clone();
            tokio::spawn(async move {
                while stop.pause(REFRESH_INTERVAL).await == Wait::Passed {
                    status.refresh(&config, &mut up_to_date).await;
                }
            });
        }
        status
    }

    pub(crate) fn checks(&self) -> Vec<HealthCheck> {
        self.0.lock().clone()
    }

    /// A store that was up to date is queried again only when its files change. The previous release's hosts
    /// therefore stay healthy while a deployment applies files that they lack.
    async fn refresh(&self, config: &Config, up_to_date: &mut Vec<Target>) {
        let mut checks = Vec::new();
        let targets = targets(config).unwrap_or_else(|failure| {
            checks.push(check("migrations".to_owned(), Some(failure.text)));
            Vec::new()
        });
        let previous = std::mem::take(up_to_date);
        for target in targets {
            let reason = match previous.contains(&target) {
                true => None,
                false => match target.pending(config).await {
                    Ok(pending) => describe(&target, pending),
                    Err(failure) => Some(failure.text),
                },
            };
            checks.push(check(format!("migrations {}", target.store.name()), reason.clone()));
            up_to_date.extend(reason.is_none().then_some(target));
        }
        let mut current = self.0.lock();
        for new in checks.iter().filter(|check| !current.contains(check)) {
            if let Some(reason) = &new.reason {
                tracing::warn!("{}: {reason}", new.name);
            }
        }
        *current = checks;
    }
}

/// Readiness does not depend on it: an unready host would keep running handlers, and only stop accepting messages.
fn check(name: String, reason: Option<String>) -> HealthCheck {
    HealthCheck { name, ok: reason.is_none(), needed: false, reason }
}
