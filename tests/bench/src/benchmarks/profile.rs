//! Breaks down the latency of one task, using the timestamps that the coordinator and agent record.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::BenchError;
use crate::args::Args;
use crate::client::{POLL_INTERVAL, payload, pipeline};
use crate::cluster::BenchCluster;
use crate::payload::now_ns;
use crate::stats::{Samples, heading, line};

/// Log filter that makes the agent log each effect of its core, with a microsecond timestamp.
const LOG: &str = "error,runyard_daemon::reconciler=debug";

/// The steps in order, each with the text in the agent's log that marks its start.
const STEPS: [(&str, &str); 7] = [
    ("desired set obeyed", "effect=Persist("),
    ("prepare", "effect=Prepare("),
    ("start", "effect=Start("),
    ("shim launched", "phase: Running"),
    ("ended", "effect=Publish {"),
    ("released", "phase: Released"),
    ("removed", "effect=Remove("),
];

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let n = args.submissions;
    heading(&format!(
        "where the time of a task goes, idle cluster, {n} tasks, ms since submission"
    ));
    let cluster = BenchCluster::start(args, 1, 2, LOG).await?;
    let client = cluster.client().await?;
    let marks = cluster.marks()?;
    let mut steps: BTreeMap<usize, Samples> = BTreeMap::new();
    let (mut answered, mut started, mut over) =
        (Samples::default(), Samples::default(), Samples::default());
    for number in 0..=n {
        let told = cluster.log("node-0")?.len();
        let mark = marks.join(number.to_string());
        let text = pipeline(&payload(&["__started", &mark.display().to_string()])?, 1);
        let before = now_ns();
        let run = client.submit(text).await?;
        let acknowledged = now_ns();
        client.quiet(POLL_INTERVAL).await?;
        let ended = now_ns();
        client.succeeded(&run).await?;
        // Include the agent's cleanup after the run has finished.
        tokio::time::sleep(Duration::from_millis(30)).await;
        if number == 0 {
            continue;
        }
        let ms = |at: u128| (at as f64 - before as f64) / 1e6;
        answered.push(ms(acknowledged));
        over.push(ms(ended));
        started.push(ms(std::fs::read_to_string(&mark)?.parse()?));
        let log = plain(&cluster.log("node-0")?[told..]);
        for (step, (_, begins)) in STEPS.iter().enumerate() {
            let at = log.lines().find(|line| line.contains(begins)).and_then(time_of);
            if let Some(at) = at {
                steps.entry(step).or_default().push(ms(at));
            }
        }
    }
    line("submission acknowledged", &answered.percentiles("ms"));
    for (step, (name, _)) in STEPS.iter().enumerate() {
        match steps.get(&step) {
            Some(values) => line(&format!("agent: {name}"), &values.percentiles("ms")),
            None => line(&format!("agent: {name}"), "not in its log"),
        }
    }
    line("the stage's process begins", &started.percentiles("ms"));
    line("run seen to be over", &over.percentiles("ms"));
    Ok(())
}

/// Strips ANSI color sequences (`ESC [ … m`).
fn plain(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        out.push_str(part.split_once('m').map_or(part, |(_, rest)| rest));
    }
    out
}

/// Parses a log line's leading timestamp (`2026-11-23T21:15:18.123456Z`) into nanoseconds since the
/// Unix epoch.
fn time_of(text: &str) -> Option<u128> {
    let (date, rest) = text.split_once('T')?;
    let (time, _) = rest.split_once('Z')?;
    let mut date = date.split('-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (date.next()??, date.next()??, date.next()??);
    let mut time = time.split(':');
    let hours: u128 = time.next()?.parse().ok()?;
    let minutes: u128 = time.next()?.parse().ok()?;
    let seconds: f64 = time.next()?.parse().ok()?;
    let whole =
        u128::try_from(days(year, month, day)).ok()? * 86_400 + hours * 3_600 + minutes * 60;
    Some(whole * 1_000_000_000 + (seconds * 1e9) as u128)
}

/// Converts a Gregorian date to days since the Unix epoch. Years are taken to begin in March, so
/// that the leap day comes last; that calendar's origin is 719,468 days before the epoch.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_line_timestamp_is_parsed() {
        let line = "\u{1b}[2m2026-11-23T21:15:18.123456Z\u{1b}[0m DEBUG effect=Start(x)";
        let at = time_of(&plain(line)).expect("a time");
        assert_eq!(at / 1_000_000_000, 1_795_468_518);
        assert_eq!(at / 1_000 % 1_000_000, 123_456);
        assert_eq!(time_of("no time here"), None);
    }

    #[test]
    fn days_are_counted_over_leap_years() {
        assert_eq!(days(1970, 1, 1), 0);
        assert_eq!(days(2000, 2, 29) + 1, days(2000, 3, 1));
        assert_eq!(days(2024, 12, 31) - days(2023, 12, 31), 366);
    }
}
