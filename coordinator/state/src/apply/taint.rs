//! Applies node taints. Tasks that do not tolerate a taint are not placed on the node, but running
//! tasks are not evicted.

use std::collections::BTreeSet;

use runyard_types::{NodeName, Taint};

use crate::command::TaintNode;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// Maximum number of operator taints per node.
const TAINTS_MAX: usize = 64;

/// Returns the error for changing a label or taint that is fixed by the node's join token.
pub(super) fn fixed_by_token_error(attribute: &str, node: &NodeName) -> CommandError {
    CommandError::precondition(format!(
        "{attribute} of node {node} is fixed by its join token: remove the node from the cluster and rejoin it \
         with another token"
    ))
}

impl State {
    pub(crate) fn taint_node(
        &mut self,
        ctx: &mut ApplyContext,
        command: TaintNode,
    ) -> Result<CommandReply, CommandError> {
        let TaintNode { node: name, add, remove, principal } = command;
        let node = self.nodes.get(&name).ok_or_else(|| CommandError::not_found("node", &name))?;
        let has_key =
            |taints: &BTreeSet<Taint>, key: &str| taints.iter().any(|taint| taint.key() == key);
        for key in &remove {
            if has_key(&node.join_binding.taints, key) {
                return Err(fixed_by_token_error(&format!("taint {key}"), &name));
            }
            if has_key(&node.agent_taints, key) {
                return Err(CommandError::precondition(format!(
                    "taint {key} of node {name} is set by its agent: restart the agent without `--taint {key}`"
                )));
            }
        }

        let is_dropped = |taint: &Taint| remove.contains(taint.key()) || has_key(&add, taint.key());
        let mut taints = node.operator_taints.clone();
        taints.retain(|taint| !is_dropped(taint));
        taints.extend(add);
        if taints == node.operator_taints {
            return Ok(CommandReply::Done);
        }
        if taints.len() > TAINTS_MAX {
            return Err(CommandError::Invalid {
                what: format!("a node can have at most {TAINTS_MAX} taints"),
            });
        }

        self.node_mut(&name)?.operator_taints.clone_from(&taints);
        let taints = taints.into_iter().map(String::from).collect();
        self.emit(ctx, NO_PROJECT, EventKind::NodeTainted { node: name, taints, principal });
        Ok(CommandReply::Done)
    }
}
