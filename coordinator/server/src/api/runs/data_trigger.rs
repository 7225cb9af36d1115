//! Decides what a user's submission does to its pipeline's data trigger.

use runyard_pipeline::Pipeline;
use runyard_proto::ADHOC_FILE_NAME;
use runyard_proto::v1::SubmitRequest;
use runyard_requests::auth::authentication::Principal;
use runyard_state::entity::{Role, SsoAccount, SubmittedFile, TriggerDeclaration, TriggerOwner};
use runyard_state::{DataTriggerChange, State};
use runyard_types::{PipelineName, ProjectName};

/// Returns the change that the pipeline file asks for. A partial run, one with `--no-promote`, a shell
/// and an ad hoc command change nothing.
pub(super) fn requested_change(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    request: &SubmitRequest,
    file_name: &str,
) -> Option<DataTriggerChange> {
    // These only share the pipeline's name, and are no new version of its file.
    if request.shell.is_some() || file_name == ADHOC_FILE_NAME {
        return None;
    }
    // A trigger repeats the parameters, so a run for one day would fix its date.
    let sets_date = !request.date_param.is_empty()
        || pipeline.date_param.iter().any(|name| request.params.contains_key(name.as_str()));
    if request.no_promote || !request.only_stages.is_empty() || sets_date {
        return None;
    }

    let Some(declaration) = TriggerDeclaration::from_pipeline(pipeline) else {
        let key = (project.clone(), TriggerOwner::Submitted(pipeline.name.clone()));
        return state
            .data_triggers
            .triggers
            .contains_key(&key)
            .then_some(DataTriggerChange::Withdraw);
    };

    let file = SubmittedFile {
        name: file_name.to_owned(),
        text: request.pipeline.clone(),
        params: request.params.clone(),
    };
    Some(DataTriggerChange::Declare(declaration, file))
}

/// Drops a change that has no effect or that `principal` may not make. Returns a warning if the
/// user may not expect the result.
pub(super) fn drop_change_unless_allowed(
    state: &State,
    principal: &Principal,
    project: &ProjectName,
    pipeline: &PipelineName,
    change: &mut Option<DataTriggerChange>,
) -> Option<String> {
    let requested = change.take()?;
    if state.repository_with_trigger(project, pipeline).is_some() {
        return None;
    }

    let key = (project.clone(), TriggerOwner::Submitted(pipeline.clone()));
    let current = state.data_triggers.triggers.get(&key);
    let is_operator = principal.grants.role_in(Some(project)) >= Some(Role::Operator);
    if !is_operator && current.is_some_and(|trigger| state.is_privileged_trigger(project, trigger))
    {
        return Some(format!(
            "an operator set the data trigger of {pipeline}, so this run leaves it as it is; see \
             `runyard triggers ls`"
        ));
    }

    let warning = match &requested {
        DataTriggerChange::Withdraw => Some(format!(
            "the file has no `dataset` or `model` trigger and no `on-alarm: run`, so new data no longer starts {pipeline}"
        )),
        _ if state.is_sso_user(&principal.name) => Some(format!(
            "the data trigger of {pipeline} acts for you, and starts no runs once your last login is {} days \
             old; for a lasting trigger, connect the repository with `runyard repos add`",
            SsoAccount::ROLES_TTL_DAYS
        )),
        _ => None,
    };
    *change = Some(requested);
    warning
}
