//! Combines the evaluation with which a baseline was released with the test of today's run.

mod same_test;
mod server;

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{Preparation, PreparationStep, Source, Stage, StageKind, TestDefinition};
use runyard_state::entity::{
    Ancestor, ReleasedStage, ResolvedInput, ResolvedSource, Run, StageProgress, Task, TaskState,
};
use runyard_types::{TaskKey, encode};

use crate::captured_inputs::check_fork_inputs;
use crate::expressions::TaskEnv;
use crate::preparation::{commit_variables, has_same_credentials};
use crate::private_server::own_variables;
use crate::release::RunInState;
use crate::run_policy::{check_secret_not_reserved, may_get_secret};
use crate::stage_spec;
use crate::stored_pipelines;

/// Maximum size of an encoded [`ReleasedStage`]: half that of a log entry.
const ENCODED_BYTES_MAX: usize = 512 << 10;

/// Returns the evaluation whose results `gate` has judged.
pub fn judged_stage<'a>(run: &'a Run, gate: &TaskKey) -> Option<&'a Stage> {
    let StageKind::Gate(gate) = &run.stage_of(gate)?.kind else { return None };
    run.pipeline.stage(gate.results.as_str())
}

/// Returns the evaluation that `gate` judged in the `released` run, with the inputs and parameters
/// that the `test:` of today's `evaluation` names. The caller replaces the test's files in its code.
/// If `evaluation` has a deploy stage's server, returns it with the server of `released` instead, which may be
/// another run than that of `gate`.
///
/// # Errors
/// Returns why today's run cannot repeat that evaluation.
pub fn released_stage(
    (today, evaluation): (RunInState<'_>, &Stage),
    (released, gate): (RunInState<'_>, &TaskKey),
) -> Result<ReleasedStage, String> {
    let judged =
        judged_stage(released.run, gate).filter(|_| gate.run() == Some(&released.run.name));
    let mut combined = if evaluation.deployed_server().is_some() {
        server::with_released_server((today, evaluation), (released, judged), gate)?
    } else {
        let stage = judged.ok_or_else(|| format!("{gate} has no evaluation"))?;
        with_current_test((today, evaluation), (released, stage), gate)?
    };

    combined.pipeline_version =
        stored_pipelines::released_version(today.state, released.run, today.run)?;
    if encode(&combined).len() > ENCODED_BYTES_MAX {
        return Err(format!("its inputs and variables exceed {} KiB", ENCODED_BYTES_MAX >> 10));
    }
    Ok(combined)
}

fn with_current_test(
    (today, evaluation): (RunInState<'_>, &Stage),
    (released, stage): (RunInState<'_>, &Stage),
    gate: &TaskKey,
) -> Result<ReleasedStage, String> {
    let RunInState { state, run } = released;
    let test = same_test::shared_test((today.run, evaluation), (run, stage))?;
    let tasks = Vec::from_iter(state.stage_tasks(&run.project, &run.name, &stage.name));
    let first = first_result(released, stage)?;

    let mut own = stage.clone();
    own.inputs.retain(|name, _| !test.inputs.contains(name) && !stage.evaluates.contains(name));
    check_may_read(today, released, &own)?;
    let inputs = own_inputs(&own, first);
    let versions = remaining_versions(released, &own, &inputs)?;

    let run = &with_test_params(run, today.run, test);
    let mut env = BTreeMap::new();
    for task in &tasks {
        env.insert(
            task.matrix_label().to_owned(),
            own_variables(&TaskEnv { state, run, stage, task })?,
        );
    }
    let mut definition =
        Stage { name: evaluation.name.clone(), needs: evaluation.needs.clone(), ..stage.clone() };
    let test_inputs = evaluation.inputs.iter().filter(|(name, _)| test.inputs.contains(*name));
    definition.inputs.extend(test_inputs.map(|(name, input)| (name.clone(), input.clone())));
    definition.examples.clone_from(&evaluation.examples);
    // Today's `cache: false` may be about the test, such as a judge that changes.
    definition.cache &= evaluation.cache;

    Ok(ReleasedStage {
        gate: gate.clone(),
        definition,
        code_root: run.code_root,
        server_code_root: None,
        command: stage_spec::command(run, stage, first),
        params: stage_spec::task_params(run, stage, first),
        env,
        inputs,
        commit_variables: commit_variables(state, run, &own).into_iter().collect(),
        versions,
        pipeline_version: None,
    })
}

/// Returns the first task of `stage`, which must have succeeded.
fn first_result<'a>(
    RunInState { state, run }: RunInState<'a>,
    stage: &Stage,
) -> Result<&'a Task, String> {
    let first = state.stage_tasks(&run.project, &run.name, &stage.name).next().map(|task| &**task);
    let first = first.filter(|task| task.state == TaskState::Succeeded);
    first.ok_or_else(|| format!("{}/{} has no result", run.name, stage.name))
}

fn with_test_params(released: &Run, today: &Run, test: &TestDefinition) -> Run {
    let mut run = released.clone();
    let declared = &mut std::sync::Arc::make_mut(&mut run.pipeline).params;
    for name in &test.params {
        run.params.remove(name.as_str());
        run.params.extend(today.params.get(name.as_str()).map(|it| (name.to_string(), it.clone())));
        declared.extend(today.pipeline.params.get(name).map(|it| (name.clone(), it.clone())));
    }
    run
}

/// Returns what `task` got for the inputs of `own`, and its image and git requirements.
fn own_inputs(own: &Stage, task: &Task) -> Vec<ResolvedInput> {
    let inputs = task.inputs.iter().filter(|input| {
        own.inputs.contains_key(input.name.as_str())
            || matches!(input.source, ResolvedSource::Image(_) | ResolvedSource::Git { .. })
    });
    let mut inputs = Vec::from_iter(inputs.cloned());
    for input in &mut inputs {
        input.warning = None;
        // A mount has no earlier contents to return to. A dataset in place must still be as verified.
        let declared = own.inputs.get(input.name.as_str()).map(|declared| &declared.source);
        if let (Some(Source::Mount { .. }), ResolvedSource::Mount { fingerprint, .. }) =
            (declared, &mut input.source)
        {
            *fingerprint = None;
        }
    }
    inputs
}

/// Returns the versions among the inputs of `own`. Fails if any input may no longer be used.
fn remaining_versions(
    RunInState { state, run }: RunInState<'_>,
    own: &Stage,
    inputs: &[ResolvedInput],
) -> Result<Vec<Ancestor>, String> {
    for ResolvedInput { name, declared_source, source, .. } in inputs {
        if state.is_captured_source(&run.project, declared_source) {
            return Err(format!("its input `{name}` has captured rows, which no release keeps"));
        }
        if let ResolvedSource::Tree(root) = source
            && let Some(reason) = state.describe_erased_output(run, *root)
        {
            return Err(format!("its input `{name}` has {reason}"));
        }
    }

    let origins = own.inputs.keys().filter_map(|name| state.input_origin(run, own, name));
    let versions =
        origins.filter(|it| matches!(it, Ancestor::Dataset { .. } | Ancestor::Model { .. }));
    versions
        .map(|version| match state.removal_of(&run.project, &version) {
            Some(removal) => Err(format!("its input {version} was {removal}")),
            None => Ok(version),
        })
        .collect()
}

/// Checks that today's run could itself have run `own` and the stages that made its inputs, because
/// today's test files can read everything that the released evaluation gets.
fn check_may_read(
    today: RunInState<'_>,
    released: RunInState<'_>,
    own: &Stage,
) -> Result<(), String> {
    let RunInState { state, run } = today;
    let is_fork = run.policy.is_fork();
    let repositories =
        [run, released.run].map(|run| run.policy.trigger.as_ref().map(|it| &it.repository));
    if is_fork && repositories[0] != repositories[1] {
        return Err(format!("a fork's run may not read the code of {}", released.run.name));
    }
    let is_stored =
        |name: &&_| state.secrets.contains_key(&(run.project.clone(), Clone::clone(*name)));
    if let Some(name) =
        own.own_definitions().flat_map(|it| &it.secrets).find(|name| !is_stored(name))
    {
        return Err(format!("its secret {name} no longer exists"));
    }

    let stages = input_stages(released.run, own);
    for stage in stages.flat_map(|stage| released.run.executed_definitions(stage)).chain([own]) {
        if let Some(step) = &stage.preparation
            && !has_same_credentials(state, run, released.run, step)
            && !has_fetched(run, step)
        {
            return Err(format!("this run may not get the credentials for {}", step.input.source));
        }
        for name in stage.definitions().flat_map(|it| &it.secrets) {
            if !may_get_secret(state, &run.project, &run.policy, name)
                || check_secret_not_reserved(state, &run.project, name).is_err()
            {
                return Err(format!("this run may not get the secret {name}"));
            }
        }

        let is_outside = |source: &Source| {
            matches!(source, Source::Mount { .. })
                || released
                    .run
                    .pinned
                    .get(&source.to_string())
                    .is_some_and(|pin| pin.in_place.is_some())
        };
        // The run has no pins for a reused stage, but only data in place is verified.
        let reads_outside = stage.inputs.values().any(|input| is_outside(&input.source))
            || released.run.policy.reuses.is_some()
                && stage.preparation.as_ref().is_some_and(|it| it.step == PreparationStep::Verify);
        if is_fork && (reads_outside || check_fork_inputs(state, run, stage).is_err()) {
            return Err(format!(
                "a fork's run may not read the inputs of its stage {}",
                stage.name
            ));
        }
    }
    Ok(())
}

/// Returns whether `run` has read the remote source of `step` with its own rights.
fn has_fetched(run: &Run, step: &Preparation) -> bool {
    matches!(step.input.source, Source::Remote(_))
        && run.pipeline.stages.iter().any(|stage| {
            stage.preparation.as_ref().is_some_and(|own| own.serves(&step.input))
                && run.stages.get(&stage.name).is_some_and(StageProgress::is_success)
        })
}

/// Returns the stages of `run` that made or fetched the inputs of `own`.
fn input_stages<'a>(run: &'a Run, own: &'a Stage) -> impl Iterator<Item = &'a Stage> {
    let producers = own.inputs.values().filter_map(|input| input.source.stage());
    let mut names: BTreeSet<_> = producers.cloned().collect();
    names.extend(run.pipeline.lenders(&names));
    names.extend(run.pipeline.preparations_of(&names));

    run.pipeline.stages.iter().filter(move |stage| {
        names.contains(&stage.name)
            || stage.preparation.iter().any(|step| own.inputs.values().any(|it| step.serves(it)))
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Ciphertext;
    use runyard_state::{Command, SetSecret};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::ProjectName;

    use super::*;

    const PIPELINE: &str = "version: 3
name: m
stages:
  train: { run: x, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, test: { files: [score.py] }, results: rows.csv }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }
";

    /// Returns why `m-2` cannot repeat the evaluation of `m-1`, whose file had these edits.
    fn obstacle(edits: &[(&str, &str)], forks: &[&str]) -> Option<String> {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.ok(Command::SetSecret(SetSecret {
            project: ProjectName::default_project(),
            name: runyard_pipeline::SecretName::new("KEY").expect("a name"),
            ciphertext: Ciphertext(vec![1]),
            key_number: 0,
            principal: "ann".into(),
        }));
        env.submit(
            &edits.iter().fold(PIPELINE.to_owned(), |text, (old, new)| text.replace(old, new)),
        );
        env.work("m-1/train", "n1", "model");
        env.work("m-1/eval", "n1", "results");
        env.submit(PIPELINE);
        forks.iter().for_each(|run| env.mark_as_fork(run));

        let state = &env.state;
        let [released, today] = ["m-1", "m-2"].map(|name| {
            let run = state.run(&ProjectName::default_project(), &name.parse().expect("a name"));
            RunInState { state, run: run.expect("a run") }
        });
        let evaluation = today.run.pipeline.stage("eval").expect("a stage");
        released_stage((today, evaluation), (released, &task("m-1/gate"))).err()
    }

    #[test]
    fn fork_gets_only_what_it_could_have_read_itself() {
        // Marking both runs gives them the same repository.
        let same_repository = ["m-1", "m-2"];
        let mount = ("eval: {", "eval: { inputs: { base: 'mount:/models' },");
        let tokenizer = ("eval: {", "eval: { inputs: { tokenizer: train.model },");
        let secret = ("stages:\n  train: {", "secrets: [KEY]\nstages:\n  train: { secrets: [KEY],");
        for (edits, forks, expected) in [
            (&[][..], &["m-2"][..], Some("a fork's run may not read the code of m-1")),
            (&[mount], &[], None),
            (
                &[mount],
                &same_repository,
                Some("a fork's run may not read the inputs of its stage eval"),
            ),
            (&[secret], &same_repository, None),
            (&[secret, tokenizer], &same_repository, Some("this run may not get the secret KEY")),
        ] {
            assert_eq!(obstacle(edits, forks).as_deref(), expected, "{edits:?}");
        }
    }
}
