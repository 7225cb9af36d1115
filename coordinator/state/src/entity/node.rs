//! Nodes, which are hosts that run an agent. A node's liveness, eligibility and health are
//! independent of each other.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::states::{EligibilityStatus, GONE, Liveness};
use runyard_types::{
    AttemptKey, ByteSize, CpuMilli, DeviceVersions, Digest, DurationMs, NodeName, POOL_LABEL,
    PRICE_LABEL, Price, Taint, TimestampMs, WHOLE_GPU, WorkerKey,
};
use serde::{Deserialize, Serialize};

use super::{JoinBinding, ReleaseVersion, StopRequest};
use crate::wording::Wording;

/// The label that `deploy/slurm` gives a node, which also marks a job without a time limit.
const SLURM_JOB_LABEL: &str = "slurm-job";

/// The oldest release whose agents get new work. `apply` must not use it, because releases raise it.
const OLDEST_AGENT: ReleaseVersion = ReleaseVersion(0, 6, 0);

/// A host that runs an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: NodeName,
    /// The BLAKE3 hash of the public key in the node's certificate.
    pub fingerprint: Digest,
    pub joined_at: TimestampMs,
    pub liveness: Liveness,
    /// When `liveness` last changed, on the elapsed clock.
    pub liveness_since: DurationMs,
    /// When the node stopped being ready, on the elapsed clock. `None` while it is ready, and
    /// before state version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<DurationMs>,
    pub eligibility: Eligibility,
    /// Why the node is cordoned or draining.
    #[serde(rename = "reason")]
    pub eligibility_reason: String,
    /// The drain deadline on the elapsed clock, after which all remaining attempts are evicted.
    #[serde(rename = "empty_by", default, skip_serializing_if = "Option::is_none")]
    pub drain_deadline: Option<DurationMs>,
    /// A health problem that the agent reports, such as a full disk. It blocks new work and clears
    /// automatically.
    #[serde(rename = "trouble", default)]
    pub health_problem: Option<String>,
    /// The minimum agent version, set only if this node's agent is older. The node then gets no new
    /// work.
    #[serde(rename = "outdated", default, skip_serializing_if = "Option::is_none")]
    pub unmet_min_version: Option<ReleaseVersion>,
    pub boot_id: String,
    /// A number that the agent raises for each session that it opens.
    pub session_counter: u64,
    /// The agent's version.
    pub version: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub devices: Vec<NodeDevice>,
    /// Labels from the agent and the join token.
    pub labels: BTreeMap<String, String>,
    /// Labels set by operators. They override the agent's.
    #[serde(rename = "given_labels", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operator_labels: BTreeMap<String, String>,
    pub networks: Vec<String>,
    /// The agent's description of how it isolates stages.
    pub isolation: String,
    /// The main address at which other nodes reach this one.
    pub address: String,
    /// The `host:port` of the node's gateway, or empty if it has none.
    pub gateway: String,
    /// The gateway's base URL, or empty if that is `http://` followed by `gateway`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub gateway_url: String,
    #[serde(rename = "reach", default, skip_serializing_if = "NodeReachability::is_plain")]
    pub reachability: NodeReachability,
    /// Why the node cannot join multi-node gangs, according to failed connectivity probes. Keyed by
    /// network if the node has a separate address on it, and otherwise by the empty string.
    #[serde(rename = "apart", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gang_exclusions: BTreeMap<String, String>,
    pub platform: String,
    /// The host directories that `mount:` inputs may use.
    pub mounts: Vec<String>,
    /// The container runtime, such as `podman 4.3.1`, or empty if there is none.
    #[serde(rename = "containers", default, skip_serializing_if = "String::is_empty")]
    pub container_runtime: String,
    /// The node's end time, such as the end of its Slurm job. Tasks that might run past it are placed
    /// here only if they save checkpoints.
    #[serde(rename = "until", default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<TimestampMs>,
    /// Whether the agent has announced in its latest session that its host shuts down. Recorded from
    /// state version 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// Taints set by operators. Each excludes the tasks that do not tolerate it.
    #[serde(rename = "taints", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub operator_taints: BTreeSet<Taint>,
    /// Taints set by the agent.
    #[serde(rename = "own_taints", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub agent_taints: BTreeSet<Taint>,
    /// The attributes fixed by the node's join token.
    #[serde(rename = "binding", default, skip_serializing_if = "JoinBinding::is_empty")]
    pub join_binding: JoinBinding,
    /// Whether the agent supports prefetching, that is, holding a worker until its predecessor is
    /// gone.
    #[serde(rename = "chains", default)]
    pub supports_prefetch: bool,
    /// The workers that hold resources on the node, and the prefetched workers that wait there.
    pub workers: BTreeSet<WorkerKey>,
    /// The workers that cannot be killed, each with the time when that was first reported. They
    /// keep their resources.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wedged: BTreeMap<WorkerKey, TimestampMs>,
    /// The prefetch chains: maps each attempt to the one that waits for its allocation.
    #[serde(rename = "next", default)]
    pub prefetch_successors: BTreeMap<AttemptKey, AttemptKey>,
    pub used: AllocatedResources,
    /// Workers on the node that the state does not know, each with its stop request, if any. They
    /// run until an operator stops them.
    pub orphans: BTreeMap<WorkerKey, Option<StopRequest>>,
    /// Ended workers whose [kept files](super::KeptFiles) the node has yet to upload.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub uploading_kept: BTreeSet<WorkerKey>,
    /// Attempts that the agent listed in its last hello but that the state lost in a re-bootstrap.
    /// Their numbers are not reused.
    #[serde(rename = "forgotten", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub forgotten_attempts: BTreeSet<AttemptKey>,
}

