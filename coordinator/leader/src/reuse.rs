//! Chooses the results of an earlier run on which a run with `--reuse` executes new code.
//!
//! A reused stage stays in the pipeline without its inputs, and gets copies of the earlier tasks.

mod record;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline::{ApproverRole, Pipeline, Source, StageKind, StageRole, retain_stages};
use runyard_state::State;
use runyard_state::entity::{RetainedData, Reuse, ReusedStage, Run};
use runyard_types::StageName;
use tonic::Status;

pub use self::record::required_trees;
use crate::release::CodeSnapshots;
use crate::resume::{HasTree, check_origin};
use crate::stage_spec::visible_params;

/// Reduces `pipeline` to `selected` and the stages to reuse, and returns the latter with warnings.
///
/// # Errors
/// Returns the cause and the remedy if no run's results fit this selection.
pub fn select_for_reuse(
    pipeline: &mut Pipeline,
    selected: &BTreeSet<StageName>,
) -> Result<(BTreeSet<StageName>, Vec<String>), String> {
    let reused = stages_to_reuse(pipeline, selected)?;
    let checked =
        pipeline.stages.iter().filter(|it| !it.overlap.is_empty() && it.sibling.is_none());
    let warnings = Vec::from_iter(checked.map(|stage| {
        format!("the `overlap:` of stage {} does not check the data of reused stages", stage.name)
    }));
    retain_stages(pipeline, &(selected | &reused));

    // A reused stage never starts, so the stages after it wait for its approval and its needs.
    let mut passed_on: BTreeMap<StageName, (Option<ApproverRole>, Vec<StageName>)> =
        BTreeMap::new();
    for stage in &mut pipeline.stages {
        let mut needs = BTreeSet::from_iter(stage.needs.clone());
        for (approval, earlier_needs) in stage.needs.iter().filter_map(|it| passed_on.get(it)) {
            stage.approval = stage.approval.max(*approval);
            needs.extend(earlier_needs.iter().cloned());
        }
        stage.needs = Vec::from_iter(needs);
        if !reused.contains(&stage.name) {
            continue;
        }

        passed_on.insert(stage.name.clone(), (stage.approval.take(), stage.needs.clone()));
        // The command and the variables stay, because they decide which parameters other stages get.
        (stage.needs, stage.inputs, stage.evaluates, stage.overlap) = Default::default();
        (stage.resources, stage.image, stage.python, stage.checkpoint) = Default::default();
        stage.secrets.clear();
        (stage.nodes, stage.commit_image, stage.server) = (1, None, None);
    }
    Ok((reused, warnings))
}

fn stages_to_reuse(
    pipeline: &Pipeline,
    selected: &BTreeSet<StageName>,
) -> Result<BTreeSet<StageName>, String> {
    let reused = pipeline.direct_upstream(selected);
    if reused.is_empty() {
        return Err("the selected stages use no result of another stage; name the first stage to \
                    run again with `--from STAGE`, and declare what it reads under `inputs:`"
            .to_owned());
    }

    if let Some(name) = pipeline.lenders(&reused).intersection(selected).next() {
        return Err(format!(
            "a stage that would be reused reads the results of {name}, which runs again; use `--from \
             {name}`, or leave {name} out"
        ));
    }
    for stage in &pipeline.stages {
        let name = &stage.name;
        // The champion would be evaluated by other code than the candidate.
        if let StageKind::Gate(gate) = &stage.kind
            && selected.contains(name)
            && let Some(evaluation) = gate.evaluations().find(|it| reused.contains(*it))
        {
            return Err(format!(
                "stage {name} judges only evaluations of its own run; add `--from {evaluation}`"
            ));
        }
    }
    Ok(reused)
}

/// Returns whether the `selected` stages of `pipeline` could run on the results of `earlier`, as far as
/// the state can tell.
pub fn can_reuse(
    state: &State,
    earlier: &Run,
    pipeline: &Pipeline,
    selected: &BTreeSet<StageName>,
) -> bool {
    !state.is_past_retention(earlier, RetainedData::Outputs)
        && stages_to_reuse(pipeline, selected).is_ok_and(|stages| {
            stages.iter().all(|name| check_stage(earlier, pipeline, name).is_ok())
        })
}

/// Checks that stage `name` of `earlier` has what `pipeline` reads of it.
fn check_stage(earlier: &Run, pipeline: &Pipeline, name: &StageName) -> Result<(), String> {
    // Loading a model can execute code, which would get the new run's secrets and rights.
    if earlier.policy.is_fork() {
        return Err("it ran code from a fork, whose results no other run gets".to_owned());
    }
    let before = earlier.pipeline.stage(name.as_str());
    let before = before.filter(|stage| stage.run.is_some() && stage.role() != StageRole::Shell);
    let before = before.ok_or_else(|| format!("it did not run a stage {name}"))?;
    if !earlier.stages.get(name).is_some_and(|progress| progress.is_success()) {
        return Err(format!(
            "its stage {name} has not succeeded; `runyard artifacts get {}/{name} --partial` downloads \
             any files that it left, for a `file:` input",
            earlier.name
        ));
    }
    if pipeline.stage(name.as_str()).is_some_and(|now| {
        (now.tune.is_some(), now.matrix.is_some(), now.seed)
            != (before.tune.is_some(), before.matrix.is_some(), before.seed)
    }) {
        return Err(format!("stage {name} has since gained or lost a matrix, a sweep or a seed"));
    }

    let inputs = pipeline.stages.iter().flat_map(|stage| stage.required_inputs());
    let sources = inputs.map(|input| &input.source).filter(|it| it.stage() == Some(name));
    for source in sources {
        if let Source::Output { output, .. }
        | Source::BestTrial { output, .. }
        | Source::TopTrials { output: Some(output), .. } = source
            && !before.outputs.contains_key(output)
        {
            let kept = Vec::from_iter(before.outputs.keys().map(|it| it.as_str())).join(", ");
            return Err(format!("its stage {name} kept no output `{output}`, only [{kept}]"));
        }
    }
    Ok(())
}

