//! The rules are those of crontab(5) and cron(8) in Debian's cron 3.0pl1, and the transitions those that `zdump -v`
//! prints for 2027.

use super::*;

fn at(text: &str) -> Timestamp {
    Timestamp(text.parse::<jiff::Timestamp>().expect("a time").as_millisecond())
}

fn timetable(cron: &str, zone: &str) -> Timetable {
    Timetable { expression: Expression::parse(cron).expect(cron), zone: Zone::get(zone).expect(zone) }
}

/// `expected` has the next times without their year, which is 2027.
#[track_caller]
fn assert_times(cron: &str, zone: &str, after: &str, expected: &str) {
    let timetable = timetable(cron, zone);
    let expected: Vec<String> = expected.split_whitespace().map(|time| format!("2027-{time}")).collect();
    let times = iter::successors(Some(at(after)), |time| timetable.next_after(*time)).skip(1);
    assert_eq!(Vec::from_iter(times.take(expected.len()).map(|time| timetable.zone.format(time))), expected, "{cron}");
}

#[test]
fn days_follow_crontab() {
    // 1 January 2027 is a Friday.
    let days = |cron: &str, days: &[&str]| {
        let expected: String = days.iter().map(|day| format!("{day}T04:30:00+00:00 ")).collect();
        assert_times(cron, "UTC", "2027-01-01T12:00:00Z", &expected);
    };
    for sunday in ["0", "7", "sun"] {
        days(&format!("30 4 * * {sunday}"), &["01-03", "01-10"]);
    }
    days("30 4 * * 6-7", &["01-02", "01-03", "01-09"]);
    days("30 4 * * sat-sun", &["01-02", "01-03", "01-09"]);
    // The manual's example: "on the 1st and 15th of each month, plus every Friday".
    days("30 4 1,15 * 5", &["01-08", "01-15", "01-22", "01-29", "02-01", "02-05"]);
    // A day field that starts with `*` makes both fields apply. These days come from Vixie cron's `find_jobs`.
    days("30 4 */10 * mon", &["01-11", "02-01", "03-01", "05-31"]);
    days("30 4 1-7 * */7", &["01-03", "02-07", "03-07"]);
    days("30 4 */2 * sun", &["01-03", "01-17", "01-31", "02-07"]);
    days("30 4 */20,4 * mon", &["01-04", "02-01", "03-01"]);
    days("30 4 4,*/20 * mon", &["01-04", "01-11", "01-18", "01-21"]);
    days("30 4 1-31/2 * sun", &["01-03", "01-05", "01-07", "01-09", "01-10"]);
    days("0 30 4 1-7 * +mon", &["01-04", "02-01"]);
    days("0 30 4 L * *", &["01-31", "02-28"]);
    days("30 4 * * fri#2", &["01-08", "02-12"]);
}

/// The readings are those of Quartz 2.5, Spring 6.2 and EventBridge's reference.
#[test]
fn a_line_of_another_scheduler_is_refused() {
    for line in [
        "0 0 10 ? * 2",
        "0 10 ? * 2-6",
        "0 15 10 ? * 6L",
        "0 0/15 10 ? * 6#3 *",
        "0 0 12 * * ? 2030",
        "0 0 12 ? * L",
        "0 0 12 ? * MON-WED#1",
        "0 0 12 L-3 * ?",
        "0 0 12 1/5 * ?",
        "cron(0 18 ? * 2-6 *)",
        "0 12 * * ? *",
        "0 12 * * MON *",
        "rate(5 minutes)",
        "@every 1h30m",
        "0 0 9 1-7 * MON",
        "5 0 9 1 * MON",
        "0 0 9 1-7 * */7",
        "0 0 9 * * SUN-SUN",
        "0 0 9 ? * MON-FRI/2",
        "0 9 * * mon-sun/3",
        "H/15 H(9-16) 1-7 * 1",
        "10~20 3 $ * *",
        "*/90 * * * *",
        "0 */120 * * * *",
        "0 */36 * * *",
        "0 0 */45 * mon",
        "0 0 * * */14",
        "0 9 * * 5#2L",
        "0 22-4/2 * nov-feb fri-mon",
        "0 9 * * Monday-Friday",
        "0 2 * * * /usr/bin/backup --all",
        "CRON_TZ=Asia/Tokyo @daily",
    ] {
        let error = Expression::parse(line).expect_err(line);
        assert!(error.contains(line), "{error}");
    }
    let error = Expression::parse("0 0 10 ? * 2").expect_err("it is Monday or Tuesday");
    assert!(error.contains("weekday 1 is Sunday in Quartz") && error.ends_with("use names"), "{error}");
}

