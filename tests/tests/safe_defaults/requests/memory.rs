//! Bodies on the HTTP listeners are charged to the memory budget.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    sync::mpsc,
    thread,
};

use serde_json::{Value, json};
use sprag_tests::{
    host::{PATIENCE, Place},
    machine::peak_memory,
};

const MIB: usize = 1 << 20;

const EMBEDDED: &str =
    "embedded = { listen = 'off', administration = '127.0.0.1:0', keys = [{ name = 'a', key = 'file:key.txt' }] }";

fn place(mebibytes: usize) -> Place {
    place_with(mebibytes, EMBEDDED)
}

fn place_with(mebibytes: usize, engine: &str) -> Place {
    let config = format!(
        "host.console = '127.0.0.1:0'
        host.applications = '127.0.0.1:0'
        host.memory = '{mebibytes}MiB'
        {engine}
        queue = [{{ name = 'bulk' }}]
        endpoint = [{{ name = 'work' }}]
        handler.replier.grant = ['state', 'http:unused.test']"
    );
    let place = Place::new(&config, &[("test-replier", "replier")]);
    fs::write(place.path().join("key.txt"), "the key of this test").unwrap();
    place
}

pub(super) fn host_file(place: &Place, key: &str) -> String {
    let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
    file[key].as_str().unwrap_or_else(|| panic!("{key} is missing")).trim_start_matches("http://").to_owned()
}