impl Node {
    /// Returns the base URL of the node's gateway without a final slash, or `None` if it has none.
    pub fn gateway_url(&self) -> Option<String> {
        match (self.gateway.as_str(), self.gateway_url.as_str()) {
            ("", _) => None,
            (address, "") => Some(format!("http://{address}")),
            (_, url) => Some(url.to_owned()),
        }
    }

    /// Returns whether the node is silent because its job has ended, which is no fault. A permanent host
    /// is never gone: it is missed if it does not return from a shutdown.
    pub fn is_gone(&self, now: TimestampMs) -> bool {
        let has_ended = match self.ends_at {
            Some(ends_at) => self.is_leaving || ends_at <= now,
            None => {
                self.is_leaving
                    && (self.labels.contains_key(SLURM_JOB_LABEL) || self.pool().is_some())
            }
        };
        has_ended && matches!(self.liveness, Liveness::Unreachable | Liveness::Lost)
    }

    /// Returns the pool whose autoscaler has enrolled the node. An agent cannot claim one.
    pub fn pool(&self) -> Option<&String> {
        self.join_binding.labels.get(POOL_LABEL)
    }

    /// Returns the node's liveness as it is shown to users.
    pub fn shown_liveness(&self, now: TimestampMs) -> &'static str {
        if self.is_gone(now) { GONE } else { self.liveness.as_str() }
    }

    /// Returns whether new work may be placed on the node, which must be ready, open and healthy.
    pub fn accepts_new_work(&self) -> bool {
        self.liveness == Liveness::Ready
            && self.eligibility == Eligibility::Open
            && self.unavailable_reason().is_none()
    }

    /// Returns why the node gets no new work even if it is ready and open: an outdated agent or a
    /// health problem.
    pub fn unavailable_reason(&self) -> Option<String> {
        let outdated = self.has_outdated_agent().then(|| {
            let version = &self.version;
            format!(
                "its agent has version {version}, and the minimum is {OLDEST_AGENT}; run \
                 `runyard nodes upgrade`"
            )
        });
        outdated.or_else(|| self.unavailable_reason_in(Wording::Current))
    }

    /// Returns whether the agent is too old for new work of any kind. It keeps its workers and routes.
    pub fn has_outdated_agent(&self) -> bool {
        self.has_agent_before(OLDEST_AGENT)
    }

    /// Returns whether the agent has reported a version below `release`.
    pub fn has_agent_before(&self, release: ReleaseVersion) -> bool {
        ReleaseVersion::parse(&self.version).is_some_and(|version| version < release)
    }

    /// Returns the reason that the state records, in the `wording` that `apply` must store.
    pub(crate) fn unavailable_reason_in(&self, wording: Wording) -> Option<String> {
        let outdated =
            self.unmet_min_version.map(|minimum| wording.agent_outdated(&self.version, minimum));
        outdated.or_else(|| self.health_problem.clone())
    }

    /// Returns the effective value of a label. The join token takes precedence over operators, and
    /// operators over the agent.
    pub fn label(&self, key: &str) -> Option<&String> {
        let operator_label = || self.operator_labels.get(key);
        self.join_binding.labels.get(key).or_else(operator_label).or_else(|| self.labels.get(key))
    }

    /// Returns all effective labels.
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        let keys = self.labels.keys().chain(self.operator_labels.keys());
        keys.filter_map(|key| Some((key.clone(), self.label(key)?.clone()))).collect()
    }

    /// Returns the hourly price of one of the node's devices, if the price label is set.
    pub fn price(&self) -> Option<Price> {
        self.label(PRICE_LABEL)?.parse().ok()
    }

    /// Returns the address at which other nodes reach this one on `network`, falling back to its
    /// main address.
    pub fn address_in_network(&self, network: Option<&str>) -> &str {
        let network_address = network.and_then(|network| self.reachability.networks.get(network));
        network_address.unwrap_or(&self.address)
    }

    /// Returns why the node cannot join a gang on `network`. A gang that requests none can be placed
    /// in any of the node's networks, so all of them must work.
    pub fn gang_unreachable_reason(&self, network: Option<&str>) -> Option<&String> {
        if network.is_none() && !self.networks.is_empty() {
            return self.networks.iter().find_map(|name| self.gang_unreachable_reason(Some(name)));
        }

        let addressed_network =
            network.filter(|network| self.reachability.networks.contains_key(*network));
        self.gang_exclusions.get(addressed_network.unwrap_or_default())
    }

    /// Returns all taints, whether set by operators, the agent or the join token.
    pub fn all_taints(&self) -> BTreeSet<&Taint> {
        self.operator_taints
            .iter()
            .chain(&self.agent_taints)
            .chain(&self.join_binding.taints)
            .collect()
    }
}

