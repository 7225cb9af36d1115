//! Suggests the commands that continue an unsuccessful run with today's code.

use std::collections::BTreeSet;

use runyard_leader::reuse::can_reuse;
use runyard_pipeline::{Pipeline, Selection, StageKind};
use runyard_state::State;
use runyard_state::entity::{GateVerdict, Run};
use runyard_text::shell_quote_if_needed;
use runyard_types::{ProjectName, RunName, StageName};

use super::experiments::release_flag;

/// Returns the command that continues from the checkpoints of `run`.
pub(super) fn resume_command(run: &Run) -> String {
    let mut flags = format!("--resume-from {}", run.name);
    if run.policy.reuses.is_some() {
        flags += &format!(" --reuse {}", run.name);
    }
    if run.policy.experiment.as_ref().is_some_and(|it| it.is_release_requested) {
        flags += " --release";
    }
    let is_partial = run.policy.is_partial || run.policy.reuses.is_some();
    let stages = run.pipeline.user_stages().map(|stage| &stage.name);
    command(run, &flags, stages.filter(|it| is_partial && run.policy.reused_stage(it).is_none()))
}

/// Returns the command that runs the failed stages of `run`, and those after them, on its other results.
pub(super) fn reuse_command(state: &State, run: &Run) -> Option<String> {
    if !run.state.is_final() || run.policy.shell.is_some() || run.policy.reproduces.is_some() {
        return None;
    }

    let (from, selected) = stages_to_run_again(state, run)?;
    let (command, selected) =
        reuse_from((run, &run.pipeline), &run.name, &from, selected, run.policy.is_partial);
    can_reuse(state, run, &run.pipeline, &selected).then(|| command + release_flag(state, run))
}

/// Returns the command that runs `selected`, the stages of `pipeline` from those in `from`, on the results
/// of `earlier`, and the stages that it runs. It has the file and the parameters of `run`.
pub(super) fn reuse_from(
    (run, pipeline): (&Run, &Pipeline),
    earlier: &RunName,
    from: &[String],
    mut selected: BTreeSet<StageName>,
    is_partial: bool,
) -> (String, BTreeSet<StageName>) {
    // The fix is a new commit, whose image has yet to be built.
    let upstream = pipeline.cached_upstream(&selected);
    let builds = pipeline.user_stages().filter(|build| {
        build.kind == StageKind::Task
            && !upstream.contains(&build.name)
            && !selected.contains(&build.name)
            && pipeline.stages.iter().any(|it| {
                it.commit_image.is_some()
                    && selected.contains(&it.name)
                    && pipeline.stages_between(build.name.as_str(), it.name.as_str()).is_ok()
            })
    });
    let builds = Vec::from_iter(builds.map(|stage| stage.name.clone()));
    // `--from` would add the training after a build, and the stages that a partial run left out.
    let lists_all = is_partial || !builds.is_empty();
    selected.extend(builds);

    let from = from.iter().filter(|_| !lists_all).map(|it| format!("--from {it} "));
    let flags = format!("{}--reuse {}", String::from_iter(from), earlier);
    let only = pipeline.user_stages().map(|stage| &stage.name);
    let only = only.filter(|it| lists_all && selected.contains(*it));
    (command(run, &flags, only), selected)
}

/// Returns the values of `--from` that repeat what went wrong in `run`, and the stages that they select.
fn stages_to_run_again(state: &State, run: &Run) -> Option<(Vec<String>, BTreeSet<StageName>)> {
    let (mut selection, mut selected) = (Selection::default(), BTreeSet::new());
    for stage in run.pipeline.user_stages() {
        let progress = run.stages.get(&stage.name)?;
        let is_broken = progress.failed + progress.error + progress.cancelled > 0;
        let has_verdict = || {
            let outcome = state.result_task(run, &stage.name).and_then(|it| it.gate.as_ref());
            outcome.is_some_and(|it| it.verdict != GateVerdict::CannotTest)
        };
        let starts = match &stage.kind {
            StageKind::Task | StageKind::Evaluation if is_broken => {
                vec![stage.sibling.as_ref().map_or(&stage.name, |sibling| &sibling.of)]
            }
            StageKind::Gate(gate)
                if selected.contains(&stage.name) || is_broken && !has_verdict() =>
            {
                gate.evaluations().collect()
            }
            _ => continue,
        };
        for start in starts {
            if !selected.contains(start) {
                selection.from.push(start.to_string());
                selected = run.pipeline.select(&selection).ok()?;
            }
        }
    }
    (!selected.is_empty()).then_some((selection.from, selected))
}

