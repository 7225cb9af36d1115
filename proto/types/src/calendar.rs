//! Dates in the Gregorian calendar, for any year.

use jiff::Timestamp;
use jiff::tz::Offset;

use crate::units::TimestampMs;

/// Returns the year, month and day that is `days` after 1970-01-01.
pub fn civil_date(days: i128) -> (i128, i8, i8) {
    // jiff ends with the year 9999, but the calendar repeats every 400 years.
    const DAYS_PER_CYCLE: i128 = 146_097;
    let (cycles, day) = (days.div_euclid(DAYS_PER_CYCLE), days.rem_euclid(DAYS_PER_CYCLE));
    let time = Timestamp::from_second(day as i64 * 86_400).expect("it is before 2370");
    let date = Offset::UTC.to_datetime(time);
    (cycles * 400 + i128::from(date.year()), date.month(), date.day())
}

/// Formats a time in UTC, such as `2026-01-31 09:05Z`. The text is frozen, because the state machine
/// stores it.
pub fn format_utc_minute(at: TimestampMs) -> String {
    let minutes = at.0 / 60_000;
    let (year, month, day) = civil_date((minutes / 1_440).into());
    format!("{year}-{month:02}-{day:02} {:02}:{:02}Z", minutes / 60 % 24, minutes % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The arithmetic with which the logs of releases up to 0.6.0 were applied.
    fn released_format(at: TimestampMs) -> String {
        let minutes = at.0 / 60_000;
        let days = minutes / 1_440 + 719_468;
        let (era, day_of_era) = (days / 146_097, days % 146_097);
        let year_of_era =
            (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let months_since_march = (5 * day_of_year + 2) / 153;
        let month = (months_since_march + 2) % 12 + 1;
        let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
        let year = era * 400 + year_of_era + u64::from(month <= 2);
        format!("{year}-{month:02}-{day:02} {:02}:{:02}Z", minutes / 60 % 24, minutes % 60)
    }

    /// Both repeat after 146,097 days, so one cycle covers every date.
    #[test]
    fn every_time_has_its_released_text() {
        let one_cycle = (0..=146_097).map(|day| day * 86_400_000 + day * 61_001 % 86_400_000);
        let far_times = (0..64).map(|shift| u64::MAX >> shift);
        for at in one_cycle.chain(far_times).map(TimestampMs) {
            assert_eq!(format_utc_minute(at), released_format(at));
        }
    }

    #[test]
    fn days_before_1970_and_outside_the_range_of_jiff_have_dates() {
        assert_eq!(civil_date(-1), (1969, 12, 31));
        assert_eq!(civil_date(-719_469), (0, 2, 29));
        assert_eq!(civil_date(i32::MIN.into()), (-5_877_641, 6, 23));
        assert_eq!(civil_date(i32::MAX.into()), (5_881_580, 7, 11));
    }
}
