//! Times the verbs for runs, data and models on a large project and on one of a tenth its size, to
//! find those that grow faster than their work.

mod project;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::task::block_in_place;

use self::project::{Project, Size};
use crate::BenchError;
use crate::args::Args;
use crate::stats::{Samples, Threshold, goal, heading, line};

const ROUND: &str = include_str!("verbs/round.txt");
/// The groups of `runyard --help` whose verbs must all be timed.
const GROUPS: [&str; 2] = ["Run pipelines:", "Version data, and evaluate and deploy models:"];
const GROWTH: f64 = 10.0;
/// The smallest scale at which the smaller project has two model versions.
const SCALE_MIN: f64 = 0.1;
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Each timed line of the round, with its seconds in each round, or `None` where it failed.
#[derive(Default)]
struct Timings(BTreeMap<&'static str, Vec<Option<f64>>>);

impl Timings {
    /// Returns `None` if the command failed in any round.
    fn median(&self, command: &str) -> Option<f64> {
        let samples: Option<Samples> = self.0.get(command)?.iter().copied().collect();
        Some(samples?.median())
    }
}

pub(super) async fn measure(args: &Args) -> Result<(), BenchError> {
    if !(SCALE_MIN..=1.0).contains(&args.scale) {
        return Err(format!("--scale must be from {SCALE_MIN} to 1").into());
    }
    let (small, small_failures) = measure_project(args, Size::at(args.scale / GROWTH)).await?;
    let (large, large_failures) = measure_project(args, Size::at(args.scale)).await?;

    heading("seconds on the small project, seconds on the large one, and their ratio");
    let mut highest = 0.0_f64;
    for command in timed_commands() {
        let (small, large) = (small.median(command), large.median(command));
        let ratio = small.zip(large).map(|(small, large)| large / small);
        print_row(command, &[small, large, ratio]);
        highest = highest.max(ratio.unwrap_or_default());
    }
    goal("highest ratio", highest, Threshold::Below(GROWTH), 1);
    match small_failures + large_failures {
        0 => Ok(()),
        count => Err(format!("{count} commands failed; their errors are above").into()),
    }
}

/// Also returns the number of commands that failed.
async fn measure_project(args: &Args, size: Size) -> Result<(Timings, usize), BenchError> {
    heading(&size.to_string());
    let begun = Instant::now();
    let mut project = Project::start(args, size).await?;
    line("setup", &format!("{:.0} s", begun.elapsed().as_secs_f64()));

    block_in_place(|| {
        check_all_verbs_are_timed(&project.cli("--help").unwrap_or_default())?;
        let mut timings = Timings::default();
        for round in 1..=args.rounds.max(1) {
            time_round(&mut project, round, &mut timings);
            project.remove_downloads()?;
        }
        timed_commands().for_each(|command| print_row(command, &[timings.median(command)]));
        Ok((timings, project.failure_count()))
    })
}

fn print_row(command: &str, figures: &[Option<f64>]) {
    let cell = |figure: &Option<f64>| {
        figure.map_or_else(|| format!("{:>8}", "failed"), |figure| format!("{figure:8.3}"))
    };
    line(&format!("{command:<60}"), &Vec::from_iter(figures.iter().map(cell)).join(" "));
}

fn steps() -> impl Iterator<Item = &'static str> {
    ROUND.lines().filter(|step| !step.starts_with('#'))
}

fn timed_commands() -> impl Iterator<Item = &'static str> {
    steps().filter(|step| !step.contains(" => "))
}

fn check_all_verbs_are_timed(help: &str) -> Result<(), BenchError> {
    for group in GROUPS {
        let (_, rest) = help.split_once(group).ok_or(format!("the help has no group `{group}`"))?;
        let rows = rest.lines().skip(1).take_while(|row| !row.is_empty());
        // A description's further lines are indented more deeply than a verb.
        let rows = rows.filter(|row| !row.starts_with("   "));
        for verb in rows.filter_map(|row| row.split_whitespace().next()) {
            if !timed_commands().any(|command| command.split(' ').next() == Some(verb)) {
                return Err(format!("`{verb}` is not timed; add it to round.txt").into());
            }
        }
    }
    Ok(())
}

fn time_round(project: &mut Project, round: usize, timings: &mut Timings) {
    let mut run = String::new();
    for step in steps() {
        let command = step.replace("{round}", &round.to_string()).replace("{run}", &run);
        if let Some((command, text)) = command.split_once(" => ") {
            repeat_until_printed(project, command, text);
            continue;
        }

        let begun = Instant::now();
        let printed = project.cli(&command);
        let seconds = printed.is_some().then(|| begun.elapsed().as_secs_f64());
        timings.0.entry(step).or_default().push(seconds);
        if step.ends_with(" -q") {
            run = printed.unwrap_or_default().trim().to_owned();
        }
    }
}

fn repeat_until_printed(project: &mut Project, command: &str, text: &str) {
    let give_up = Instant::now() + WAIT_MAX;
    while project.cli(command).is_some_and(|printed| !printed.contains(text)) {
        if Instant::now() > give_up {
            project.report_failure(command, &format!("no `{text}` after {WAIT_MAX:?}"));
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verb_that_failed_in_one_round_has_no_time() {
        let rounds = [("ps", vec![Some(1.0), Some(3.0)]), ("rm", vec![Some(1.0), None])];
        let timings = Timings(rounds.into());
        assert_eq!([timings.median("ps"), timings.median("rm")], [Some(2.0), None]);
    }

    #[test]
    fn verb_that_the_round_lacks_is_reported() {
        let [runs, data] = GROUPS;
        let help =
            format!("{runs}\n  ps  List\n      runs\n\nOther:\n  top\n\n{data}\n  pin  Pin\n");
        assert!(check_all_verbs_are_timed(&help).is_ok());
        assert!(check_all_verbs_are_timed(&format!("{help}  freeze  New\n")).is_err());
    }
}