/// Details of how other nodes reach a node, beyond its main address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReachability {
    /// The node's address on each network that is named after a host interface, such as `ib0`.
    pub networks: BTreeMap<String, String>,
    /// The address that coordinators see, if the node is behind NAT. Only nodes with the same
    /// external address, or on one of its named networks, can reach it.
    #[serde(rename = "behind")]
    pub nat_address: Option<String>,
}

impl NodeReachability {
    /// Returns whether there are no details beyond the main address.
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// The resources held by a node's unreleased workers, excluding prefetched workers that are still
/// waiting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocatedResources {
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    /// The worker that holds each whole device, by UUID.
    pub devices: BTreeMap<String, WorkerKey>,
    /// The workers that share each device, by UUID, and the thousandths of each. No device is in
    /// both maps, and no entry is empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, BTreeMap<WorkerKey, u32>>,
}

impl AllocatedResources {
    /// Returns the workers that share the device `uuid`, with their thousandths.
    pub fn sharers(&self, uuid: &str) -> impl Iterator<Item = (&WorkerKey, u32)> + use<'_> {
        self.shares.get(uuid).into_iter().flatten().map(|(worker, share)| (worker, *share))
    }

    /// Returns the workers that hold all or a part of the device `uuid`, with their thousandths.
    pub fn holders(&self, uuid: &str) -> impl Iterator<Item = (&WorkerKey, u32)> + use<'_> {
        let sole_holder = self.devices.get(uuid).map(|worker| (worker, WHOLE_GPU));
        sole_holder.into_iter().chain(self.sharers(uuid))
    }

    /// Returns a worker and its thousandths for each whole device and each share that is held.
    pub fn gpu_holdings(&self) -> impl Iterator<Item = (&WorkerKey, u32)> {
        let shares = self.shares.values().flatten().map(|(worker, share)| (worker, *share));
        self.devices.values().map(|worker| (worker, WHOLE_GPU)).chain(shares)
    }

    /// Records that `worker` holds the device `uuid`, or `share` thousandths of it.
    pub(crate) fn hold_device(&mut self, uuid: &str, worker: &WorkerKey, share: Option<u32>) {
        let uuid = uuid.to_owned();
        let worker = worker.clone();
        match share {
            Some(share) => _ = self.shares.entry(uuid).or_default().insert(worker, share),
            None => _ = self.devices.insert(uuid, worker),
        }
    }

    /// Frees the devices and the share of `worker`.
    pub(crate) fn release_devices(&mut self, worker: &WorkerKey) {
        self.devices.retain(|_, holder| holder != worker);
        self.shares.retain(|_, sharers| {
            sharers.remove(worker);
            !sharers.is_empty()
        });
    }
}

/// A device of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevice {
    pub index: u32,
    pub uuid: String,
    pub model: String,
    pub memory: ByteSize,
    pub simulated: bool,
    /// Why the device must not be used, or `None` if it is healthy.
    pub unhealthy: Option<String>,
    /// The foreign process or user that occupies the device. The device is then withheld, but not
    /// unhealthy.
    #[serde(rename = "busy", default, skip_serializing_if = "Option::is_none")]
    pub occupied_by: Option<String>,
    /// A hardware warning that needs an operator's attention, although the device is still usable.
    #[serde(rename = "sign", default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    #[serde(default, skip_serializing_if = "DeviceVersions::is_unknown")]
    pub versions: DeviceVersions,
}

impl NodeDevice {
    /// Returns why the device is withheld from scheduling even if no worker holds it.
    pub fn withheld_reason(&self) -> Option<String> {
        let busy = || self.occupied_by.as_ref().map(|user| format!("busy ({user})"));
        self.unhealthy.clone().or_else(busy)
    }
}

/// Whether operators allow a node to take new work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Eligibility {
    Open,
    Cordoned,
    Draining,
}

impl Eligibility {
    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        self.status().as_str()
    }

    fn status(self) -> EligibilityStatus {
        match self {
            Self::Open => EligibilityStatus::Open,
            Self::Cordoned => EligibilityStatus::Cordoned,
            Self::Draining => EligibilityStatus::Draining,
        }
    }
}