/// Messages of 28 KiB, which fill about this much.
fn batch(mebibytes: usize) -> Vec<u8> {
    let message = json!({ "type": "Row", "body": "x".repeat(28 << 10) }).to_string();
    format!(r#"{{"entity":"bulk","messages":[{}]}}"#, vec![message; (mebibytes << 10) / 29].join(",")).into_bytes()
}

/// Sends the head of a request.
fn begin(place: &Place, listener: &str, headers: &str) -> TcpStream {
    let (address, token) = (host_file(place, listener), host_file(place, "token"));
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_read_timeout(Some(2 * PATIENCE)).unwrap();
    let head = format!("POST /api/send HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

fn with_length(bytes: usize) -> String {
    format!("Content-Length: {bytes}\r\n")
}

/// Writes `body`, and returns the response's status and its whole text. The status is 0 without a response.
fn finish(stream: &TcpStream, body: &[u8]) -> (u16, String) {
    thread::scope(|scope| {
        // After a refusal, the host may close the connection before the body is written.
        scope.spawn(|| (&*stream).write_all(body).is_ok());
        let (mut reader, mut text) = (BufReader::new(stream), String::new());
        while !text.ends_with("\r\n\r\n") {
            match reader.read_line(&mut text) {
                Ok(1..) => {}
                end => return (0, format!("the connection has ended: {end:?}")),
            }
        }
        let length = text.split_once("content-length: ").unwrap().1.lines().next().unwrap().parse().unwrap();
        reader.take(length).read_to_string(&mut text).unwrap();
        (text[9..12].parse().unwrap(), text)
    })
}

/// Repeats the request after each refusal, as a client does.
fn send(place: &Place, listener: &str, headers: &str, body: &[u8]) {
    loop {
        match finish(&begin(place, listener, headers), body) {
            (200, _) => return,
            (status, text) => assert!(status == 503 && text.contains("SPR0232"), "{text}"),
        }
    }
}

/// Uses both listeners, with and without a length and an idempotency key.
fn check_concurrent_batches(place: &Place, memory: usize, senders: usize, mebibytes: usize) {
    let host = place.run();
    let body = batch(mebibytes);
    let chunked = [format!("{:x}\r\n", body.len()).as_bytes(), &body, b"\r\n0\r\n\r\n"].concat();
    thread::scope(|scope| {
        for sender in 0..senders {
            let listener = ["address", "applications"][sender % 2];
            let (headers, body) = match sender % 3 {
                0 => (with_length(body.len()), &body),
                1 => (format!("{}Idempotency-Key: {sender}\r\n", with_length(body.len())), &body),
                _ => ("Transfer-Encoding: chunked\r\n".to_owned(), &chunked),
            };
            scope.spawn(move || send(place, listener, &headers, body));
        }
    });
    let peak = peak_memory(host.pid());
    println!("{senders} batches of {} bytes: a peak of {peak} MiB", body.len());
    assert!(peak < memory, "{peak} MiB");
    let queues = host.items("/api/entities");
    let bulk = queues.iter().find(|queue| queue["entity"] == "bulk").unwrap();
    assert_eq!(bulk["active"], senders * ((mebibytes << 10) / 29), "{bulk}");
}

#[test]
fn concurrent_batches_stay_within_the_memory() {
    check_concurrent_batches(&place(256), 256, 24, 7);
}

#[test]
fn senders_that_announce_much_and_send_little_delay_nobody() {
    let place = place(256);
    let _host = place.run();
    let silent = [(); 40].map(|()| begin(&place, "applications", &with_length(30 * MIB)));
    silent.iter().for_each(|mut stream| stream.write_all(b"{").unwrap());
    let body = batch(2);
    let (status, text) = finish(&begin(&place, "applications", &with_length(body.len())), &body);
    assert_eq!(status, 200, "{text}");
}

#[test]
fn senders_that_stall_lose_their_memory_and_stop_no_handler() {
    let place = place(256);
    let host = place.run();
    let (responses, first_response) = mpsc::channel();
    let part = vec![b' '; 20 * MIB];
    let streams = [(); 5].map(|()| begin(&place, "applications", &with_length(30 * MIB)));
    for stream in streams {
        let (responses, part) = (responses.clone(), part.clone());
        // The senders that the host keeps outlast the test.
        thread::spawn(move || responses.send(finish(&stream, &part)).is_ok());
    }
    let call = host.api().post("/api/call/work?type=Count&session=s&timeout=50s", "call", &json!({})).unwrap();
    assert_eq!(call.ok()["count"], 1);
    let (status, text) = first_response.recv_timeout(PATIENCE).unwrap();
    assert!(status == 503 && text.contains("retry-after: 1") && text.contains("arrived too slowly"), "{text}");
    let body = batch(2);
    send(&place, "applications", &with_length(body.len()), &body);
}

#[test]
fn a_request_that_can_never_fit_names_the_remedy() {
    let place = place(128);
    let _host = place.run();
    let body = batch(28);
    let (status, text) = finish(&begin(&place, "address", &with_length(body.len())), &body);
    assert!(status == 413 && text.contains("give the host more memory"), "{text}");
}

mod stress {
    use sprag_testkit::databases::migrated_database;
    use sprag_tests::flow;

    use super::*;

    #[test]
    fn thirty_two_batches_of_the_largest_size_fit_into_one_gibibyte() {
        check_concurrent_batches(&place(1_024), 1_024, 32, 28);
    }

    #[test]
    fn they_also_fit_on_postgresql() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let place = place_with(1_024, "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:db.txt' }");
        fs::write(place.path().join("db.txt"), database.url()).unwrap();
        check_concurrent_batches(&place, 1_024, 32, 28);
    }

    #[test]
    fn every_http_port_closes_silent_connections() {
        let place = place(256);
        let _host = place.run();
        let mut streams = Vec::new();
        for listener in ["address", "applications", "administration"] {
            for sent in ["", "GET /healthz HTTP/1.1\r\nHo"] {
                let mut stream = TcpStream::connect(host_file(&place, listener)).unwrap();
                stream.set_read_timeout(Some(2 * PATIENCE)).unwrap();
                stream.write_all(sent.as_bytes()).unwrap();
                streams.push((listener, stream));
            }
        }
        for (listener, mut stream) in streams {
            stream.read_to_end(&mut Vec::new()).expect(listener);
        }
    }
}
