use std::collections::BTreeSet;

use serde_json::json;

use super::*;

/// 2027-01-01T00:00:00Z.
const START: i64 = 1_798_761_600_000;

fn at(second: i64) -> Timestamp {
    Timestamp(START + second * 1000)
}

fn schedule(cron: &str, missed: Missed) -> Schedule {
    Schedule {
        name: "s".to_owned(),
        timetable: Timetable { expression: Expression::parse(cron).unwrap(), zone: Zone::get("UTC").unwrap() },
        missed,
        entity: "q".into(),
        remote_readers: Vec::new(),
        event_type: "T".into(),
        session: None,
        body: Default::default(),
        content_type: None,
    }
}

/// The stored cursor and what was committed with it. Times are in seconds from [`START`].
#[derive(Default)]
struct Engine {
    cursor: Cursor,
    sent: Vec<i64>,
    skipped: Vec<(i64, i64)>,
}

impl Engine {
    fn commit(&mut self, step: CursorChange, schedule: &Schedule) -> bool {
        let Some(step) = step.finish(&self.cursor, schedule, &[]) else { return false };
        let second = |time: Timestamp| (time.0 - START) / 1000;
        self.sent.extend(step.times.iter().copied().map(second));
        self.skipped.extend(step.skipped.iter().map(|(_, (first, last))| (second(*first), second(*last))));
        self.cursor = serde_json::from_value(json!(step.cursor)).unwrap();
        true
    }

    fn start(&mut self, schedule: &Schedule, now: i64) {
        self.commit(self.cursor.start(schedule, at(now)), schedule);
    }

    fn run(&mut self, schedule: &Schedule, now: i64) {
        while self.commit(self.cursor.advance(schedule, at(now), None, 2), schedule) {}
    }

    fn restart(&mut self, schedule: &Schedule, now: i64) {
        self.start(schedule, now);
        self.run(schedule, now);
    }
}

#[test]
fn times_that_came_during_a_run_follow_the_rule_however_recent_they_are() {
    for (missed, sent, skipped) in [
        (Missed::Latest, vec![30], vec![(10, 20)]),
        (Missed::All, vec![10], vec![]),
        (Missed::Skip, vec![], vec![(10, 30)]),
    ] {
        let schedule = schedule("*/10 * * * * *", missed);
        let mut engine = Engine::default();
        engine.restart(&schedule, 0);
        engine.commit(engine.cursor.advance(&schedule, at(35), Some(at(34)), 1), &schedule);
        assert_eq!((engine.sent, engine.skipped), (sent, skipped), "{missed:?}");
    }
}

#[test]
fn only_the_rule_all_sends_the_times_of_a_pause() {
    for (missed, sent) in [(Missed::Latest, vec![40]), (Missed::All, vec![10, 20, 30, 40]), (Missed::Skip, vec![40])] {
        let schedule = schedule("*/10 * * * * *", missed);
        let mut engine = Engine::default();
        engine.restart(&schedule, 0);
        engine.cursor = engine.cursor.resume(&schedule, at(35)).cursor;
        assert_eq!(engine.cursor.skipped, (missed != Missed::All).then(|| (at(10).into(), at(30).into())));
        engine.run(&schedule, 40);
        assert_eq!(engine.sent, sent, "{missed:?}");
    }
}

#[test]
fn a_timetable_keeps_its_times_while_another_one_passes_them() {
    let old = schedule("*/10 * * * * *", Missed::All);
    let new = schedule("15,20 * * * * *", Missed::All);
    let mut engine = Engine::default();
    engine.restart(&old, 0);
    engine.restart(&new, 5);
    engine.run(&old, 30);
    engine.restart(&new, 90);
    assert_eq!(engine.sent, [10, 20, 30, 15, 75, 80]);
    engine.run(&old, 90);
    assert_eq!(engine.sent[6..], [40, 50, 60, 70, 90]);
    assert_eq!(engine.skipped, []);
}

#[test]
fn an_edit_sends_the_recent_times_of_the_old_timetable_and_reports_the_others() {
    let old = schedule("*/30 * * * * *", Missed::All);
    let new = schedule("5 * * * * *", Missed::All);
    let mut engine = Engine::default();
    engine.restart(&old, 0);
    engine.restart(&new, 130);
    engine.run(&new, 200);
    assert_eq!(engine.sent, [90, 120, 185]);
    assert_eq!(engine.skipped, [(30, 60)]);

    // After a rollback, the old timetable does not catch up.
    engine.restart(&old, 260);
    assert_eq!(engine.sent[3..], [210, 245, 240]);
    assert_eq!(engine.skipped[1..], [(150, 180)]);
}

#[test]
fn a_timetable_that_lost_its_hosts_long_ago_does_not_catch_up() {
    let old = schedule("0 * * * *", Missed::All);
    let new = schedule("0,30 * * * *", Missed::All);
    let mut engine = Engine::default();
    engine.restart(&old, 0);
    engine.restart(&new, 1);
    engine.run(&old, 7200);
    engine.restart(&new, 7300);
    assert_eq!(engine.sent, [3600, 7200]);
    assert_eq!(engine.skipped, [(1800, 5400)]);
}

