//! Checks that the owner of a run still has the role that the run needs.

use runyard_state::State;
use runyard_state::entity::{Role, Run};

/// Whether he on whose behalf a run acts may still deploy, and move aliases.
///
/// # Errors
/// What he lacks, and what helps.
pub fn still_deploys(state: &State, run: &Run) -> Result<(), String> {
    still_may(state, run, Role::Operator).map_err(|lacks| {
        format!("{lacks}; an operator goes on with it: `runyard retry {}`", run.name)
    })
}

/// Whether he may still have anything run in its project, and give it the project's secrets.
///
/// # Errors
/// What he lacks, and what helps.
pub fn still_submits(state: &State, run: &Run) -> Result<(), String> {
    // Nobody could take it over yet.
    if !state.knows_who_retried() {
        return Ok(());
    }
    still_may(state, run, Role::Submitter).map_err(|lacks| {
        let (owner, name) = (run.owner(), &run.name);
        let again = match state.users.get(owner) {
            Some(user) if user.disabled => "--enable".to_owned(),
            _ => format!("--role submitter --project {}", run.project),
        };
        format!(
            "{lacks}; an admin lets him: `runyard user set {owner} {again}`, or another takes it over: `runyard cancel {name}`, then `runyard retry {name}`"
        )
    })
}

/// Whether he has at least this role now: that was asked when the run was submitted, which may be days ago.
fn still_may(state: &State, run: &Run, role: Role) -> Result<(), String> {
    // A state of a time before there were users: whoever had a token could do everything.
    if state.users.is_empty() {
        return Ok(());
    }
    let (owner, project) = (run.owner(), &run.project);
    let user = state.users.get(owner);
    let lacks = match (user, user.and_then(|user| user.grants.role_in(Some(project)))) {
        (None, _) => "is no user any more".to_owned(),
        (Some(user), _) if user.disabled => "is disabled".to_owned(),
        (_, None) => format!("has no role in project {project} any more"),
        (_, Some(held)) if held < role => {
            format!("has only the role {} in project {project} by now", held.as_str())
        }
        _ => return Ok(()),
    };
    Err(format!("{owner}, for whom the run acts, {lacks}, and this needs {}", role.as_str()))
}
