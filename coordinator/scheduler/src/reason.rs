//! Wait reasons: why a demand cannot be placed, aggregated over nodes and formatted for users.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use runyard_types::{Arch, ByteSize, CpuMilli, GpuMilli, GpuShare, NodeName, Taint};

use crate::Availability;
use crate::constraints::versions;
use crate::format::{cpus, gpu_amount, gpus, label, list};
use crate::holders::{add_holders, emptiest_shared};
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::predicate::{Blocker, first_blocker};

/// Maximum number of example nodes listed with a reason.
const EXAMPLES_MAX: usize = 3;

/// Why a demand cannot be placed on some of the nodes. In variants about node resources, `most` is
/// the largest amount that any of those nodes offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The cluster has no nodes.
    NoNodes,
    TooFewDevices {
        wanted: usize,
        most: usize,
    },
    WrongModel {
        wanted: Vec<String>,
        count: usize,
        most: usize,
    },
    /// The devices lack the required driver version, CUDA version or compute capability.
    Versions {
        wanted: Vec<String>,
        count: usize,
        most: usize,
    },
    DeviceMemory {
        min: Option<ByteSize>,
        max: Option<ByteSize>,
        count: usize,
        most: usize,
    },
    /// A worker with several GPUs cannot use MIG instances, and the nodes have too few whole GPUs.
    MigInstances {
        wanted: usize,
        most: usize,
    },
    /// The nodes have no suitable MIG instance of this profile. `others` are the profiles they have.
    MigProfile {
        wanted: String,
        others: Vec<String>,
    },
    /// The suitable devices are MIG instances, which cannot be shared.
    ShareOfInstance,
    /// The share needs more memory than the suitable GPUs have.
    ShareTooLarge {
        wanted: GpuShare,
        most: ByteSize,
    },
    Cpu {
        wanted: CpuMilli,
        most: CpuMilli,
    },
    Memory {
        wanted: ByteSize,
        most: ByteSize,
    },
    Network {
        wanted: String,
    },
    /// The nodes have no network label, and too few other nodes are behind the same NAT.
    BehindNat,
    /// A connectivity probe showed that the workers of a gang could not reach each other on these
    /// nodes.
    Apart {
        why: String,
    },
    /// The nodes do not provide all of these host paths.
    Mount {
        wanted: Vec<String>,
    },
    /// The nodes have no working Podman or Docker.
    Container,
    /// The nodes' agents are too old to run code from a fork.
    Fork,
    /// The nodes' agents are too old for the pipeline file's version or for one of its keys.
    OldAgent,
    /// The nodes have a different CPU architecture.
    Arch {
        wanted: Option<Arch>,
    },
    /// The nodes lack this label, or have it with a different value.
    Unlabelled {
        wanted: String,
    },
    /// The nodes have this taint, which the task does not tolerate.
    Tainted {
        taint: String,
    },
    /// A maintenance window starts on the nodes before the task is expected to finish.
    Closes {
        expected_ms: u64,
    },
    /// The nodes reach their end time, such as the end of a Slurm job, before the task is certain
    /// to have finished.
    Leaves {
        lasts_ms: Option<u64>,
    },
    /// An operator cordoned the nodes. The reason may be empty.
    Cordoned {
        reason: String,
    },
    Draining {
        reason: String,
    },
    /// The agents report that the nodes should get no new work. The nodes reopen automatically.
    Unwell {
        reason: String,
    },
    Unreachable,
    Lost,
    Reconciling,
    /// The nodes' free resources are reserved for a demand that is ahead in the queue.
    Reserved {
        task: String,
    },
    /// Work on the nodes is being preempted for a demand that is ahead in the queue.
    Emptied {
        task: String,
    },
    /// The task has just failed on the nodes, or on too many of their devices.
    Avoided,
    DevicesBusy {
        wanted: usize,
        most: usize,
    },
    /// Too few devices are wholly free, and some of the others are held in shares. `part` is the
    /// largest free part of those, in thousandths.
    DevicesShared {
        wanted: usize,
        most: usize,
        part: u32,
    },
    /// No suitable GPU has the share free. `most` is the largest free part, in the same unit.
    SharesBusy {
        wanted: GpuShare,
        most: GpuShare,
    },
    /// Devices are withheld from scheduling although no worker holds them.
    DevicesWithheld {
        wanted: usize,
        most: usize,
        why: Vec<String>,
    },
    CpuBusy {
        wanted: CpuMilli,
        most: CpuMilli,
    },
    MemoryBusy {
        wanted: ByteSize,
        most: ByteSize,
    },
    /// The project would exceed its GPU quota. The amounts are in thousandths of a GPU.
    Quota {
        wanted: u64,
        held: u64,
        most: u64,
    },
    /// The rest of the project's GPU quota is reserved for another of its tasks, which is ahead
    /// in the queue.
    QuotaKept {
        task: String,
    },
    /// The nodes are suitable, but too few of them share a network.
    GangIncomplete {
        wanted: usize,
        fit: usize,
    },
}

