//! Derives the run that repeats an earlier one with other parameters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline::{ModelAt, Pipeline, Source, lost_false_values};
use runyard_state::entity::{Approval, ManualStart, Run, RunPolicy, TriggerEvent};
use runyard_types::FrozenText;
use runyard_types::Name;

use crate::reuse::changed_params_warning;

/// Returns `run` as its repeat starts: with `changed_params`, and without the right to promote. Its
/// code may be older than the newest release, and nothing says that a person wants it back.
///
/// # Errors
/// Returns the cause and the remedy if the run cannot be repeated, or a parameter is invalid.
pub fn repeating_run(run: &Run, changed_params: &BTreeMap<String, String>) -> Result<Run, String> {
    check_repeatable(run)?;

    // A partial run lacks the parameters of the stages that it left out.
    let mut pipeline = Pipeline { notify: Vec::new(), ..Pipeline::clone(&run.pipeline) };
    pipeline.params.retain(|name, _| run.params.contains_key(name.as_str()));
    let params = resolve_params(run, &pipeline, changed_params)?;

    // The trigger stays, because a fork's and a branch's limits follow from it.
    let mut trigger = run.policy.trigger.clone();
    if let Some(TriggerEvent::PullRequest(pull)) = trigger.as_mut().map(|it| &mut it.event) {
        pull.rerun = None;
    }

    // The stages that the earlier run left out are missing here too.
    let earlier_warnings = run.policy.manual.iter().flat_map(|manual| &manual.warnings);
    let mut manual = ManualStart {
        repeats: Some(run.name.clone()),
        has_release_code: run.policy.has_release_code(),
        warnings: earlier_warnings
            .filter(|it| FrozenText::PublishingLeftOut.is_in(it))
            .cloned()
            .collect(),
    };
    for (stage, reused) in run.policy.reuses.iter().flat_map(|reuse| &reuse.stages) {
        manual.warnings.extend(changed_params_warning(stage, reused, &params));
    }
    let policy = RunPolicy {
        trigger,
        manual: Some(Box::new(manual)),
        no_promote: Some(format!("the run repeats {}", run.name)),
        data_firing: run.policy.data_firing.clone(),
        reuses: run.policy.reuses.clone(),
        is_partial: run.policy.is_partial,
        omitted_promotions: run.policy.omitted_promotions.clone(),
        ..RunPolicy::default()
    };

    Ok(Run { pipeline: Arc::new(pipeline), params, policy, ..run.clone() })
}

/// Warns of the aliases that the earlier run did not pin, such as the one that its own gate moved.
pub fn unpinned_alias_warnings(repeat: &Run) -> Vec<String> {
    let inputs = repeat.pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
    let aliases = inputs.map(|input| &input.source).filter(
        |source| matches!(source, Source::Model(model) if matches!(model.at, ModelAt::Alias(_))),
    );

    let aliases = BTreeSet::from_iter(aliases.map(ToString::to_string));
    let unpinned = aliases.into_iter().filter(|alias| !repeat.pinned.contains_key(alias));
    unpinned
        .map(|alias| format!("{alias} is today's version, which may differ from {}'s", repeat.name))
        .collect()
}

fn check_repeatable(run: &Run) -> Result<(), String> {
    let policy = &run.policy;
    if policy.shell.is_some() {
        Err("it hosted a shell; open a new one with `runyard shell`".to_owned())
    } else if let Some(reproduction) = &policy.reproduces {
        Err(format!("it reproduces a version; repeat {} instead", reproduction.original_run))
    } else if policy.pull_request().is_some_and(|pull| pull.approval == Approval::Pending) {
        Err("it has a fork's code, which no operator has approved".to_owned())
    } else {
        Ok(())
    }
}

