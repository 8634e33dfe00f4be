//! The circuit of an endpoint: when what its handlers depend on is down, taking more messages only makes more failures, each with a blocked session or
//! a burnt delivery. An open circuit leaves them in the queue, as they are (case A14), and tries one from time to time.
//!
//! Start reading at [`Circuit`]; what a run says about it is [`verdict`]. The rules are NimBus's (`reference/nimbus-barewire.md` 1.13):
//!
//! - *Closed*: every message may be taken. At least [`Settings::minimum_runs`] runs within [`Settings::window`], and the share of failures reached: open.
//! - *Open*: none is taken for [`Settings::open`].
//! - *Half-open*: one message at a time, the probe. [`Settings::probes`] of them end well, one after another: closed, with nothing remembered. One ends
//!   badly: open again, for the whole time.
//!
//! What counts, and why:
//!
//! | a run ends | it counts as |
//! |---|---|
//! | done, handed off | success: what it depends on answered |
//! | transient, failed (its own kind, a time limit, a trap) | failure, whether a retry, a block or nothing follows. A component often traps because a call of its failed |
//! | dead-lettered by the handler, `bad-result`, `host-capability` | permanent: the message or the component is wrong, and waiting mends neither. A failure only with [`Settings::count_permanent`] |
//! | discarded, or with a kind in [`Settings::ignore`] | nothing |
//! | its commit failed (store, lock, lease) | nothing: the intake stops for the store by itself (P22) |
//! | with the process (`host-ended`) | nothing: a circuit lives as long as its process, and P23 bounds those runs |
//!
//! Deliveries that do not run (parked, duplicates, operators' actions) say nothing.
//!
//! *Invariant:* no clock. Times are how long after some fixed moment, on a monotonic clock, so that a stepped wall clock opens nothing (case A15).

use std::{collections::VecDeque, time::Duration};

use crate::{named_enum::named_enum, outcome::kind, run::End};

/// When a circuit opens and closes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Runs within the window before it may open. Default 10.
    pub minimum_runs: u32,
    /// The share of failures, in percent, that opens it when it is reached. Default 50.
    pub failure_percentage: u32,
    /// How far back runs count; it slides. Default 2 min.
    pub window: Duration,
    /// How long it stays open before a probe. Default 1 min.
    pub open: Duration,
    /// Probes that have to end well, one after another. Default 3.
    pub probes: u32,
    /// Permanent failures count, too. Default no.
    pub count_permanent: bool,
    /// Kinds of failure that say nothing. Default none.
    pub ignore: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            minimum_runs: 10,
            failure_percentage: 50,
            window: Duration::from_secs(120),
            open: Duration::from_secs(60),
            probes: 3,
            count_permanent: false,
            ignore: vec![],
        }
    }
}

/// What a run says about what its handler depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    Success,
    Failure,
    Nothing,
}

/// What the end of a run says; the table is in the module's documentation.
pub fn verdict(settings: &Settings, end: &End) -> Verdict {
    let permanent = if settings.count_permanent { Verdict::Failure } else { Verdict::Nothing };
    match end {
        End::Done | End::Handoff { .. } => Verdict::Success,
        End::Discard { .. } => Verdict::Nothing,
        End::Transient { .. } => Verdict::Failure,
        End::Failed { failure, .. } if settings.ignore.contains(&failure.kind) => Verdict::Nothing,
        End::Failed { failure, .. } => match failure.kind.as_str() {
            kind::BAD_RESULT | kind::HOST_CAPABILITY => permanent,
            _ => Verdict::Failure,
        },
        End::DeadLetter { .. } => permanent,
    }
}

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum State {
        Closed = "closed",
        Open = "open",
        HalfOpen = "half-open",
    }
}

/// A change of state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub from: State,
    pub to: State,
    pub reason: String,
}

/// Whether a message may be taken now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// As many as there is room for.
    Free,
    /// One, and its verdict counts. [`Circuit::probe_ended`] has to follow.
    Probe,
    /// None for so long.
    Wait(Duration),
    /// None until the probe that is out has ended.
    ProbeIsOut,
}

/// Parts of the window: old runs leave it one part at a time, so what is remembered does not grow with the load.
const PARTS: u32 = 60;