/// A wait reason, with the nodes on which it is the first blocker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReasonCount {
    pub reason: WaitReason,
    pub nodes: usize,
    /// The first three of those nodes, in name order.
    pub examples: Vec<NodeName>,
    /// Up to eight holders of the missing resource. Empty if the reason is not a busy resource or,
    /// for CPU and memory, if the snapshot has no [`crate::WorkerAllocation`]s.
    pub holders: Vec<String>,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => f.write_str("there are no nodes"),
            Self::TooFewDevices { wanted, most: 0 } => {
                write!(f, "no GPUs, {wanted} wanted")
            }
            Self::TooFewDevices { wanted, most } => {
                write!(f, "at most {}, {wanted} wanted", gpus(*most))
            }
            Self::WrongModel { wanted, most: 0, .. } => write!(f, "no {}", wanted.join(" or ")),
            Self::WrongModel { wanted, count, most } => {
                write!(
                    f,
                    "at most {} of model {}, {count} wanted",
                    gpus(*most),
                    wanted.join(" or ")
                )
            }
            Self::Versions { wanted, most: 0, .. } => write!(f, "no GPU with {}", list(wanted)),
            Self::Versions { wanted, count, most } => {
                write!(f, "at most {} with {}, {count} wanted", gpus(*most), list(wanted))
            }
            Self::DeviceMemory { min, max, count, most } => {
                match most {
                    0 => f.write_str("no GPU with ")?,
                    most => write!(f, "at most {} with ", gpus(*most))?,
                }
                match (min, max) {
                    (Some(min), Some(max)) => write!(f, "{min} to {max}")?,
                    (Some(min), None) => write!(f, "{min} or more")?,
                    (None, Some(max)) => write!(f, "{max} or less")?,
                    (None, None) => f.write_str("any amount")?,
                }
                f.write_str(" of memory")?;
                if *most > 0 { write!(f, ", {count} wanted") } else { Ok(()) }
            }
            Self::MigInstances { wanted, most } => write!(
                f,
                "at most {} besides MIG instances, which cannot be combined, {wanted} wanted",
                gpus(*most)
            ),
            Self::MigProfile { wanted, others } if others.is_empty() => {
                write!(f, "no MIG instance {wanted}")
            }
            Self::MigProfile { wanted, others } => {
                write!(f, "no suitable MIG instance {wanted} (found {})", list(others))
            }
            Self::ShareOfInstance => f.write_str("only MIG instances, which cannot be shared"),
            Self::ShareTooLarge { wanted, most } => {
                write!(f, "GPUs with at most {most} of memory, a share of {wanted} wanted")
            }
            Self::Cpu { wanted, most } => write!(f, "at most {}, {wanted} wanted", cpus(*most)),
            Self::Memory { wanted, most } => write!(f, "at most {most} of memory, {wanted} wanted"),
            Self::Network { wanted } => write!(f, "not on network {wanted}"),
            Self::BehindNat => f.write_str(
                "behind NAT and reachable by too few other nodes; declare their shared network with \
                 `runyard agent --network NAME`",
            ),
            Self::Apart { why } => write!(
                f,
                "excluded from gangs because {why}; a gang's hosts must reach each other on all ports"
            ),
            Self::Mount { wanted } => write!(f, "no mount of {}", wanted.join(", ")),
            Self::Container => f.write_str("no podman or docker to run the image"),
            Self::Fork => f.write_str("agent too old for a fork's run (`runyard nodes upgrade`)"),
            Self::OldAgent => {
                f.write_str("agent too old for this pipeline file (`runyard nodes upgrade`)")
            }
            Self::Arch { wanted } => match wanted {
                Some(arch) => write!(f, "not {arch}"),
                None => f.write_str("wrong architecture"),
            },
            Self::Unlabelled { wanted } => write!(f, "no label {wanted}"),
            Self::Tainted { taint } => {
                write!(f, "tainted {taint}, which the stage does not tolerate")
            }
            Self::Closes { expected_ms } => {
                write!(
                    f,
                    "maintenance starts within the task's expected run time of {} min",
                    expected_ms.div_ceil(60_000)
                )
            }
            Self::Leaves { lasts_ms: None } => {
                f.write_str("temporary, and the stage has no `timeout:` that ends in time")
            }
            Self::Leaves { lasts_ms: Some(lasts) } => {
                write!(
                    f,
                    "shutting down within the {} min that the stage may take",
                    lasts.div_ceil(60_000)
                )
            }
            Self::Cordoned { reason } => write_with_detail(f, "cordoned", reason),
            Self::Draining { reason } => write_with_detail(f, "draining", reason),
            Self::Unwell { reason } => write_with_detail(f, "not accepting work", reason),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Lost => f.write_str("lost"),
            Self::Reconciling => f.write_str("just reconnected, not reconciled yet"),
            Self::Reserved { task } => write!(f, "reserved for task {task}"),
            Self::Emptied { task } => write!(f, "being freed for task {task}"),
            Self::Avoided => f.write_str("the task recently failed there"),
            Self::DevicesBusy { wanted, most } => {
                write!(f, "GPUs busy ({}, {wanted} wanted)", free(most, *most == 0))
            }
            Self::DevicesShared { wanted, most, part } => write!(
                f,
                "GPUs busy ({}, {wanted} wanted; the emptiest shared GPU has {} free)",
                free(most, *most == 0),
                GpuMilli(u64::from(*part))
            ),
            Self::SharesBusy { wanted, most: GpuShare::Thousandths(0) | GpuShare::Memory(ByteSize(0)) } => {
                write!(f, "GPUs busy (none free, a share of {wanted} wanted)")
            }
            Self::SharesBusy { wanted, most } => {
                write!(f, "GPUs busy (at most {most} free on one GPU, a share of {wanted} wanted)")
            }
            Self::DevicesWithheld { wanted, most, why } => write!(
                f,
                "GPUs unavailable ({}): {}, {wanted} wanted",
                why.join("; "),
                free(most, *most == 0)
            ),
            Self::CpuBusy { wanted, most } => {
                write!(f, "CPUs busy ({}, {wanted} wanted)", free(most, most.get() == 0))
            }
            Self::MemoryBusy { wanted, most } => {
                write!(f, "memory in use ({}, {wanted} wanted)", free(most, most.get() == 0))
            }
            Self::Quota { wanted, most, .. } if wanted > most => {
                write!(f, "project quota is {}, {} wanted", gpu_amount(*most), GpuMilli(*wanted))
            }
            Self::Quota { held, most, .. } if held >= most => {
                write!(f, "project quota of {} reached", gpu_amount(*most))
            }
            Self::Quota { wanted, held, most } => {
                let (held, wanted) = (GpuMilli(*held), GpuMilli(*wanted));
                write!(f, "project uses {held} of its quota of {}, {wanted} wanted", gpu_amount(*most))
            }
            Self::QuotaKept { task } => {
                write!(f, "remaining GPU quota is reserved for task {task}")
            }
            Self::GangIncomplete { wanted, fit } => {
                write!(f, "too few on one network ({fit}, {wanted} wanted together)")
            }
        }
    }
}

