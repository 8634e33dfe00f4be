//! A host behind a proxy that speaks TLS, as `docs/run/security.md` has it, and the verbs that speak to it.

use std::{net::SocketAddr, path::Path, sync::Arc};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    runtime::Runtime,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    },
};

use crate::support::{self, Host, refused};

/// Certificates of an authority that nobody knows, for `localhost`.
fn file(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/tls").join(name).display().to_string()
}

/// Takes TLS off what comes and passes it on. It ends with the runtime.
fn proxy(runtime: &Runtime, to: SocketAddr) -> SocketAddr {
    let chain = vec![CertificateDer::from_pem_file(file("server.pem")).expect("a fixture")];
    let key = PrivateKeyDer::from_pem_file(file("server-key.pem")).expect("a fixture");
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has them")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("they belong together");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                // Who does not trust the certificate is gone, and how a connection ends is its two sides' business.
                let Ok(mut outside) = acceptor.accept(stream).await else { return };
                let Ok(mut inside) = TcpStream::connect(to).await else { return };
                let _ = copy_bidirectional(&mut outside, &mut inside).await;
            });
        }
    });
    address
}

#[test]
fn verbs_reach_a_host_behind_tls() {
    let runtime = Runtime::new().expect("threads");
    let folder = tempfile::tempdir().expect("a folder");
    let proxied = "[host]\nconsole_names = [\"localhost\"]\n[[queue]]\nname = \"q\"\n";
    std::fs::write(folder.path().join("sprag.toml"), proxied).expect("written");
    let host = Host::in_folder(folder);
    let text = std::fs::read_to_string(host.path().join(".sprag/host.json")).expect("a running host has it");
    let found: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let (address, token) = (found["address"].as_str().expect("a text"), found["token"].as_str().expect("a text"));
    let inside = address.strip_prefix("http://").expect("plain").parse().expect("an address");
    let outside = format!("https://localhost:{}", proxy(&runtime, inside).port());

    let elsewhere = tempfile::tempdir().expect("a folder");
    let run = |args: &[&str], authorities: &str| -> support::Said {
        let mut command = support::command();
        command.current_dir(elsewhere.path()).args(args).env("SPRAG_HOST", &outside).env("SPRAG_TOKEN", token);
        command.args(["--ca-file", authorities]).output().expect("runs").into()
    };
    let root = file("root.pem");
    let sent = run(&["send", "q", "--id", "m1", "--json"], &root);
    assert_eq!((sent.exit, sent.json()["message_id"].as_str()), (0, Some("m1")), "{sent:?}");
    let peeked = run(&["peek", "q", "--json"], &root);
    assert_eq!(peeked.json()["items"][0]["message_id"], "m1", "{peeked:?}");

    refused(&run(&["endpoints"], &file("other-root.pem")), 75, &["SPR0301", "--ca-file"]);
    refused(&run(&["endpoints"], "nowhere.pem"), 2, &["nowhere.pem cannot be read as certificates"]);
}
