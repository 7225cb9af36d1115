//! The variables that tell a stage about the deployments before it in its run.

use std::collections::BTreeMap;

use runyard_pipeline::{Deploy, Stage, deployment_variable, variable_suffix};
use runyard_state::State;
use runyard_state::entity::{Liveness, Node, Revision, Run, Task};
use runyard_types::{ProjectName, Protocol};

use crate::routes::{self, has_old_gateway};

/// Returns the gateway at which the project's stages call its deployments.
pub(crate) fn stage_gateway<'a>(state: &'a State, project: &ProjectName) -> Option<&'a Node> {
    routes::project_gateways(state, project).min_by_key(|node| {
        (node.liveness != Liveness::Ready, node.has_outdated_agent(), has_old_gateway(node))
    })
}

/// Returns `RUNYARD_DEPLOYMENT_<NAME>`, the URL, for each deploy stage upstream of the task.
pub(crate) fn address_variables(state: &State, run: &Run, task: &Task) -> Vec<(String, String)> {
    let Some(stage) = run.definition_of(task) else {
        return Vec::new();
    };

    let variable = |(_, deploy, _): (_, &Deploy, _)| {
        if deploy.protocol == Protocol::None {
            return None;
        }
        let url = stage_gateway(state, &run.project)?.gateway_url()?;

        let name = &deploy.name;
        let path = state.deployment_path(&run.project, name);
        Some((deployment_variable(name), format!("{url}/{path}")))
    };
    state.upstream_revisions(run, stage).into_iter().filter_map(variable).collect()
}

/// Returns `RUNYARD_REVISION_<NAME>` for each deploy stage upstream of `stage`. They are part of its
/// cache key, so that a smoke test is not restored from a run that tested another revision.
pub fn revision_variables(state: &State, run: &Run, stage: &Stage) -> BTreeMap<String, String> {
    let mut revisions = state.upstream_revisions(run, stage);
    revisions.sort_by_key(|(_, _, revision)| revision.number);
    let variable = |(_, deploy, revision): (_, &Deploy, &Revision)| {
        let suffix = variable_suffix(deploy.name.as_str());
        (format!("RUNYARD_REVISION_{suffix}"), revision.number.to_string())
    };
    revisions.into_iter().map(variable).collect()
}
