//! Opens an authenticated connection, with a password or an Entra ID token.

use std::sync::Arc;

use deadpool_postgres::{ConfigConnectImpl, Connect};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, Connection, Socket, tls::MakeTlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{
    address::{Address, TlsMode},
    fault::Peer,
    options::{OpenError, Options},
    tls,
};
use crate::{
    TokenError, entra,
    rotation::{Rotating, impl_connector},
};

type ConnectResult = Result<(Client, JoinHandle<()>), tokio_postgres::Error>;

pub(super) type Dedicated = (Client, Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>);

pub(super) struct Login {
    options: Options,
    address: Address,
    tls: ConfigConnectImpl<MakeRustlsConnect>,
}

impl Login {
    pub(super) fn new(options: Options) -> Result<Self, OpenError> {
        let address = Address::read(&options)?;
        Ok(Self { tls: ConfigConnectImpl { tls: tls::connector(&address)? }, address, options })
    }

    pub(super) fn peer(&self) -> Peer {
        let address = &self.address;
        Peer {
            at: address.at(),
            user: address.user(),
            database: address.database(),
            encrypted: address.mode != TlsMode::Disable,
        }
    }

    pub(super) async fn token(&self) -> Result<Option<String>, TokenError> {
        let Some(tokens) = &self.options.tokens else { return Ok(None) };
        let scope = format!("https://ossrdbms-aad.{}/.default", entra::cloud_domain(&self.address.at()));
        tokens.token(&scope).await.map(Some)
    }

    pub(super) async fn connect(&self, token: Option<&str>) -> ConnectResult {
        self.tls.connect(&self.config(token)).await
    }

    /// Azure takes the token as the password.
    fn config(&self, token: Option<&str>) -> Config {
        let mut config = self.address.config.clone();
        if let Some(token) = token {
            config.password(token);
        }
        config
    }
}

impl_connector!(Login);

/// Connects for the pool, with the current credentials.
#[derive(Clone)]
pub(super) struct PoolLogin {
    login: Arc<Rotating<Login>>,
    /// Why the last attempt had no token. The pool can pass on only the driver's errors.
    token_error: Arc<Mutex<Option<TokenError>>>,
}

impl PoolLogin {
    pub(super) fn new(login: Rotating<Login>) -> Self {
        Self { login: Arc::new(login), token_error: Arc::default() }
    }

    /// The first token can take longer than a connection may.
    pub(super) async fn prefetch_token(&self) -> Result<(), TokenError> {
        self.login.current().connector.token().await.map(drop)
    }

    pub(super) async fn dedicated(&self) -> Result<Dedicated, OpenError> {
        let current = self.login.current();
        let login = &current.connector;
        let config = login.config(login.token().await?.as_deref());
        config.connect(login.tls.tls.clone()).await.map_err(|error| login.peer().refused(&error))
    }

    pub(super) fn token_error(&self) -> Option<TokenError> {
        self.token_error.lock().clone()
    }
}

impl Connect for PoolLogin {
    fn connect(&self, _: &Config) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let current = self.login.current();
            let token = current.connector.token().await;
            *self.token_error.lock() = token.as_ref().err().cloned();
            // The driver's error has no constructor. An empty configuration produces one without any I/O.
            let Ok(token) = token else { return current.connector.tls.connect(&Config::new()).await };
            let token = token.as_deref();
            let rotated = self.login.try_changed(&current, |new| async move {
                new.connector.connect(token).await.map_err(|error| new.connector.peer().refused(&error).to_string())
            });
            match rotated.await {
                Some(connection) => Ok(connection),
                None => current.connector.connect(token).await,
            }
        })
    }
}
