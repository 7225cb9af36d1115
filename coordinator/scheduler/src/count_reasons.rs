//! Aggregates the blockers of an unplaced demand over all nodes into wait reasons.
//!
//! A *demand* is a task that waits for placement. A *blocker* is why one node cannot take it.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{ByteSize, CpuMilli, GpuShare, NodeName, PROTECTS_CACHES_LABEL, Taint};

use crate::constraints::describe_versions;
use crate::format::format_label;
use crate::holders::{add_holders, largest_free_share};
use crate::input_space::total_size;
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::predicate::{Blocker, first_blocker};
use crate::{Availability, ReasonCount, WaitReason};

/// Maximum number of example nodes listed with a reason.
const EXAMPLES_MAX: usize = 3;

/// Accumulates the nodes that are blocked for one reason.
#[derive(Default)]
struct BlockedNodes {
    /// The largest amount of the lacking resource on any of the nodes.
    available: u64,
    nodes: usize,
    examples: Vec<NodeName>,
    /// The holders of that resource; or why devices are withheld; or the existing MIG profiles.
    holders: BTreeSet<String>,
    /// The largest free part of a shared device, if a request for whole devices waits for one.
    /// In thousandths of the device.
    part: Option<u32>,
    /// The index of the first such node.
    first_node: usize,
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
    for (node_index, node) in view.nodes.iter().enumerate() {
        // `holds_ahead` counts the reservations of the demands ahead of this one.
        let blocker = first_blocker(view, node_index, class, unplaced.holds_ahead);
        let (order, amount) = order_and_amount(blocker, node.availability);
        let detail = match (blocker, node.availability) {
            (
                Some(Blocker::NotOpen),
                Availability::Cordoned(reason)
                | Availability::Draining(reason)
                | Availability::Unhealthy(reason),
            ) => reason.as_str(),
            (Some(Blocker::Tainted), _) => view.host_kinds[node.host_kind]
                .untolerated_taints(resources)
                .next()
                // Without a taint of its own, the node repels a replica because it is a pool's.
                .map_or(runyard_types::POOL_TOLERATION, Taint::as_str),
            (Some(Blocker::GangUnreachable), _) => {
                let network = pass.queue[unplaced.demand].network.as_deref();
                node.gang_exclusions.get(network.unwrap_or_default()).map_or("", String::as_str)
            }
            (Some(Blocker::Unlabelled), _) => {
                let mut constraints = resources.constraints.iter();
                let first_missing = constraints.find_map(|constraints| {
                    view.host_kinds[node.host_kind].missing_labels(constraints).next()
                });
                first_missing.map_or("", |(key, _)| key.as_str())
            }
            _ => "",
        };

        let reservation =
            if blocker == Some(Blocker::Reserved) { node.first_reservation_number } else { 0 };
        let new_group =
            || (blocker, BlockedNodes { first_node: node_index, ..BlockedNodes::default() });
        let (_, group) = groups.entry((order, detail, reservation)).or_insert_with(new_group);
        group.available = group.available.max(amount);
        group.nodes += 1;
        if group.examples.len() < EXAMPLES_MAX {
            group.examples.push(node.name.clone());
        }
        if matches!(blocker, Some(Blocker::DevicesBusy(_))) {
            group.part = group.part.max(largest_free_share(pass, node_index, class));
        }
        add_holders(pass, node_index, class, blocker, &mut group.holders);
    }

