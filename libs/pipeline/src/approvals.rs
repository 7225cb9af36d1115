//! Keeps approvals in force when a run omits stages, and finds those that a change weakens.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::StageName;

use crate::model::{ApproverRole, Pipeline, Stage, StageKind};

/// Removes the stages outside `retained`, and the dependencies on them. A stage that loses a
/// dependency takes over the approval and the gates that it would have waited for through that dependency.
pub fn retain_stages(pipeline: &mut Pipeline, retained: &BTreeSet<StageName>) {
    let required_roles = required_approvals(pipeline);
    let is_gate = |stage: &&Stage| matches!(stage.kind, StageKind::Gate(_));
    let gates = pipeline.stages.iter().filter(is_gate).map(|stage| stage.name.clone());
    // Each retained gate passes on itself, and each removed stage the retained gates that it needs.
    let mut passed_on: BTreeMap<StageName, BTreeSet<StageName>> =
        gates.map(|name| (name.clone(), BTreeSet::from([name]))).collect();
    for stage in &mut pipeline.stages {
        let gates = stage.needs.iter().filter_map(|need| passed_on.get(need)).flatten();
        let mut needs: BTreeSet<_> = gates.cloned().collect();
        if retained.contains(&stage.name) {
            needs.extend(stage.needs.iter().cloned());
            stage.needs = needs.into_iter().collect();
        } else {
            passed_on.insert(stage.name.clone(), needs);
        }
    }
    pipeline.stages.retain(|stage| retained.contains(&stage.name));

    for stage in &mut pipeline.stages {
        let dropped_needs = stage.needs.iter().filter(|need| !retained.contains(*need));
        stage.approval = dropped_needs
            .filter_map(|need| required_roles.get(need).copied())
            .max()
            .max(stage.approval);
        stage.needs.retain(|need| retained.contains(need));
    }
}

/// Returns the stages for which a required approval was removed or lowered since `base`: the
/// stage's own, that of a rollout step, or one upstream that the stage no longer waits for.
/// Stages that are only downstream of a returned stage are left out.
pub(crate) fn weakened_approvals(pipeline: &Pipeline, base: &Pipeline) -> BTreeSet<StageName> {
    let new_roles = required_approvals(pipeline);
    let old_roles = required_approvals(base);

    let weakened = base.stages.iter().filter(|old| match pipeline.stage(old.name.as_str()) {
        None => old.approval.or(rollout_approval(old)).is_some(),
        Some(new) => {
            let is_rerouted =
                new.needs != old.needs && new_roles.get(&new.name) < old_roles.get(&old.name);
            // A condition such as `always()` runs the stage after a rejection upstream.
            let may_ignore_rejection = new.condition != old.condition
                && new.condition.is_some()
                && new.approval.as_ref() < old_roles.get(&old.name);

            new.approval < old.approval
                || rollout_approval(new) < rollout_approval(old)
                || is_rerouted
                || may_ignore_rejection
        }
    });
    weakened.map(|stage| stage.name.clone()).collect()
}

/// Returns for each stage the highest role that must approve it or a stage upstream, if any.
fn required_approvals(pipeline: &Pipeline) -> BTreeMap<StageName, ApproverRole> {
    let mut roles = BTreeMap::new();
    // Stages are in topological order.
    for stage in &pipeline.stages {
        let upstream_role = stage.needs.iter().filter_map(|need| roles.get(need).copied()).max();
        if let Some(role) = stage.approval.max(upstream_role) {
            roles.insert(stage.name.clone(), role);
        }
    }
    roles
}

/// Returns the highest role that must approve a step of the stage's rollout, if any.
fn rollout_approval(stage: &Stage) -> Option<ApproverRole> {
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    deploy.options.steps.iter().filter_map(|step| step.approval).max()
}