fn write_with_detail(f: &mut fmt::Formatter<'_>, what: &str, words: &str) -> fmt::Result {
    if words.is_empty() { f.write_str(what) } else { write!(f, "{what} ({words})") }
}

/// Formats the largest free amount among the nodes.
fn free(most: &impl fmt::Display, is_none: bool) -> String {
    if is_none { "none free".to_owned() } else { format!("at most {most} free") }
}

impl fmt::Display for ReasonCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.nodes == 1 { "node" } else { "nodes" };
        write!(f, "{} {plural}: {}", self.nodes, self.reason)?;
        if !self.holders.is_empty() {
            write!(f, " (held by {})", self.holders.join(", "))?;
        }
        if !self.examples.is_empty() {
            let names: Vec<&str> = self.examples.iter().map(NodeName::as_str).collect();
            let more = if self.nodes > names.len() { ", …" } else { "" };
            write!(f, " [{}{more}]", names.join(", "))?;
        }
        Ok(())
    }
}

/// Accumulates the nodes that are blocked for one reason.
#[derive(Default)]
struct BlockedNodes {
    most: u64,
    nodes: usize,
    examples: Vec<NodeName>,
    holders: BTreeSet<String>,
    /// The largest free part of a shared device, if a request for whole devices waits for one.
    part: Option<u32>,
    /// The index of the first such node.
    first: usize,
}

