//! Three hosts on PostgreSQL consume from RabbitMQ while hosts are killed and frozen and both servers restart.
//!
//! `SPRAG_SEED` repeats the choice of faults. `SPRAG_SOAK=1` runs 1,000 of them, and `SPRAG_FAULTS` any other number.

mod cluster;
mod load;
mod takeover;

use std::{
    env,
    time::{Duration, Instant},
};

use sprag_tests::{
    host::pass,
    random::{self, Random},
};

use self::{
    cluster::{Cluster, HOSTS},
    load::Load,
};

/// A session may take this much longer than its lease to move.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
enum HostFault {
    Kill,
    /// Kills the host and deletes its data directory.
    Wipe,
    Freeze,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The host returns at once or, if frozen, at any time up to a little after its leases expire.
    Brief(HostFault),
    /// The host stays down until the others have taken over all its work.
    Lasting(HostFault),
    Postgres {
        crash: bool,
    },
    RabbitMq {
        crash: bool,
    },
}

/// Every run starts with these faults.
const REQUIRED: [Fault; 7] = [
    Fault::Lasting(HostFault::Freeze),
    Fault::Lasting(HostFault::Wipe),
    Fault::Brief(HostFault::Kill),
    Fault::Postgres { crash: true },
    Fault::Brief(HostFault::Freeze),
    Fault::RabbitMq { crash: true },
    Fault::Brief(HostFault::Wipe),
];

impl Fault {
    /// Faults that take several seconds are rare.
    fn random(random: &mut Random) -> Self {
        let host = [HostFault::Kill, HostFault::Wipe, HostFault::Freeze][random.below(3) as usize];
        match random.below(200) {
            0..3 => Self::RabbitMq { crash: random.one_in(2) },
            3..9 => Self::Postgres { crash: random.one_in(2) },
            9..25 => Self::Lasting(host),
            _ => Self::Brief(host),
        }
    }
}

#[test]
fn three_hosts_apply_each_message_once_and_in_order_under_faults() {
    let soak = env::var_os("SPRAG_SOAK").is_some();
    let (faults, lease) = if soak { (1000, Duration::from_secs(1)) } else { (REQUIRED.len(), Duration::from_secs(2)) };
    let faults = env::var("SPRAG_FAULTS").map_or(faults, |text| text.parse().expect("SPRAG_FAULTS is a number"));
    let seed = random::seed();
    eprintln!("SPRAG_SEED={seed}, {faults} faults, lease {lease:?}");
    let mut random = Random::new(seed);
    let started = Instant::now();
    let mut cluster = Cluster::start(lease);
    let load = Load::start(&cluster, random.word());
    let mut takeovers = Vec::new();
    load.catch_up(&cluster);

    for turn in 0..faults {
        let fault = REQUIRED.get(turn).copied().unwrap_or_else(|| Fault::random(&mut random));
        let victim = turn % HOSTS;
        let applied = load.wait_for_progress(&cluster);
        pass(Duration::from_millis(random.below(100)));
        eprintln!("{:.1?}: {applied} applied; fault {}: {fault:?}, host {victim}", started.elapsed(), turn + 1);
        match fault {
            Fault::Brief(fault) => {
                cluster.fail(victim, fault);
                if matches!(fault, HostFault::Freeze) {
                    pass(lease * random.below(150) as u32 / 100);
                }
                cluster.recover(victim);
            }
            Fault::Lasting(fault) => {
                let takeover = takeover::measure(&mut cluster, victim, fault, turn);
                eprintln!("  {takeover:.2?}");
                assert!(takeover.without_stalls <= lease + TAKEOVER_MARGIN, "the session moved late: {takeover:?}");
                takeovers.push(takeover.elapsed);
                load.catch_up(&cluster);
                cluster.recover(victim);
            }
            Fault::Postgres { crash } => {
                cluster.restart_postgres(crash);
                load.catch_up(&cluster);
            }
            Fault::RabbitMq { crash } => {
                cluster.restart_rabbitmq(crash);
                load.catch_up(&cluster);
            }
        }
    }

    load.finish_and_verify(&cluster);
    cluster.stop();
    let slowest = takeovers.iter().max().expect("a takeover was measured");
    eprintln!("{:.1?}: the slowest of {} takeovers took {slowest:.2?}", started.elapsed(), takeovers.len());
}
