//! What a join token says of the node that it lets in.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::Taint;
use serde::{Deserialize, Serialize};

use super::{Node, NodeDevice};

/// What is true of a node whatever its agent says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinBinding {
    /// Labels that have these values.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The only networks that it is in; empty: those that its agent names.
    #[serde(default)]
    pub networks: Vec<String>,
    /// So many devices are used at most.
    #[serde(default)]
    pub devices: Option<u32>,
    /// What keeps work away that does not tolerate it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<Taint>,
}

impl JoinBinding {
    /// Whether the agent is believed in all.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Node {
    /// Puts what its agent has said right.
    pub(crate) fn hold_to_binding(&mut self) {
        // Its taints count beside those that its agent names.
        let JoinBinding { labels, networks, devices, taints: _ } = &self.binding;
        self.labels.extend(labels.clone());
        if !networks.is_empty() {
            self.networks.clone_from(networks);
        }
        withhold(*devices, &mut self.devices);
    }

    /// The devices that its agent names, as the node would have them.
    pub fn with_devices(&self, mut named: Vec<NodeDevice>) -> Vec<NodeDevice> {
        withhold(self.binding.devices, &mut named);
        named
    }
}

/// Leaves so many devices to use. The others stay visible, so that an operator sees what is claimed.
fn withhold(most: Option<u32>, devices: &mut [NodeDevice]) {
    let Some(most) = most else { return };
    for device in devices.iter_mut().skip(most as usize) {
        device.unhealthy = Some(format!("the node joined with a token for {most} devices"));
    }
}