#[test]
fn lines_with_one_meaning_are_described() {
    for (line, expected) in [
        ("0 9 1-7 * */7", "at 09:00, on days 1 to 7 of the month, but only on Sunday"),
        ("30 4 1,15 * fri", "at 04:30, on days 1 and 15 of the month, and also on Friday"),
        ("0 9 1-31 * mon", "at 09:00, every day"),
        ("0 0 9 1-7 * +mon", "at 09:00, on days 1 to 7 of the month, but only on Monday"),
        ("*/15 8-17 * * mon-fri", "every 15 minutes during hours 8 to 17, on Monday to Friday"),
        ("*/45 * * * *", "at minutes 0 and 45 of every hour, every day"),
        ("*/60 */24 * */12 *", "at 00:00, every day, in January"),
        ("*/10 * * * * *", "every 10 seconds, every day"),
        ("30 * 9 * * sat-sun", "at second 30 of every minute during hour 9, on Saturday and Sunday"),
        ("15 0 9,17 ? 1-3,jul MON", "at 09:00:15 and 17:00:15, on Monday, in January to March and July"),
        ("0 0 10 ? * 0-2", "at 10:00, on Monday, Tuesday and Sunday"),
        ("0 0 10 ? * 1-7", "at 10:00, every day"),
        ("0 0 12 15W,L * ?", "at 12:00, on the weekday nearest to day 15 and the last day of the month"),
        ("0 9 * * 1#1,5L", "at 09:00, on the first Monday of the month and the last Friday of the month"),
        ("@weekly", "at 00:00, on Sunday"),
    ] {
        assert_eq!(Expression::parse(line).expect(line).describe(), expected, "{line}");
    }
}

#[test]
fn a_fixed_time_in_a_gap_fires_once_at_its_end() {
    let berlin = |cron, expected| assert_times(cron, "Europe/Berlin", "2027-03-27T23:00:00Z", expected);
    berlin("30 2 * * *", "03-28T03:00:00+02:00 03-29T02:30:00+02:00");
    berlin("0,30 1-3 * * *", "03-28T01:00:00+01:00 03-28T01:30:00+01:00 03-28T03:00:00+02:00 03-28T03:30:00+02:00");
    assert_times("@daily", "America/Santiago", "2027-09-04T12:00:00Z", "09-05T01:00:00-03:00 09-06T00:00:00-03:00");
    assert_times("15 2 * * *", "Australia/Lord_Howe", "2027-10-02T12:00:00Z", "10-03T02:30:00+11:00");
    // This gap ends on Sunday.
    assert_times("30 23 * * sat", "America/Nuuk", "2027-03-27T12:00:00Z", "03-28T00:00:00-01:00 04-03T23:30:00-01:00");
}

#[test]
fn a_fixed_time_in_a_repeated_hour_fires_once() {
    let berlin = |after, expected| assert_times("30 2,14 * * *", "Europe/Berlin", after, expected);
    berlin("2027-10-30T22:00:00Z", "10-31T02:30:00+02:00 10-31T14:30:00+01:00");
    berlin("2027-10-31T02:10:00+01:00", "10-31T14:30:00+01:00");
}

#[test]
fn wildcards_continue_in_real_time() {
    let berlin = |cron, after, expected| assert_times(cron, "Europe/Berlin", after, expected);
    berlin("30 * * * *", "2027-03-28T00:00:00Z", "03-28T01:30:00+01:00 03-28T03:30:00+02:00");
    berlin("*/30 2 * * *", "2027-03-28T00:00:00Z", "03-29T02:00:00+02:00");
    berlin("@hourly", "2027-10-30T23:30:00Z", "10-31T02:00:00+02:00 10-31T02:00:00+01:00 10-31T03:00:00+01:00");
    berlin("* * * * * *", "2027-10-31T00:59:58.500Z", "10-31T02:59:59+02:00 10-31T02:00:00+01:00");
}

#[test]
fn impossible_dates_have_no_next_time() {
    let next = |cron| timetable(cron, "Europe/Berlin").next_after(at("2027-01-01T00:00:00Z"));
    assert_eq!(next("0 0 30 2 *"), None);
    assert_eq!(next("* 2 * 3 sun#L"), None, "always in the gap");
    assert_eq!(next("0 * 29 2 *"), Some(at("2028-02-29T00:00:00+01:00")));
}

#[test]
fn every_listed_zone_loads() {
    assert_eq!(Vec::from_iter(Zone::names().filter(|name| Zone::get(name).is_none())), [""; 0]);
    assert_eq!(Zone::get("europe/berlin").map(|zone| zone.name()), Some("Europe/Berlin"));
}

#[test]
fn missed_times_follow_the_rule() {
    let due = |cron, missed, after, now| {
        let schedule = Schedule {
            name: "s".to_owned(),
            timetable: timetable(cron, "UTC"),
            missed,
            entity: "q".into(),
            remote_readers: Vec::new(),
            event_type: "T".into(),
            session: None,
            body: Bytes::new(),
            content_type: None,
        };
        let Due { skipped, times } = schedule.due(after, now, None, 3);
        (skipped, times)
    };
    let day = |day: u8| at(&format!("2027-01-0{day}T00:00:00Z"));
    let (almost_missed, missed) = (at("2027-01-05T00:00:59.999Z"), at("2027-01-05T00:01:00Z"));
    assert_eq!(due("@daily", Missed::All, day(1), missed), (None, vec![day(2), day(3), day(4)]));
    assert_eq!(due("@daily", Missed::Latest, day(1), missed), (Some((day(2), day(4))), vec![day(5)]));
    assert_eq!(due("@daily", Missed::Latest, day(4), missed), (None, vec![day(5)]));
    assert_eq!(due("@daily", Missed::Skip, day(1), missed), (Some((day(2), day(5))), vec![]));
    assert_eq!(due("@daily", Missed::Skip, day(1), almost_missed), (Some((day(2), day(4))), vec![day(5)]));
    assert_eq!(due("@daily", Missed::All, day(5), day(2)), (None, vec![]), "the clock went back");
    let (skipped, times) = due("* * * * * *", Missed::Latest, Timestamp(0), missed);
    assert_eq!((skipped, times[0]), (Some((Timestamp(1000), day(5))), at("2027-01-05T00:00:01Z")));
}
