//! Hosts with an agent. Liveness, eligibility and health are three separate facts.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    AttemptKey, ByteSize, CpuMilli, DeviceVersions, Digest, DurationMs, NodeName, PRICE_LABEL,
    Price, Taint, TimestampMs, WorkerKey,
};
use serde::{Deserialize, Serialize};

use super::{JoinBinding, ReleaseVersion, StopRequest};

/// A host with an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: NodeName,
    /// BLAKE3 of its certificate's public key.
    pub fingerprint: Digest,
    pub joined_at: TimestampMs,
    pub liveness: Liveness,
    /// On the elapsed clock: since when it has been in this liveness.
    pub liveness_since: DurationMs,
    /// On the same clock: since when it has not been ready, if it is not. Not noted before there were exclusive stages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<DurationMs>,
    pub eligibility: Eligibility,
    /// Why it is not open.
    pub reason: String,
    /// On the elapsed clock: whatever is there then leaves, while it is drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_by: Option<DurationMs>,
    /// Why nothing new should run there, as its agent sees it: a full disk. It goes by itself.
    #[serde(default)]
    pub trouble: Option<String>,
    /// The oldest version of agents that is served, if its own is older: nothing new runs there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<ReleaseVersion>,
    pub boot_id: String,
    pub session_counter: u64,
    pub version: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub devices: Vec<NodeDevice>,
    /// What it is known by, as its agent and its join token say.
    pub labels: BTreeMap<String, String>,
    /// The same, by operators: it goes before what the agent says.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given_labels: BTreeMap<String, String>,
    pub networks: Vec<String>,
    pub isolation: String,
    pub address: String,
    pub gateway: String,
    #[serde(default, skip_serializing_if = "NodeReachability::is_plain")]
    pub reach: NodeReachability,
    /// Why no gang spans it, as its neighbours or it were not reached: by the network that a gang wants, if the node has an
    /// address of its own there, and else under no name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub apart: BTreeMap<String, String>,
    pub platform: String,
    pub mounts: Vec<String>,
    /// What runs containers there, as `podman 4.3.1`; empty where nothing does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub containers: String,
    /// When the host goes, as at the end of a Slurm job: what may last longer is not placed there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<TimestampMs>,
    /// By operators: each keeps away what does not tolerate it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<Taint>,
    /// The same, by its agent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub own_taints: BTreeSet<Taint>,
    /// What the token by which it joined says of it.
    #[serde(default, skip_serializing_if = "JoinBinding::is_empty")]
    pub binding: JoinBinding,
    /// Its agent can hold a worker back until the one before it is gone.
    #[serde(default)]
    pub chains: bool,
    /// Workers that hold something of it, and those that wait here for the room of another.
    pub workers: BTreeSet<WorkerKey>,
    /// Those of them that can't be ended, and since when that is known. They keep what they hold.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wedged: BTreeMap<WorkerKey, TimestampMs>,
    /// Who waits for whose room: by the attempt before, the one after it.
    #[serde(default)]
    pub next: BTreeMap<AttemptKey, AttemptKey>,
    pub used: AllocatedResources,
    /// Workers that it has and nobody knows: kept until an operator stops them, with that wish.
    pub orphans: BTreeMap<WorkerKey, Option<StopRequest>>,
    /// Of which attempts it had something at its last hello that the state does not know: those of before the group
    /// began anew. Their names are not given again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub forgotten: BTreeSet<AttemptKey>,
}

impl Node {
    /// Whether new work may be put there: it is heard, open and well.
    pub fn takes_work(&self) -> bool {
        self.liveness == Liveness::Ready
            && self.eligibility == Eligibility::Open
            && self.unwell().is_none()
    }

    /// Why nothing new runs there, though it is heard and open.
    pub fn unwell(&self) -> Option<String> {
        let outdated = self.outdated.map(|oldest| {
            format!(
                "its agent is of version {}, and the oldest that is served is {oldest}; `runyard agent upgrade` on its host replaces it, and what runs there runs on",
                self.version
            )
        });
        outdated.or_else(|| self.trouble.clone())
    }

    /// What it is known by under a key, whoever said so. Nobody takes back what its join token says.
    pub fn label(&self, key: &str) -> Option<&String> {
        let given = || self.given_labels.get(key);
        self.binding.labels.get(key).or_else(given).or_else(|| self.labels.get(key))
    }

    /// All that it is known by.
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        let keys = self.labels.keys().chain(self.given_labels.keys());
        keys.filter_map(|key| Some((key.clone(), self.label(key)?.clone()))).collect()
    }

    /// What an hour of one of its devices costs, if anybody said so.
    pub fn price(&self) -> Option<Price> {
        self.label(PRICE_LABEL)?.parse().ok()
    }

    /// Where other nodes reach it, over a network if they name one.
    pub fn reached_in(&self, network: Option<&str>) -> &str {
        let own = network.and_then(|network| self.reach.networks.get(network));
        own.unwrap_or(&self.address)
    }

    /// Why no gang spans it that wants this network, or none by name.
    pub fn apart_in(&self, network: Option<&str>) -> Option<&String> {
        let own = network.filter(|network| self.reach.networks.contains_key(*network));
        self.apart.get(own.unwrap_or_default())
    }

    /// Whatever keeps work away that does not tolerate it, whoever said so.
    pub fn all_taints(&self) -> BTreeSet<&Taint> {
        self.taints.iter().chain(&self.own_taints).chain(&self.binding.taints).collect()
    }
}

/// How other nodes reach one, where its address does not say all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReachability {
    /// Its address in networks that are named as an interface of its host, such as `ib0`.
    pub networks: BTreeMap<String, String>,
    /// The address at which the coordinators see it, where that is none of its own: it is behind NAT. Only who is seen there,
    /// too, reaches it, and who shares a network with it that it names.
    pub behind: Option<String>,
}

impl NodeReachability {
    /// Whether its address says all.
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// What unreleased workers hold that wait for nobody.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocatedResources {
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    /// Holder by device UUID.
    pub devices: BTreeMap<String, WorkerKey>,
}

/// A device of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevice {
    pub index: u32,
    pub uuid: String,
    pub model: String,
    pub memory: ByteSize,
    pub simulated: bool,
    /// Why it must not be used; `None` if healthy.
    pub unhealthy: Option<String>,
    /// Who has it that is none of ours: it is not offered then, and not ill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy: Option<String>,
    /// What its hardware shows, though it may be used: an operator has something to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign: Option<String>,
    #[serde(default, skip_serializing_if = "DeviceVersions::is_unknown")]
    pub versions: DeviceVersions,
}

impl NodeDevice {
    /// Why it is not offered, though nobody of ours has it.
    pub fn withheld(&self) -> Option<String> {
        let busy = || self.busy.as_ref().map(|user| format!("busy ({user})"));
        self.unhealthy.clone().or_else(busy)
    }
}

/// Whether the agent is heard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Liveness {
    /// Joined, never seen.
    Joined,
    Ready,
    Unreachable,
    Lost,
}

impl Liveness {
    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::Ready => "ready",
            Self::Unreachable => "unreachable",
            Self::Lost => "lost",
        }
    }
}

/// Whether an operator lets it take work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Eligibility {
    Open,
    Cordoned,
    Draining,
}

impl Eligibility {
    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
        }
    }
}
