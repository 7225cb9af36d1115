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

/// Each timed line of the round, with its seconds.
type Timings = BTreeMap<&'static str, Samples>;

pub(super) async fn measure(args: &Args) -> Result<(), BenchError> {
    if !(SCALE_MIN..=1.0).contains(&args.scale) {
        return Err(format!("--scale must be from {SCALE_MIN} to 1").into());
    }
    let small = measure_project(args, Size::at(args.scale / GROWTH)).await?;
    let large = measure_project(args, Size::at(args.scale)).await?;

    heading("seconds on the small project, seconds on the large one, and their ratio");
    let mut highest = 0.0_f64;
    for command in timed_commands() {
        let (small, large) = (small[command].median(), large[command].median());
        line(&format!("{command:<60}"), &format!("{small:8.3} {large:8.3} {:6.1}", large / small));
        highest = highest.max(large / small);
    }
    goal("highest ratio", highest, Threshold::Below(GROWTH), 1);
    Ok(())
}

async fn measure_project(args: &Args, size: Size) -> Result<Timings, BenchError> {
    heading(&size.to_string());
    let begun = Instant::now();
    let project = Project::start(args, size).await?;
    line("setup", &format!("{:.0} s", begun.elapsed().as_secs_f64()));

    block_in_place(|| {
        check_all_verbs_are_timed(&project.cli("--help")?)?;
        let mut timings = Timings::new();
        for round in 1..=args.rounds.max(1) {
            time_round(&project, round, &mut timings)?;
            project.remove_downloads()?;
        }
        Ok(timings)
    })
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

fn time_round(project: &Project, round: usize, timings: &mut Timings) -> Result<(), BenchError> {
    let mut run = String::new();
    for step in steps() {
        let command = step.replace("{round}", &round.to_string()).replace("{run}", &run);
        if let Some((command, text)) = command.split_once(" => ") {
            repeat_until_printed(project, command, text)?;
            continue;
        }

        let begun = Instant::now();
        let printed = project.cli(&command)?;
        timings.entry(step).or_default().push(begun.elapsed().as_secs_f64());
        if step.ends_with(" -q") {
            run = printed.trim().to_owned();
        }
    }
    Ok(())
}

fn repeat_until_printed(project: &Project, command: &str, text: &str) -> Result<(), BenchError> {
    let give_up = Instant::now() + WAIT_MAX;
    while !project.cli(command)?.contains(text) {
        if Instant::now() > give_up {
            return Err(format!("`{command}` has not printed `{text}` after {WAIT_MAX:?}").into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verb_that_the_round_lacks_is_reported() {
        let [runs, data] = GROUPS;
        let help =
            format!("{runs}\n  ps  List\n      runs\n\nOther:\n  top\n\n{data}\n  pin  Pin\n");
        assert!(check_all_verbs_are_timed(&help).is_ok());
        assert!(check_all_verbs_are_timed(&format!("{help}  freeze  New\n")).is_err());
    }
}
