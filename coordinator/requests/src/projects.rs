//! Lists projects. No command creates one: a project exists as soon as something names it.

use std::collections::BTreeMap;

use runyard_state::State;
use runyard_state::entity::{Grants, Role};
use runyard_types::ProjectName;

/// Returns the projects in which `grants` give a role, each with that role.
pub fn readable_projects(state: &State, grants: &Grants) -> BTreeMap<ProjectName, Role> {
    let default_project = ProjectName::default_project();
    let mut names = state.projects_with_blobs();
    names.extend(state.ci.repositories.keys().map(|(project, _)| project));
    names.extend(state.projects_with_keys());
    names.extend(state.quotas.keys().chain(grants.projects.keys()).chain([&default_project]));
    names.extend(state.users.values().flat_map(|user| user.grants.projects.keys()));
    if let Some(sso) = &state.sso {
        let mapped =
            sso.groups.values().chain(sso.emails.values()).chain(sso.hosted_domains.values());
        names.extend(mapped.flat_map(|grants| grants.projects.keys()));
    }
    names.into_iter().filter_map(|name| Some((name.clone(), grants.role_in(Some(name))?))).collect()
}
