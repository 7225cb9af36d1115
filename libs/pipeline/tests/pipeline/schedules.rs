//! Tests of when schedules fire, including across daylight-saving changes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use runyard_pipeline::{Missed, Schedule, last_firing_in, next_firing_after};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

const BERLIN: &str = "Europe/Berlin";
const NEW_YORK: &str = "America/New_York";
const LORD_HOWE: &str = "Australia/Lord_Howe";

/// The daylight-saving changes of 2026, in UTC. Lord Howe shifts by 30 minutes.
const CHANGES: [(&str, &str); 6] = [
    (BERLIN, "03-29T01:00"),
    (BERLIN, "10-25T01:00"),
    (NEW_YORK, "03-08T07:00"),
    (NEW_YORK, "11-01T06:00"),
    (LORD_HOWE, "10-03T15:30"),
    (LORD_HOWE, "04-04T15:00"),
];

fn schedule(cron: &str, tz: &str) -> Schedule {
    Schedule {
        cron: cron.into(),
        tz: tz.into(),
        missed: Missed::Once,
        params: Default::default(),
        date: None,
    }
}

/// Converts a UTC time in 2026 to milliseconds.
fn at(time: &str) -> u64 {
    let time: jiff::Timestamp = format!("2026-{time}:00Z").parse().expect("a time");
    time.as_millisecond().try_into().expect("after 1970")
}

fn firings(schedule: &Schedule, after: u64, until: u64) -> Vec<u64> {
    std::iter::successors(next_firing_after(schedule, after), |last| {
        next_firing_after(schedule, *last)
    })
    .take_while(|time| *time <= until)
    .collect()
}

#[test]
fn skipped_fixed_time_fires_once_at_the_end_of_the_gap() {
    for (tz, change) in [CHANGES[0], CHANGES[2], CHANGES[4]] {
        for cron in ["0 2 * * *", "15 2 * * *", "10,20 2 * * *", "15 2,20 * * *"] {
            let change = at(change);
            let found = firings(&schedule(cron, tz), change - DAY / 8, change + DAY / 8);
            assert_eq!(found, [change], "{cron} in {tz}");
        }
    }
}

#[test]
fn repeated_fixed_time_fires_only_the_first_time() {
    for ((tz, change), hour) in [(CHANGES[1], 2), (CHANGES[3], 1), (CHANGES[5], 1)] {
        for cron in [format!("45 {hour} * * *"), format!("45 {hour},20 * * *")] {
            let (schedule, change) = (schedule(&cron, tz), at(change));
            let found = firings(&schedule, change - DAY / 8, change + DAY / 8);
            assert_eq!(found, [change - 15 * MINUTE], "{cron} in {tz}");
            // A search that starts during the repetition does not find the time again.
            assert_eq!(last_firing_in(&schedule, change, change + DAY / 8), None, "{cron} in {tz}");
        }
    }
}

#[test]
fn interval_keeps_its_rhythm_across_every_change() {
    for (tz, change) in CHANGES {
        let start = at(change) - DAY / 8;
        let expected: Vec<_> = (1..=24).map(|n| start + n * 15 * MINUTE).collect();
        assert_eq!(
            firings(&schedule("*/15 * * * *", tz), start, start + DAY / 4),
            expected,
            "{tz}"
        );
    }
}

#[test]
fn interval_excludes_its_start_and_includes_its_end() {
    let (daily, midnight) = (schedule("@daily", "UTC"), at("06-01T00:00"));
    assert_eq!(next_firing_after(&daily, midnight - 1), Some(midnight));
    assert_eq!(next_firing_after(&daily, midnight), Some(midnight + DAY));
    assert_eq!(last_firing_in(&daily, midnight - 1, midnight), Some(midnight));
    assert_eq!(last_firing_in(&daily, midnight, midnight + DAY - 1), None);
    assert_eq!(last_firing_in(&daily, midnight + DAY, midnight), None);
}

#[test]
fn last_firing_is_found_without_visiting_the_missed_ones() {
    // Visiting each of a century's 52 million firings would take minutes.
    let (minutely, start) = (schedule("* * * * *", BERLIN), at("01-01T00:00"));
    for end in [start + 365 * DAY, start + 36_500 * DAY] {
        assert_eq!(last_firing_in(&minutely, start, end + 59_999), Some(end));
    }
}

#[test]
fn invalid_schedules_and_extreme_times_never_fire() {
    assert_eq!(next_firing_after(&schedule("nonsense", "UTC"), 0), None);
    assert_eq!(last_firing_in(&schedule("@daily", "Mars/Olympus"), 0, DAY), None);
    assert_eq!(next_firing_after(&schedule("@daily", "UTC"), u64::MAX), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn last_in_agrees_with_iterating_next_after(
        (tz, change) in prop::sample::select(CHANGES.to_vec()),
        minute in prop::sample::select(vec!["0", "15", "30", "59", "10,45", "*/15", "*/7"]),
        hour in prop::sample::select(vec!["*", "1", "2", "3", "1-3", "2,14", "*/2"]),
        weekday in prop::sample::select(vec!["*", "SUN", "MON-SAT"]),
        offset in 0..DAY / 4,
        length in prop_oneof![0..DAY / 8, 0..2 * DAY],
    ) {
        let schedule = schedule(&format!("{minute} {hour} * * {weekday}"), tz);
        let after = at(change) - DAY / 8 + offset;
        let expected = firings(&schedule, after, after + length);
        prop_assert_eq!(last_firing_in(&schedule, after, after + length), expected.last().copied());
        // Where the search starts does not affect which times fire.
        let mut from_earlier = firings(&schedule, after - DAY / 4, after + length);
        from_earlier.retain(|time| *time > after);
        prop_assert_eq!(from_earlier, expected);
    }
}
