//! Refuses a configuration with which an endpoint would start without its state, its inbox or its timers.
//!
//! That data is found by an endpoint's name, stores and source, and inbox records also by the rules that give messages
//! their ids. `ledger` remembers these keys from start to start, and `losses` finds the data that a change of them
//! would leave behind. Nothing is moved: the user undoes the change, or names the data in `start_without`.

mod keys;
mod ledger;
mod losses;
mod stores;

use sprag_store::Error;
use sprag_worker::EndpointConfig;

use self::{ledger::Ledger, losses::Comparison, stores::Stores};
use crate::{
    databases::OpenedDatabases,
    engine::HostEngine,
    failure::{Exit, Failure},
    plan::Plan,
};

/// Records the configured keys, unless it refuses them. `endpoints` are those of the plan, in its order.
pub(crate) async fn check_and_record(
    plan: &Plan,
    endpoints: &[EndpointConfig],
    engine: &HostEngine,
    databases: &OpenedDatabases,
) -> Result<(), Failure> {
    let config = &plan.config;
    let stores = Stores { config, engine: engine.store(), databases };
    let last_start = ledger::read_file(config)?;
    let ledger = Ledger::read(&stores, last_start).await.map_err(unavailable)?;
    let configured = keys::of_all(config, &ledger.known)?;
    for (settings, endpoint) in config.endpoints.iter().zip(endpoints) {
        let is_derived = plan.has_default_endpoint;
        let comparison = Comparison { stores: &stores, ledger: &ledger, configured: &configured, endpoint, is_derived };
        let losses = comparison.find_losses().await.map_err(unavailable)?;
        if let Some(loss) = losses.into_iter().find(|loss| !settings.start_without.contains(&loss.name)) {
            let help = format!(
                "to keep that data, {}; to start without it, add `start_without = [{:?}]` to the [[endpoint]] {}",
                loss.remedy, loss.name, endpoint.name
            );
            return Err(Failure::new(Exit::Configuration, loss.text).code("SPR0420").help(help));
        }
    }
    ledger.write(&stores, &configured).await.map_err(unavailable)?;
    ledger::write_file(config, &configured)
}

fn unavailable(error: Error) -> Failure {
    Failure::new(Exit::TryAgain, format!("cannot compare the endpoints with the stored ones: {error}")).code("SPR0504")
}
