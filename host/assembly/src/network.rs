//! The embedded engine's face to the network: AMQP and the administration API, as configured.

use std::{net::SocketAddr, time::Duration};

use sprag_api::view::HealthCheck;
use sprag_config::{Embedded, Listen};
use sprag_embedded::Engine;
use sprag_gateway::{
    Certificate, TlsError,
    access::{Access, Key},
    administration::{BindError, Server, ServerConfig, remove_idle},
    amqp::{self, BuildError, Gateway},
};
use sprag_worker::Stop;
use tokio::task::JoinHandle;

use crate::failure::{Exit, Failure};

/// Ports that are taken and not served yet.
pub(crate) struct Network {
    gateway: Option<Gateway>,
    administration: Option<Server>,
    /// Some port serves the administration API. The AMQP ports do so even if another program has the API's own.
    is_administered: bool,
    access: Access,
    is_open_to_the_emulators_key: bool,
    /// What is not served, because another program has its port.
    left_out: Vec<(&'static str, SocketAddr)>,
}

/// Where clients find it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reached {
    pub amqp: Option<SocketAddr>,
    pub tls: Option<SocketAddr>,
    pub administration: Option<SocketAddr>,
    pub applications: Option<SocketAddr>,
    /// The key that `dev` takes, which everybody knows.
    pub emulator: bool,
}

/// What serves; it ends with the host's stop.
pub(crate) struct Serving(Vec<JoinHandle<()>>);

/// The keys and certificates of the running listeners.
pub(crate) struct Credentials {
    access: Access,
    certificates: Vec<Certificate>,
}

impl Credentials {
    pub(crate) fn reload(&self, config: &Embedded) -> Result<(), TlsError> {
        // Without configured keys, `dev` keeps accepting the emulator's key.
        if !config.keys.is_empty() {
            self.access.replace_keys(config.keys.iter().map(key).collect());
        }
        self.certificates.iter().try_for_each(Certificate::reload)
    }
}

impl Network {
    /// `dev` lets Service Bus clients in with the emulator's key when no keys are configured, and goes on without a port that nobody asked for;
    /// `run` serves what is configured, with keys.
    pub(crate) async fn bind(config: &Embedded, is_dev: bool, engine: Option<&Engine>) -> Result<Self, Failure> {
        let nothing = Self {
            gateway: None,
            administration: None,
            is_administered: false,
            access: Access::emulator(),
            is_open_to_the_emulators_key: false,
            left_out: Vec::new(),
        };
        let Some(engine) = engine else {
            if [config.listen, config.administration].iter().any(|it| it.is_asked_for && it.address.is_some()) {
                return Err(Failure::usage(
                    "--amqp and --administration need the embedded engine, but [host] engine is set",
                ));
            }
            return Ok(nothing);
        };
        let addresses =
            [config.listen.address, config.administration.address, config.tls.as_ref().map(|tls| tls.listen)];
        if addresses.iter().all(Option::is_none) || (!is_dev && !config.is_written) {
            return Ok(nothing);
        }
        let access = match (config.keys.is_empty(), is_dev) {
            (false, _) => Access::with_keys(config.keys.iter().map(key)),
            (true, true) => Access::emulator(),
            (true, false) => {
                let text = "[embedded] has no `keys`: `sprag run` requires clients to authenticate";
                return Err(Failure::new(Exit::Configuration, text.to_owned())
                    .code("SPR0105")
                    .help("add [[embedded.keys]], or remove [embedded] if only this host uses its engine"));
            }
        };
        if let Some(address) = addresses.into_iter().flatten().find(|address| !address.ip().is_loopback())
            && config.keys.is_empty()
        {
            let text = format!("{address} can be reached from other machines, and the emulator's key is public");
            return Err(Failure::new(Exit::Configuration, text)
                .code("SPR0105")
                .help("add [[embedded.keys]] to sprag.toml"));
        }
        let mut left_out = Vec::new();
        let gateway = match gateway(config, &access, engine).await {
            Ok(gateway) => gateway,
            Err(BuildError::PortTaken(address)) if goes_on_without(config.listen, address, is_dev) => {
                left_out.push(("amqp", address));
                None
            }
            Err(BuildError::Tls(error)) => return Err(unusable_tls_file(&error)),
            Err(error) => return Err(refused(error.to_string(), matches!(error, BuildError::PortTaken(_)))),
        };
        let administration = match config.administration.address {
            None => None,
            Some(address) => match Server::bind(administration(config, address)).await {
                Ok(server) => Some(server),
                Err(BindError::PortTaken(_)) if goes_on_without(config.administration, address, is_dev) => {
                    left_out.push(("administration", address));
                    None
                }
                Err(BindError::Tls(error)) => return Err(unusable_tls_file(&error)),
                Err(error) => return Err(refused(error.to_string(), matches!(error, BindError::PortTaken(_)))),
            },
        };
        let is_administered =
            administration.is_some() || (gateway.is_some() && config.administration.address.is_some());
        Ok(Self {
            gateway,
            administration,
            is_administered,
            access,
            is_open_to_the_emulators_key: config.keys.is_empty(),
            left_out,
        })
    }

