//! Checks that the owner of a run still has the role that the run needs.

use runyard_state::State;
use runyard_state::entity::{Role, Run};

/// Checks that the run's owner may still run tasks in the project and give them the project's
/// secrets.
///
/// # Errors
/// Returns a message that says what the owner lacks and how to proceed.
pub fn check_owner_may_submit(state: &State, run: &Run) -> Result<(), String> {
    let (owner, name) = (run.owner(), &run.name);
    state.check_owner_has_role(run, Role::Submitter).map_err(|problem| {
        let remedy = match state.users.get(owner) {
            Some(user) if user.disabled => admin_remedy(owner, "--enable"),
            Some(user) if user.sso.is_some() => {
                "it continues when they log in with a group that has that role".to_owned()
            }
            _ => admin_remedy(owner, &format!("--role submitter --project {}", run.project)),
        };
        let takeover = format!("`runyard cancel {name}`, then `runyard retry {name}`");
        format!("{problem}; {remedy}, or another user can take over the run with {takeover}")
    })
}

fn admin_remedy(user: &str, flags: &str) -> String {
    format!("an admin can restore access with `runyard user set {user} {flags}`")
}
