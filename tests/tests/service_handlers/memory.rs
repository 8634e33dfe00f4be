//! Workers' frames are charged to the memory budget.

use std::{io::Write as _, net::Shutdown, sync::Barrier, thread};

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, Place},
    machine::peak_memory,
    service::{FakeWorker, Received, Socket, hello},
};

use super::{DEFAULTS, assert_contains, job, project};

fn project_with_memory(mebibytes: usize) -> Place {
    project(&format!("host.memory = '{mebibytes}MiB'\n{DEFAULTS}"), "")
}

/// Its message exceeds `limits.body`.
fn large_result(bytes: usize) -> String {
    format!(r#"{{"result":"done","publish":[{{"entity":"out","type":"T","text":"{}"}}]}}"#, "x".repeat(bytes))
}

/// Takes one job, and sends its result until that is done. It reconnects if the host has no memory for it.
fn deliver(origin: &str, token: &str, worker: &str, result: &str, all_running: &Barrier) {
    let connect = |connection: u64, jobs: Value| {
        let mut socket = Socket::with_token(origin, "billing", token).unwrap();
        let mut hello = hello(worker, connection, 1);
        hello["jobs"] = jobs;
        socket.send(hello);
        socket.expect("welcome");
        socket
    };
    let mut socket = connect(1, json!([]));
    let run = socket.expect("run")["run"].clone();
    all_running.wait();
    let start = format!(r#"{{"frame":"result","run":{run},"result":"#);
    // A text frame whose mask is zero, so that all workers can share one result.
    let length = (start.len() + result.len() + 1) as u64;
    let head = [b"\x81\xff", &length.to_be_bytes()[..], &[0; 4], start.as_bytes()].concat();
    for connection in 2.. {
        let is_sent = [&head, result.as_bytes(), b"}"].iter().all(|part| socket.stream().write_all(part).is_ok());
        loop {
            match socket.receive() {
                Received::Text(text) if text.contains(r#""done""#) => return,
                Received::Text(_) => {}
                Received::Close(1013, _) => break,
                Received::Lost if !is_sent => break,
                other => panic!("{other:?}"),
            }
        }
        socket = connect(connection, json!([run]));
    }
}

fn check_concurrent_results(memory: usize, workers: usize, megabytes: usize) {
    let place = project_with_memory(memory);
    let host = place.run();
    let ids = Vec::from_iter((0..workers).map(|number| format!("m{number}")));
    host.send("jobs", &Vec::from_iter(ids.iter().map(|id| job(id, id))));
    let (result, all_running) = (large_result(megabytes * 1_000_000), Barrier::new(workers));
    let (origin, token) = (host.address(), host.token());
    thread::scope(|scope| {
        for id in &ids {
            scope.spawn(|| deliver(origin, token, id, &result, &all_running));
        }
    });
    // A result that has arrived after a reconnection is applied only while a worker is connected.
    let _worker = FakeWorker::connect(&host, "billing");
    for id in &ids {
        assert_contains(&host.outcome(id, "failed")["error"], "limits.");
    }
    let peak = peak_memory(host.pid());
    println!("{workers} results of {megabytes} MB: a peak of {peak} MiB");
    assert!(peak < memory, "{peak} MiB");
}

#[test]
fn concurrent_results_stay_within_the_memory() {
    check_concurrent_results(256, 32, 10);
}

#[test]
fn workers_that_stall_in_a_frame_make_way_for_others() {
    let place = project_with_memory(128);
    let host = place.run();
    // Together they fill the share of large requests, which is 28 MiB, and its margin.
    let stalled = [(); 2].map(|()| {
        let mut socket = Socket::to(&host, "billing");
        let head = [b"\x81\xff", &(24_u64 << 20).to_be_bytes()[..], &[0; 4]].concat();
        socket.stream().write_all(&[head, vec![b' '; 23 << 20]].concat()).unwrap();
        socket
    });
    assert_contains(fail_with(&host, &large_result(20 << 20)), "limits.");
    // One of them makes enough room.
    let endings = stalled.map(|mut socket| {
        // This fails if the host has already hung up.
        _ = socket.stream().shutdown(Shutdown::Write);
        socket.receive()
    });
    assert!(endings.iter().any(|ending| matches!(ending, Received::Close(1013, _))), "{endings:?}");
}

#[track_caller]
fn fail_with(host: &Host, result: &str) -> Value {
    let worker = FakeWorker::connect(host, "billing");
    host.send("jobs", &[job("m", "s")]);
    worker.finish(&worker.run_of("m"), result);
    host.outcome("m", "failed")["error"].clone()
}

#[test]
fn a_result_with_a_million_messages_fails() {
    let place = project_with_memory(512);
    let host = place.run();
    let messages = vec![r#"{"entity":"out","type":"T"}"#; 1_000_000].join(",");
    assert_contains(fail_with(&host, &format!(r#"{{"result":"done","publish":[{messages}]}}"#)), "limits.outgoing");
    assert!(peak_memory(host.pid()) < 256, "{} MiB", peak_memory(host.pid()));
}

#[test]
fn a_small_host_takes_the_longest_result_that_it_announces() {
    let place = project_with_memory(128);
    let host = place.run();
    let probe = FakeWorker::connect(&host, "billing");
    let limit = probe.welcome()["max_result_bytes"].as_u64().unwrap() as usize;
    probe.stop();
    assert!(limit < 32 << 20, "{limit}");
    assert_contains(fail_with(&host, &large_result(limit - large_result(0).len())), "limits.");
}

mod stress {
    use super::*;

    #[test]
    fn results_of_40_mb_stay_within_a_gibibyte() {
        check_concurrent_results(1_024, 64, 40);
    }
}
