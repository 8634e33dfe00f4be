//! A resolver, servers and a proxy that exist only in memory. Nothing here opens a socket or makes a DNS query.

use std::{
    collections::HashMap,
    future::ready,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use sprag_http::connect::{IoFuture, Network, Place, Wire};
use tokio::{io::AsyncWriteExt as _, sync::Semaphore};

use crate::http::{acceptor_with, read};

/// Self-signed, for `hooks.example`.
pub(crate) const CERTIFICATE: &str = "hooks-example.pem";
pub(crate) const PROXY: &str = "10.0.0.1:3128";

#[derive(Clone, Default)]
pub(crate) struct FakeNetwork {
    records: Arc<Mutex<HashMap<String, Vec<IpAddr>>>>,
    events: Arc<Mutex<Vec<String>>>,
}

impl FakeNetwork {
    pub(crate) fn set_record(&self, name: &str, addresses: &[&str]) {
        self.records.lock().insert(name.to_owned(), addresses.iter().map(|text| text.parse().unwrap()).collect());
    }

    /// The lookups, connections and tunnels since the last call, separated by commas.
    pub(crate) fn take_events(&self) -> String {
        std::mem::take(&mut *self.events.lock()).join(", ")
    }

    /// `/redirect/URL` redirects, and `/keep` keeps the connection open.
    async fn serve(self, mut stream: Box<dyn Wire>, address: SocketAddr) -> Option<()> {
        let is_proxy = address.to_string() == PROXY;
        if is_proxy {
            let request = read(&mut stream).await?;
            self.events.lock().push(format!("tunnel {}", request.split(' ').nth(1)?));
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.ok()?;
        }
        if is_proxy || address.port() == 443 {
            stream = Box::new(acceptor_with(CERTIFICATE).accept(stream).await.ok()?);
        }
        loop {
            let request = read(&mut stream).await?;
            let path = request.split(' ').nth(1)?;
            let head = match path.strip_prefix("/redirect/") {
                Some(url) => format!("307 Temporary Redirect\r\nLocation: {url}"),
                None => "200 OK".to_owned(),
            };
            let connection = if path == "/keep" { "keep-alive" } else { "close" };
            let response = format!("HTTP/1.1 {head}\r\nConnection: {connection}\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.ok()?;
            stream.flush().await.ok()?;
        }
    }
}

impl Network for FakeNetwork {
    fn resolve<'a>(&'a self, to: &'a Place, _: &'static Semaphore) -> IoFuture<'a, Vec<SocketAddr>> {
        if let Ok(address) = to.host.parse() {
            return Box::pin(ready(Ok(vec![SocketAddr::new(address, to.port)])));
        }
        self.events.lock().push(format!("resolve {}", to.host));
        let found = match self.records.lock().get(&to.host) {
            Some(addresses) => Ok(addresses.iter().map(|address| SocketAddr::new(*address, to.port)).collect()),
            None => Err(io::Error::other("no such name")),
        };
        Box::pin(ready(found))
    }

    fn connect(&self, addresses: Vec<SocketAddr>) -> IoFuture<'_, Box<dyn Wire>> {
        self.events.lock().extend(addresses.iter().map(|address| format!("connect {address}")));
        let (client, server) = tokio::io::duplex(64 << 10);
        tokio::spawn(self.clone().serve(Box::new(server), addresses[0]));
        let client: Box<dyn Wire> = Box::new(client);
        Box::pin(ready(Ok(client)))
    }
}