    /// For `/readyz`: what `dev` goes on without. Handlers run, and clients of Service Bus reach somebody else or nobody.
    pub(crate) fn checks(&self) -> Vec<HealthCheck> {
        let check = |(name, address): &(&str, SocketAddr)| HealthCheck {
            name: (*name).to_owned(),
            ok: false,
            needed: false,
            reason: Some(format!("another program is listening on {address}, so this host serves no clients there")),
        };
        self.left_out.iter().map(check).collect()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        let amqp = self.gateway.as_ref().and_then(Gateway::certificate);
        let administration = self.administration.as_ref().and_then(Server::certificate);
        Credentials { access: self.access.clone(), certificates: amqp.into_iter().chain(administration).collect() }
    }

    pub(crate) fn reached(&self) -> Reached {
        let handle = self.gateway.as_ref().map(Gateway::handle);
        Reached {
            amqp: handle.as_ref().and_then(amqp::Handle::address),
            tls: handle.as_ref().and_then(amqp::Handle::tls_address),
            administration: self.administration.as_ref().map(Server::address),
            applications: None,
            emulator: self.is_open_to_the_emulators_key,
        }
    }

    pub(crate) fn serve(self, engine: Option<&Engine>, stopped: &Stop) -> Serving {
        let mut tasks = Vec::new();
        if let Some(gateway) = self.gateway {
            let stopped = stopped.clone();
            tasks.push(tokio::spawn(gateway.run(async move { stopped.wait().await })));
        }
        if let Some(engine) = engine.filter(|_| self.is_administered).cloned() {
            let stopped = stopped.clone();
            tasks.push(tokio::spawn(async move {
                tokio::select! {
                    () = stopped.wait() => {}
                    never = remove_idle(engine) => match never {},
                }
            }));
        }
        if let Some((server, engine)) = self.administration.zip(engine) {
            let (engine, stopped) = (engine.clone(), stopped.clone());
            let serving = server.run(engine, self.access, async move { stopped.wait().await });
            tasks.push(tokio::spawn(async move {
                if let Err(error) = serving.await {
                    tracing::error!(%error, "the administration API has stopped");
                }
            }));
        }
        Serving(tasks)
    }
}

impl Serving {
    /// Waits for the connections to be closed, for so long at most.
    pub(crate) async fn ended(self, most: Duration) {
        let all = async {
            for task in self.0 {
                if let Err(error) = task.await {
                    tracing::error!(%error, "the AMQP server panicked");
                }
            }
        };
        if tokio::time::timeout(most, all).await.is_err() {
            tracing::warn!(
                "some clients did not close their connections in time; their locked messages will be redelivered"
            );
        }
    }
}

async fn gateway(config: &Embedded, access: &Access, engine: &Engine) -> Result<Option<Gateway>, BuildError> {
    let tls = config.tls.as_ref().map(|tls| amqp::Tls {
        listen: tls.listen,
        certificate: tls.certificate.clone(),
        key: tls.key.clone(),
    });
    if config.listen.address.is_none() && tls.is_none() {
        return Ok(None);
    }
    let config = amqp::Config {
        listen: config.listen.address,
        tls,
        plain_beyond_loopback: config.plain_beyond_loopback,
        access: access.clone(),
        administration: config.administration.address.map(|address| administration(config, address)),
        session_wait: config.session_wait,
        max_receivers: config.max_receivers as usize,
        link_idle: Some(config.link_idle),
        connection_idle: Some(config.connection_idle),
        ..amqp::Config::default()
    };
    Gateway::build(config, engine.clone()).await.map(Some)
}

fn administration(config: &Embedded, listen: SocketAddr) -> ServerConfig {
    let tls = config.tls.as_ref().map(|tls| (tls.certificate.clone(), tls.key.clone()));
    ServerConfig { listen, tls, names: config.administration_names.clone() }
}

fn key(key: &sprag_config::SharedKey) -> Key {
    let made = Key::new(&key.name, &key.key, key.rights.iter().copied().collect());
    let made = match &key.secondary {
        Some(secondary) => made.with_secondary(secondary),
        None => made,
    };
    match &key.entity {
        Some(entity) => made.for_entity(entity),
        None => made,
    }
}

/// A default port that another program has is no reason not to run somebody's handlers.
fn goes_on_without(listen: Listen, address: SocketAddr, is_dev: bool) -> bool {
    let goes_on = is_dev && !listen.is_asked_for && listen.address == Some(address);
    if goes_on {
        tracing::warn!(
            "port {} is taken: no Service Bus clients there; choose another under [embedded] in sprag.toml",
            address.port()
        );
    }
    goes_on
}

fn unusable_tls_file(error: &TlsError) -> Failure {
    Failure::failed(error.to_string())
        .code("SPR0104")
        .help("`tls` in [embedded] needs two PEM files: the certificate chain, and its private key without a password")
}

fn refused(text: String, port_taken: bool) -> Failure {
    Failure::failed(text)
        .code(if port_taken { "SPR0402" } else { "SPR0104" })
        .help("set another address or \"off\" with [embedded] listen and administration in sprag.toml, or --amqp and --administration")
}