    let suitable_nodes = largest_gang(pass, unplaced);
    groups
        .into_iter()
        .map(|((order, detail, _), (blocker, group))| ReasonCount {
            reason: to_wait_reason(pass, unplaced, blocker, order, detail, &group, suitable_nodes),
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
fn order_and_amount(blocker: Option<Blocker>, availability: &Availability) -> (u8, u64) {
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
            Availability::Unhealthy(_) => (19, 0),
            Availability::Gone => (37, 0),
        },
        Some(Blocker::Network) => (12, 0),
        Some(Blocker::DeviceMemory(count)) => (13, count as u64),
        Some(Blocker::WrongModel(count)) => (14, count as u64),
        Some(Blocker::TooFewDevices(capacity)) => (15, capacity as u64),
        Some(Blocker::Cpu(capacity)) => (16, capacity),
        Some(Blocker::Memory(capacity)) => (17, capacity),
        Some(Blocker::Mount) => (18, 0),
        Some(Blocker::Container) => (20, 0),
        Some(Blocker::EndsTooSoon) => (21, 0),
        Some(Blocker::Versions(count)) => (22, count as u64),
        Some(Blocker::Arch) => (23, 0),
        Some(Blocker::Tainted) => (24, 0),
        Some(Blocker::MaintenanceTooSoon) => (25, 0),
        Some(Blocker::Unlabelled) => (26, 0),
        Some(Blocker::BehindNat) => (27, 0),
        Some(Blocker::GangUnreachable) => (28, 0),
        Some(Blocker::MigInstances(count)) => (31, count as u64),
        Some(Blocker::MigProfile) => (32, 0),
        Some(Blocker::ShareOfInstance) => (33, 0),
        Some(Blocker::ShareTooLarge(capacity)) => (34, capacity),
        Some(Blocker::InputSpace(bytes)) => (35, bytes),
        Some(Blocker::InputsTooLarge(bytes)) => (36, bytes),
    }
}

fn to_wait_reason(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
    blocker: Option<Blocker>,
    order: u8,
    detail: &str,
    group: &BlockedNodes,
    suitable_nodes: usize,
) -> WaitReason {
    let demand = &pass.queue[unplaced.demand];
    let resources = &demand.resources;
    let count = resources.gpu.count as usize;
    let available = usize::try_from(group.available).unwrap_or(usize::MAX);
    let share = resources.gpu.share.unwrap_or(GpuShare::Thousandths(1_000));
    let Some(blocker) = blocker else {
        return WaitReason::GangIncomplete { requested: demand.gang_size(), suitable_nodes };
    };

    match blocker {
        Blocker::TooFewDevices(_) => WaitReason::TooFewDevices { requested: count, available },
        Blocker::WrongModel(_) => {
            WaitReason::WrongModel { requested: resources.gpu.models.clone(), count, available }
        }
        Blocker::Versions(_) => {
            let requested =
                resources.constraints.iter().flat_map(|constraints| describe_versions(constraints));
            WaitReason::Versions { requested: requested.collect(), count, available }
        }
        Blocker::DeviceMemory(_) => {
            let memory = resources.gpu.memory;
            WaitReason::DeviceMemory { min: memory.min, max: memory.max, count, available }
        }
        Blocker::Cpu(_) => {
            WaitReason::Cpu { requested: resources.cpu, available: CpuMilli(group.available) }
        }
        Blocker::Memory(_) => {
            WaitReason::Memory { requested: resources.memory, available: ByteSize(group.available) }
        }
        Blocker::Network => {
            WaitReason::Network { requested: demand.network.clone().unwrap_or_default() }
        }
        Blocker::BehindNat => WaitReason::BehindNat,
        Blocker::GangUnreachable => WaitReason::GangUnreachable { cause: detail.to_owned() },
        Blocker::Mount => WaitReason::Mount { requested: demand.mounts.clone() },
        Blocker::Container => WaitReason::Container,
        Blocker::MigInstances(_) => WaitReason::MigInstances { requested: count, available },
        Blocker::MigProfile => WaitReason::MigProfile {
            requested: resources.gpu.mig.clone().unwrap_or_default(),
            existing: group.holders.iter().cloned().collect(),
        },
        Blocker::ShareOfInstance => WaitReason::ShareOfInstance,
        Blocker::ShareTooLarge(_) => {
            WaitReason::ShareTooLarge { requested: share, available: ByteSize(group.available) }
        }
        Blocker::Arch => WaitReason::Arch {
            requested: resources.constraints.as_ref().and_then(|constraints| constraints.arch),
        },
        Blocker::Unlabelled if demand.is_fork && detail == PROTECTS_CACHES_LABEL => {
            WaitReason::UnprotectedCaches
        }
        Blocker::Unlabelled => {
            let labels = resources.constraints.as_ref().map(|constraints| &constraints.labels);
            let requested = labels.and_then(|labels| labels.get_key_value(detail));
            WaitReason::Unlabelled { requested: requested.map(format_label).unwrap_or_default() }
        }
        Blocker::Tainted => WaitReason::Tainted { taint: detail.to_owned() },
        Blocker::MaintenanceTooSoon => {
            WaitReason::MaintenanceTooSoon { expected_ms: demand.expected_duration_ms }
        }
        Blocker::EndsTooSoon => match (demand.max_duration_ms, demand.unsaved_ms) {
            (Some(needed_ms), Some(unsaved_ms)) => {
                WaitReason::EndsBeforeSave { needed_ms, unsaved_ms }
            }
            (max_duration_ms, _) => WaitReason::EndsTooSoon { max_duration_ms },
        },
        // These are the numbers that `order_and_amount` gives to each `Availability`.
        Blocker::NotOpen => match order {
            8 => WaitReason::Draining { reason: detail.to_owned() },
            9 => WaitReason::Unreachable,
            10 => WaitReason::Lost,
            11 => WaitReason::Reconciling,
            37 => WaitReason::Gone,
            19 => WaitReason::Unhealthy { reason: detail.to_owned() },
            _ => WaitReason::Cordoned { reason: detail.to_owned() },
        },
        Blocker::Reserved => {
            let reserving_demand = pass.reserving_demand(group.first_node);
            let task = reserving_demand.map(|demand| demand.key.to_string()).unwrap_or_default();
            if reserving_demand.is_some_and(|demand| demand.is_awaiting_preemption) {
                WaitReason::BeingFreed { task }
            } else {
                WaitReason::Reserved { task }
            }
        }
        Blocker::InputSpace(_) => WaitReason::InputSpace {
            requested: total_size(&demand.large_inputs),
            available: ByteSize(group.available),
        },
        Blocker::InputsTooLarge(_) => WaitReason::InputsTooLarge {
            requested: total_size(&demand.large_inputs),
            capacity: ByteSize(group.available),
        },
        Blocker::Avoided => WaitReason::Avoided,
        Blocker::DevicesBusy(_) => match group.part {
            Some(part) => WaitReason::DevicesShared { requested: count, available, part },
            None => WaitReason::DevicesBusy { requested: count, available },
        },
        Blocker::SharesBusy(_) => {
            let available = match share {
                GpuShare::Thousandths(_) => GpuShare::Thousandths(group.available as u16),
                GpuShare::Memory(_) => GpuShare::Memory(ByteSize(group.available)),
            };
            WaitReason::SharesBusy { requested: share, available }
        }
        Blocker::DevicesWithheld(_) => {
            let cause = group.holders.iter().cloned().collect();
            WaitReason::DevicesWithheld { requested: count, available, cause }
        }
        Blocker::CpuBusy(_) => {
            WaitReason::CpuBusy { requested: resources.cpu, available: CpuMilli(group.available) }
        }
        Blocker::MemoryBusy(_) => WaitReason::MemoryBusy {
            requested: resources.memory,
            available: ByteSize(group.available),
        },
    }
}

/// Returns the largest number of suitable nodes that share one network.
pub(crate) fn largest_gang(pass: &SchedulingPass<'_>, unplaced: UnplacedDemand) -> usize {
    let (view, class) = (&pass.view, pass.class_of(unplaced));
    let mut nodes_by_network = vec![0; view.networks.len()];
    for (node_index, node) in view.nodes.iter().enumerate() {
        if first_blocker(view, node_index, class, unplaced.holds_ahead).is_some() {
            continue;
        }
        let networks: BTreeSet<usize> = node.networks.iter().copied().collect();
        for network in networks {
            // `required` is `None` if no node is on the required network.
            if class.network.is_none_or(|required| required == Some(network)) {
                nodes_by_network[network] += 1;
            }
        }
    }
    nodes_by_network.into_iter().max().unwrap_or(0)
}
