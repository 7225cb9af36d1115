//! Derives the run that makes a registered version again from the run that made it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline::expr::{Reference, Template};
use runyard_pipeline::{
    ModelAt, Pipeline, Source, Stage, StageRole, StartWith, TuneMethod, remove_overlap_checks,
    retain_stages,
};
use runyard_state::State;
use runyard_state::entity::{
    Ancestor, OriginalTrial, Reproduction, ResolvedSource, Resumption, Run, RunPolicy, Task,
    TaskState,
};
use runyard_types::{Name, StageName};

use crate::preparation::{remove_drift_checks, restore_recorded_results};
use crate::private_server::{client_task, server_task};
use crate::stage_spec::visible_params;
use crate::sweep::summarize_sweep;

/// Returns `run` reduced to the stages that led to `version`, the output of `task`. Images, git
/// commits, inputs, inherited checkpoints and trials are pinned to those that `run` used.
///
/// # Errors
/// Returns a message if the record does not say what the run used.
pub fn reproducing_run(
    state: &State,
    run: &Run,
    task: &Task,
    version: Ancestor,
) -> Result<Run, String> {
    let producer = task.stage.clone().ok_or_else(|| format!("{} has no stage", task.key))?;
    let mut pipeline = needed_stages(run, &producer);
    let mut reproduction = Reproduction {
        version,
        original_run: run.name.clone(),
        original_policy: RunPolicy { resumes: None, reuses: None, ..run.policy.clone() },
        git_commits: BTreeMap::new(),
        trials: BTreeMap::new(),
    };

    let trial_counts = best_trial_counts(&pipeline);
    let scored_sweeps = sweeps_with_used_score(&pipeline);
    for stage in pipeline.stages.iter_mut().filter(|stage| stage.role() != StageRole::BuiltIn) {
        if run.policy.reused_stage(&stage.name).is_some() {
            continue;
        }

        let tasks = match (stage.name == producer, trial_counts.get(&stage.name)) {
            (true, _) => vec![task],
            (false, Some(count)) => best_trials(state, run, &stage.name, *count),
            (false, None) => state
                .stage_tasks(&run.project, &run.name, &stage.name)
                .map(|task| &**task)
                .collect(),
        };
        let Some(first_task) = tasks.first() else { continue };

        let commits = first_task.git_commits().map(|(key, commit)| (key.clone(), commit.clone()));
        reproduction.git_commits.extend(commits);
        stage.image = client_task(stage, first_task).image().cloned().or(stage.image.take());
        if let Some(server) = &mut stage.server {
            server.stage.image = server_task(first_task).image().cloned();
        }
        stage.outputs.values_mut().for_each(|output| output.register = None);
        pin_model_versions(state, run, stage, first_task)?;
        if let Some(trials) = repeat_trials(stage, &tasks, &scored_sweeps) {
            reproduction.trials.insert(stage.name.clone(), trials);
        }
    }

    remove_drift_checks(&mut pipeline);
    restore_recorded_results(&mut pipeline, |stage| {
        let task = state.result_task(run, stage)?;
        (task.state == TaskState::Succeeded).then(|| &*task.result)
    });

    let mut rerun = run.clone();
    let sources = || {
        let inputs = pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
        inputs.map(|input| &input.source)
    };
    rerun.files.retain(|path, _| {
        sources().any(|source| matches!(source, Source::File(file) if file == path))
    });
    rerun.pinned.retain(|pinned, _| sources().any(|source| source.to_string() == *pinned));
    rerun.param_readers = param_receivers(run, &pipeline);
    rerun.params.retain(|name, _| rerun.param_readers.contains_key(name.as_str()));
    rerun.policy = RunPolicy {
        no_promote: Some(format!("the run reproduces {}", reproduction.version)),
        reproduces: Some(Box::new(reproduction)),
        reuses: run.policy.reuses.clone(),
        resumes: used_checkpoints(state, run, &pipeline).map(Arc::new),
        ..RunPolicy::default()
    };
    rerun.pipeline = Arc::new(pipeline);
    Ok(rerun)
}

/// Returns a pipeline of `producer` and its `lenders`, the stages whose results it used. Their
/// `if:` conditions held in `run`, so they are dropped.
fn needed_stages(run: &Run, producer: &StageName) -> Pipeline {
    let mut pipeline =
        Pipeline { concurrency: None, notify: Vec::new(), ..(*run.pipeline).clone() };
    pipeline.stages.iter_mut().for_each(|stage| stage.condition = None);
    // The test data is no part of the version, and may be gone.
    remove_overlap_checks(&mut pipeline);

    let mut needed = BTreeSet::from([producer.clone()]);
    let succeeded =
        |name: &StageName| run.stages.get(name).is_some_and(|progress| progress.is_success());
    needed.extend(pipeline.lenders(&needed).into_iter().filter(succeeded));
    needed.extend(pipeline.preparations_of(&needed));
    retain_stages(&mut pipeline, &needed);
    pipeline
}