/// Returns the wait reasons of an unplaced demand. Each node is counted once, under its first
/// blocker.
pub(crate) fn count_reasons(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
) -> Vec<ReasonCount> {
    let (view, class) = (&pass.view, pass.class_of(unplaced));
    if view.nodes.is_empty() {
        let (examples, holders) = (Vec::new(), Vec::new());
        return vec![ReasonCount { reason: WaitReason::NoNodes, nodes: 0, examples, holders }];
    }
    if unplaced.is_over_quota
        && let Some(reason) = pass.quotas.reason(&pass.queue[unplaced.demand])
    {
        let (examples, holders) = (Vec::new(), Vec::new());
        return vec![ReasonCount { reason, nodes: view.nodes.len(), examples, holders }];
    }
    // Group by kind of blocker, by its detail text if any (such as an operator's reason or a label
    // key), and by the blocking reservation.
    let mut groups: BTreeMap<(u8, &str, usize), (Option<Blocker>, BlockedNodes)> = BTreeMap::new();
    let resources = &pass.queue[unplaced.demand].resources;
    for (number, node) in view.nodes.iter().enumerate() {
        let blocker = first_blocker(view, number, class, unplaced.behind);
        let (kind, most) = rank(blocker, node.availability);
        let words = match (blocker, node.availability) {
            (
                Some(Blocker::NotOpen),
                Availability::Cordoned(why)
                | Availability::Draining(why)
                | Availability::Unwell(why),
            ) => why.as_str(),
            (Some(Blocker::Tainted), _) => view.terms[node.terms]
                .untolerated_taints(resources)
                .next()
                .map_or("", Taint::as_str),
            (Some(Blocker::Apart), _) => {
                let wanted = pass.queue[unplaced.demand].network.as_deref();
                node.apart.get(wanted.unwrap_or_default()).map_or("", String::as_str)
            }
            (Some(Blocker::Unlabelled), _) => {
                let mut wanted = resources.constraints.iter();
                let first = wanted.find_map(|wanted| view.terms[node.terms].lacks(wanted).next());
                first.map_or("", |(key, _)| key.as_str())
            }
            _ => "",
        };
        let reservation = if blocker == Some(Blocker::Reserved) { node.reserved } else { 0 };
        let new = || (blocker, BlockedNodes { first: number, ..BlockedNodes::default() });
        let (_, group) = groups.entry((kind, words, reservation)).or_insert_with(new);
        group.most = group.most.max(most);
        group.nodes += 1;
        if group.examples.len() < EXAMPLES_MAX {
            group.examples.push(node.name.clone());
        }
        if matches!(blocker, Some(Blocker::DevicesBusy(_))) {
            group.part = group.part.max(emptiest_shared(pass, number, class));
        }
        add_holders(pass, number, class, blocker, &mut group.holders);
    }
    let fit = largest_gang(pass, unplaced);
    groups
        .into_iter()
        .map(|((kind, words, _), (blocker, group))| ReasonCount {
            reason: reason(pass, unplaced, blocker, kind, words, &group, fit),
            nodes: group.nodes,
            examples: group.examples,
            holders: match blocker {
                Some(Blocker::DevicesWithheld(_) | Blocker::MigProfile) => Vec::new(),
                _ => group.holders.into_iter().collect(),
            },
        })
        .collect()
}

