//! Compressed responses and the forms of response headers, as a handler sees them through the Rust SDK.
//!
//! The compressed bodies were produced by Node.js 20.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::run::End;
use sprag_runtime::Handler;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::{
    http::handler,
    replay::{assert_reproduced, record, replay},
    support::*,
};

const TEXT: &str = "hello hello hello";
const GZIP: &str = "1f8b0800000000000003cb48cdc9c957c84090008088f9e511000000";
const ZLIB: &str = "789ccb48cdc9c957c84090003a2e067d";
const RAW_DEFLATE: &str = "cb48cdc9c957c8409000";
const BROTLI: &str = "1b1000f88d946ede445586966c206f014f1c601c";
const GZIP_THEN_BROTLI: &str = "8b0d801f8b0800000000000003cb48cdc9c957c84090008088f9e51100000003";
/// 64 MiB of zeros.
const BROTLI_BOMB: &str = "cbffff3ff82700e2b14020f7fe8fffff7ff04f00c4611180eefd1fffffffe09f0088c30200ddfb3ffeffffc13f01\
    10870500baf77ffcffff837f02200e0b0074effff8ffff07ff04401c1600e8defff1ffff0ffe0980382c00d0bdffcbffff3ffc1300715800a07bff07";
/// `{"access_token":"issued-4711","n":7}`
const GZIP_TOKEN: &str =
    "1f8b0800000000000003ab564a4c4e4e2d2e8e2fc9cf4ecd53b252ca2c2e2e4d4dd13531373454d251ca53b232af05003eba6b4524000000";

/// A handler, and a server that answers every request without a body with the same bytes.
struct Fixture {
    handler: Arc<Handler>,
    url: String,
    response: Arc<Mutex<Vec<u8>>>,
    request: Arc<Mutex<String>>,
}

impl Fixture {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (response, request): (Arc<Mutex<Vec<u8>>>, Arc<Mutex<String>>) = Default::default();
        let shared = (Arc::clone(&response), Arc::clone(&request));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                *shared.1.lock() = String::from_utf8(head).unwrap();
                let response = shared.0.lock().clone();
                stream.write_all(&response).await.unwrap();
            }
        });
        Self { handler: handler(&[format!("http:{address}")]), url: format!("http://{address}/"), response, request }
    }

    fn serve(&self, status: u16, fields: impl AsRef<[u8]>, hex_body: &str) {
        let body = from_hex(hex_body);
        let start = format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
        *self.response.lock() = [start.as_bytes(), fields.as_ref(), b"\r\n\r\n", &body].concat();
    }

    /// The guest's `command` for the server's URL.
    fn command(&self, command: &str) -> String {
        let (mode, rest) = command.split_once(' ').unwrap_or((command, ""));
        format!("{mode} {} {rest}", self.url).trim_end().to_owned()
    }

    async fn say(&self, command: &str) -> String {
        said(&self.handler, input(&self.command(command))).await
    }

    async fn end(&self, command: &str) -> End {
        run(&self.handler, &self.command(command)).await.end
    }
}

fn from_hex(text: &str) -> Vec<u8> {
    data_encoding::HEXLOWER.decode(text.as_bytes()).unwrap()
}