/// Returns the inherited checkpoints from which the tasks of the stages in `reduced` started in `run`.
fn used_checkpoints(state: &State, run: &Run, reduced: &Pipeline) -> Option<Resumption> {
    let mut points: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stage in &reduced.stages {
        let tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
        for point in tasks.filter_map(|task| run.inherited_checkpoint(task)) {
            points.entry(stage.name.clone()).or_default().push(point.clone());
        }
    }

    let earlier = run.policy.resumes.as_ref()?.run.clone();
    (!points.is_empty()).then_some(Resumption { run: earlier, points })
}

/// Returns for each parameter the stages of `reduced` that received it in `run`. `reduced` cannot tell,
/// because it lacks the conditions and the other stages that mentioned a parameter.
fn param_receivers(run: &Run, reduced: &Pipeline) -> BTreeMap<Name, BTreeSet<StageName>> {
    let mut receivers: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let stages = reduced.stages.iter().filter_map(|stage| run.pipeline.stage(stage.name.as_str()));
    for stage in stages.flat_map(Stage::definitions) {
        for name in visible_params(run, stage).into_keys() {
            receivers.entry(name).or_default().insert(stage.name.clone());
        }
    }
    receivers
}

/// Returns the sweeps whose `best.value` a variable of the pipeline reads.
fn sweeps_with_used_score(pipeline: &Pipeline) -> BTreeSet<String> {
    let mut sweeps = BTreeSet::new();
    let texts = pipeline.definitions().flat_map(|stage| stage.env.values());
    for template in texts.filter_map(|text| Template::parse(text).ok()) {
        for (reference, _) in template.references() {
            if let Reference::BestValue { stage } = reference {
                sweeps.insert(stage.clone());
            }
        }
    }
    sweeps
}

/// Returns for each sweep how many of its best trials the pipeline uses.
pub(crate) fn best_trial_counts(pipeline: &Pipeline) -> BTreeMap<StageName, u32> {
    let mut counts: BTreeMap<_, _> =
        pipeline.sweeps().map(|stage| (stage.name.clone(), 1)).collect();
    for input in pipeline.stages.iter().flat_map(|stage| stage.inputs.values()) {
        if let Source::TopTrials { stage, count, .. } = &input.source {
            counts.entry(stage.clone()).and_modify(|highest| *highest = (*highest).max(*count));
        }
    }
    counts
}

pub(crate) fn best_trials<'a>(
    state: &'a State,
    run: &'a Run,
    stage: &StageName,
    count: u32,
) -> Vec<&'a Task> {
    let Some(summary) = summarize_sweep(state, run, stage, state.clock.wall) else {
        return Vec::new();
    };
    let complete = summary.ranked().into_iter().filter(|trial| trial.score().is_some());
    complete.zip(0..count).map(|(trial, _)| trial.task).collect()
}

/// Makes a sweep run only the points of `trials`, and its confirmation runs if it is in `scored_sweeps`,
/// because its `best.value` is their mean. Returns `None` for any other stage.
fn repeat_trials(
    stage: &mut Stage,
    trials: &[&Task],
    scored_sweeps: &BTreeSet<String>,
) -> Option<Vec<OriginalTrial>> {
    let tune = stage.tune.as_mut()?;
    tune.start_with = trials.iter().map(|task| StartWith::Point(task.search_point())).collect();
    tune.trials = u32::try_from(trials.len()).ok()?;
    tune.method = TuneMethod::Random;
    if !scored_sweeps.contains(stage.name.as_str()) {
        tune.confirm = 0;
    }
    tune.early_stop = None;
    tune.gpu_time_budget = None;

    let original =
        |task: &&Task| Some(OriginalTrial { number: task.key.index?, seed: task.trial()?.seed });
    trials.iter().map(original).collect()
}