/// Returns the display order of a blocker, and the amount whose maximum over the nodes is shown.
fn rank(blocker: Option<Blocker>, availability: &Availability) -> (u8, u64) {
    match blocker {
        None => (0, 0),
        Some(Blocker::DevicesBusy(free)) => (1, free as u64),
        Some(Blocker::SharesBusy(free)) => (1, free),
        Some(Blocker::DevicesWithheld(free)) => (2, free as u64),
        Some(Blocker::CpuBusy(free)) => (3, free),
        Some(Blocker::MemoryBusy(free)) => (4, free),
        Some(Blocker::Reserved) => (5, 0),
        Some(Blocker::Avoided) => (6, 0),
        Some(Blocker::NotOpen) => match availability {
            Availability::Open | Availability::Cordoned(_) => (7, 0),
            Availability::Draining(_) => (8, 0),
            Availability::Unreachable => (9, 0),
            Availability::Lost => (10, 0),
            Availability::Reconciling => (11, 0),
            Availability::Unwell(_) => (19, 0),
        },
        Some(Blocker::Network) => (12, 0),
        Some(Blocker::DeviceMemory(fit)) => (13, fit as u64),
        Some(Blocker::WrongModel(fit)) => (14, fit as u64),
        Some(Blocker::TooFewDevices(has)) => (15, has as u64),
        Some(Blocker::Cpu(has)) => (16, has),
        Some(Blocker::Memory(has)) => (17, has),
        Some(Blocker::Mount) => (18, 0),
        Some(Blocker::Container) => (20, 0),
        Some(Blocker::Leaves) => (21, 0),
        Some(Blocker::Versions(fit)) => (22, fit as u64),
        Some(Blocker::Arch) => (23, 0),
        Some(Blocker::Tainted) => (24, 0),
        Some(Blocker::Closes) => (25, 0),
        Some(Blocker::Unlabelled) => (26, 0),
        Some(Blocker::BehindNat) => (27, 0),
        Some(Blocker::Apart) => (28, 0),
        Some(Blocker::Fork) => (29, 0),
        Some(Blocker::OldAgent) => (30, 0),
        Some(Blocker::MigInstances(fit)) => (31, fit as u64),
        Some(Blocker::MigProfile) => (32, 0),
        Some(Blocker::ShareOfInstance) => (33, 0),
        Some(Blocker::ShareTooLarge(has)) => (34, has),
    }
}