#[tokio::test]
async fn compressed_bodies_arrive_decoded_and_without_their_coding() {
    let it = Fixture::start().await;
    for (coding, body, expected) in [
        ("gzip", GZIP, TEXT),
        ("X-GZip", GZIP, TEXT),
        ("gzip", &GZIP.repeat(2), &TEXT.repeat(2)),
        ("gzip", &format!("{GZIP}0000"), TEXT),
        ("gzip", "", ""),
        ("deflate", ZLIB, TEXT),
        ("deflate", RAW_DEFLATE, TEXT),
        ("br", BROTLI, TEXT),
        ("gzip,, identity , br", GZIP_THEN_BROTLI, TEXT),
        ("gzip\r\nContent-Encoding: br", GZIP_THEN_BROTLI, TEXT),
    ] {
        it.serve(200, format!("Content-Encoding: {coding}"), body);
        assert_eq!(it.say("text content-encoding content-length").await, format!("[[], []] {expected}"), "{coding}");
    }
    it.serve(200, "Content-Encoding: UTF-8", "6f6b");
    assert_eq!(it.say("text content-encoding").await, r#"[["UTF-8"]] ok"#);
    it.serve(304, "Content-Encoding: gzip", "");
    assert_eq!(it.say("text content-encoding").await, r#"[["gzip"]] "#);
    it.serve(200, "Content-Encoding: gzip", GZIP);
    assert_eq!(it.say("head content-encoding content-length").await, r#"[["gzip"], ["28"]] "#);
    assert_eq!(it.say("encoded content-encoding").await, format!(r#"[["gzip"]] {GZIP}"#));
}

#[tokio::test]
async fn only_clients_that_opt_in_ask_for_compression() {
    let it = Fixture::start().await;
    it.serve(200, "X: 1", "");
    for (command, expected) in [
        ("text", &["accept: */*", "accept-encoding: gzip, deflate, br"][..]),
        ("header Accept=text/csv", &["accept: text/csv", "accept-encoding: gzip, deflate, br"]),
        ("header Accept-Encoding=br", &["accept-encoding: br", "accept: */*"]),
        ("header Range=bytes=0-1", &["accept: */*"]),
        ("encoded", &["accept: */*"]),
        ("head", &["accept: */*"]),
        ("together", &[]),
    ] {
        it.say(command).await;
        let request = it.request.lock().clone();
        let found: Vec<_> =
            request.lines().filter(|line| line.starts_with("accept") || line.starts_with("sprag")).collect();
        assert_eq!(found, expected, "{command}");
    }
}

#[tokio::test]
async fn a_body_that_cannot_be_decoded_is_an_error() {
    let it = Fixture::start().await;
    for (coding, body, expected) in [
        ("zstd", GZIP, "unsupported content coding"),
        ("gzip", ZLIB, "not valid gzip"),
        ("gzip", &GZIP[..GZIP.len() - 8], "not valid gzip"),
        ("gzip", &GZIP.replace("8088f9e5", "00000000"), "not valid gzip"),
        ("deflate", &ZLIB[..16], "not valid deflate"),
        ("deflate", &RAW_DEFLATE[..12], "not valid deflate"),
        ("br", &BROTLI[..20], "not valid br"),
        ("br, br, br, br, br, br", BROTLI, "more than 5 content codings"),
    ] {
        it.serve(200, format!("Content-Encoding: {coding}"), body);
        let end = it.end("text").await;
        assert!(matches!(&end, End::Transient { text, .. } if text.contains(expected)), "{body}: {end:?}");
    }
    it.serve(200, "Content-Encoding: br", BROTLI_BOMB);
    let (kind, text) = failure(it.end("text").await);
    assert!(kind == "http-too-much" && text.contains("after decompression"), "{kind}: {text}");
    let command = it.command("text");
    assert_reproduced(&replay(&it.handler, &record(&it.handler, input(&command)).await, &command).await);
}

#[tokio::test]
async fn recordings_of_compressed_responses_hide_secrets_and_replay() {
    let it = Fixture::start().await;
    it.serve(200, "Content-Encoding: gzip", GZIP_TOKEN);
    for command in ["text", "encoded"] {
        let recording = record(&it.handler, input(&it.command(command))).await;
        assert!(recording.contains(r#"\"access_token\":\"REDACTED\",\"n\":7"#), "{recording}");
        assert!(!recording.contains("issued-4711"), "{recording}");
    }
    for (coding, body) in [("gzip", GZIP), ("deflate", RAW_DEFLATE), ("gzip, br", GZIP_THEN_BROTLI)] {
        it.serve(200, [b"X: caf\xe9\r\nContent-Encoding: ", coding.as_bytes()].concat(), body);
        let decoding = it.command("text x");
        assert_reproduced(&replay(&it.handler, &record(&it.handler, input(&decoding)).await, &decoding).await);
        // The recording of a client that decodes by itself keeps the coding, so the replay must apply it again.
        let recording = record(&it.handler, input(&it.command("encoded"))).await;
        assert_eq!(replay(&it.handler, &recording, &decoding).await.after.detail, format!(r#"[["café"]] {TEXT}"#));
    }
}

#[tokio::test]
async fn headers_may_have_every_form_of_the_rfcs() {
    let it = Fixture::start().await;
    *it.response.lock() = [
        &b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nX: early\r\n\r\nHTTP/1.1 200 OK\r\n"[..],
        "Padding: 1\r\n".repeat(150).as_bytes(),
        b"X:\r\nx: \t a, b \r\nX: caf\xe9\r\nX: caf\xc3\xa9\r\nX: one\r\n two\r\n",
        b"Set-Cookie: a=1; Expires=Wed, 21 Oct 2015 07:28:00 GMT\r\nSET-COOKIE: b=2\r\n",
        b"Connection: close\r\nContent-Encoding: deflate\r\nTransfer-Encoding: chunked\r\n\r\nA;name=value\r\n",
        &from_hex(RAW_DEFLATE),
        b"\r\n0\r\nX: trailer\r\n\r\n",
    ]
    .concat();
    let expected =
        r#"[["", "a, b", "café", "café", "one two"], ["a=1; Expires=Wed, 21 Oct 2015 07:28:00 GMT", "b=2"]]"#;
    assert_eq!(it.say("text X set-cookie").await, format!("{expected} {TEXT}"));
}

#[tokio::test]
async fn text_follows_the_charset_and_json_is_utf8() {
    let it = Fixture::start().await;
    for (parameters, body, text, is_utf8) in [
        ("", "22c3a9e282ac22", "é€", true),
        (";charset=ISO-8859-1", "22c3a9e282ac22", "Ã©â‚¬", true),
        (r#"; note="x;charset=utf-16" ; CharSet="Windows-1252""#, "22e98022", "é€", false),
        ("; charset=utf-16", "feff002200e920ac0022", "é€", false),
    ] {
        it.serve(200, format!("Content-Type: application/json{parameters}"), body);
        assert_eq!(it.say("text").await, format!("[] \"{text}\""), "{parameters}");
        if is_utf8 {
            assert_eq!(it.say("success").await, "é€", "{parameters}");
        } else {
            let (kind, text) = failure(it.end("success").await);
            assert!(kind == "http-answer" && text.contains("UTF-8"), "{parameters}: {kind}: {text}");
        }
    }
    it.serve(200, "Content-Type: text/plain; charset=koi8-r", "f0");
    assert!(failure(it.end("text").await).1.contains("cannot decode the charset \"koi8-r\""));
}

/// The dates are those of RFC 9110, section 5.6.7.
#[tokio::test]
async fn retry_after_may_be_seconds_or_a_date() {
    let it = Fixture::start().await;
    let date = "\r\nDate: Mon, 28 Feb 1994 08:49:37 GMT";
    let days = |count: u64| Some(count * 86_400);
    for (value, expected) in [
        ("120".to_owned(), Some(120)),
        ("9".repeat(30), Some(1 << 31)),
        (format!("Sun, 06 Nov 1994 08:49:37 GMT{date}"), days(251)),
        (format!("Sun Nov  6 08:49:37 1994{date}"), days(251)),
        ("Tuesday, 01-Mar-44 08:49:37 GMT\r\nDate: Sun, 28 Feb 2044 08:49:37 GMT".to_owned(), days(2)),
        ("Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), Some(0)),
        ("+5".to_owned(), None),
        ("soon".to_owned(), None),
    ] {
        it.serve(503, format!("Retry-After: {value}"), "");
        let End::Transient { retry_after, .. } = it.end("success").await else { panic!("{value}") };
        assert_eq!(retry_after, expected.map(Duration::from_secs), "{value}");
    }
}
