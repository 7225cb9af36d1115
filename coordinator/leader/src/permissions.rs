//! Checks that the owner of a run still has the role that the run needs.

use runyard_state::State;
use runyard_state::entity::{Role, Run};

/// Checks that the run's owner may still deploy and move aliases.
///
/// # Errors
/// Returns a message that says what the owner lacks and how to proceed.
pub fn check_owner_may_deploy(state: &State, run: &Run) -> Result<(), String> {
    if let Some(reason) = &run.policy.no_promote {
        return Err(format!("the run may not promote or deploy: {reason}"));
    }
    check_owner_has_role(state, run, Role::Operator).map_err(|lacks| {
        format!("{lacks}; an operator can resume it with `runyard retry {}`", run.name)
    })
}

/// Checks that the run's owner may still run tasks in the project and give them the project's
/// secrets.
///
/// # Errors
/// Returns a message that says what the owner lacks and how to proceed.
pub fn check_owner_may_submit(state: &State, run: &Run) -> Result<(), String> {
    // At this state version, another user could not take over the run.
    if !state.records_retrying_user() {
        return Ok(());
    }
    check_owner_has_role(state, run, Role::Submitter).map_err(|lacks| {
        let (owner, name) = (run.owner(), &run.name);
        let again = match state.users.get(owner) {
            Some(user) if user.disabled => "--enable".to_owned(),
            _ => format!("--role submitter --project {}", run.project),
        };
        format!(
            "{lacks}; an admin can restore access with `runyard user set {owner} {again}`, or another user \
             can take over the run with `runyard cancel {name}`, then `runyard retry {name}`"
        )
    })
}

/// Checks that the run's owner still has at least `role`. It was checked at submission, but that
/// may have been days ago.
fn check_owner_has_role(state: &State, run: &Run, role: Role) -> Result<(), String> {
    // The state predates users: any token had full access.
    if state.users.is_empty() {
        return Ok(());
    }
    let (owner, project) = (run.owner(), &run.project);
    // A triggered run acts for its repository until a user retries it.
    if let Some(trigger) =
        run.policy.trigger.as_ref().filter(|_| run.retried_by.is_none() && run.again.is_none())
    {
        let name = &trigger.repository;
        if role > Role::Submitter && state.repository(project, name).is_none() {
            return Err(format!("repository `{name}`, which started the run, has been removed"));
        }
        return Ok(());
    }
    let user = state.users.get(owner);
    let lacks = match (user, user.and_then(|user| user.grants.role_in(Some(project)))) {
        (None, _) => "is no longer a user".to_owned(),
        (Some(user), _) if user.disabled => "is disabled".to_owned(),
        (_, None) => format!("no longer has a role in project {project}"),
        (_, Some(held)) if held < role => {
            format!("now has only the {} role in project {project}", held.as_str())
        }
        _ => return Ok(()),
    };
    Err(format!("run owner {owner} {lacks}, but the {} role is required", role.as_str()))
}
