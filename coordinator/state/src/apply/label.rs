//! Applies operator labels to nodes. They survive agent restarts and override the agent's own
//! labels.

use crate::command::LabelNode;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

use super::taint::fixed_by_token_error;

/// Maximum number of operator labels per node.
const LABELS_MAX: usize = 64;

impl State {
    pub(crate) fn label_node(
        &mut self,
        ctx: &mut ApplyContext,
        command: LabelNode,
    ) -> Result<CommandReply, CommandError> {
        let LabelNode { node: name, add, remove, principal } = command;
        let node = self.nodes.get(&name).ok_or_else(|| CommandError::not_found("node", &name))?;
        for key in add.keys().chain(&remove) {
            if node.join_binding.labels.contains_key(key) {
                return Err(fixed_by_token_error(&format!("label {key}"), &name));
            }
        }
        for key in &remove {
            if node.labels.contains_key(key) && !node.operator_labels.contains_key(key) {
                return Err(CommandError::precondition(format!(
                    "label {key} of node {name} is set by its agent: restart the agent without `--label \
                     {key}=…`, or override the label with another value"
                )));
            }
        }

        let mut labels = node.operator_labels.clone();
        labels.retain(|key, _| !remove.contains(key));
        labels.extend(add);
        if labels == node.operator_labels {
            return Ok(CommandReply::Done);
        }
        if labels.len() > LABELS_MAX {
            return Err(CommandError::Invalid {
                what: format!("a node can have at most {LABELS_MAX} operator labels"),
            });
        }

        self.node_mut(&name)?.operator_labels.clone_from(&labels);
        let labels = labels.into_iter().map(|(key, value)| format!("{key}={value}")).collect();
        self.emit(ctx, NO_PROJECT, EventKind::NodeLabelled { node: name, labels, principal });
        Ok(CommandReply::Done)
    }
}
