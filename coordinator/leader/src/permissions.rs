//! Checks that the owner of a run still has the role that the run needs.

use runyard_state::State;
use runyard_state::entity::{Role, Run};

/// Checks that the run's owner may still run tasks in the project and give them the project's
/// secrets.
///
/// # Errors
/// Returns a message that says what the owner lacks and how to proceed.
pub fn check_owner_may_submit(state: &State, run: &Run) -> Result<(), String> {
    // Older state versions skip the check, because no other user could take over a refused run.
    if !state.version_records_retrying_user() {
        return Ok(());
    }

    state.check_owner_has_role(run, Role::Submitter).map_err(|problem| {
let owner = run.owner();
let name = &run.name;
        let restore_flags = match state.users.get(owner) {
            Some(user) if user.disabled => "--enable".to_owned(),
            _ => format!("--role submitter --project {}", run.project),
        };
        format!(
            "{problem}; an admin can restore access with `runyard user set {owner} {restore_flags}`, or another user \
             can take over the run with `runyard cancel {name}`, then `runyard retry {name}`"
        )
    })
}
