//! Adds and removes the API keys of deployments and projects.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_types::{Name, ProjectName};

use crate::command::{ApiKeyChange, ChangeApiKeys, ChangeProjectKeys};
use crate::entity::{ApiKey, Deployment, DeploymentAccess};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of keys per deployment, and per project. Every gateway receives all of them.
const KEYS_MAX: usize = 200;

type KeysByName = BTreeMap<Name, ApiKey>;

/// A deployment or a project, as messages and `runyard deploy keys rm` name it.
struct KeyOwner {
    name: String,
    argument: String,
}

impl KeyOwner {
    fn deployment(deployment: &Deployment) -> Self {
        Self { name: deployment.name.to_string(), argument: deployment.name.to_string() }
    }

    fn project(project: &ProjectName) -> Self {
        Self { name: format!("project {project}"), argument: "--project-wide".to_owned() }
    }

    /// Checks that none of the owner's `keys` has the name or the text of a new one.
    fn check_differs(
        &self,
        keys: &KeysByName,
        name: &Name,
        key: &ApiKey,
    ) -> Result<(), CommandError> {
        let same =
            keys.iter().find(|(other_name, other)| *other_name == name || other.hash == key.hash);
        same.map_or(Ok(()), |(existing, _)| {
            Err(CommandError::precondition(format!(
                "{} already has the key {existing}; choose another, or remove it with {}",
                self.name,
                self.remove_command()
            )))
        })
    }

    fn add(&self, keys: &mut KeysByName, name: Name, key: ApiKey) -> Result<String, CommandError> {
        self.check_differs(keys, &name, &key)?;
        if keys.len() >= KEYS_MAX {
            let (owner, command) = (&self.name, self.remove_command());
            let what = format!("{owner} has {KEYS_MAX} keys; remove one with {command}");
            return Err(CommandError::Exhausted { what });
        }
        let change = format!("key {name} added");
        keys.insert(name, key);
        Ok(change)
    }

    fn remove_command(&self) -> String {
        format!("`runyard deploy keys rm {} KEY`", self.argument)
    }
}

fn remove(keys: Option<&mut KeysByName>, name: &Name) -> Result<String, CommandError> {
    keys.and_then(|keys| keys.remove(name)).ok_or_else(|| CommandError::not_found("key", name))?;
    Ok(format!("key {name} removed"))
}

impl State {
    /// Returns the keys that cover all of a project's deployments.
    pub fn project_keys(&self, project: &ProjectName) -> impl Iterator<Item = (&Name, &ApiKey)> {
        self.project_keys.get(project).into_iter().flat_map(|keys| keys.iter())
    }

    /// Returns the projects that have project-wide keys.
    pub fn projects_with_keys(&self) -> impl Iterator<Item = &ProjectName> {
        self.project_keys.keys()
    }

    pub(crate) fn change_api_keys(
        &mut self,
        ctx: &mut ApplyContext,
        command: ChangeApiKeys,
    ) -> Result<CommandReply, CommandError> {
        let ChangeApiKeys { project, deployment: target, change, principal } = command;
        let mut deployment = self.deployment(&project, &target).map_or_else(
            || Deployment::empty(project.clone(), target.clone()),
            |existing| Deployment::clone(existing),
        );
        let is_unknown = deployment.is_removed() && deployment.api_keys.is_none();
        let may_be_unknown = matches!(
            change,
            ApiKeyChange::Add { before_deploy: true, .. }
                | ApiKeyChange::Require { before_deploy: true }
        );
        if is_unknown && !may_be_unknown {
            return Err(CommandError::not_found("deployment", target));
        }

        let change = match change {
            ApiKeyChange::Add { name, hash, rate, .. } => {
                let (principal, created_at) = (principal.clone(), self.clock.wall);
                let key = ApiKey { hash, rate, principal, created_at };
                // Replicas and `usage` know a key only by its name.
                if let Some(keys) = self.project_keys.get(&project) {
                    KeyOwner::project(&project).check_differs(keys, &name, &key)?;
                }
                let owner = KeyOwner::deployment(&deployment);
                owner.add(deployment.api_keys.get_or_insert_default(), name, key)?
            }
            ApiKeyChange::Remove { name } => remove(deployment.api_keys.as_mut(), &name)?,
            ApiKeyChange::Require { .. } => {
                if deployment.access == DeploymentAccess::Public && !deployment.is_removed() {
                    return Err(CommandError::precondition(format!(
                        "{target} is public; write `public: false` in its deploy stage, and run that"
                    )));
                }
                deployment.api_keys.get_or_insert_default();
                "closed to requests without a key".to_owned()
            }
            ApiKeyChange::Disable => {
                let had_keys = deployment.api_keys.take().is_some();
                if had_keys
                    && deployment.access == DeploymentAccess::Undeclared
                    && self.version_closes_deployments()
                {
                    deployment.access = DeploymentAccess::Private;
                }
                if self.version_records_disabled_keys() {
                    deployment.keys_disabled_index = ctx.index;
                }
                match deployment.access {
                    DeploymentAccess::Undeclared => "opened to requests without a key".to_owned(),
                    DeploymentAccess::Private | DeploymentAccess::Public => {
                        "all keys removed".to_owned()
                    }
                }
            }
        };

        self.deployments.insert_mut((project.clone(), target.clone()), Arc::new(deployment));
        let kind = EventKind::ApiKeysChanged { deployment: target, change, principal };
        self.emit(ctx, Some(&project), kind);
        Ok(CommandReply::Done)
    }

    pub(crate) fn change_project_keys(
        &mut self,
        ctx: &mut ApplyContext,
        command: ChangeProjectKeys,
    ) -> Result<CommandReply, CommandError> {
        let ChangeProjectKeys { project, change, principal } = command;
        let mut keys =
            self.project_keys.get(&project).map(|it| KeysByName::clone(it)).unwrap_or_default();
        let change = match change {
            ApiKeyChange::Add { name, hash, rate, .. } => {
                let (principal, created_at) = (principal.clone(), self.clock.wall);
                let key = ApiKey { hash, rate, principal, created_at };
                for deployment in self.deployments.values().filter(|it| it.project == project) {
                    if let Some(keys) = &deployment.api_keys {
                        KeyOwner::deployment(deployment).check_differs(keys, &name, &key)?;
                    }
                }
                KeyOwner::project(&project).add(&mut keys, name, key)?
            }
            ApiKeyChange::Remove { name } => remove(Some(&mut keys), &name)?,
            ApiKeyChange::Require { .. } | ApiKeyChange::Disable => {
                return Err(CommandError::precondition(
                    "only a deployment can be opened or closed",
                ));
            }
        };

        if keys.is_empty() {
            self.project_keys.remove_mut(&project);
        } else {
            self.project_keys.insert_mut(project.clone(), Arc::new(keys));
        }
        let kind = EventKind::ProjectKeysChanged { project: project.clone(), change, principal };
        self.emit(ctx, Some(&project), kind);
        Ok(CommandReply::Done)
    }
}