fn reason(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
    blocker: Option<Blocker>,
    kind: u8,
    words: &str,
    group: &BlockedNodes,
    fit: usize,
) -> WaitReason {
    let demand = &pass.queue[unplaced.demand];
    let resources = &demand.resources;
    let count = resources.gpu.count as usize;
    let most = usize::try_from(group.most).unwrap_or(usize::MAX);
    let share = resources.gpu.share.unwrap_or(GpuShare::Thousandths(1_000));
    let Some(blocker) = blocker else {
        return WaitReason::GangIncomplete { wanted: demand.gang(), fit };
    };
    match blocker {
        Blocker::TooFewDevices(_) => WaitReason::TooFewDevices { wanted: count, most },
        Blocker::WrongModel(_) => {
            WaitReason::WrongModel { wanted: resources.gpu.models.clone(), count, most }
        }
        Blocker::Versions(_) => {
            let wanted = resources.constraints.iter().flat_map(|constraints| versions(constraints));
            WaitReason::Versions { wanted: wanted.collect(), count, most }
        }
        Blocker::DeviceMemory(_) => {
            let memory = resources.gpu.memory;
            WaitReason::DeviceMemory { min: memory.min, max: memory.max, count, most }
        }
        Blocker::Cpu(_) => WaitReason::Cpu { wanted: resources.cpu, most: CpuMilli(group.most) },
        Blocker::Memory(_) => {
            WaitReason::Memory { wanted: resources.memory, most: ByteSize(group.most) }
        }
        Blocker::Network => {
            WaitReason::Network { wanted: demand.network.clone().unwrap_or_default() }
        }
        Blocker::BehindNat => WaitReason::BehindNat,
        Blocker::Apart => WaitReason::Apart { why: words.to_owned() },
        Blocker::Mount => WaitReason::Mount { wanted: demand.mounts.clone() },
        Blocker::Container => WaitReason::Container,
        Blocker::Fork => WaitReason::Fork,
        Blocker::OldAgent => WaitReason::OldAgent,
        Blocker::MigInstances(_) => WaitReason::MigInstances { wanted: count, most },
        Blocker::MigProfile => WaitReason::MigProfile {
            wanted: resources.gpu.mig.clone().unwrap_or_default(),
            others: group.holders.iter().cloned().collect(),
        },
        Blocker::ShareOfInstance => WaitReason::ShareOfInstance,
        Blocker::ShareTooLarge(_) => {
            WaitReason::ShareTooLarge { wanted: share, most: ByteSize(group.most) }
        }
        Blocker::Arch => WaitReason::Arch {
            wanted: resources.constraints.as_ref().and_then(|constraints| constraints.arch),
        },
        Blocker::Unlabelled => {
            let labels = resources.constraints.as_ref().map(|constraints| &constraints.labels);
            let wanted = labels.and_then(|labels| labels.get_key_value(words));
            WaitReason::Unlabelled { wanted: wanted.map(label).unwrap_or_default() }
        }
        Blocker::Tainted => WaitReason::Tainted { taint: words.to_owned() },
        Blocker::Closes => WaitReason::Closes { expected_ms: demand.expected_ms },
        Blocker::Leaves => WaitReason::Leaves { lasts_ms: demand.lasts_ms },
        Blocker::NotOpen => match kind {
            8 => WaitReason::Draining { reason: words.to_owned() },
            9 => WaitReason::Unreachable,
            10 => WaitReason::Lost,
            11 => WaitReason::Reconciling,
            19 => WaitReason::Unwell { reason: words.to_owned() },
            _ => WaitReason::Cordoned { reason: words.to_owned() },
        },
        Blocker::Reserved => {
            let keeper = pass.keeper(group.first);
            let task = keeper.map(|demand| demand.key.to_string()).unwrap_or_default();
            match keeper.is_some_and(|demand| demand.is_made_room) {
                true => WaitReason::Emptied { task },
                false => WaitReason::Reserved { task },
            }
        }
        Blocker::Avoided => WaitReason::Avoided,
        Blocker::DevicesBusy(_) => match group.part {
            Some(part) => WaitReason::DevicesShared { wanted: count, most, part },
            None => WaitReason::DevicesBusy { wanted: count, most },
        },
        Blocker::SharesBusy(_) => {
            let most = match share {
                GpuShare::Thousandths(_) => GpuShare::Thousandths(group.most as u16),
                GpuShare::Memory(_) => GpuShare::Memory(ByteSize(group.most)),
            };
            WaitReason::SharesBusy { wanted: share, most }
        }
        Blocker::DevicesWithheld(_) => {
            let why = group.holders.iter().cloned().collect();
            WaitReason::DevicesWithheld { wanted: count, most, why }
        }
        Blocker::CpuBusy(_) => {
            WaitReason::CpuBusy { wanted: resources.cpu, most: CpuMilli(group.most) }
        }
        Blocker::MemoryBusy(_) => {
            WaitReason::MemoryBusy { wanted: resources.memory, most: ByteSize(group.most) }
        }
    }
}

/// Returns the largest number of suitable nodes that share one network.
pub(crate) fn largest_gang(pass: &SchedulingPass<'_>, unplaced: UnplacedDemand) -> usize {
    let (view, class) = (&pass.view, pass.class_of(unplaced));
    let mut on = vec![0; view.networks.len()];
    for (number, node) in view.nodes.iter().enumerate() {
        if first_blocker(view, number, class, unplaced.behind).is_some() {
            continue;
        }
        let networks: BTreeSet<usize> = node.networks.iter().copied().collect();
        for network in networks {
            if class.network.is_none_or(|wanted| wanted == Some(network)) {
                on[network] += 1;
            }
        }
    }
    on.into_iter().max().unwrap_or(0)
}
