//! `sprag` accepts the same servers as `psql`. `SSL_CERT_FILE` stands for the system's CAs in both.

use std::{fs, path::PathBuf};

use sprag_testkit::databases::{Server, Setup};
use sprag_tests::{flow, host::Ended};

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tls").join(name)
}

fn start_server(certificate: &str) -> Server {
    let read = |name| fs::read_to_string(file(name)).expect("read a fixture");
    Server::start(Setup {
        settings: vec![("ssl".into(), "on".into())],
        files: vec![("server.crt".into(), read(certificate)), ("server.key".into(), read("server-key.pem"))],
        ..Setup::default()
    })
}

/// `settings` starts with the value of `sslmode`, and `@` stands for the directory of the certificates.
fn url(server: &Server, host: &str, settings: &str) -> String {
    let settings = settings.replace('@', &file("").display().to_string());
    server.url("postgres").replace("127.0.0.1", host).replace("prefer", &settings)
}

fn connect(config: &str, url: &str) -> Ended {
    let place = flow::place(config, url);
    let mut command = place.command(&["schema", "main"]);
    command.env("SSL_CERT_FILE", file("root.pem")).env_remove("SSL_CERT_DIR");
    Ended::of(command)
}

/// `refusal` is a part of Sprag's error, if both clients must refuse.
#[track_caller]
fn compare(url: &str, refusal: Option<&str>) {
    assert_eq!(Server::psql_connects(url, &[("SSL_CERT_FILE", &file("root.pem"))]), refusal.is_none(), "psql: {url}");
    let sprag = connect(flow::CONFIG, url);
    assert_eq!(sprag.code == Some(0), refusal.is_none(), "{url}: {sprag:?}");
    assert!(sprag.stderr.contains(refusal.unwrap_or_default()), "{url}: {sprag:?}");
}

/// The certificate is for `localhost`, from the system's CA.
#[test]
fn a_named_ca_replaces_the_system_cas() {
    let server = start_server("server.pem");
    for (host, settings, refusal) in [
        ("127.0.0.1", "require", None),
        ("127.0.0.1", "require&sslrootcert=", None),
        ("127.0.0.1", "require&sslrootcert=@other-root.pem", Some("UnknownIssuer")),
        ("127.0.0.1", "verify-ca", Some("sslrootcert=FILE")),
        ("127.0.0.1", "verify-ca&sslrootcert=@root.pem", None),
        ("127.0.0.1", "verify-ca&sslrootcert=@other-root.pem", Some("UnknownIssuer")),
        ("localhost", "verify-ca&sslrootcert=system", Some("requires `sslmode=verify-full`")),
        ("127.0.0.1", "verify-full&sslrootcert=@root.pem", Some("not valid for name")),
        ("localhost", "verify-full&sslrootcert=@root.pem", None),
        ("localhost", "verify-full&sslrootcert=@other-root.pem", Some("UnknownIssuer")),
        ("localhost", "prefer&sslnegotiation=direct", Some("requires `sslmode=require`")),
        ("localhost", "disable&sslnegotiation=direct", Some("requires `sslmode=require`")),
    ] {
        compare(&url(&server, host, settings), refusal);
    }

    // `ca_files` adds to the system's CAs, but only where the host name is checked.
    let config = flow::CONFIG.replace("pool = 6", &format!("ca_files = [{:?}]", file("other-root.pem")));
    connect(&config, &url(&server, "localhost", "verify-full")).done();
    for mode in ["require", "verify-ca"] {
        assert!(connect(&config, &url(&server, "localhost", mode)).stderr.contains("UnknownIssuer"), "{mode}");
    }
}

#[test]
fn a_self_signed_certificate_can_be_its_own_ca() {
    let server = start_server("self-signed-ca.pem");
    for (host, settings, refusal) in [
        ("127.0.0.1", "verify-ca&sslrootcert=@self-signed-ca.pem", None),
        ("127.0.0.1", "verify-ca&sslrootcert=@root.pem", Some("certificate")),
        ("localhost", "verify-full&sslrootcert=@self-signed-ca.pem", None),
        ("127.0.0.1", "verify-full&sslrootcert=@self-signed-ca.pem", Some("not valid for name")),
    ] {
        compare(&url(&server, host, settings), refusal);
    }
    let expired = start_server("expired-ca.pem");
    compare(&url(&expired, "localhost", "verify-ca&sslrootcert=@expired-ca.pem"), Some("expired"));
}

#[test]
fn direct_tls_needs_postgresql_17() {
    let (server, runtime) = (start_server("server.pem"), flow::runtime());
    let client = runtime.block_on(server.client("postgres"));
    let version = flow::number(&runtime, &client, "SELECT current_setting('server_version_num')::bigint");
    let refusal = (version < 170_000).then_some("needs PostgreSQL 17");
    compare(&url(&server, "localhost", "require&sslnegotiation=direct"), refusal);
}
