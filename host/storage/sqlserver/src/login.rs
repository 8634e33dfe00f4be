//! Opens an authenticated connection, following redirects.

use futures_util::io::Cursor;
use sprag_sql::{TokenError, entra, rotation::impl_connector};
use tiberius::{AuthMethod, Client, Config};
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use super::{
    address::Address,
    fault::NoConnection,
    options::{OpenError, Options},
    tls::Tls,
    wire::{self, Pulse, Wire},
};

/// Azure SQL redirects a client from its gateway to the database's node.
const MAX_HOPS: usize = 3;

pub(super) struct Login {
    pub(super) options: Options,
    pub(super) address: Address,
    tls: Tls,
}

impl Login {
    pub(super) fn new(options: Options) -> Result<Self, OpenError> {
        let address = Address::read(&options)?;
        Ok(Self { tls: Tls::new(&address)?, address, options })
    }

    pub(super) async fn authentication(&self) -> Result<AuthMethod, TokenError> {
        let Address { host, user, password, .. } = &self.address;
        let Some(tokens) = &self.options.tokens else { return Ok(AuthMethod::sql_server(user, password)) };
        // The resource name ends in a slash, so the scope has two, as in SqlClient.
        let scope = format!("https://{}//.default", entra::cloud_domain(host));
        tokens.token(&scope).await.map(AuthMethod::aad_token)
    }

    pub(super) async fn connect(&self) -> Result<(Client<Wire>, Pulse), NoConnection> {
        let mut config = Config::new();
        if let Some(database) = &self.address.database {
            config.database(database);
        }
        config.application_name(&self.address.application);
        config.authentication(self.authentication().await?);
        // The pool enforces both timeouts.
        config.handshake_timeout(None);
        config.command_timeout(None);
        let (mut server, mut port) = (self.address.host.clone(), self.address.port);
        for _ in 0..MAX_HOPS {
            // The driver logs server messages, which can contain data.
            match self.connect_to(config.clone(), &server, port).with_subscriber(NoSubscriber::default()).await {
                Err(NoConnection::Login(tiberius::error::Error::Routing { host, port: next })) => {
                    (server, port) = (host, next)
                }
                result => return result,
            }
        }
        Err(NoConnection::SentOn)
    }

    /// `server` may be `host\instance`. The login names both; DNS and TLS use only the host.
    async fn connect_to(
        &self,
        mut config: Config,
        server: &str,
        port: u16,
    ) -> Result<(Client<Wire>, Pulse), NoConnection> {
        config.host(server);
        config.port(port);
        // The driver does not export its PRELOGIN message. It writes it here, then stops for lack of a response.
        let mut prelogin = Vec::new();
        drop(Client::connect(config.clone(), Cursor::new(&mut prelogin)).await);
        let host = server.split_once('\\').map_or(server, |(host, _)| host);
        let (wire, pulse) = wire::open(host, port, prelogin, &self.tls).await?;
        Ok((Client::connect(config, wire).await?, pulse))
    }
}

impl_connector!(Login);
