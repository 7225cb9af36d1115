//! Checks the rights of the user for whom a run acts.

use runyard_types::ProjectName;

use crate::entity::{Role, Run, SsoAccount, User};
use crate::state::State;

impl State {
    /// Checks that the run's owner still has at least `role`. It was checked at submission, but that
    /// may have been days ago.
    ///
    /// # Errors
    /// Returns a message that says what the owner lacks.
    pub fn check_owner_has_role(&self, run: &Run, role: Role) -> Result<(), String> {
        // The state predates users: any token had full access.
        if self.users.is_empty() {
            return Ok(());
        }

        let project = &run.project;
        // A triggered run acts for its repository until a user retries it.
        if let Some(trigger) = run.policy.automatic_trigger()
            && run.retried_by.is_none()
            && run.resubmits.is_none()
        {
            let name = &trigger.repository;
            if role > Role::Submitter && self.repository(project, name).is_none() {
                return Err(format!(
                    "repository `{name}`, which started the run, has been removed"
                ));
            }
            return Ok(());
        }

        self.check_user_has_role(run.owner(), project, role)
            .map_err(|problem| format!("run owner {problem}"))
    }

    /// Returns whether the run's owner has the submitter role, but the last login is too old. No admin
    /// has withdrawn the role, so a running task keeps its access.
    pub fn owner_lacks_only_a_login(&self, run: &Run) -> bool {
        self.users.get(run.owner()).is_some_and(|user| {
            self.has_stale_login(user)
                && !user.disabled
                && user.grants.role_in(Some(&run.project)) >= Some(Role::Submitter)
        })
    }

    /// Checks that a running task of `run` may act with `role`. Only the submitter role outlasts its
    /// owner's login.
    ///
    /// # Errors
    /// Returns what the owner lacks.
    pub fn check_running_task_has_role(&self, run: &Run, role: Role) -> Result<(), String> {
        if role <= Role::Submitter && self.owner_lacks_only_a_login(run) {
            return Ok(());
        }
        self.check_owner_has_role(run, role)
    }

    fn has_stale_login(&self, user: &User) -> bool {
        user.sso.as_ref().is_some_and(|account| account.has_stale_roles(self.clock.wall))
    }

    /// Checks that a user exists, is enabled and has at least `role` in `project`. A role from single
    /// sign-on also needs a recent login.
    ///
    /// # Errors
    /// Returns a message that starts with the user's name.
    pub fn check_user_has_role(
        &self,
        name: &str,
        project: &ProjectName,
        role: Role,
    ) -> Result<(), String> {
        let user = self.users.get(name);
        let problem = match (user, user.and_then(|user| user.grants.role_in(Some(project)))) {
            (None, _) => "is no longer a user".to_owned(),
            (Some(user), _) if user.disabled => "is disabled".to_owned(),
            (_, None) => format!("no longer has a role in project {project}"),
            (_, Some(granted)) if granted < role => {
                format!("now has only the {} role in project {project}", granted.as_str())
            }
            (Some(user), _) if self.has_stale_login(user) => {
                let days = SsoAccount::ROLES_TTL_DAYS;
                format!("has not logged in for {days} days, and has no role until `runyard login`")
            }
            _ => return Ok(()),
        };
        Err(format!("{name} {problem}, but the {} role is required", role.as_str()))
    }
}