/// Replaces the aliases in a stage's `model://` inputs by the versions that `task` read.
fn pin_model_versions(
    state: &State,
    run: &Run,
    stage: &mut Stage,
    task: &Task,
) -> Result<(), String> {
    for (name, input) in &mut stage.inputs {
        let pinned = run.pin_for(&stage.name, &input.source).map(|pin| pin.number);
        let no_version = input.is_optional_model().then_some(0);
        let Source::Model(reference) = &mut input.source else { continue };
        let by_content = || {
            let resolved_input = task.inputs.iter().find(|input| input.name == name.as_str())?;
            let mut versions = state.model(&run.project, &reference.name)?.versions.iter().rev();
            Some(
                versions
                    .find(|version| resolved_input.source == ResolvedSource::Tree(version.root))?
                    .number,
            )
        };

        let number = pinned.or_else(by_content).or(no_version).ok_or_else(|| {
            format!("{} does not record which version of {reference} it read", task.key)
        })?;
        reference.at = ModelAt::Version(number);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{ResolvedInput, TaskResult};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{Digest, ImageRef, Outcome, ProjectName};

    use super::*;

    /// A stored run that resolved the alias for each task, so that only the task records the version.
    const PIPELINE: &str = "version: 1
name: digits
params: { rate: 0.1, suite: all }
stages:
  lint: { run: 'true' }
  prepare: { run: 'true', outputs: { rows: out } }
  train:
    needs: [lint]
    if: git.branch == ''
    run: echo $RUNYARD_PARAM_RATE
    image: python:3
    inputs: { rows: prepare.rows, base: 'model://digits@champion' }
    outputs: { model: out }
  report: { run: echo $RUNYARD_PARAM_SUITE, inputs: { model: train.model } }
";

    #[test]
    fn only_the_needed_stages_run_with_the_recorded_image_commit_and_base_model() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.model();
        env.submit(PIPELINE);
        env.work("digits-1/lint", "n1", "none");
        env.work("digits-1/prepare", "n1", "rows");
        let tag = ImageRef::parse("python:3").expect("an image");
        let image = tag.at(Digest::of(b"image"));
        let git = ResolvedInput::git("https://example.com/lib@main".into(), "abc".into());
        let source = ResolvedSource::Tree(Digest::of(b"model"));
        let base = ResolvedInput { name: "base".into(), source, ..git.clone() };
        env.queue("digits-1/train", vec![base, git, ResolvedInput::image(image.clone(), &tag)]);
        let attempt = env.place("digits-1/train", &["n1"]);
        env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());

        let name = "digits-1".parse().expect("a name");
        let mut run =
            Run::clone(env.state.run(&ProjectName::default_project(), &name).expect("a run"));
        run.params = [("rate", "0.1"), ("suite", "all")].map(|(a, b)| (a.into(), b.into())).into();
        let version = Ancestor::Model { name: "digits".parse().expect("a name"), version: 2 };
        let producer = &env.state.tasks[&task("digits-1/train")];
        let again = reproducing_run(&env.state, &run, producer, version).expect("it is recorded");

        let [prepare, train] = again.pipeline.stages.as_slice() else { panic!("{again:?}") };
        assert_eq!(
            (train.needs.as_slice(), &train.condition),
            (&[prepare.name.clone()][..], &None)
        );
        assert_eq!(train.image, Some(image));
        let sources: Vec<_> = train.inputs.values().map(|input| input.source.to_string()).collect();
        assert_eq!(sources, ["model://digits@1", "prepare.rows"]);
        assert_eq!(Vec::from_iter(again.params.keys()), ["rate"], "train never got `suite`");
        assert!(again.policy.no_promote.is_some());
        let commit = crate::git_requirements::commit_in_run(
            &StateFixture::new().state,
            &again,
            "https://example.com/lib@main",
        )
        .cloned();
        assert_eq!(commit.as_deref(), Some("abc"));
    }

    #[test]
    fn each_stage_gets_the_parameters_that_it_had() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3
name: digits
params: { fast: true, seed: 1 }
stages:
  prepare: { run: 'true', outputs: { rows: out } }
  train: { if: params.fast, run: 'true', inputs: { rows: prepare.rows }, outputs: { model: out } }
",
        );
        env.work("digits-1/prepare", "n1", "rows");
        env.work("digits-1/train", "n1", "model");
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        run.params = [("fast", "true"), ("seed", "1")].map(|(a, b)| (a.into(), b.into())).into();
        let version = Ancestor::Model { name: "digits".parse().expect("a name"), version: 1 };
        let producer = &env.state.tasks[&task("digits-1/train")];
        let again = reproducing_run(&env.state, &run, producer, version).expect("it is recorded");

        let received = ["prepare", "train"].map(|name| {
            let stage = again.pipeline.stage(name).expect("a stage");
            Vec::from_iter(visible_params(&again, stage).keys().map(Name::as_str)).join(" ")
        });
        assert_eq!(received, ["seed", "fast seed"]);
    }

    #[test]
    fn score_that_only_a_server_reads_is_used() {
        let file = "version: 3
name: p
stages:
  search:
    run: x $RUNYARD_PARAM_N
    tune: { method: grid, metric: { name: s, goal: max }, parameters: { n: { values: [1, 2] } } }
  work: { run: x, server: { run: serve, env: { BAR: '${{ search.best.value }}' } } }
";
        let pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
        assert_eq!(Vec::from_iter(sweeps_with_used_score(&pipeline)), ["search"]);
    }
}