/// Makes the run `new`, which is not submitted yet, take `stages` from `earlier`, and returns warnings.
/// `state` must include `earlier`.
///
/// # Errors
/// Fails with a remedy if a result is missing, no longer stored, or not trusted.
pub fn plan_reuse(
    snapshots: &dyn CodeSnapshots,
    (state, earlier): (&State, &Run),
    new: &mut Run,
    stages: &BTreeSet<StageName>,
    has_tree: HasTree<'_>,
) -> Result<Vec<String>, Status> {
    let mut reuse = Reuse { run: earlier.name.clone(), stages: BTreeMap::new() };
    let mut warnings = BTreeSet::new();
    for name in stages {
        let refusal = |reason: String| {
            Status::failed_precondition(format!(
                "cannot reuse {}: {reason}; to run that stage again, use `--from {name}`",
                earlier.name
            ))
        };
        let gone = || refusal(format!("the outputs, code or data of {name} are no longer stored"));

        check_stage(earlier, &new.pipeline, name).map_err(refusal)?;
        let reused = record::of_stage(snapshots, state, earlier, &new.pipeline, name);
        let reused = reused.ok_or_else(gone)?;
        for root in required_trees(state, &earlier.project, &reused) {
            if !has_tree(root)? {
                return Err(gone());
            }
        }
        for reader in new.pipeline.stages.iter().filter(|stage| stage.needs.contains(name)) {
            if reader.inputs.values().any(|input| input.source.stage() == Some(name)) {
                let origin = (&reused.run, &reused.policy);
                warnings
                    .extend(check_origin(state, origin, "output", new, reader).map_err(refusal)?);
            }
        }
        if new.pipeline.stage(name.as_str()).is_some_and(|stage| stage.sibling.is_none()) {
            warnings.extend(changed_params_warning(name, &reused, &new.params));
        }
        reuse.stages.insert(name.clone(), reused);
    }

    warnings.extend(adopt_definitions(earlier, new, &reuse));
    new.policy.reuses = Some(Arc::new(reuse));
    Ok(Vec::from_iter(warnings))
}

/// Makes `new` describe the reused stages as they ran, and warns of the edits that have no effect.
fn adopt_definitions(earlier: &Run, new: &mut Run, reuse: &Reuse) -> Vec<String> {
    let executed = new.pipeline.stages.iter().filter(|it| !reuse.stages.contains_key(&it.name));
    let in_use = BTreeMap::from_iter(executed.flat_map(|stage| visible_params(new, stage)));
    for (name, value) in reuse.stages.values().flat_map(|reused| &reused.params) {
        if !in_use.contains_key(name.as_str()) {
            new.params.entry(name.clone()).and_modify(|own| own.clone_from(value));
        }
    }

    let mut warnings = Vec::new();
    let stages = Arc::make_mut(&mut new.pipeline).stages.iter_mut();
    for stage in stages.filter(|stage| reuse.stages.contains_key(&stage.name)) {
        let Some(before) = earlier.pipeline.stage(stage.name.as_str()) else { continue };
        let registered = &reuse.stages[&stage.name].registered;
        for (name, output) in &stage.outputs {
            let label = format!("{}.{name}", stage.name);
            let target = registered.get(&label).map(|it| &it.target);
            if before.outputs.get(name).is_none_or(|it| it.path != output.path) {
                warnings.push(format!("{} did not keep {} as {label}", earlier.name, output.path));
            } else if output.register.is_some() && output.register.as_ref() != target {
                warnings.push(format!("{label} is reused, so `register:` makes no version of it"));
            }
        }
        if stage.matrix != before.matrix {
            warnings.push(format!("stage {} keeps the matrix of {}", stage.name, earlier.name));
        }

        (stage.matrix, stage.tune) = (before.matrix.clone(), before.tune.clone());
        stage.tune.iter_mut().for_each(|tune| tune.start_with.clear());
        stage.outputs.clone_from(&before.outputs);
        stage.outputs.values_mut().for_each(|output| output.register = None);
    }
    warnings
}

/// Returns a warning if the reused `stage` had other values for some of `params`.
pub(crate) fn changed_params_warning(
    stage: &StageName,
    reused: &ReusedStage,
    params: &BTreeMap<String, String>,
) -> Option<String> {
    let changes = Vec::from_iter(reused.params.iter().filter_map(|(name, before)| {
        let now = params.get(name).filter(|now| *now != before)?;
        Some(format!("{name}={before}, not {now}"))
    }));
    (!changes.is_empty())
        .then(|| format!("the reused {}/{stage} ran with {}", reused.run, changes.join("; ")))
}
