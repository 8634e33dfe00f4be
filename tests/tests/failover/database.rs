//! A primary and its synchronous standby. Each host reaches each server through a proxy of its own.

use sprag_testkit::databases::{Client, PASSWORD, Server, Setup, USER};
use sprag_tests::{
    flow,
    proxy::{Cut, Message, Proxy},
};
use tokio::runtime::Runtime;

use super::cluster::HOSTS;

const NAME: &str = "postgres";

pub(super) struct Database {
    /// In the order of the hosts' URLs.
    servers: [Server; 2],
    primary: usize,
    /// By host, then by server.
    proxies: [[Proxy; 2]; HOSTS],
    runtime: Runtime,
}

impl Database {
    pub(super) fn start() -> Self {
        let settings = [
            // Killed processes do not lose the page cache.
            ("fsync", "off"),
            ("synchronous_standby_names", "*"),
            ("wal_keep_size", "64MB"),
            ("wal_retrieve_retry_interval", "100ms"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let primary = Server::start(Setup { settings, ..Setup::default() });
        let standby = primary.start_standby();
        let (servers, runtime) = ([primary, standby], flow::runtime());
        let proxies = [(); HOSTS].map(|()| servers.each_ref().map(|it| Proxy::for_postgres(&runtime, it.address())));
        Self { servers, primary: 0, proxies, runtime }
    }

    pub(super) fn url(&self, host: usize) -> String {
        let [first, second] = self.proxies[host].each_ref().map(Proxy::address);
        format!("postgres://{USER}:{PASSWORD}@{first},{second}/{NAME}")
    }

    pub(super) fn primary(&self) -> &Server {
        &self.servers[self.primary]
    }

    pub(super) async fn client(&self) -> Client {
        self.primary().client(NAME).await
    }

    pub(super) fn restart_primary(&self, crash: bool) {
        match crash {
            true => self.primary().kill(),
            false => self.primary().stop_in_order(),
        }
        self.primary().start_again();
    }

    /// Also replaces the old primary with a new standby. Its address stays silent until [`Self::end_silence`].
    pub(super) fn promote_standby(&mut self) {
        let old = self.primary;
        self.proxies.iter().for_each(|proxies| proxies[old].silence(true));
        self.primary().kill();
        self.primary = 1 - old;
        self.runtime.block_on(self.primary().promote());
        self.servers[old] = self.primary().start_standby();
        self.proxies.iter().for_each(|proxies| proxies[old].redirect(self.servers[old].address()));
    }

    /// Cuts the host off from the primary as soon as it has locked a session's row.
    pub(super) fn partition(&self, host: usize) {
        let cut = Cut { statement: "ON CONFLICT (lane) DO UPDATE SET ready_at", message: Message::Execute };
        self.proxies[host][self.primary].silence_after(cut);
    }

    pub(super) fn end_silence(&self) {
        self.proxies.iter().flatten().for_each(|proxy| proxy.silence(false));
    }
}
