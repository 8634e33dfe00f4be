//! What a seed decides: cases of the model, and the events around them.

use std::time::Duration;

use parking_lot::Mutex;
use sprag_model::{
    case::{Case, Message, Millis, SCRIPT},
    function::Join,
    generate::{self, Options},
};

use super::session::{Session, is_child};
use crate::{
    simulation::{
        cluster::{Environment, Topology},
        faults::Fault,
        random::{between, one_in, pick},
        trace::Trace,
    },
    world::Setup,
};

/// Most seeds have one case, so that all of their faults strike it. The others have this many, which compete for a host.
const CROWD: u32 = 6;
/// Roughly how often a case commits.
const COMMITS_PER_CASE: u32 = 12;

pub(super) struct Plan {
    pub(super) sessions: Vec<Session>,
    /// Sorted by time. An action that has to wait for a host delays the later ones.
    pub(super) actions: Vec<(Millis, Action)>,
    pub(super) moves_waiting: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    /// Sends a session's unsent messages before the index `end`, in one batch.
    Send {
        session: usize,
        end: usize,
    },
    Deploy(Deployment),
    /// Kills all hosts.
    Downtime(Duration),
    Backup,
    /// Restores the backup and sends the later messages again, as a connector would.
    Restore,
}

/// Where version 2 serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deployment {
    Old,
    New,
    CanaryForParents,
    CanaryForChildren,
    FirstHost,
}

impl Deployment {
    pub(super) fn version(self, machine: &str, session: &str) -> u8 {
        let is_new = match self {
            Self::Old => false,
            Self::New => true,
            Self::CanaryForParents => !is_child(session),
            Self::CanaryForChildren => is_child(session),
            Self::FirstHost => machine == "A",
        };
        if is_new { 2 } else { 1 }
    }
}

impl Plan {
    pub(super) fn draw(topology: Topology) -> (Environment, Self) {
        let restores = topology == Topology::Embedded && one_in(4);
        let deploys = one_in(2);
        // After a restore, nothing can tell the host that a step has already run under another name.
        let changes_steps = deploys && !restores;
        let options = Options {
            has_operator: true,
            has_invalid_signals: true,
            inserts_steps: deploys,
            changes_steps,
            ..Options::default()
        };
        let cases = if one_in(20) { CROWD } else { 1 };
        let sessions = Vec::from_iter((0..cases as usize).map(|index| draw_session(index, topology, options)));
        let mut actions =
            Vec::from_iter(sessions.iter().enumerate().flat_map(|(index, session)| sends(index, session)));
        if deploys {
            actions.extend(draw_deployments());
        }
        if one_in(4) {
            actions.push((draw_time(), Action::Downtime(Duration::from_millis(between(100, 2_000).into()))));
        }
        if restores {
            let time = if one_in(3) { 100 } else { draw_time() };
            actions.extend([(time, Action::Backup), (time + draw_time(), Action::Restore)]);
        }
        actions.sort_by_key(|(time, _)| *time);
        let moves_waiting = deploys && one_in(2);
        let plan = Self { sessions, actions, moves_waiting };
        let setup = Setup { deliveries: 30, concurrency: *pick(&[3, 16, 16]), ..Setup::default() };
        let faults = (0..between(0, 4)).map(|_| Fault::draw(topology, COMMITS_PER_CASE * cases)).collect();
        (Environment { topology, setup, faults }, plan)
    }

    /// The session with this id, or the one whose child has it.
    pub(super) fn session(&self, id: &str) -> &Session {
        self.sessions.iter().find(|session| session.includes(id)).expect("the plan has every session")
    }

    pub(super) fn log(&self, trace: &Trace) {
        for Session { id, case, join, .. } in &self.sessions {
            trace.log("plan", format_args!("{id} has the join {join:?} and the remedy {:?}", case.remedy));
            for (time, message) in &case.messages {
                trace.log("plan", format_args!("{id} at {time} ms: {}", describe(case, *message)));
            }
        }
    }
}

fn describe(case: &Case, message: Message) -> String {
    match message {
        Message::Start(program) => format!("{SCRIPT} {}", case.program_json(program)),
        Message::Signal(signal) => format!("{} {}", signal.event_type, signal.body()),
        Message::Cancel => "cancellation".to_owned(),
    }
}

fn draw_session(index: usize, topology: Topology, options: Options) -> Session {
    let join = *pick(&[Join::Continues, Join::Continues, Join::Drops, Join::Cancels]);
    // The topologies get different cases from one seed.
    let seed = u64::from(between(0, u32::MAX - 1)) << 2 | topology as u64;
    let case = generate::case(seed, Options { drops_futures: join == Join::Drops, ..options });
    Session {
        id: format!("s{index}"),
        schedules_messages: one_in(4),
        replays_after_steps: one_in(4),
        has_fatal_child: !case.has_cancellation() && one_in(if case.failure.is_some() { 6 } else { 30 }),
        interrupted_request: (index == 0 && options.inserts_steps && one_in(3)).then(|| between(1, 2) as usize),
        case,
        join,
        record: Mutex::default(),
    }
}

fn draw_time() -> Millis {
    between(0, 1_000).into()
}

fn sends(index: usize, session: &Session) -> Vec<(Millis, Action)> {
    let case = &session.case;
    if session.schedules_messages {
        return vec![(0, Action::Send { session: index, end: case.messages.len() })];
    }
    let mut actions = Vec::new();
    let mut end = 0;
    for batch in case.messages.chunk_by(|one, other| one.0 == other.0) {
        end += batch.len();
        actions.push((batch[0].0, Action::Send { session: index, end }));
    }
    actions
}

/// The second one promotes the first, or rolls it back.
fn draw_deployments() -> [(Millis, Action); 2] {
    use Deployment::*;
    let time = draw_time();
    let first = *pick(&[New, New, CanaryForParents, CanaryForChildren, FirstHost]);
    [(time, Action::Deploy(first)), (time + draw_time(), Action::Deploy(*pick(&[Old, New])))]
}
