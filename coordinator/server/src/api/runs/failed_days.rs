//! Names the days that have failed and not run since, with the commands that run them.
//!
//! A retry keeps its run's dataset versions, so each command starts a new run, which sees a late file.

use std::collections::BTreeMap;

use runyard_pipeline::Day;
use runyard_state::entity::FailedDay;
use runyard_state::{RetentionRules, State};
use runyard_text::shell_quote_if_needed;
use runyard_types::{ProjectName, RunName};

/// Maximum number of ranges of days that are named for one command.
const RANGES_MAX: usize = 10;

/// Returns the day that `run` has left undone, and its command.
pub(super) fn of_run<'a>(
    state: &'a State,
    project: &'a ProjectName,
    run: &RunName,
) -> Option<(&'a str, String)> {
    let (_, failed) = state.failed_days(project).find(|(name, _)| *name == run)?;
    Some((&failed.date.day, format!("{}{}", command_prefix(failed), failed.date.day)))
}

/// Returns a sentence for each range of consecutive days that one command runs, the newest first.
pub(crate) fn notes(state: &State, project: &ProjectName) -> Vec<String> {
    let mut by_command: BTreeMap<_, Vec<(Day, &RunName)>> = BTreeMap::new();
    for (run, failed) in state.failed_days(project) {
        let days = by_command.entry((&run.pipeline, command_prefix(failed))).or_default();
        days.extend(failed.date.day.parse().ok().map(|day| (day, run)));
    }

    let mut notes = Vec::new();
    for ((pipeline, command), mut days) in by_command {
        days.sort();
        let mut ranges =
            days.chunk_by(|(day, _), (next, _)| day.through(*next).nth(2).is_none()).rev();
        notes.extend(ranges.by_ref().take(RANGES_MAX).filter_map(|range| {
            let (&(first, run), &(last, _)) = range.first().zip(range.last())?;
            let made = RetentionRules::new(state, project).version_made_by(run).map(str::to_owned);
            let first_step = made.map(|it| format!(", after removing its {it}")).unwrap_or_default();
            Some(if first == last {
                format!(
                    "{pipeline} has not run {first}, because {run} did not succeed; run the day with \
                     `{command}{first}`, or give it up with `runyard rm {run}`{first_step}"
                )
            } else {
                format!(
                    "{pipeline} has not run {first} to {last}, because {run} and others did not \
                     succeed; run the days with `{command}{first}..{last}`, or give one up with \
                     `runyard rm` and its run"
                )
            })
        }));

        let older: usize = ranges.map(<[_]>::len).sum();
        if older > 0 {
            notes.push(format!("{pipeline} has not run {older} earlier days either"));
        }
    }
    notes
}

/// Returns the command up to its dates. `--days` gives the run a date even without a schedule.
fn command_prefix(failed: &FailedDay) -> String {
    let mut words = vec!["runyard run".to_owned()];
    let mut add =
        |flag, value: &str| words.push(format!("{flag} {}", shell_quote_if_needed(value)));
    if let Some((repository, git_ref)) = &failed.git_ref {
        add("--repo", repository.as_str());
        add("--ref", git_ref.strip_prefix("refs/heads/").unwrap_or(git_ref));
    }
    if let Some(file) = &failed.file {
        add("-f", file);
    }

    let param = failed.date.param.as_str();
    for (name, value) in failed.params.iter().filter(|(name, _)| *name != param) {
        add("-p", &format!("{name}={value}"));
    }
    words.extend(failed.is_release_requested.then(|| "--release".to_owned()));
    format!("{} --days {param}=", words.join(" "))
}

#[cfg(test)]
mod tests {
    use runyard_state::{CancelRun, Command};
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn consecutive_days_with_the_same_parameters_share_a_command() {
        let mut env = StateFixture::new();
        let project = ProjectName::default_project();
        let file =
            "version: 3\nname: t\nparams: { day: unset, note: x }\nstages: { a: { run: x } }\n";
        for (number, (day, note)) in (1..).zip([(1, "x"), (2, "x"), (4, "x"), (3, "a b")]) {
            env.submit_with(file, |run| {
                let params = [("day", format!("2026-03-0{day}")), ("note", note.to_owned())];
                run.params = params.map(|(name, value)| (name.to_owned(), value)).into();
                run.pipeline.date_param = "day".parse().ok();
                run.policy.dated_file = Some("n.yaml".into());
            });
            let run = format!("t-{number}").parse().expect("a run");
            let (project, reason, principal) = (project.clone(), "stop".into(), "ann".into());
            env.ok(Command::CancelRun(CancelRun { project, run, reason, principal }));
        }

        let notes = notes(&env.state, &project);
        let commands: Vec<_> = notes.iter().filter_map(|note| note.split('`').nth(1)).collect();
        assert_eq!(
            commands,
            [
                "runyard run -f n.yaml --days day=2026-03-04",
                "runyard run -f n.yaml --days day=2026-03-01..2026-03-02",
                "runyard run -f n.yaml -p 'note=a b' --days day=2026-03-03",
            ]
        );
    }
}
