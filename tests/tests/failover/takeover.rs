//! Times how long a session takes to move from a failed host.
//!
//! Each host runs one probe at a time, and a probe waits for an HTTP response from the test. With three requests open,
//! the victim therefore holds a session. The time runs from the fault until all three probes have committed.

use std::{
    io::ErrorKind,
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, pass, until};

use super::{
    HostFault,
    cluster::{Cluster, HOSTS},
};

const POLL: Duration = Duration::from_millis(40);
/// A poll that takes longer shows that the machine, the database or a surviving host was short of CPU time.
const MAX_POLL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Takeover {
    pub(super) elapsed: Duration,
    /// Counts at most `MAX_POLL` per poll. On an idle machine it equals `elapsed`.
    pub(super) without_stalls: Duration,
}

pub(super) fn measure(cluster: &mut Cluster, victim: usize, fault: HostFault, turn: usize) -> Takeover {
    let url = format!("http://{}/", cluster.probe_listener.local_addr().expect("the listener is bound"));
    let probe = |index| {
        let id = format!("probe-{turn}-{index}");
        let steps =
            json!([{ "op": "http", "method": "GET", "url": url }, { "op": "state-set", "key": id, "value": "" }]);
        json!({ "id": id, "session": id, "type": "Conformance", "body": { "steps": steps } })
    };
    let probes: Vec<Value> = (0..HOSTS).map(probe).collect();
    let committed = |cluster: &Cluster| cluster.count("sprag_state WHERE endpoint = 'probe'");
    let expected = committed(cluster) + HOSTS;
    until("the probes are sent", PATIENCE, || {
        // A host may still be reconnecting after the previous fault.
        let response = cluster.host(victim).api().send("probe", &probes).expect("the host responds");
        (response.status != 503).then(|| response.ok())
    });
    let requests = [(); HOSTS].map(|()| until("each host runs a probe", PATIENCE, || accept(&cluster.probe_listener)));

    let started = Instant::now();
    cluster.fail(victim, fault);
    // A probe also succeeds when its request fails.
    drop(requests);
    let mut takeover = Takeover { elapsed: Duration::ZERO, without_stalls: Duration::ZERO };
    while committed(cluster) < expected {
        assert!(takeover.elapsed < PATIENCE, "the session did not move:\n{}", cluster.describe());
        drop(accept(&cluster.probe_listener));
        pass(POLL);
        for survivor in (0..HOSTS).filter(|index| *index != victim) {
            cluster.host(survivor).get("/healthz");
        }
        let poll = started.elapsed() - takeover.elapsed;
        takeover.elapsed += poll;
        takeover.without_stalls += poll.min(MAX_POLL);
    }
    takeover
}

fn accept(listener: &TcpListener) -> Option<TcpStream> {
    match listener.accept() {
        Ok((request, _)) => Some(request),
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(error) => panic!("cannot accept a probe's request: {error}"),
    }
}
