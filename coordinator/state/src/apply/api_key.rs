//! Adds and removes the API keys of deployments.

use std::sync::Arc;

use crate::command::{ApiKeyChange, ChangeApiKeys};
use crate::entity::{ApiKey, Deployment};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of keys per deployment. Every gateway receives all of them.
const KEYS_MAX: usize = 200;

impl State {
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
        if is_unknown && !matches!(change, ApiKeyChange::Add { before_deploy: true, .. }) {
            return Err(CommandError::not_found("deployment", target));
        }

        let change = match change {
            ApiKeyChange::Add { name, hash, rate, .. } => {
                let keys = deployment.api_keys.get_or_insert_default();
                let remove_command = format!("`runyard deploy keys rm {target} KEY`");
                if let Some((existing, _)) =
                    keys.iter().find(|(existing, key)| **existing == name || key.hash == hash)
                {
                    return Err(CommandError::precondition(format!(
                        "{target} already has the key {existing}; choose another, or remove it with {remove_command}"
                    )));
                }
                if keys.len() >= KEYS_MAX {
                    let message =
                        format!("{target} has {KEYS_MAX} keys; remove one with {remove_command}");
                    return Err(CommandError::Exhausted { what: message });
                }

                let key = ApiKey {
                    hash,
                    rate,
                    principal: principal.clone(),
                    created_at: self.clock.wall,
                };
                keys.insert(name.clone(), key);
                format!("key {name} added")
            }
            ApiKeyChange::Remove { name } => {
                let removed = deployment.api_keys.as_mut().and_then(|keys| keys.remove(&name));
                removed.ok_or_else(|| CommandError::not_found("key", &name))?;
                format!("key {name} removed")
            }
            ApiKeyChange::Disable => {
                deployment.api_keys = None;
                if self.version_records_disabled_keys() {
                    deployment.keys_disabled_index = ctx.index;
                }
                "opened to requests without a key".to_owned()
            }
        };

        self.deployments.insert_mut((project.clone(), target.clone()), Arc::new(deployment));
        let kind = EventKind::ApiKeysChanged { deployment: target, change, principal };
        self.emit(ctx, Some(&project), kind);
        Ok(CommandReply::Done)
    }
}
