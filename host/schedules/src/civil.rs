//! Lets croner search over jiff's wall-clock times. Its own `jiff` feature needs another major version of jiff.

use std::cmp::Ordering;

use croner::{CivilDateTime, CronDateTime, CronError, Resolution, Weekday};
use jiff::{SignedDuration, civil::DateTime};

#[derive(Clone)]
pub(crate) struct WallClock(pub DateTime);

impl CronDateTime for WallClock {
    fn to_civil(&self) -> CivilDateTime {
        let time = self.0;
        let [month, day, hour, minute, second] =
            [time.month(), time.day(), time.hour(), time.minute(), time.second()].map(|it| it.unsigned_abs().into());
        CivilDateTime::from_ymd_hms_opt(time.year().into(), month, day, hour, minute, second)
            .expect("jiff's dates are valid")
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset().unsigned_abs().into())
    }

    fn resolve_civil(&self, time: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let year = i16::try_from(time.year()).map_err(|_| CronError::InvalidDate)?;
        let [month, day, hour, minute, second] =
            [time.month(), time.day(), time.hour(), time.minute(), time.second()].map(|it| it as i8);
        let time = DateTime::new(year, month, day, hour, minute, second, 0).map_err(|_| CronError::InvalidDate)?;
        Ok(Resolution::Single(Self(time)))
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}
