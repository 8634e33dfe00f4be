//! A pooled connection to either server, and dispatch to its dialect.
//!
//! The dialects have modules, functions and statements of the same names. Statements of the same name take the same
//! parameters and return the same columns.

use futures_util::future::BoxFuture;
use sprag_store::Error;

use crate::{
    common::{
        fault::Fault,
        row::{Parameter, Row},
    },
    pool, postgres, sqlserver,
};

/// Awaits `module::function(connection, ..)` of the link's dialect.
macro_rules! dialect {
    ($link:expr, $module:ident::$function:ident($($argument:expr),*)) => {
        match &mut *$link {
            Link::Postgres(lease) => $crate::postgres::$module::$function(lease.connection(), $($argument),*).await,
            Link::SqlServer(lease) => $crate::sqlserver::$module::$function(lease.connection(), $($argument),*).await,
        }
    };
}

/// Awaits [`Link::rows`] or [`Link::execute`] with the statement `module::NAME` of the link's dialect.
macro_rules! sql {
    ($link:ident.$method:ident($module:ident::$name:ident $(, $value:expr)*)) => {{
        let text = $link.pick($crate::postgres::$module::$name, $crate::sqlserver::$module::$name);
        $link.$method(text, vec![$($crate::common::row::Parameter::from($value)),*]).await
    }};
}
pub(super) use {dialect, sql};

#[derive(Clone)]
pub(crate) enum Pool {
    Postgres(postgres::connections::Connections),
    SqlServer(sqlserver::connections::Connections),
}

impl Pool {
    pub(super) async fn lend(&self) -> Result<Link, Error> {
        Ok(match self {
            Self::Postgres(pool) => Link::Postgres(Box::new(pool.lend().await?)),
            Self::SqlServer(pool) => Link::SqlServer(Box::new(pool.lend().await?.for_a_call())),
        })
    }

    /// Runs `work` to its end, even if the caller stops waiting.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl for<'c> FnOnce(&'c mut Link) -> BoxFuture<'c, Result<T, Fault>> + Send + 'static,
    ) -> Result<T, Error> {
        let pool = self.clone();
        pool::detach(Box::pin(async move {
            let mut link = pool.lend().await?;
            let result = work(&mut link).await;
            link.release(result.as_ref().err());
            Ok(result?)
        }))
        .await
    }
}

/// Dropping a link without [`Link::release`] closes its connection.
pub(crate) enum Link {
    Postgres(Box<postgres::connections::Lease>),
    SqlServer(Box<sqlserver::connections::Lease>),
}

impl Link {
    /// For the PostgreSQL engine, whose pool has no other kind of link.
    pub(crate) fn postgres(&self) -> postgres::connections::Connection<'_> {
        let Self::Postgres(lease) = self else { unreachable!("the engine runs only on PostgreSQL") };
        lease.connection()
    }

    pub(super) fn pick<T>(&self, postgres: T, sqlserver: T) -> T {
        if matches!(self, Self::Postgres(_)) { postgres } else { sqlserver }
    }

    pub(super) async fn rows(&mut self, text: &str, parameters: Vec<Parameter>) -> Result<Vec<Row>, Fault> {
        dialect!(self, driver::rows(text, parameters))
    }

    /// Returns the number of changed rows.
    pub(super) async fn execute(&mut self, text: &str, parameters: Vec<Parameter>) -> Result<u64, Fault> {
        dialect!(self, driver::execute(text, parameters))
    }

    /// Commits on `Ok`. Otherwise rolls back, or leaves that to the closing of the connection.
    pub(super) async fn end<T>(&mut self, result: Result<T, Fault>) -> Result<T, Fault> {
        match self {
            Self::Postgres(lease) => lease.connection().end(result).await,
            Self::SqlServer(lease) => lease.connection().end(result).await,
        }
    }

    pub(super) async fn roll_back(&mut self) -> Result<(), Fault> {
        match self {
            Self::Postgres(lease) => lease.connection().batch("ROLLBACK").await,
            Self::SqlServer(lease) => lease.connection().roll_back().await,
        }
    }

    pub(super) fn release(self, fault: Option<&Fault>) {
        let is_clean = fault.is_none_or(Fault::leaves_connection_clean);
        match self {
            Self::Postgres(mut lease) => lease.ended_well = is_clean,
            Self::SqlServer(mut lease) => lease.ended_well = is_clean,
        }
    }
}
