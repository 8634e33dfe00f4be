//! Makes a session move from a failed host.
//!
//! Each host runs one probe at a time, and a probe waits for an HTTP response from the test. With three requests open,
//! the victim therefore holds a session. It has moved when all three probes have committed.

use std::{
    io::ErrorKind,
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, until};

use super::{
    HostFault,
    cluster::{Cluster, HOSTS},
};

/// Returns the time from the fault until the session has moved.
pub(super) fn force(cluster: &mut Cluster, victim: usize, fault: HostFault, turn: usize) -> Duration {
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
    // A duplicate run of an earlier probe can have left a connection.
    while accept(&cluster.probe_listener).is_some() {}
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
    cluster.wait("all probes commit", || {
        drop(accept(&cluster.probe_listener));
        expected - committed(cluster)
    });
    started.elapsed()
}

pub(super) fn accept(listener: &TcpListener) -> Option<TcpStream> {
    match listener.accept() {
        Ok((request, _)) => Some(request),
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(error) => panic!("cannot accept a probe's request: {error}"),
    }
}