/// Returns the end of a refusal to resume or retry `run`, or nothing if `--reuse` would not help.
pub(super) fn reuse_remedy(state: &State, run: &Run) -> String {
    let remedy = |command| format!("; `{command}` runs today's code on its finished stages");
    reuse_command(state, run).map(remedy).unwrap_or_default()
}

/// Returns the end of the refusal of `pipeline`, whose `upstream` is not cached. It names the newest
/// run with those results, other than a pull request's.
pub(super) fn uncached_remedy(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    upstream: &BTreeSet<StageName>,
) -> String {
    let selected =
        &BTreeSet::from_iter(pipeline.user_stages().map(|it| it.name.clone())) - upstream;
    let mut runs = state.runs.values().rev().filter(|run| {
        (&run.project, &run.name.pipeline) == (project, &pipeline.name)
            && run.policy.pull_request().is_none()
    });
    match runs.find(|run| can_reuse(state, run, pipeline, &selected)) {
        Some(run) => format!(", or add `--reuse {}` to take the results of that run", run.name),
        None => ", or name a run that has them with `--reuse RUN`".to_owned(),
    }
}

/// Returns `runyard run` with `flags`, and with the file, parameters and limits of `run`.
fn command<'a>(run: &Run, flags: &str, only: impl Iterator<Item = &'a StageName>) -> String {
    let mut words = vec![format!("runyard run {flags}")];
    let file = run.policy.trigger.as_ref().map(|trigger| trigger.file.as_str());
    if let Some(file) = file.filter(|file| *file != "runyard.yaml") {
        words.push(format!("-f {}", shell_quote_if_needed(file)));
    }

    for (name, value) in &run.params {
        let default = run.pipeline.params.get(name.as_str()).and_then(|it| it.default.as_ref());
        if default.is_none_or(|default| default.to_string() != *value) {
            words.push(format!("-p {}", shell_quote_if_needed(&format!("{name}={value}"))));
        }
    }
    words.extend(only.map(|stage| format!("--only {stage}")));
    words.extend(run.policy.no_promote.as_ref().map(|_| "--no-promote".to_owned()));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use runyard_state::{CancelRun, Command};
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, Outcome};

    use super::*;

    #[test]
    fn reuse_command_starts_at_the_evaluation_of_a_gate_without_a_verdict() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3
name: t
stages:
  train: { run: x, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, results: rows.csv }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }
  report: { run: x, needs: gate }
",
        );
        env.work("t-1/train", "n1", "model");
        env.work("t-1/eval", "n1", "results");
        let (project, run) = env.state.runs.keys().next().expect("a run").clone();
        let (reason, principal) = ("it hangs".into(), "ann".into());
        env.ok(Command::CancelRun(CancelRun { project, run, reason, principal }));

        let command = reuse_command(&env.state, env.state.runs.values().next().expect("a run"));
        assert_eq!(command.as_deref(), Some("runyard run --from eval --reuse t-1"));
    }

    #[test]
    fn reuse_command_starts_at_a_failed_evaluation_and_names_its_first_seed() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3
name: t
stages:
  train: { run: x, seeds: 2, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, results: rows.csv }
",
        );
        env.work("t-1/train", "n1", "model");
        env.work("t-1/train-seed2", "n1", "model");
        env.work("t-1/eval", "n1", "results");
        env.queue("t-1/eval-seed2", Vec::new());
        let attempt = env.place("t-1/eval-seed2", &["n1"]);
        let failure = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
        env.finish(attempt, failure, 0, Default::default());

        let command = reuse_command(&env.state, env.state.runs.values().next().expect("a run"));
        assert_eq!(command.as_deref(), Some("runyard run --from eval --reuse t-1"));
    }

    #[test]
    fn resume_command_repeats_the_parameters_and_limits_of_the_run() {
        let mut env = StateFixture::new();
        let file = "version: 3\nname: t\nparams: { lr: 0.1, note: x }\nstages: { a: { run: x } }\n";
        env.submit_with(file, |run| {
            run.params = [("lr", "0.1"), ("note", "a b")].map(|(a, b)| (a.into(), b.into())).into();
            run.policy.no_promote = Some("asked for".into());
            run.policy.is_partial = true;
        });

        assert_eq!(
            resume_command(env.state.runs.values().next().expect("a run")),
            "runyard run --resume-from t-1 -p 'note=a b' --only a --no-promote"
        );
    }
}
