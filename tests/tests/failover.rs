//! Three hosts on PostgreSQL consume from RabbitMQ while hosts are killed, frozen and cut off from the database, both
//! servers restart, and the database fails over to its standby.
//!
//! `SPRAG_SEED` repeats the choice of faults. `SPRAG_SOAK=1` runs 200 of them, and `SPRAG_FAULTS` any other number.
//! A soak run has leases of one second. Other runs have long leases, which the test expires in the database.

mod abandoned;
mod addresses;
mod cluster;
mod database;
mod liveness;
mod load;
mod processes;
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

#[derive(Debug, Clone, Copy)]
enum HostFault {
    Kill,
    /// Kills the host and deletes its data directory.
    Wipe,
    Freeze,
    /// The network to the database goes silent during the next commit or send, between a statement and its Sync.
    Partition,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The host returns at once or, if frozen or cut off, within 1.5 seconds, which is longer than the leases of a soak run.
    Brief(HostFault),
    /// The host stays down until the others have taken over all its work.
    Lasting(HostFault),
    Postgres {
        crash: bool,
    },
    /// The primary goes silent, as a machine without power does, and the synchronous standby is promoted.
    Promotion,
    RabbitMq {
        crash: bool,
    },
}

/// Every run starts with these faults.
const REQUIRED: [Fault; 9] = [
    Fault::Lasting(HostFault::Freeze),
    Fault::Lasting(HostFault::Wipe),
    Fault::Brief(HostFault::Kill),
    Fault::Lasting(HostFault::Partition),
    Fault::Postgres { crash: true },
    Fault::Brief(HostFault::Freeze),
    Fault::RabbitMq { crash: true },
    Fault::Promotion,
    Fault::Brief(HostFault::Wipe),
];

impl Fault {
    /// Faults that take several seconds are rare.
    fn random(random: &mut Random) -> Self {
        let host =
            [HostFault::Kill, HostFault::Wipe, HostFault::Freeze, HostFault::Partition][random.below(4) as usize];
        match random.below(200) {
            0..3 => Self::RabbitMq { crash: random.one_in(2) },
            3..9 => Self::Postgres { crash: random.one_in(2) },
            9..12 => Self::Promotion,
            12..28 => Self::Lasting(host),
            _ => Self::Brief(host),
        }
    }
}

mod stress {
    use super::*;

    #[test]
    fn three_hosts_apply_each_message_once_and_in_order_under_faults() {
        let faults = sprag_testkit::soak_rounds(REQUIRED.len(), 200);
        let faults = env::var("SPRAG_FAULTS").map_or(faults, |text| text.parse().expect("SPRAG_FAULTS is a number"));
        let mut random = Random::new(random::seed());
        let started = Instant::now();
        let mut cluster = Cluster::start();
        let load = Load::start(&cluster, random.word());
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
                    if matches!(fault, HostFault::Freeze | HostFault::Partition) {
                        pass(Duration::from_millis(random.below(1_500)));
                    }
                    cluster.recover(victim);
                }
                Fault::Lasting(fault) => {
                    let took = takeover::force(&mut cluster, victim, fault, turn);
                    eprintln!("  the session moved after {took:.2?}");
                    if matches!(fault, HostFault::Partition) && !random::is_soak() {
                        cluster.wait_for_log("ended the transaction of an unresponsive host");
                        // The victim cannot see that the test has expired its long leases, and would keep its consumers.
                        cluster.fail(victim, HostFault::Kill);
                    }
                    load.catch_up(&cluster);
                    cluster.recover(victim);
                }
                Fault::Postgres { crash } => {
                    cluster.restart_postgres(crash);
                    load.catch_up(&cluster);
                }
                Fault::Promotion => {
                    cluster.promote_standby();
                    load.catch_up(&cluster);
                    cluster.database.end_silence();
                }
                Fault::RabbitMq { crash } => {
                    cluster.restart_rabbitmq(crash);
                    load.catch_up(&cluster);
                }
            }
        }

        load.finish_and_verify(&cluster);
        cluster.stop();
    }
}
