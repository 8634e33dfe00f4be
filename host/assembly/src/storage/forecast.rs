//! Forecasts the engine's size from samples of the last day.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;
use sprag_embedded::FULL_ADVICE;

use super::{dropping::DROP_AT_PERCENT, limits::WARN_AT_PERCENT};

const HOUR: Duration = Duration::from_secs(3_600);
pub(super) const DAY: Duration = Duration::from_secs(86_400);
const YEAR: Duration = DAY.saturating_mul(365);
const WARN_WITHIN: Duration = DAY.saturating_mul(7);
/// Twice the longest interval between purges.
const PURGE_OVERDUE: Duration = HOUR.saturating_mul(2);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Sample {
    pub at: Timestamp,
    pub bytes: u64,
    /// The time of the oldest completed event. A change shows that history has been purged.
    pub oldest: Option<Timestamp>,
}

/// What ends the engine's growth, and at how many bytes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Limit {
    /// PostgreSQL does not tell its clients how much space its disk has.
    Unknown,
    MaxSize(u64),
    Disk(u64),
    /// History is dropped to stay below this `max_size`.
    Dropping(u64),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Forecast {
    pub text: String,
    pub bytes_per_second: Option<f64>,
    pub full_in: Option<Duration>,
}

impl Forecast {
    /// `earlier` is in time order, and `history` is the retention of events.
    pub(super) fn new(earlier: &[Sample], now: Sample, history: Duration, limit: Limit) -> Self {
        let used = show_size(now.bytes);
        let usage = match limit {
            Limit::Unknown => format!("Sprag's tables use {used} (the server's free space is unknown)"),
            Limit::MaxSize(bytes) | Limit::Dropping(bytes) => format!("{used} of {} in use", show_size(bytes)),
            Limit::Disk(bytes) => format!("{used} in use, and the disk has room for {} in all", show_size(bytes)),
        };
        let Some(growth) = Growth::measure(&[earlier, &[now]].concat(), history) else {
            let outlook = match limit {
                Limit::Dropping(_) => describe_dropping(),
                _ => "a forecast needs an hour of measurements".to_owned(),
            };
            return Self { text: format!("{usage}; {outlook}"), ..Self::default() };
        };
        let bytes_per_second = Some(growth.bytes_per_second);
        if growth.bytes_per_second <= 0.0 {
            return Self { text: format!("{usage}, not growing"), bytes_per_second, full_in: None };
        }
        let full_in = growth.full_in(now.bytes, limit);
        let outlook = match (full_in, growth.expiry_in, limit) {
            (Some(time), _, Limit::Disk(_)) => format!("the disk is full in about {} at this rate", show_time(time)),
            (Some(time), ..) => format!("full in about {} at this rate", show_time(time)),
            (None, _, Limit::Dropping(_)) => describe_dropping(),
            (None, Some(time), _) => {
                let level = show_size(now.bytes.saturating_add(growth.bytes_in(time)));
                format!("about {level} in {}, when history starts to expire", show_time(time))
            }
            (None, None, Limit::Unknown) => "expiring history does not offset this".to_owned(),
            (None, None, _) => "room for over a year".to_owned(),
        };
        let text = format!("{usage}, growing by {} a day; {outlook}", show_size(growth.bytes_in(DAY)));
        let mut forecast = Self { text, bytes_per_second, full_in };
        if forecast.is_urgent() {
            let advice = match limit {
                Limit::Disk(_) => {
                    "Enlarge the disk, or run `sprag purge-events --history --yes` and shorten [retention] history"
                }
                _ => FULL_ADVICE,
            };
            forecast.text = format!("{}. {advice}", forecast.text);
        }
        forecast
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.full_in.is_some_and(|time| time < WARN_WITHIN)
    }
}

struct Growth {
    bytes_per_second: f64,
    /// The time until history starts to expire. `None` if it already does, if there is none, or if it is not purged.
    expiry_in: Option<Duration>,
}