/// Runs of one part of the window.
#[derive(Debug, Clone, Copy)]
struct Slice {
    number: u128,
    successes: u64,
    failures: u64,
}

#[derive(Debug, Clone)]
enum Inner {
    /// Oldest first.
    Closed {
        slices: VecDeque<Slice>,
    },
    Open {
        until: Duration,
    },
    HalfOpen {
        successes: u32,
        probe_out: bool,
    },
}

/// One endpoint's circuit.
#[derive(Debug, Clone)]
pub struct Circuit {
    settings: Settings,
    inner: Inner,
}

impl Circuit {
    /// A closed one.
    pub fn new(settings: Settings) -> Self {
        Self { settings, inner: Inner::Closed { slices: VecDeque::new() } }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn state(&self) -> State {
        match self.inner {
            Inner::Closed { .. } => State::Closed,
            Inner::Open { .. } => State::Open,
            Inner::HalfOpen { .. } => State::HalfOpen,
        }
    }

    /// How long it still stays open; zero when it does not.
    pub fn wait(&self, now: Duration) -> Duration {
        match self.inner {
            Inner::Open { until } => until.saturating_sub(now),
            _ => Duration::ZERO,
        }
    }

    /// Asks for leave to take messages. Time alone makes an open circuit half-open, and this is where it is noticed.
    pub fn admit(&mut self, now: Duration) -> (Admission, Option<Change>) {
        match &mut self.inner {
            Inner::Closed { .. } => (Admission::Free, None),
            Inner::Open { until } if now < *until => (Admission::Wait(*until - now), None),
            Inner::Open { .. } => {
                self.inner = Inner::HalfOpen { successes: 0, probe_out: true };
                let reason = "probing with one message at a time".to_owned();
                (Admission::Probe, Some(Change { from: State::Open, to: State::HalfOpen, reason }))
            }
            Inner::HalfOpen { probe_out: true, .. } => (Admission::ProbeIsOut, None),
            Inner::HalfOpen { probe_out, .. } => {
                *probe_out = true;
                (Admission::Probe, None)
            }
        }
    }

    /// The probe has ended, whatever it said; without effect when the circuit is not half-open any more.
    pub fn probe_ended(&mut self) {
        if let Inner::HalfOpen { probe_out, .. } = &mut self.inner {
            *probe_out = false;
        }
    }

    /// Notes what a run said. Half-open only the probe counts: the others began before the circuit opened. While it is open none does.
    pub fn record(&mut self, now: Duration, verdict: Verdict, is_probe: bool) -> Option<Change> {
        if verdict == Verdict::Nothing {
            return None;
        }
        match &mut self.inner {
            Inner::Closed { slices } => {
                let (successes, failures) = count(slices, &self.settings, now, verdict);
                let all = successes + failures;
                let reached =
                    u128::from(failures) * 100 >= u128::from(all) * u128::from(self.settings.failure_percentage);
                // A success never opens it: it says that what is depended on has come back.
                if verdict == Verdict::Success || all < u64::from(self.settings.minimum_runs) || !reached {
                    return None;
                }
                let reason = format!("{failures} of {all} runs within {:?} failed", self.settings.window);
                Some(self.opens(now, State::Closed, reason))
            }
            Inner::HalfOpen { successes, .. } if is_probe => match verdict {
                Verdict::Failure => Some(self.opens(now, State::HalfOpen, "the probe message failed".to_owned())),
                _ => {
                    *successes += 1;
                    let all = *successes;
                    (all >= self.settings.probes)
                        .then(|| self.closes(State::HalfOpen, format!("successful probe messages: {all}")))
                }
            },
            Inner::Open { .. } | Inner::HalfOpen { .. } => None,
        }
    }

    /// Somebody says that it is to be closed. None: it is.
    pub fn close(&mut self, reason: &str) -> Option<Change> {
        match self.state() {
            State::Closed => None,
            from => Some(self.closes(from, reason.to_owned())),
        }
    }

    fn opens(&mut self, now: Duration, from: State, reason: String) -> Change {
        self.inner = Inner::Open { until: now.saturating_add(self.settings.open) };
        Change { from, to: State::Open, reason }
    }

    fn closes(&mut self, from: State, reason: String) -> Change {
        self.inner = Inner::Closed { slices: VecDeque::new() };
        Change { from, to: State::Closed, reason }
    }
}

/// Adds a run and answers with successes and failures within the window.
fn count(slices: &mut VecDeque<Slice>, settings: &Settings, now: Duration, verdict: Verdict) -> (u64, u64) {
    let part = (settings.window / PARTS).as_nanos().max(1);
    let number = now.as_nanos() / part;
    while slices.front().is_some_and(|slice| slice.number + u128::from(PARTS) <= number) {
        slices.pop_front();
    }
    if slices.back().is_none_or(|slice| slice.number < number) {
        slices.push_back(Slice { number, successes: 0, failures: 0 });
    }
    if let Some(slice) = slices.back_mut() {
        match verdict {
            Verdict::Success => slice.successes += 1,
            Verdict::Failure => slice.failures += 1,
            Verdict::Nothing => {}
        }
    }
    slices.iter().fold((0, 0), |(successes, failures), slice| (successes + slice.successes, failures + slice.failures))
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn settings() -> Settings {
        Settings { minimum_runs: 4, window: 60 * S, open: 30 * S, probes: 2, ..Settings::default() }
    }

    /// Runs a script: `+` success, `x` failure, `.` nothing, each one second after the one before. Answers with the changes and when they came.
    fn play(circuit: &mut Circuit, from: u32, script: &str) -> Vec<(u32, State, State)> {
        let mut changes = vec![];
        for (at, step) in (from..).zip(script.chars()) {
            let verdict = match step {
                '+' => Verdict::Success,
                'x' => Verdict::Failure,
                _ => Verdict::Nothing,
            };
            changes.extend(circuit.record(at * S, verdict, false).map(|change| (at, change.from, change.to)));
        }
        changes
    }

    /// 1.13: minimum throughput, threshold reached opens, a success never does, what says nothing is not counted.
    #[test]
    fn when_a_closed_circuit_opens() {
        for (script, opens_at) in [
            ("xxx", None),
            ("xxxx", Some(3)),
            ("x...xx..", None),
            ("++xx", Some(3)),
            ("+++xx", None),
            ("+++xxx", Some(5)),
            ("xxx+", None),
            ("xxx+x", Some(4)),
            ("++++++++", None),
        ] {
            let mut circuit = Circuit::new(settings());
            let changes = play(&mut circuit, 0, script);
            let expected: Vec<_> = opens_at.map(|at| (at, State::Closed, State::Open)).into_iter().collect();
            assert_eq!(changes, expected, "{script}");
        }
    }

    /// The window slides: failures leave it, and so do successes.
    #[test]
    fn what_is_past_the_window_does_not_count() {
        let mut circuit = Circuit::new(settings());
        assert_eq!(play(&mut circuit, 0, "xxx"), []);
        assert_eq!(play(&mut circuit, 62, "x"), [], "the first three have left");
        let mut circuit = Circuit::new(settings());
        assert_eq!(play(&mut circuit, 0, "++++++++"), []);
        assert_eq!(play(&mut circuit, 50, "xxx"), []);
        assert_eq!(play(&mut circuit, 70, "x"), [(70, State::Closed, State::Open)], "the successes have left");
    }

    /// However much load: what is remembered is bounded.
    #[test]
    fn what_is_remembered_does_not_grow() {
        let mut circuit = Circuit::new(settings());
        for at in 0..100_000_u32 {
            circuit.record(at * Duration::from_millis(10), Verdict::Success, false);
        }
        let Inner::Closed { slices } = &circuit.inner else { panic!("it is closed") };
        assert!(slices.len() <= PARTS as usize, "{}", slices.len());
    }

    fn opened_at_3() -> Circuit {
        let mut circuit = Circuit::new(settings());
        play(&mut circuit, 0, "xxxx");
        circuit
    }

    /// Open for its time, then exactly one probe.
    #[test]
    fn one_probe_at_a_time() {
        let mut circuit = opened_at_3();
        assert_eq!(circuit.admit(3 * S), (Admission::Wait(30 * S), None));
        assert_eq!(circuit.admit(32 * S), (Admission::Wait(S), None));
        let (admission, change) = circuit.admit(33 * S);
        assert_eq!((admission, change.map(|change| change.to)), (Admission::Probe, Some(State::HalfOpen)));
        assert_eq!(circuit.admit(33 * S), (Admission::ProbeIsOut, None));
        assert_eq!(circuit.admit(99 * S), (Admission::ProbeIsOut, None), "however long it takes");
        circuit.probe_ended();
        assert_eq!(circuit.admit(99 * S), (Admission::Probe, None), "it said nothing: the next one");
        assert_eq!(circuit.admit(99 * S), (Admission::ProbeIsOut, None));
    }

    /// So many successes close it; one failure opens it for the whole time; only the probe counts.
    #[test]
    fn what_probes_say() {
        let mut circuit = opened_at_3();
        circuit.admit(40 * S);
        assert_eq!(circuit.record(41 * S, Verdict::Failure, false), None, "it began before");
        assert_eq!(circuit.record(41 * S, Verdict::Success, true), None, "one of two");
        circuit.probe_ended();
        circuit.admit(42 * S);
        let change = circuit.record(43 * S, Verdict::Failure, true).expect("it opens");
        assert_eq!((change.from, change.to), (State::HalfOpen, State::Open));
        circuit.probe_ended();
        assert_eq!(circuit.admit(43 * S).0, Admission::Wait(30 * S), "a fresh break");

        circuit.admit(73 * S);
        assert_eq!(circuit.record(74 * S, Verdict::Success, true), None, "the success before the failure is forgotten");
        circuit.probe_ended();
        circuit.admit(75 * S);
        let change = circuit.record(76 * S, Verdict::Success, true).expect("it closes");
        assert_eq!((change.from, change.to), (State::HalfOpen, State::Closed));
        circuit.probe_ended();
        assert_eq!(circuit.admit(76 * S).0, Admission::Free);
        assert_eq!(play(&mut circuit, 77, "xxx"), [], "what failed before it opened is forgotten");
    }

    /// While it is open nothing counts: what ends now began before.
    #[test]
    fn an_open_circuit_does_not_listen() {
        let mut circuit = opened_at_3();
        assert_eq!(play(&mut circuit, 4, "xxxxxx++++++"), []);
        assert_eq!(circuit.admit(33 * S).0, Admission::Probe, "its time was not made longer");
    }

    /// An operator's word closes it at once, and a late probe changes nothing.
    #[test]
    fn somebody_closes_it() {
        for half_open in [false, true] {
            let mut circuit = opened_at_3();
            if half_open {
                circuit.admit(33 * S);
            }
            let change = circuit.close("resumed by ada").expect("it was not closed");
            assert_eq!((change.to, change.reason.as_str()), (State::Closed, "resumed by ada"));
            assert_eq!(circuit.close("again"), None);
            circuit.probe_ended();
            assert_eq!(circuit.admit(34 * S), (Admission::Free, None));
        }
    }

    /// The table of the module's documentation.
    #[test]
    fn what_a_run_says() {
        let failed = |kind: &str| End::failed(kind, "why");
        let usual = Settings { ignore: vec!["late".to_owned()], ..Settings::default() };
        let strict = Settings { count_permanent: true, ..usual.clone() };
        let dead = End::DeadLetter { reason: "bad".to_owned(), text: String::new() };
        let handoff = End::Handoff { reason: String::new(), external_id: None, expected_by: None };
        for (end, says, says_strictly) in [
            (End::Done, Verdict::Success, Verdict::Success),
            (handoff, Verdict::Success, Verdict::Success),
            (End::Discard { reason: String::new() }, Verdict::Nothing, Verdict::Nothing),
            (End::transient("down"), Verdict::Failure, Verdict::Failure),
            (failed("my-own"), Verdict::Failure, Verdict::Failure),
            (failed(kind::TIMEOUT), Verdict::Failure, Verdict::Failure),
            (failed(kind::TRAP), Verdict::Failure, Verdict::Failure),
            (failed("late"), Verdict::Nothing, Verdict::Nothing),
            (failed(kind::BAD_RESULT), Verdict::Nothing, Verdict::Failure),
            (failed(kind::HOST_CAPABILITY), Verdict::Nothing, Verdict::Failure),
            (dead, Verdict::Nothing, Verdict::Failure),
        ] {
            assert_eq!(verdict(&usual, &end), says, "{end:?}");
            assert_eq!(verdict(&strict, &end), says_strictly, "{end:?}");
        }
    }
}
