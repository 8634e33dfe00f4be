//! Binds the HTTP server's ports, and sets up its authentication.

mod request_memory;

use sprag_api::shared::SharedState;
use sprag_config::Config;
use sprag_server::{Server, ServerBinding, ServerConfig, ServerError, SharedDatabase, oidc::Provider};
use sprag_store::membership::Membership;

use crate::{
    backup::TOKEN_FILE,
    failure::{Exit, Failure},
    plan::Plan,
};

/// Reuses the sockets of `previous` where the addresses are unchanged.
pub(crate) async fn bind(
    plan: &Plan,
    token: String,
    previous: &mut Option<ServerBinding>,
) -> Result<ServerBinding, Failure> {
    let config = &plan.config;
    request_memory::share_budget();
    previous.take_if(|previous| previous.obstructs(config.host.console, config.host.applications));
    let settings = ServerConfig {
        listen: config.host.console,
        names: config.host.console_names.clone(),
        token,
        operator: operator(),
        tokens: config.host.engine.is_none().then(|| config.host.data.join(TOKEN_FILE)),
        admits_local_workers: plan.show.is_some(),
    };
    let failure = |error: ServerError| {
        let code = if matches!(error, ServerError::PortTaken(_)) { "SPR0402" } else { "SPR0104" };
        Failure::failed(error.to_string()).code(code)
    };
    let binding = ServerBinding::open(settings, previous.as_ref()).await.map_err(|error| {
        failure(error).help(
            "choose another address with [host] console or --console 127.0.0.1:0; a non-loopback address also needs \
             [host] console_names",
        )
    })?;
    let Some(listen) = config.host.applications else { return Ok(binding) };
    let binding = binding.with_applications(listen, previous.as_ref()).await;
    binding.map_err(|error| failure(error).help("choose another address with [host] applications"))
}

/// The provider is first contacted when one of its tokens arrives, so its outage cannot keep a host from starting.
pub fn identity_provider(config: &Config) -> Result<Option<Provider>, Failure> {
    let provider = config.oidc.clone().map(Provider::new).transpose();
    provider.map_err(|error| Failure::new(Exit::Configuration, format!("[oidc]: {error}")).code("SPR0104"))
}

/// The server accepts no connections yet.
pub(crate) async fn server(
    config: &Config,
    binding: ServerBinding,
    provider: Option<Provider>,
    state: Option<SharedState>,
    membership: &Membership,
) -> Result<Server, Failure> {
    let database = state.map(|state| SharedDatabase {
        membership: membership.clone(),
        state,
        token_file: config.host.data.join(TOKEN_FILE),
    });
    let server = Server::new(binding, provider, database).await;
    server.map_err(|error| Failure::failed(error.to_string()).code("SPR0403"))
}

/// The user who runs the host. Actions with the owner's token are attributed to this name.
pub(crate) fn operator() -> String {
    std::env::var("USER")
        .ok()
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}
