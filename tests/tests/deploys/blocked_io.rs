//! Guests that open files which block.

use std::{
    fs,
    io::Read as _,
    process::{Command, Stdio},
};

use sprag_tests::host::Place;

use super::{CONFIG, message, wait_for_log};

fn project(time_limit: &str) -> Place {
    let handler = format!(
        "[handler.files]\nfolders = [{{ host = 'data', guest = '/data', write = true }}]\nlimits.time = '{time_limit}'"
    );
    let place = Place::new(&format!("{CONFIG}{handler}"), &[("test-probe", "probe"), ("test-wasi", "files")]);
    fs::create_dir(place.path().join("data")).unwrap();
    place
}

#[test]
fn opening_a_fifo_fails_instead_of_blocking() {
    let place = project("5s");
    assert!(Command::new("mkfifo").arg(place.path().join("data/pipe")).status().unwrap().success());
    std::os::unix::fs::symlink("pipe", place.path().join("data/link")).unwrap();
    let host = place.run();
    for (id, body) in [("1", "read pipe"), ("2", "write pipe"), ("3", "read link")] {
        host.send("work", &[message(id, "wasi", body)]);
        assert_eq!(host.outcome(id, "failed")["error"]["kind"], "file", "{body}");
    }
    host.send("work", &[message("4", "wasi", "write regular")]);
    host.outcome("4", "completed");
}

/// Holds a Linux file lease until stdin closes. Opening the file blocks meanwhile, as on a stalled network mount.
const HOLD_LEASE: &str = "
import fcntl, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
file = open('data/stalled', 'w')
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(flush=True)
sys.stdin.read()
";

#[test]
fn a_stalled_file_blocks_neither_other_handlers_nor_shutdown() {
    let place = project("1s");
    let host = place.run();
    let mut python = Command::new("python3");
    python.args(["-c", HOLD_LEASE]).current_dir(place.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut lease = python.spawn().unwrap();
    lease.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the lease is held");

    let messages: Vec<_> = (0..24).map(|id| message(&id.to_string(), "wasi", "read stalled")).collect();
    host.send("work", &messages);
    assert_eq!(host.outcome("0", "failed")["error"]["kind"], "timeout");
    let more: Vec<_> = (24..64).map(|id| message(&id.to_string(), "wasi", "read stalled")).collect();
    host.send("work", &[message("other", "probe", "ok")]);
    host.send("work", &more);
    wait_for_log(&host, "earlier runs of files are still blocked in file I/O");
    host.outcome("other", "completed");
    assert_eq!(host.stop(), Some(0));
    assert!(lease.wait().unwrap().success());
}
