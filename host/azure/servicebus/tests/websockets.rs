//! AMQP over WebSockets and TLS, directly and through a real Tinyproxy.

use std::{
    net::{SocketAddr, TcpListener},
    path::Path,
    process::Stdio,
};

use sprag_core::message::{Body, Message};
use sprag_embedded::EntitySpec;
use sprag_gateway::amqp::Tls;
use sprag_servicebus::{Config, Proxy, ServiceBus};
use sprag_transport::{MessageReceiver as _, MessageSender as _, Settlement};
use tokio::process::{Child, Command};

use crate::{
    namespace::certificate,
    support::{Access, Broker, EVENTUALLY, GatewayConfig, any_port, config, message, until},
};

/// Tinyproxy cannot choose its own port, so this tries again if another process takes the chosen one first.
async fn start_proxy(dir: &Path) -> (Child, SocketAddr) {
    let (file, log) = (dir.join("tinyproxy.conf"), dir.join("tinyproxy.log"));
    let read_log = || std::fs::read_to_string(&log).unwrap_or_default();
    for _ in 0..5 {
        let address = TcpListener::bind(any_port()).expect("a free port").local_addr().expect("bound");
        let settings = format!("Listen 127.0.0.1\nPort {}\nBasicAuth me secret\nLogFile {log:?}\n", address.port());
        std::fs::write(&file, settings).expect("written");
        let spawned = Command::new("tinyproxy").arg("-dc").arg(&file).stdout(Stdio::null()).kill_on_drop(true).spawn();
        let mut child = spawned.expect("`./x test services` installs tinyproxy");
        let is_ready = || read_log().contains("Accepting connections");
        until("tinyproxy starts", || is_ready() || child.try_wait().expect("a child process").is_some()).await;
        if is_ready() {
            return (child, address);
        }
    }
    panic!("tinyproxy does not start: {}", read_log());
}

mod services {
    use super::*;

    #[tokio::test]
    async fn messages_pass_through_websockets_and_a_proxy() {
        let dir = tempfile::tempdir().unwrap();
        let tls = Tls { listen: any_port(), certificate: certificate(), key: certificate().with_file_name("key.pem") };
        let gateway = GatewayConfig { tls: Some(tls), access: Access::emulator(), ..GatewayConfig::default() };
        let broker = Broker::with(&dir.path().join("broker"), vec![EntitySpec::queue("mails")], gateway).await;
        let (_proxy, proxy_address) = start_proxy(dir.path()).await;
        let client = |websockets, password: Option<&str>| {
            let mut config = Config {
                websockets: Some(websockets),
                proxy: password.map(|password| Proxy::parse(&format!("http://me:{password}@{proxy_address}")).unwrap()),
                extra_roots: vec![certificate()],
                ..config(broker.handle.tls_address().unwrap(), &[])
            };
            config.connection.plain = false;
            ServiceBus::new(config).unwrap()
        };
        let (mails, sent) =
            ("mails".into(), Message { body: Body::Data(vec![7; 200_000].into()), ..message(None, "1") });
        for client in [client(true, None), client(true, Some("secret")), client(false, Some("secret"))] {
            client.send(&mails, vec![sent.clone()]).await.unwrap();
            let delivery = client.receive(&mails, 1, EVENTUALLY).await.unwrap().remove(0);
            assert!(delivery.message.body == sent.body);
            client.settle(&mails, delivery.lock, Settlement::Complete).await.unwrap();
        }
        let error = client(true, Some("mistyped")).send(&mails, vec![sent]).await.unwrap_err().to_string();
        assert!(error.contains(&format!("proxy {proxy_address}")) && !error.contains("mistyped"), "{error}");
    }
}