fn resolve_params(
    run: &Run,
    pipeline: &Pipeline,
    changed_params: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut texts = run.params.clone();
    texts.extend(changed_params.clone());
    let overrides = texts.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let values = runyard_pipeline::resolve_params(pipeline, overrides)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?;
    let params: BTreeMap<String, String> =
        values.into_iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();

    for stage in &pipeline.stages {
        let was_false = |name: &Name| run.params.get(name.as_str()).is_some_and(|it| it == "false");
        let is_false = |name: &Name| params.get(name.as_str()).is_some_and(|it| it == "false");
        let known = lost_false_values(pipeline, stage, was_false);
        let lost = lost_false_values(pipeline, stage, is_false);
        if let Some(lost) = lost.iter().find(|it| !known.contains(it)) {
            return Err(format!("{}; {}, and start a new run", lost.message, lost.help));
        }
    }

    // The stored pipeline has the values of these parameters built in.
    // `latest` or an alias may name another version by now.
    let asks_for_newest = |name: &Name| {
        run.pipeline.stages.iter().any(|stage| stage.chosen_by.versions.contains(name))
            && changed_params.get(name.as_str()).is_some_and(|text| text.parse::<u64>().is_err())
    };
    let is_changed = |name: &Name| params.get(name.as_str()) != run.params.get(name.as_str());
    match run
        .pipeline
        .choosing_params()
        .into_iter()
        .find(|it| is_changed(it) || asks_for_newest(it))
    {
        None => Ok(params),
        Some(name) => Err(format!(
            "parameter `{name}` chose a version, files, an image or resources when the run was submitted; start a \
             new run of the file with `-p {name}=VALUE`, from a checkout or with `--ref`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use runyard_pipeline::SecretName;
    use runyard_test_state::StateFixture;

    use super::*;
    use crate::run_policy::may_get_secret;

    const FILE: &str =
        "version: 3\nname: p\nparams: { rate: 0.1, depth: 2 }\nstages: { a: { run: train } }\n";

    fn submitted(env: &StateFixture) -> Run {
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        run.params = [("rate", "0.5"), ("depth", "3")].map(|(a, b)| (a.into(), b.into())).into();
        run
    }

    #[test]
    fn repeat_keeps_other_parameters_checks_changed_ones_and_never_promotes() {
        let mut env = StateFixture::new();
        env.submit(FILE);
        let run = submitted(&env);
        let change = |name: &str, value: &str| {
            repeating_run(&run, &BTreeMap::from([(name.to_owned(), value.to_owned())]))
        };

        let repeat = change("depth", "4").expect("a valid value");
        assert_eq!((&*repeat.params["rate"], &*repeat.params["depth"]), ("0.5", "4"));
        assert_eq!(repeat.policy.no_promote.as_deref(), Some("the run repeats p-1"));
        assert!(change("depth", "deep").is_err_and(|error| error.contains("depth")));
        assert!(change("width", "4").is_err_and(|error| error.contains("width")));
    }

    #[test]
    fn repeat_refuses_to_be_asked_for_the_latest_version() {
        let mut env = StateFixture::new();
        env.submit(FILE);
        let file = "version: 3\nname: p\nparams: { data: latest }\n\
                    stages: { a: { run: x, inputs: { rows: 'dataset://d@${{ params.data }}' } } }\n";
        let pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
        let params = BTreeMap::from([("data".to_owned(), "latest".to_owned())]);
        let run = Run { pipeline: Arc::new(pipeline), params: params.clone(), ..submitted(&env) };

        assert!(repeating_run(&run, &BTreeMap::new()).is_ok());
        assert!(repeating_run(&run, &params).is_err_and(|error| error.contains("chose a version")));
    }

    #[test]
    fn alias_that_the_earlier_gate_moved_gets_a_warning() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 3
name: p
stages:
  train: { run: x, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, results: rows.csv }
  gate:
    gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@champion } }
  score: { run: x, needs: gate, inputs: { model: 'model://m@champion' }, outputs: { out: out } }
",
        );

        let warnings = unpinned_alias_warnings(&submitted(&env));
        assert!(matches!(&warnings[..], [it] if it.starts_with("model://m@champion is today's")));
    }

    #[test]
    fn repeats_of_a_fork_stay_forks_and_need_its_approval() {
        let mut env = StateFixture::new();
        env.submit(FILE);
        env.mark_as_fork("p-1");
        let with_approval = |approval| {
            let mut run = submitted(&env);
            if let Some(TriggerEvent::PullRequest(pull)) =
                run.policy.trigger.as_mut().map(|trigger| &mut trigger.event)
            {
                pull.approval = approval;
            }
            repeating_run(&run, &BTreeMap::new())
        };
        assert!(with_approval(Approval::Pending).is_err_and(|error| error.contains("approved")));

        let first = with_approval(Approval::Given("ada".to_owned())).expect("it is approved");
        let second = repeating_run(&first, &BTreeMap::new()).expect("it is approved");
        let secret = SecretName::new("KEY").expect("a name");
        assert!(second.policy.is_fork() && second.policy.automatic_trigger().is_none());
        assert!(!may_get_secret(&env.state, &second.project, &second.policy, &secret));
    }
}
