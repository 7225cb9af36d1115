//! Maps projects to the Unix users that their stages run as.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use runyard_runtime::Account;
use runyard_types::ProjectName;

/// The users that stages run as when they are host processes. `None` means the agent's own user,
/// which is the only choice if the agent is not root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StageUsers {
    /// The user for projects without one of their own.
    pub default_user: Option<Account>,
    /// The users for specific projects.
    pub projects: BTreeMap<ProjectName, Option<Account>>,
}

impl StageUsers {
    /// Returns the user that the stages of `project` run as.
    pub(crate) fn for_project(&self, project: &str) -> Option<&Account> {
        self.projects.get(project).unwrap_or(&self.default_user).as_ref()
    }

    /// Returns the distinct users, including `None` if some stages run as the agent's own.
    pub(crate) fn distinct_users(&self) -> BTreeSet<Option<&Account>> {
        std::iter::once(&self.default_user)
            .chain(self.projects.values())
            .map(Option::as_ref)
            .collect()
    }

    /// Returns the distinct users other than the agent's own.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.distinct_users().into_iter().flatten()
    }

    /// Returns the names of the users other than the agent's own.
    pub(crate) fn names(&self) -> Vec<String> {
        self.accounts().map(|account| account.name.clone()).collect()
    }

    /// Returns whether no stage runs as root or as the agent's user.
    pub(crate) fn are_all_unprivileged(&self) -> bool {
        self.distinct_users().into_iter().all(|account| account.is_some_and(|it| it.user.uid != 0))
    }

    /// Returns whether any stages run as a user other than the agent's own.
    pub(crate) fn has_separate_users(&self) -> bool {
        self.accounts().next().is_some()
    }
}

impl fmt::Display for StageUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |project: &str| match self.for_project(project) {
            Some(account) => account.name.as_str(),
            None => "the agent's user",
        };

        // No project has an empty name, so this gives the default user.
        write!(f, "stages run as {}", name(""))?;
        if self.projects.is_empty() {
            return f.write_str(" in all projects");
        }
        let mut projects = self.projects.keys();
        projects.try_for_each(|project| {
            write!(f, ", in project {project} as {}", name(project.as_str()))
        })
    }
}

#[cfg(test)]
mod tests {
    use runyard_runtime::UnixUser;

    use super::*;

    fn account(name: &str, uid: u32) -> Account {
        Account { name: name.into(), user: UnixUser { uid, ..UnixUser::default() } }
    }

    #[test]
    fn projects_map_to_own_stage_user_or_shared_default() {
        let (stage, alice) = (account("runyard-stage", 996), account("alice", 1_000));
        let mut users = StageUsers { default_user: Some(stage.clone()), ..StageUsers::default() };
        assert_eq!(users.to_string(), "stages run as runyard-stage in all projects");
        assert!(users.are_all_unprivileged());
        let project_users = [("audio", Some(&alice)), ("ops", None), ("vision", Some(&alice))];
        users.projects = project_users
            .map(|(project, user)| (ProjectName::new(project).expect("a name"), user.cloned()))
            .into();
        assert!(!users.are_all_unprivileged());
        let of = |project| users.for_project(project);
        assert_eq!([of("vision"), of("ops"), of("nlp")], [Some(&alice), None, Some(&stage)]);
        assert_eq!(users.accounts().collect::<Vec<_>>(), [&alice, &stage]);
        assert_eq!(
            users.to_string(),
            "stages run as runyard-stage, in project audio as alice, in project ops as the agent's \
             user, in project vision as alice"
        );
    }

    #[test]
    fn stages_run_as_agent_user_by_default() {
        let users = StageUsers::default();
        assert_eq!((users.for_project("default"), users.accounts().count()), (None, 0));
        assert!(users.to_string().starts_with("stages run as the agent's user"), "{users}");
    }
}
