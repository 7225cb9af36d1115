//! Wait reasons: why a demand cannot be placed, and their messages for users.

use std::fmt;

use runyard_types::{
    Arch, ByteSize, CpuMilli, GpuMilli, GpuShare, NodeName, PROTECTS_CACHES_LABEL,
};

use crate::format::{format_cpus, format_gpu_thousandths, format_gpus, format_list};

/// Why a demand cannot be placed on some of the nodes. In variants about node resources,
/// `available` is the largest amount that any of those nodes offers.
/// `count` is the number of GPUs wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The cluster has no nodes.
    NoNodes,
    TooFewDevices {
        requested: usize,
        available: usize,
    },
    WrongModel {
        requested: Vec<String>,
        count: usize,
        available: usize,
    },
    /// The devices lack the required driver version, CUDA version or compute capability.
    Versions {
        requested: Vec<String>,
        count: usize,
        available: usize,
    },
    DeviceMemory {
        min: Option<ByteSize>,
        max: Option<ByteSize>,
        count: usize,
        available: usize,
    },
    /// A worker with several GPUs cannot use MIG instances, and the nodes have too few whole GPUs.
    MigInstances {
        requested: usize,
        available: usize,
    },
    /// The nodes have no suitable MIG instance of this profile. `existing` are the profiles they
    /// have.
    MigProfile {
        requested: String,
        existing: Vec<String>,
    },
    /// The suitable devices are MIG instances, which cannot be shared.
    ShareOfInstance,
    /// The share needs more memory than the suitable GPUs have.
    ShareTooLarge {
        requested: GpuShare,
        available: ByteSize,
    },
    Cpu {
        requested: CpuMilli,
        available: CpuMilli,
    },
    Memory {
        requested: ByteSize,
        available: ByteSize,
    },
    Network {
        requested: String,
    },
    /// The nodes have no network label, and too few other nodes are behind the same NAT.
    BehindNat,
    /// A connectivity probe showed that the workers of a gang could not reach each other on these
    /// nodes.
    GangUnreachable {
        cause: String,
    },
    /// The nodes do not provide all of these host paths.
    Mount {
        requested: Vec<String>,
    },
    /// The nodes' disks cannot hold the task's inputs.
    InputSpace {
        requested: ByteSize,
        available: ByteSize,
    },
    /// The nodes' disks could not hold the task's inputs even without other tasks.
    InputsTooLarge {
        requested: ByteSize,
        capacity: ByteSize,
    },
    /// The nodes have no working Podman or Docker.
    Container,
    /// The nodes have a different CPU architecture.
    Arch {
        requested: Option<Arch>,
    },
    /// The nodes lack this label, or have it with a different value.
    Unlabelled {
        requested: String,
    },
    /// The task is of a fork that no person approved, and could change the nodes' caches.
    UnprotectedCaches,
    /// The nodes have this taint, which the task does not tolerate.
    Tainted {
        taint: String,
    },
    /// A maintenance window starts on the nodes before the task is expected to finish.
    MaintenanceTooSoon {
        expected_ms: u64,
    },
    /// The nodes reach their end time, such as the end of a Slurm job, before the task is certain
    /// to have finished.
    EndsTooSoon {
        max_duration_ms: Option<u64>,
    },
    /// The nodes reach their end time before the task can have saved a checkpoint.
    EndsBeforeSave {
        needed_ms: u64,
        /// How long the task has repeatedly run without saving one, or else 0.
        unsaved_ms: u64,
    },
    /// An operator cordoned the nodes. The reason may be empty.
    Cordoned {
        reason: String,
    },
    Draining {
        reason: String,
    },
    /// The agents report that the nodes should get no new work. The nodes reopen automatically.
    Unhealthy {
        reason: String,
    },
    Unreachable,
    Lost,
    /// The nodes' jobs have ended.
    Gone,
    /// The nodes have just reconnected.
    Reconciling,
    /// The nodes' free resources are reserved for a demand that is ahead in the queue.
    Reserved {
        task: String,
    },
    /// Work on the nodes is being preempted for a demand that is ahead in the queue.
    BeingFreed {
        task: String,
    },
    /// The task has just failed on the nodes, or on too many of their devices.
    Avoided,
    DevicesBusy {
        requested: usize,
        available: usize,
    },
    /// Too few devices are wholly free, and some of the others are held in shares. `part` is the
    /// largest free part of those, in thousandths.
    DevicesShared {
        requested: usize,
        available: usize,
        part: u32,
    },
    /// No suitable GPU has the share free. `available` is the largest free part, in the same unit.
    SharesBusy {
        requested: GpuShare,
        available: GpuShare,
    },
    /// Devices are withheld from scheduling although no worker holds them.
    DevicesWithheld {
        requested: usize,
        available: usize,
        cause: Vec<String>,
    },
    CpuBusy {
        requested: CpuMilli,
        available: CpuMilli,
    },
    MemoryBusy {
        requested: ByteSize,
        available: ByteSize,
    },
    /// The project would exceed its GPU quota. The amounts are in thousandths of a GPU.
    Quota {
        requested: u64,
        held: u64,
        limit: u64,
    },
    /// The rest of the project's GPU quota is reserved for another of its tasks, which is ahead
    /// in the queue.
    QuotaReserved {
        task: String,
    },
    /// The nodes are suitable, but too few of them share a network.
    GangIncomplete {
        requested: usize,
        suitable_nodes: usize,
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
            Self::TooFewDevices { requested, available: 0 } => {
                write!(f, "no GPUs, {requested} wanted")
            }
            Self::TooFewDevices { requested, available } => {
                write!(f, "at most {}, {requested} wanted", format_gpus(*available))
            }
            Self::WrongModel { requested, available: 0, .. } => {
                write!(f, "no {}", requested.join(" or "))
            }
            Self::WrongModel { requested, count, available } => {
                write!(
                    f,
                    "at most {} of model {}, {count} wanted",
                    format_gpus(*available),
                    requested.join(" or ")
                )
            }
            Self::Versions { requested, available: 0, .. } => {
                write!(f, "no GPU with {}", format_list(requested))
            }
            Self::Versions { requested, count, available } => {
                write!(
                    f,
                    "at most {} with {}, {count} wanted",
                    format_gpus(*available),
                    format_list(requested)
                )
            }
            Self::DeviceMemory { min, max, count, available } => {
                match available {
                    0 => f.write_str("no GPU with ")?,
                    available => write!(f, "at most {} with ", format_gpus(*available))?,
                }
                match (min, max) {
                    (Some(min), Some(max)) => write!(f, "{min} to {max}")?,
                    (Some(min), None) => write!(f, "{min} or more")?,
                    (None, Some(max)) => write!(f, "{max} or less")?,
                    (None, None) => f.write_str("any amount")?,
                }
                f.write_str(" of memory")?;
                if *available > 0 { write!(f, ", {count} wanted") } else { Ok(()) }
            }
            Self::MigInstances { requested, available } => write!(
                f,
                "at most {} besides MIG instances, which cannot be combined, {requested} wanted",
                format_gpus(*available)
            ),
            Self::MigProfile { requested, existing } if existing.is_empty() => {
                write!(f, "no MIG instance {requested}")
            }
            Self::MigProfile { requested, existing } => {
                write!(f, "no suitable MIG instance {requested} (found {})", format_list(existing))
            }
            Self::ShareOfInstance => f.write_str("only MIG instances, which cannot be shared"),
            Self::ShareTooLarge { requested, available } => {
                write!(f, "GPUs with at most {available} of memory, a share of {requested} wanted")
            }
            Self::Cpu { requested, available } => {
                write!(f, "at most {}, {requested} wanted", format_cpus(*available))
            }
            Self::Memory { requested, available } => {
                write!(f, "at most {available} of memory, {requested} wanted")
            }
            Self::Network { requested } => write!(f, "not on network {requested}"),
            Self::BehindNat => f.write_str(
                "behind NAT and reachable by too few other nodes; declare their shared network \
                 with `runyard agent --network NAME`",
            ),
            Self::GangUnreachable { cause } => write!(
                f,
                "excluded from gangs because {cause}; a gang's hosts must reach each other on \
                 all ports"
            ),
            Self::Mount { requested } => write!(f, "no mount of {}", requested.join(", ")),
            Self::InputSpace { requested, available } => write!(
                f,
                "disk space for at most {available} of the task's {requested} of inputs; wait for \
                 other tasks to end, free space (`runyard cache prune`), or take fewer files \
                 (`include:`)"
            ),
            Self::InputsTooLarge { requested, capacity } => write!(
                f,
                "disk space for at most {capacity} of the task's {requested} of inputs, even when \
                 idle; stream them from a bucket (`fetch: false`), take fewer files (`include:`), or \
                 free or add disk space"
            ),
            Self::Container => f.write_str("no podman or docker to run the image"),
            Self::Arch { requested } => match requested {
                Some(arch) => write!(f, "not {arch}"),
                None => f.write_str("wrong architecture"),
            },
            Self::Unlabelled { requested } => write!(f, "no label {requested}"),
            Self::UnprotectedCaches => write!(
                f,
                "cannot protect the caches from a fork that no person approved; use `forks: ask`, run \
                 the agent as root with `--stage-user`, or accept the risk with `runyard nodes label \
                 NODE {PROTECTS_CACHES_LABEL}=true`"
            ),
            Self::Tainted { taint } => {
                write!(f, "tainted {taint}, which the stage does not tolerate")
            }
            Self::MaintenanceTooSoon { expected_ms } => {
                write!(
                    f,
                    "maintenance starts within the task's expected run time of {} min",
                    expected_ms.div_ceil(60_000)
                )
            }
            Self::EndsTooSoon { max_duration_ms: None } => {
                f.write_str("temporary, and the stage has neither `checkpoint:` nor `timeout:`")
            }
            Self::EndsTooSoon { max_duration_ms: Some(duration_ms) } => {
                write!(
                    f,
                    "shutting down within the {} min that the stage may take",
                    duration_ms.div_ceil(60_000)
                )
            }
            Self::EndsBeforeSave { needed_ms, unsaved_ms: 0 } => write!(
                f,
                "shutting down within the {} min that the stage needs to start and save a checkpoint",
                needed_ms.div_ceil(60_000)
            ),
            Self::EndsBeforeSave { needed_ms, unsaved_ms } => write!(
                f,
                "shutting down within {} min, and the stage has twice run for {} min without saving a \
                 checkpoint; start a longer job, or make the stage save more often or on SIGUSR1",
                needed_ms.div_ceil(60_000),
                unsaved_ms.div_ceil(60_000)
            ),
            Self::Cordoned { reason } => write_with_detail(f, "cordoned", reason),
            Self::Draining { reason } => write_with_detail(f, "draining", reason),
            Self::Unhealthy { reason } => write_with_detail(f, "not accepting work", reason),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Lost => f.write_str("lost"),
            Self::Gone => f.write_str("gone (its job has ended)"),
            Self::Reconciling => f.write_str("just reconnected, not reconciled yet"),
            Self::Reserved { task } => write!(f, "reserved for task {task}"),
            Self::BeingFreed { task } => write!(f, "being freed for task {task}"),
            Self::Avoided => f.write_str("the task recently failed there"),
            Self::DevicesBusy { requested, available } => {
                write!(
                    f,
                    "GPUs busy ({}, {requested} wanted)",
                    describe_free(available, *available == 0)
                )
            }
            Self::DevicesShared { requested, available, part } => write!(
                f,
                "GPUs busy ({}, {requested} wanted; the emptiest shared GPU has {} free)",
                describe_free(available, *available == 0),
                GpuMilli(u64::from(*part))
            ),
            Self::SharesBusy {
                requested,
                available: GpuShare::Thousandths(0) | GpuShare::Memory(ByteSize(0)),
            } => {
                write!(f, "GPUs busy (none free, a share of {requested} wanted)")
            }
            Self::SharesBusy { requested, available } => {
                write!(
                    f,
                    "GPUs busy (at most {available} free on one GPU, a share of {requested} wanted)"
                )
            }
            Self::DevicesWithheld { requested, available, cause } => write!(
                f,
                "GPUs unavailable ({}): {}, {requested} wanted",
                cause.join("; "),
                describe_free(available, *available == 0)
            ),
            Self::CpuBusy { requested, available } => {
                write!(
                    f,
                    "CPUs busy ({}, {requested} wanted)",
                    describe_free(available, available.get() == 0)
                )
            }
            Self::MemoryBusy { requested, available } => {
                write!(
                    f,
                    "memory in use ({}, {requested} wanted)",
                    describe_free(available, available.get() == 0)
                )
            }
            Self::Quota { requested, limit, .. } if requested > limit => {
                write!(
                    f,
                    "project quota is {}, {} wanted",
                    format_gpu_thousandths(*limit),
                    GpuMilli(*requested)
                )
            }
            Self::Quota { held, limit, .. } if held >= limit => {
                write!(f, "project quota of {} reached", format_gpu_thousandths(*limit))
            }
            Self::Quota { requested, held, limit } => {
                let (held, requested) = (GpuMilli(*held), GpuMilli(*requested));
                write!(
                    f,
                    "project uses {held} of its quota of {}, {requested} wanted",
                    format_gpu_thousandths(*limit)
                )
            }
            Self::QuotaReserved { task } => {
                write!(f, "remaining GPU quota is reserved for task {task}")
            }
            Self::GangIncomplete { requested, suitable_nodes } => {
                write!(f, "too few on one network ({suitable_nodes}, {requested} wanted together)")
            }
        }
    }
}

fn write_with_detail(f: &mut fmt::Formatter<'_>, state: &str, detail: &str) -> fmt::Result {
    if detail.is_empty() { f.write_str(state) } else { write!(f, "{state} ({detail})") }
}

/// Formats the largest free amount among the nodes.
fn describe_free(available: &impl fmt::Display, is_none: bool) -> String {
    if is_none { "none free".to_owned() } else { format!("at most {available} free") }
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
