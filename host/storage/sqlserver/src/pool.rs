//! The pool of a store.

use std::sync::Arc;

use deadpool::managed::{self, Metrics, RecycleError, RecycleResult};
use futures_util::future::{BoxFuture, FutureExt as _};
use sprag_sql::{
    pool::{ConnectionPool, Manager, Pooled, check_limits},
    rotation::Rotating,
};
use sprag_store::Error;
use tokio::time::timeout;

use crate::{
    connections::{Connection, OpenFault},
    fault::{NoConnection, Peer, SqlServerFault as _},
    login::Login,
    options::{OpenError, Options},
    script::Names,
};

/// Connects for the pool, with the current credentials.
struct PoolLogin {
    login: Rotating<Login>,
    names: Names,
    peer: Peer,
}

impl PoolLogin {
    async fn connect_as(&self, login: &Login) -> Result<Connection, OpenError> {
        let connecting = async { Connection::new(login.connect().await?, self.names.clone(), &login.options).await };
        let limit = login.address.connect_timeout.unwrap_or(login.options.connect_timeout);
        let result = timeout(limit, connecting).await.unwrap_or(Err(NoConnection::TimedOut));
        result.map_err(|error| self.peer.no_connection(&error))
    }
}

impl managed::Manager for PoolLogin {
    type Type = Connection;
    type Error = OpenError;

    async fn create(&self) -> Result<Connection, OpenError> {
        // Boxing keeps the login's large future out of every call that takes a connection.
        self.login.connect(|version| async move { self.connect_as(&version.connector).await }).boxed().await
    }

    async fn recycle(&self, connection: &mut Connection, _: &Metrics) -> RecycleResult<OpenError> {
        if connection.is_alive() { Ok(()) } else { Err(RecycleError::message("the connection is closed")) }
    }
}

impl Manager for PoolLogin {
    /// Short, because any failed login counts as a full server.
    const GROWTH_PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

    /// Whatever keeps new connections out, one that serves a call will soon be free.
    fn is_full(_: &OpenError, has_reusable: bool) -> bool {
        has_reusable
    }

    fn unavailable(text: String) -> OpenError {
        OpenError::Unavailable(text)
    }
}

#[derive(Clone)]
pub(crate) struct Connections(Arc<ConnectionPool<PoolLogin>>);

impl Connections {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        let Options { pool_size, statement_timeout, connect_timeout, .. } = *options;
        check_limits(pool_size, [statement_timeout, connect_timeout]).map_err(OpenError::Options)?;
        let (names, login) = (Names::new(options)?, Login::new(options.clone())?);
        let address = &login.address;
        let peer = Peer {
            at: address.at(),
            user: if options.tokens.is_some() { "Entra ID identity".to_owned() } else { address.user.clone() },
            database: address.database.clone().unwrap_or_else(|| "(the login's default)".to_owned()),
        };
        let login = Rotating::new(login, Some(options.url.reveal()), options.url_source.clone());
        Ok(Self(ConnectionPool::new(PoolLogin { login, names, peer }, pool_size, statement_timeout)))
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.0.manager().peer
    }

    /// Runs administrative work in the caller's own task.
    pub(crate) async fn open<T>(
        &self,
        work: impl for<'c> FnOnce(&'c mut Connection) -> BoxFuture<'c, Result<T, OpenFault>> + Send,
    ) -> Result<T, OpenError> {
        // The first token can take longer than a connection may.
        self.0.manager().login.current().connector.authentication().await?;
        let mut lease = Lease(self.0.first().await?);
        let result = work(lease.connection()).await;
        lease.set_clean(result.is_ok());
        result.map_err(|fault| match fault {
            OpenFault::Open(error) => error,
            OpenFault::Fault(fault) => match fault.tiberius() {
                Some(error) => self.peer().refused(error),
                None => OpenError::Unavailable(fault.into_error().to_string()),
            },
        })
    }

    pub(crate) async fn lend_for_call(&self) -> Result<Lease, Error> {
        self.0.lend().await.map(Lease)
    }

    /// A connection that a run or a migration may hold for long.
    pub(crate) async fn lend(&self) -> Result<Lease, Error> {
        let mut lease = self.lend_for_call().await?;
        lease.0.pin();
        Ok(lease)
    }
}

/// A lent connection. Dropping it closes the connection, unless it was marked as clean.
pub(crate) struct Lease(Pooled<PoolLogin>);

impl Lease {
    pub(crate) fn connection(&mut self) -> &mut Connection {
        &mut self.0
    }

    /// A connection with an open transaction or another user is closed in any case.
    pub(crate) fn set_clean(&mut self, has_ended_well: bool) {
        let is_clean = has_ended_well && self.0.is_clean();
        self.0.set_clean(is_clean);
    }
}
