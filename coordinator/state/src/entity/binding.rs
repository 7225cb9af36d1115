//! Node attributes that are fixed by a join token.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::Taint;
use serde::{Deserialize, Serialize};

use super::{Node, NodeDevice};

/// Attributes that a join token fixes for its node, regardless of what the agent reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinBinding {
    /// Labels with fixed values.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The only networks that the node is on. If empty, the agent's list is used.
    #[serde(default)]
    pub networks: Vec<String>,
    /// The maximum number of devices to use.
    #[serde(default)]
    pub devices: Option<u32>,
    /// Taints, each of which excludes the tasks that do not tolerate it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<Taint>,
}

impl JoinBinding {
    /// Returns whether the binding fixes nothing, so that the agent's reports are trusted in full.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Node {
    /// Overrides the attributes that the agent reported with those of the join binding.
    pub(crate) fn apply_join_binding(&mut self) {
        // The binding's taints are not copied: they apply in addition to the agent's.
        let JoinBinding { labels, networks, devices, taints: _ } = &self.join_binding;
        self.labels.extend(labels.clone());
        if !networks.is_empty() {
            self.networks.clone_from(networks);
        }
        withhold_excess_devices(*devices, &mut self.devices);
    }

    /// Returns the devices that the agent reported, with the binding's device limit applied.
    pub fn apply_device_limit(&self, mut reported: Vec<NodeDevice>) -> Vec<NodeDevice> {
        withhold_excess_devices(self.join_binding.devices, &mut reported);
        reported
    }
}

/// Marks all devices beyond the first `limit` as unhealthy. They stay listed, so that an operator
/// can see what the agent claims.
fn withhold_excess_devices(limit: Option<u32>, devices: &mut [NodeDevice]) {
    let Some(limit) = limit else { return };
    for device in devices.iter_mut().skip(limit as usize) {
        device.unhealthy = Some(format!("the node joined with a token for {limit} devices"));
    }
}
