//! Guests that open files which block.

use std::{
    fs,
    io::Read as _,
    process::{Command, Stdio},
};

use sprag_tests::host::{PATIENCE, Place, until};

use super::{CONFIG, message};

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
    let place = project("1h");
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
    let place = project("200ms");
    let host = place.run();
    let mut python = Command::new("python3");
    python.args(["-c", HOLD_LEASE]).current_dir(place.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut lease = python.spawn().unwrap();
    lease.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the lease is held");

    let mut ids = 0_u32..;
    let mut read = || host.send("work", &[message(&ids.next().unwrap().to_string(), "wasi", "read stalled")]);
    // A run may time out before it opens the file, so the number of runs is not fixed.
    until("the handler has too many blocked threads", PATIENCE, || {
        read();
        host.log().contains("earlier runs of files are still blocked in file I/O").then_some(())
    });
    assert_eq!(host.outcome("0", "failed")["error"]["kind"], "timeout");
    host.send("work", &[message("other", "probe", "ok")]);
    host.outcome("other", "completed");
    assert_eq!(host.stop(), Some(0));
    assert!(lease.wait().unwrap().success());
}