#[test]
fn replaced_timetables_are_forgotten() {
    let daily = schedule("@daily", Missed::Latest);
    let mut engine = Engine::default();
    engine.restart(&schedule("@hourly", Missed::Latest), 0);
    engine.restart(&daily, 1);
    engine.run(&daily, 29 * 86_400);
    assert_eq!(engine.cursor.timetables.len(), 2);
    engine.run(&daily, 32 * 86_400);
    assert_eq!(engine.cursor.timetables.len(), 1);
}

#[test]
fn a_cursor_that_release_0_3_0_has_rewritten_continues_after_its_last_time() {
    let schedule = schedule("*/10 * * * * *", Missed::All);
    let mut engine = Engine::default();
    engine.restart(&schedule, 0);
    engine.run(&schedule, 20);
    let mut stored = json!(engine.cursor);
    assert_eq!(stored["through"], json!(Time(at(20))));
    // Such a host sends the next time, and drops the field that it does not know.
    stored["through"] = json!(Time(at(30)));
    stored.as_object_mut().unwrap().remove("timetables");
    engine.cursor = converted(stored);
    assert_eq!(engine.cursor.converted(), None);
    engine.restart(&schedule, 40);
    assert_eq!(engine.sent, [10, 20, 40]);
}

fn converted(stored: serde_json::Value) -> Cursor {
    serde_json::from_value::<Cursor>(stored).unwrap().converted().unwrap()
}

/// An engine with a converted cursor, which had no `timetables` and had sent the time `through`.
fn upgraded_engine(cron: &str, through: i64) -> Engine {
    let stored = json!({
        "through": Time(at(through)), "timetable": format!("{cron} UTC"), "since": Time(at(0)), "next": null,
        "endpoints": [], "is_removed": false, "last_sent": Time(at(through)), "skipped": null,
    });
    Engine { cursor: converted(stored), ..Engine::default() }
}

fn january(day: i64) -> i64 {
    (day - 1) * 86_400
}

#[test]
fn a_line_that_fired_on_more_days_in_release_0_3_0_continues_with_cron_s_days() {
    // That release also fired on the 5th, 7th, 9th and so on.
    for through in [3, 5] {
        let mut engine = upgraded_engine("0 0 */2 * sun", january(through));
        engine.restart(&schedule("0 0 */2 * sun", Missed::All), january(20));
        assert_eq!((engine.sent, engine.skipped), (vec![january(17)], vec![]));
    }
}

#[test]
fn the_correction_of_a_refused_line_neither_catches_up_nor_repeats() {
    let corrected = schedule("0 0 0 * * mon,tue", Missed::All);
    let mut engine = upgraded_engine("0 0 0 ? * 2", january(5));
    engine.restart(&corrected, january(13));
    engine.run(&corrected, january(20));
    assert_eq!(engine.sent, [january(18), january(19)]);
    assert_eq!(engine.skipped, [(january(12), january(12))]);
}

/// Hosts start, stop and stall at random. In the end all timetables run again, so each has to account for every time
/// since its first start.
#[test]
fn every_time_is_sent_once_or_reported() {
    for seed in 1..=60_u64 {
        let mut state = seed;
        let mut random = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let periods = [10, 15, 20];
        let schedules = periods.map(|period| {
            let missed = [Missed::All, Missed::Latest, Missed::Skip][random(3) as usize];
            schedule(&format!("*/{period} * * * * *"), missed)
        });
        let mut engine = Engine::default();
        let mut first_starts = [None; 3];
        let mut now = 0;
        for _ in 0..30 {
            now += [0, 1, 7, 25, 90][random(5) as usize];
            let index = random(3) as usize;
            let schedule = &schedules[index];
            if first_starts[index].is_none() || random(3) == 0 {
                first_starts[index].get_or_insert(now);
                engine.start(schedule, now);
            } else {
                engine.commit(engine.cursor.advance(schedule, at(now), None, 1 + random(3) as usize), schedule);
            }
        }
        schedules.iter().for_each(|schedule| engine.restart(schedule, now));

        let mut due = BTreeSet::new();
        for (period, first_start) in periods.into_iter().zip(first_starts) {
            due.extend((first_start.unwrap_or(now) + 1..=now).filter(|second| second % period == 0));
        }
        let sent = BTreeSet::from_iter(engine.sent.iter().copied());
        assert_eq!(sent.len(), engine.sent.len(), "seed {seed} repeats a time");
        assert!(sent.is_subset(&due), "seed {seed} sends a time that was not due");
        for time in due.difference(&sent) {
            let is_reported = engine.skipped.iter().any(|(first, last)| (first..=last).contains(&time));
            assert!(is_reported, "seed {seed} loses {time}");
        }
    }
}

#[test]
fn times_from_before_an_upgrade_have_no_instance() {
    let new = Cursor { instance: Some("i".to_owned()), ..Cursor::default() };
    assert_eq!(new.instance_of(at(0)), Some("i"));
    let upgraded = Cursor { instance_after: Some(at(10).into()), ..new };
    assert_eq!([10, 11].map(|second| upgraded.instance_of(at(second))), [None, Some("i")]);
}
