//! The resolver and the sockets behind a connector, which tests replace.

use std::{io, net::SocketAddr, pin::Pin};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
};

use crate::{place::Place, tcp};

/// A connection's byte stream.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

pub type IoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

pub trait Network: Send + Sync {
    /// Returns at least one address. A lookup holds a permit of `limit`.
    fn resolve<'a>(&'a self, to: &'a Place, limit: &'static Semaphore) -> IoFuture<'a, Vec<SocketAddr>>;

    /// Connects to one of the addresses.
    fn connect(&self, addresses: Vec<SocketAddr>) -> IoFuture<'_, Box<dyn Wire>>;
}

pub(super) struct SystemNetwork;

impl Network for SystemNetwork {
    fn resolve<'a>(&'a self, to: &'a Place, limit: &'static Semaphore) -> IoFuture<'a, Vec<SocketAddr>> {
        Box::pin(tcp::look_up_within(limit, &to.host, to.port))
    }

    fn connect(&self, addresses: Vec<SocketAddr>) -> IoFuture<'_, Box<dyn Wire>> {
        Box::pin(async move {
            let stream: Box<dyn Wire> = Box::new(tcp::connect_to_any(addresses).await?);
            Ok(stream)
        })
    }
}
