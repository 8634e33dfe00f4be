//! DNS lookups, and TCP connections that tolerate silent addresses (RFC 8305).
//!
//! hyper-util's `HttpConnector` races only the two address families, and tries the addresses of one family in turn.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{net::TcpStream, sync::Semaphore};

/// How long an attempt runs alone before the next address is tried as well. curl uses the same delay.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(200);

/// Limits the concurrent lookups of the process. Each holds a blocking thread for as long as the resolver takes.
pub(crate) static LOOKUPS: Semaphore = Semaphore::const_new(32);

/// Connects to whichever address of `host` accepts first.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_to_any(look_up(host, port).await?).await
}

pub(crate) async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let raced = race(addresses, TcpStream::connect).await;
    // The first failure is often only that of an address family without a route.
    let stream = raced.map_err(|mut failures| failures.pop().unwrap_or_else(no_address))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Starts an attempt per address, each after a short delay or a failure, and returns the first success. The other
/// attempts are then dropped. Otherwise returns all failures, in the order in which they occurred.
pub async fn race<T, E, F: Future<Output = Result<T, E>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, Vec<E>> {
    let mut waiting = alternate_families(addresses).into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        running.extend(waiting.next().map(&attempt));
        let finished = if waiting.len() == 0 {
            Ok(running.next().await)
        } else {
            tokio::time::timeout(NEXT_ADDRESS_DELAY, running.next()).await
        };
        match finished {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(failure))) => failures.push(failure),
            Ok(None) => return Err(failures),
            Err(_still_silent) => {}
        }
    }
}

/// Keeps the resolver's order within each family, so that a broken family costs one delay and not one per address.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|it| it.is_ipv6() == prefers_ipv6);
    let mut others = others.into_iter();
    let mut ordered = Vec::new();
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered
}

/// Returns at least one address.
pub(crate) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    look_up_within(&LOOKUPS, host, port).await
}

pub(crate) async fn look_up_within(limit: &'static Semaphore, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let permit = limit.acquire().await.map_err(io::Error::other)?;
    let host = host.to_owned();
    // A lookup cannot be cancelled, so its thread holds the permit.
    let lookup = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        (host.as_str(), port).to_socket_addrs().map(Vec::from_iter)
    });
    let found = lookup.await??;
    if found.is_empty() { Err(no_address()) } else { Ok(found) }
}

pub(crate) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "its name has no address")
}

#[cfg(test)]
mod tests {
    use tokio::{
        net::{TcpListener, TcpSocket},
        time::Instant,
    };

    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_block_the_next() {
        // Linux ignores connection requests while a listener's backlog is full.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let silent = silent.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr(), closed.local_addr(), live.local_addr()].map(Result::unwrap);
        let connecting = tokio::time::timeout(Duration::from_secs(60), connect_to_any(addresses.into()));
        let stream = connecting.await.expect("each address is tried").unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_family_costs_one_delay() {
        let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        let began = Instant::now();
        let attempt = |address: SocketAddr| async move {
            if address.is_ipv6() {
                std::future::pending::<()>().await;
            }
            Ok::<_, ()>(address.port())
        };
        assert_eq!(race(addresses.into(), attempt).await, Ok(4));
        assert_eq!(began.elapsed(), NEXT_ADDRESS_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_outlasts_the_failures_of_others() {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2"].map(|text| text.parse().unwrap());
        let attempt = |address: SocketAddr| async move {
            if address.port() == 2 {
                return Err("refused");
            }
            tokio::time::sleep(Duration::from_secs(30)).await;
            Ok(address.port())
        };
        assert_eq!(race(addresses.into(), attempt).await, Ok(1));
        assert_eq!(race(vec![addresses[1]; 2], attempt).await, Err(vec!["refused"; 2]));
    }
}