impl Growth {
    /// `None` until comparable samples span an hour.
    fn measure(samples: &[Sample], history: Duration) -> Option<Self> {
        let now = samples.last()?;
        // The first sample, and the first one after each purge.
        let starts: Vec<&Sample> = samples.chunk_by(|a, b| a.oldest == b.oldest).map(|run| &run[0]).collect();
        let latest = *starts.last()?;
        let expiry_in = |sample: &Sample| sample.oldest.map(|oldest| oldest.after(history).since(sample.at));
        // After an operator's purge, the remaining history is far from its expiry.
        let is_expiring = |sample: &Sample| expiry_in(sample).is_some_and(|time| time <= history / 10);
        let first_purge = starts[1..].iter().rev().take_while(|sample| is_expiring(sample)).last();
        if let Some(first_purge) = first_purge
            && now.at.since(latest.at) < PURGE_OVERDUE
        {
            // The size rises between purges, so only samples that follow one can be compared.
            return Some(Self { bytes_per_second: rate(first_purge, latest)?, expiry_in: None });
        }
        let is_overdue = now.oldest.is_some_and(|oldest| now.at.since(oldest) > history + PURGE_OVERDUE);
        // Purges pause while a quiet period expires. Measuring only that pause would hide the day's growth each night.
        let start = first_purge.copied().filter(|_| !is_overdue).unwrap_or(latest);
        Some(Self { bytes_per_second: rate(start, now)?, expiry_in: expiry_in(now).filter(|_| !is_overdue) })
    }

    fn bytes_in(&self, time: Duration) -> u64 {
        (self.bytes_per_second * time.as_secs_f64()) as u64
    }

    fn full_in(&self, used: u64, limit: Limit) -> Option<Duration> {
        let warn_at = |bytes: u64| bytes / 100 * WARN_AT_PERCENT;
        let bytes = match limit {
            Limit::Unknown => return None,
            Limit::Dropping(bytes) if used < warn_at(bytes) => return None,
            Limit::MaxSize(bytes) | Limit::Disk(bytes) | Limit::Dropping(bytes) => bytes,
        };
        // The growth may be state or a backlog, which do not expire. The margin leaves time to warn if it continues.
        if self.expiry_in.is_some_and(|time| used.saturating_add(self.bytes_in(time)) < warn_at(bytes)) {
            return None;
        }
        let seconds = bytes.saturating_sub(used) as f64 / self.bytes_per_second;
        (seconds < YEAR.as_secs_f64()).then(|| Duration::from_secs_f64(seconds))
    }
}

fn rate(first: &Sample, last: &Sample) -> Option<f64> {
    let span = last.at.since(first.at);
    (span >= HOUR).then(|| (last.bytes as f64 - first.bytes as f64) / span.as_secs_f64())
}

fn describe_dropping() -> String {
    format!("the oldest history is dropped above {DROP_AT_PERCENT}%")
}

fn show_size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

