//! Computes when a schedule fires. Times are milliseconds since the Unix epoch.
//!
//! Across a daylight-saving change, a fixed time that is skipped fires at the end of the gap, and
//! one that repeats fires only the first time. An expression with `*` or a step in its minute or
//! hour follows the clock, so `*/15 * * * *` fires every 15 minutes throughout.
//!
//! Time zones come from the database that is compiled in, so that all coordinators agree.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::model::{Day, Schedule};

/// Maximum length of a cron expression, in bytes.
const CRON_BYTES_MAX: usize = 256;

/// The names that may replace the five fields.
const NICKNAMES: &[&str] =
    &["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];

/// Returns the value of the date parameter for the firing at `firing_ms`, if the schedule sets one.
pub fn day_of_firing(schedule: &Schedule, firing_ms: u64) -> Option<Day> {
    let days_before = jiff::Span::new().try_days(schedule.date.as_ref()?.days_before).ok()?;
    let firing = Timestamp::from_millisecond(i64::try_from(firing_ms).ok()?).ok()?;
    time_zone(&schedule.tz)?.to_datetime(firing).date().checked_sub(days_before).ok().map(Day)
}

/// Returns the first firing after `time_ms`, or `None` if there is none or the schedule is
/// invalid.
pub fn next_firing_after(schedule: &Schedule, time_ms: u64) -> Option<u64> {
    CompiledSchedule::from_schedule(schedule)?.next_after(time_ms)
}

/// Returns the newest firing in `(after_ms, until_ms]`. The cost grows with the logarithm of
/// the interval's length.
pub fn last_firing_in(schedule: &Schedule, after_ms: u64, until_ms: u64) -> Option<u64> {
    let schedule = CompiledSchedule::from_schedule(schedule)?;
    let next_firing = |time_ms| schedule.next_after(time_ms).filter(|firing| *firing <= until_ms);

    // Bisecting with the forward search finds the same firings as `next_after` around a
    // daylight-saving change. `last_firing` is a firing, and there is none in
    // `(end, until_ms]`.
    let mut last_firing = next_firing(after_ms)?;
    let mut end = until_ms;
    while last_firing < end {
        let middle = last_firing + (end - last_firing) / 2;
        match next_firing(middle) {
            Some(firing) => last_firing = firing,
            None => end = middle,
        }
    }
    Some(last_firing)
}

/// A parsed schedule.
struct CompiledSchedule {
    cron: Cron,
    zone: TimeZone,
}

impl CompiledSchedule {
    fn from_schedule(schedule: &Schedule) -> Option<Self> {
        Some(Self { cron: parse_cron(&schedule.cron).ok()?, zone: time_zone(&schedule.tz)? })
    }

    fn next_after(&self, time_ms: u64) -> Option<u64> {
        let start = Timestamp::from_second(i64::try_from(time_ms / 1_000).ok()?).ok()?;
        let start = jiff::ZonedDateTime::new(start, self.zone.clone());
        let includes_start = false;
        let next = self.cron.find_next_occurrence(&start, includes_start).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok().filter(|next| *next > time_ms)
    }
}

/// Parses a cron expression, or returns the reason why it is invalid.
pub(crate) fn parse_cron(text: &str) -> Result<Cron, String> {
    if text.len() > CRON_BYTES_MAX || !text.is_ascii() {
        return Err(format!("expected at most {CRON_BYTES_MAX} ASCII characters"));
    }

    let text = text.trim();
    let field_count = text.split_whitespace().count();
    if text.starts_with('@') {
        if !NICKNAMES.iter().any(|name| name.eq_ignore_ascii_case(text)) {
            return Err(format!("the supported names are {}", NICKNAMES.join(", ")));
        }
    } else if field_count != 5 {
        return Err(format!("expected 5 fields, found {field_count}"));
    }

    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    parser.parse(text).map_err(|error| error.to_string())
}

/// Returns whether any date matches `cron`.
pub(crate) fn ever_fires(cron: &Cron) -> bool {
    // The search gives up at croner's last year. The 40 years before it hold every
    // combination of date and weekday.
    let year = i16::try_from(croner::YEAR_UPPER_LIMIT - 40).unwrap_or(2000);
    let includes_start = true;
    DateTime::new(year, 1, 1, 0, 0, 0, 0)
        .is_ok_and(|start| cron.find_next_occurrence(&start, includes_start).is_ok())
}

/// Looks up an IANA time zone.
pub(crate) fn time_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())
}

/// Returns the names of all time zones.
pub(crate) fn time_zone_names() -> Vec<String> {
    TimeZoneDatabase::bundled().available().map(|name| name.to_string()).collect()
}
