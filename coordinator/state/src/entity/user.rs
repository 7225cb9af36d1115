//! Users, both people and service accounts, and their roles.

use std::collections::BTreeMap;

use runyard_types::{ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::SsoAccount;

/// A level of access to a project. Each role includes the permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Can read.
    Viewer,
    /// Can submit, cancel and retry runs.
    Submitter,
    /// Can approve gates, deploy and roll back. If granted for all projects, can also manage nodes.
    Operator,
    /// Can manage users and tokens. If granted for all projects, can also manage coordinators and
    /// backups.
    Admin,
}

impl Role {
    /// All roles, from least to most privileged.
    pub const ALL: [Self; 4] = [Self::Viewer, Self::Submitter, Self::Operator, Self::Admin];

    /// Returns the role's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Submitter => "submitter",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Returns the role with this name, if there is one.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == text)
    }
}

/// A set of roles, by scope.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Grants {
    /// The role in all projects, and for resources that belong to no project.
    pub everywhere: Option<Role>,
    /// Roles in individual projects. Each overrides a lower role in `everywhere`.
    pub projects: BTreeMap<ProjectName, Role>,
}

impl Grants {
    /// Creates grants with `role` in all projects.
    pub fn everywhere(role: Role) -> Self {
        Self { everywhere: Some(role), projects: BTreeMap::new() }
    }

    /// Returns the effective role in `project`, or the cluster-wide role if it is `None`.
    pub fn role_in(&self, project: Option<&ProjectName>) -> Option<Role> {
        let project_role = project.and_then(|project| self.projects.get(project)).copied();
        project_role.max(self.everywhere)
    }

    /// Returns the highest role held in any scope.
    pub fn highest(&self) -> Option<Role> {
        self.projects.values().copied().max().max(self.everywhere)
    }

    /// Returns these grants capped at `role` and restricted to `project`, where those are given.
    #[must_use]
    pub fn restricted_to(&self, role: Option<Role>, project: Option<&ProjectName>) -> Self {
        let cap = |granted: Role| role.map_or(granted, |limit| granted.min(limit));
        match project {
            Some(project) => {
                let granted =
                    self.role_in(Some(project)).map(|granted| (project.clone(), cap(granted)));
                Self { everywhere: None, projects: granted.into_iter().collect() }
            }
            None => Self {
                everywhere: self.everywhere.map(cap),
                projects: self
                    .projects
                    .iter()
                    .map(|(name, granted)| (name.clone(), cap(*granted)))
                    .collect(),
            },
        }
    }
}

/// A named user or service account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub grants: Grants,
    /// Whether the user is disabled. A disabled user's tokens grant nothing until the user is
    /// enabled again.
    pub disabled: bool,
    pub created_at: TimestampMs,
    /// `None` for a user who was created by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sso: Option<SsoAccount>,
}

impl User {
    /// Creates a user with no roles.
    pub fn new(name: String, created_at: TimestampMs) -> Self {
        Self { name, grants: Grants::default(), disabled: false, created_at, sso: None }
    }

    /// Returns whether the user is enabled and an admin of all projects.
    pub fn is_admin(&self) -> bool {
        !self.disabled && self.grants.everywhere == Some(Role::Admin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(name: &str) -> ProjectName {
        name.parse().expect("a name")
    }

    #[test]
    fn highest_grant_applies_and_token_scope_only_narrows_it() {
        let grants = Grants {
            everywhere: Some(Role::Viewer),
            projects: [(project("a"), Role::Operator)].into(),
        };
        assert_eq!(grants.role_in(Some(&project("a"))), Some(Role::Operator));
        assert_eq!(grants.role_in(Some(&project("b"))), Some(Role::Viewer));
        assert_eq!(grants.role_in(None), Some(Role::Viewer));
        assert_eq!(grants.highest(), Some(Role::Operator));

        let low = grants.restricted_to(Some(Role::Submitter), None);
        assert_eq!(low.role_in(Some(&project("a"))), Some(Role::Submitter));
        assert_eq!(low.role_in(Some(&project("b"))), Some(Role::Viewer), "nothing is gained");
        let project_scoped = grants.restricted_to(None, Some(&project("b")));
        assert_eq!(project_scoped.role_in(Some(&project("b"))), Some(Role::Viewer));
        assert_eq!(
            (project_scoped.role_in(Some(&project("a"))), project_scoped.role_in(None)),
            (None, None)
        );
        assert_eq!(Grants::default().restricted_to(Some(Role::Admin), None).highest(), None);
    }

    #[test]
    fn roles_are_ordered_and_parse_from_their_names() {
        assert!(Role::ALL.windows(2).all(|pair| pair[0] < pair[1]));
        assert!(Role::ALL.iter().all(|role| Role::parse(role.as_str()) == Some(*role)));
        assert_eq!(Role::parse("Admin"), None);
    }
}