fn show_time(time: Duration) -> String {
    if time >= 2 * DAY {
        format!("{:.0} days", time.div_duration_f64(DAY))
    } else if time >= 2 * HOUR {
        format!("{:.0} hours", time.div_duration_f64(HOUR))
    } else {
        format!("{} min", time.as_secs() / 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_SIZE: u64 = 10 << 30;
    const LIMIT: Limit = Limit::MaxSize(MAX_SIZE);

    /// An installation that adds MiB of history and of state each hour, and purges hourly. Times are in hours.
    #[derive(Clone, Copy)]
    struct Model {
        history: u64,
        state: u64,
        retention: u32,
        purges: bool,
        /// When an operator purges all history.
        emptied_at: u64,
    }

    const DEFAULT: Model = Model { history: 8, state: 0, retention: 720, purges: true, emptied_at: 0 };

    impl Model {
        fn sample(self, minute: u64) -> Sample {
            let expired = if self.purges { (minute / 60).saturating_sub(self.retention.into()) } else { 0 };
            let emptied = if minute >= self.emptied_at * 60 { self.emptied_at } else { 0 };
            let oldest = expired.max(emptied) * 60;
            let bytes = ((self.history * (minute - oldest) + self.state * minute) << 20) / 60;
            let time = |minute: u64| Timestamp(minute.cast_signed() * 60_000);
            Sample { at: time(minute), bytes, oldest: Some(time(oldest)) }
        }

        fn forecast(self, minute: u64, limit: Limit) -> Forecast {
            let earlier = Vec::from_iter((minute.saturating_sub(1_440)..minute).step_by(5).map(|it| self.sample(it)));
            Forecast::new(&earlier, self.sample(minute), self.retention * HOUR, limit)
        }

        #[track_caller]
        fn assert_text(self, hour: u64, limit: Limit, expected: &str) {
            let text = self.forecast(hour * 60, limit).text;
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn history_that_fits_is_never_forecast_to_fill_the_engine() {
        for model in [DEFAULT, Model { history: 300, retention: 24, ..DEFAULT }] {
            for minute in (0..u64::from(model.retention) * 120).step_by(35) {
                assert_eq!(model.forecast(minute, LIMIT).full_in, None, "at minute {minute}");
            }
        }
        DEFAULT.assert_text(0, LIMIT, "needs an hour of measurements");
        DEFAULT.assert_text(24, LIMIT, "192.0 MiB a day; about 5.6 GiB in 29 days, when history starts to expire");
        DEFAULT.assert_text(730, LIMIT, "not growing");
    }

    #[test]
    fn growth_that_does_not_level_off_is_reported_six_days_ahead() {
        for (model, full_at) in [
            (Model { history: 40, ..DEFAULT }, 256),
            (Model { state: 2, ..DEFAULT }, 2_240),
            (Model { history: 0, state: 14, ..DEFAULT }, 731),
            (Model { purges: false, ..DEFAULT }, 1_280),
        ] {
            model.assert_text(full_at - 6 * 24, LIMIT, "full in about 6 days at this rate. Resubmit");
            assert!(!model.forecast((full_at - 8 * 24) * 60, LIMIT).is_urgent());
        }
    }

    #[test]
    fn a_warning_lasts_through_a_night_without_traffic() {
        // State grows by 20 MiB in each of the day's first eight hours, while the same hours of history expire.
        let sample = |hour: u32| {
            let oldest = if hour % 24 < 8 { hour } else { hour.next_multiple_of(24) };
            let busy_hours = hour / 24 * 8 + (hour % 24).min(8);
            Sample {
                at: Timestamp(0).after(30 * DAY + hour * HOUR),
                bytes: u64::from(9_500 + 20 * busy_hours) << 20,
                oldest: Some(Timestamp(0).after(oldest * HOUR)),
            }
        };
        for hour in 24..48 {
            let earlier = Vec::from_iter((hour - 24..hour).map(sample));
            let forecast = Forecast::new(&earlier, sample(hour), 30 * DAY, LIMIT);
            assert!(forecast.is_urgent(), "at hour {hour}: {}", forecast.text);
        }
    }

    #[test]
    fn an_operators_purge_does_not_hide_the_growth() {
        Model { history: 80, emptied_at: 100, ..DEFAULT }.assert_text(101, LIMIT, "full in about 5 days");
    }

    #[test]
    fn the_forecast_depends_on_the_kind_of_limit() {
        let busy = Model { history: 80, ..DEFAULT };
        busy.assert_text(24, Limit::Unknown, "free space is unknown), growing by 1.9 GiB a day; about 56.2 GiB in 29");
        busy.assert_text(24, Limit::Disk(MAX_SIZE / 2), "the disk is full in about 40 hours at this rate. Enlarge");
        busy.assert_text(24, Limit::Dropping(MAX_SIZE), "is dropped above 75%");
        busy.assert_text(110, Limit::Dropping(MAX_SIZE), "full in about 18 hours");
    }
}
