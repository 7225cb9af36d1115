//! The single predicate for whether a worker can run on a node. Placement uses it as a yes-or-no
//! test, and `why` uses it to list every blocker.
//!
//! A *demand* is a queued task's request for resources, and equivalent demands share a *class*.

use runyard_types::{ByteSize, GpuShare, WHOLE_GPU};

use crate::Availability;
use crate::class::DemandClass;
use crate::constraints::HostMismatch;
use crate::gpu_part::GpuPart;
use crate::view::{ClusterView, DeviceOccupant, DeviceState, NodeState};

/// One reason why a worker cannot run on a node. The number is the amount that the node has, or has
/// free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocker {
    TooFewDevices(usize),
    WrongModel(usize),
    /// Too few devices of an accepted model have the required driver, CUDA version or compute
    /// capability.
    Versions(usize),
    DeviceMemory(usize),
    /// Too few of the suitable devices are whole GPUs.
    MigInstances(usize),
    /// None of the otherwise suitable devices is a MIG instance of the requested profile.
    MigProfile,
    /// All otherwise suitable devices are MIG instances, which cannot be shared.
    ShareOfInstance,
    /// The share exceeds each otherwise suitable GPU. Holds the memory of the largest.
    ShareTooLarge(u64),
    Cpu(u64),
    Memory(u64),
    Network,
    BehindNat,
    GangUnreachable,
    Mount,
    Container,
    Arch,
    /// The node lacks a required label.
    Unlabelled,
    Tainted,
    /// The node's end time may come before the task has finished.
    EndsTooSoon,
    MaintenanceTooSoon,
    NotOpen,
    /// The inputs do not fit on the disk. Holds how many of their bytes would. It does not count as
    /// transient, because nothing says how much space a worker frees when it ends.
    InputSpace(u64),
    /// The inputs would not fit even without other workers. Holds the capacity in bytes.
    InputsTooLarge(u64),
    Reserved,
    /// The demand excludes the node, or too many of its devices.
    Avoided,
    DevicesBusy(usize),
    /// No suitable GPU has the share free. Holds the largest free part in the unit of the request:
    /// thousandths or bytes.
    SharesBusy(u64),
    /// Too few devices would be free even after running work ends, because some are not offered.
    DevicesWithheld(usize),
    CpuBusy(u64),
    MemoryBusy(u64),
}

impl Blocker {
    /// Returns whether the blocker is transient, meaning that it clears when running work finishes.
    pub(crate) fn is_transient(self) -> bool {
        matches!(
            self,
            Self::DevicesBusy(_) | Self::SharesBusy(_) | Self::CpuBusy(_) | Self::MemoryBusy(_)
        )
    }
}

/// Returns whether a worker of `class` can start on the node now.
pub(crate) fn fits(view: &ClusterView<'_>, node_index: usize, class: &DemandClass) -> bool {
    let node = &view.nodes[node_index];
    // Fast path for the most common blockers, which are also the cheapest to check.
    if node.cpu_free < class.cpu || node.memory_free < class.memory {
        return false;
    }
    let smallest_part = class.gpu_part.smallest_thousandths();
    if node.devices.iter().filter(|device| device.free_thousandths() >= smallest_part).count()
        < class.device_count
    {
        return false;
    }

    let mut is_unblocked = true;
    // Reservations are numbered from 1, and 0 means that none covers the node.
    let is_reserved = node.first_reservation_number > 0;
    for_each_blocker(view, node_index, class, is_reserved, |_| {
        is_unblocked = false;
        false
    });
    is_unblocked
}

/// Returns all blockers on the node, persistent ones before transient ones.
///
/// `holds_ahead` is the number of reservations made for demands ahead in the queue. Later
/// reservations are ignored.
pub(crate) fn blockers(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    holds_ahead: usize,
) -> Vec<Blocker> {
    let mut blockers = Vec::new();
    for_each_blocker(
        view,
        node_index,
        class,
        is_reserved_ahead(view, node_index, holds_ahead),
        |blocker| {
            blockers.push(blocker);
            true
        },
    );
    blockers
}

/// Returns the first of [`blockers`], under which the node is counted in wait reasons.
pub(crate) fn first_blocker(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    holds_ahead: usize,
) -> Option<Blocker> {
    let mut first = None;
    for_each_blocker(
        view,
        node_index,
        class,
        is_reserved_ahead(view, node_index, holds_ahead),
        |blocker| {
            first = Some(blocker);
            false
        },
    );
    first
}

/// Returns whether one of the first `holds_ahead` reservations covers the node.
fn is_reserved_ahead(view: &ClusterView<'_>, node_index: usize, holds_ahead: usize) -> bool {
    (1..=holds_ahead).contains(&view.nodes[node_index].first_reservation_number)
}

/// Calls `on_blocker` for each blocker until it returns `false`.
fn for_each_blocker(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    is_reserved: bool,
    mut on_blocker: impl FnMut(Blocker) -> bool,
) {
    let node = &view.nodes[node_index];
    let devices = DeviceFilterCounts::new(node, node_index, class);
    let persistent = [
        devices.hardware_blocker(node, class),
        (node.cpu < class.cpu).then_some(Blocker::Cpu(node.cpu)),
        (node.memory < class.memory).then_some(Blocker::Memory(node.memory)),
        class
            .network
            .filter(|required| required.is_none_or(|required| !node.networks.contains(&required)))
            .map(|_| Blocker::Network),
        // The size counts the nodes behind this node's NAT. It is 0 if no NAT limits gangs.
        (node.nat_group_size > 0 && class.gang_size > node.nat_group_size)
            .then_some(Blocker::BehindNat),
        class.unreachable_nodes.contains(&node_index).then_some(Blocker::GangUnreachable),
        class.nodes_without_mounts.contains(&node_index).then_some(Blocker::Mount),
        (class.needs_container && !node.has_containers).then_some(Blocker::Container),
        class.host_mismatches[node.host_kind].map(|mismatch| match mismatch {
            HostMismatch::Arch => Blocker::Arch,
            HostMismatch::Label => Blocker::Unlabelled,
            HostMismatch::Taint => Blocker::Tainted,
        }),
        class.ending_too_soon.contains(&node_index).then_some(Blocker::EndsTooSoon),
        class.maintenance_too_soon.contains(&node_index).then_some(Blocker::MaintenanceTooSoon),
        (*node.availability != Availability::Open).then_some(Blocker::NotOpen),
        node.input_space.as_ref().and_then(|space| {
            let fitting_bytes = space.shortage(&class.large_inputs, class.needs_container)?;
            let capacity = space.exceeded_capacity(&class.large_inputs, class.needs_container);
            Some(capacity.map_or(Blocker::InputSpace(fitting_bytes), Blocker::InputsTooLarge))
        }),
        (class.avoid_nodes.contains(&node_index)
            || devices.suitable >= class.device_count
                && devices.suitable - devices.avoided < class.device_count)
            .then_some(Blocker::Avoided),
    ];

    let transient = [
        devices.busy_blocker(class),
        (node.cpu >= class.cpu && node.cpu_free < class.cpu)
            .then_some(Blocker::CpuBusy(node.cpu_free)),
        (node.memory >= class.memory && node.memory_free < class.memory)
            .then_some(Blocker::MemoryBusy(node.memory_free)),
        // A reservation is the reason only where the worker would fit without it.
        is_reserved.then_some(Blocker::Reserved),
    ];

    for blocker in persistent.into_iter().chain(transient).flatten() {
        if !on_blocker(blocker) {
            return;
        }
    }
}

/// How many of a node's devices pass each successive filter.
#[derive(Default)]
struct DeviceFilterCounts {
    model: usize,
    /// Devices of an accepted model that also meet the version requirements.
    versions: usize,
    /// Devices that also meet the memory requirement.
    memory: usize,
    /// Devices that meet all requirements.
    suitable: usize,
    avoided: usize,
    /// Devices that fit, are not avoided and have enough free capacity.
    free: usize,
    /// Devices that fit, are not avoided and are occupied by other workers.
    held: usize,
    /// The memory of the largest GPU that failed only the last filter and is not a MIG instance.
    largest_refused: Option<u64>,
    /// The largest free part of the held devices, for [`Blocker::SharesBusy`].
    largest_part: u64,
}

impl DeviceFilterCounts {
    fn new(node: &NodeState<'_>, node_index: usize, class: &DemandClass) -> Self {
        let mut counts = Self::default();
        if class.device_count == 0 {
            return counts;
        }

        for (device_index, device) in node.devices.iter().enumerate() {
            if !class.accepts_model_by_kind[device.kind] {
                continue;
            }
            counts.model += 1;
            if !class.accepts_versions_by_kind[device.kind] {
                continue;
            }
            counts.versions += 1;
            if !class.device_memory.contains(&device.memory) {
                continue;
            }
            counts.memory += 1;
            if !class.gpu_part.suits(device, class.device_count) {
                let memory = (!device.is_mig_instance).then_some(device.memory);
                counts.largest_refused = counts.largest_refused.max(memory);
                continue;
            }
            counts.suitable += 1;

            if !class.avoid_devices.is_empty()
                && class.avoid_devices.contains(&(node_index, device_index))
            {
                counts.avoided += 1;
                continue;
            }
            if device.free_thousandths() >= class.thousandths_of(device) {
                counts.free += 1;
            } else if !matches!(device.holder, DeviceOccupant::Withheld(_)) {
                counts.held += 1;
                if let Some(share) = class.gpu_part.non_exclusive_share() {
                    counts.largest_part = counts.largest_part.max(free_part(device, share));
                }
            }
        }
        counts
    }

    fn hardware_blocker(&self, node: &NodeState<'_>, class: &DemandClass) -> Option<Blocker> {
        if self.suitable >= class.device_count {
            None
        } else if node.devices.len() < class.device_count {
            Some(Blocker::TooFewDevices(node.devices.len()))
        } else if self.model < class.device_count {
            Some(Blocker::WrongModel(self.model))
        } else if self.versions < class.device_count {
            Some(Blocker::Versions(self.versions))
        } else if self.memory < class.device_count {
            Some(Blocker::DeviceMemory(self.memory))
        } else {
            Some(match class.gpu_part {
                GpuPart::Whole => Blocker::MigInstances(self.suitable),
                GpuPart::MigInstance(_) => Blocker::MigProfile,
                GpuPart::Share { .. } => {
                    self.largest_refused.map_or(Blocker::ShareOfInstance, Blocker::ShareTooLarge)
                }
            })
        }
    }

    fn busy_blocker(&self, class: &DemandClass) -> Option<Blocker> {
        let usable = self.suitable - self.avoided;
        if self.free >= class.device_count || usable < class.device_count {
            None
        } else if self.free + self.held >= class.device_count {
            Some(if class.is_share() {
                Blocker::SharesBusy(self.largest_part)
            } else {
                Blocker::DevicesBusy(self.free)
            })
        } else {
            Some(Blocker::DevicesWithheld(self.free))
        }
    }
}

/// Returns the free part of `device` in the unit of `request`: thousandths or bytes.
fn free_part(device: &DeviceState<'_>, request: GpuShare) -> u64 {
    let free = device.free_thousandths().min(WHOLE_GPU) as u16;
    match request {
        GpuShare::Thousandths(_) => u64::from(free),
        GpuShare::Memory(_) => GpuShare::Thousandths(free).memory_of(ByteSize(device.memory)).get(),
    }
}

/// Returns the indexes of the node's devices on which a worker of `class` would fit once
/// `released(index)` thousandths of each are released.
fn devices_with_capacity(
    node: &NodeState<'_>,
    node_index: usize,
    class: &DemandClass,
    released: impl Fn(usize) -> u32,
) -> impl Iterator<Item = usize> {
    let devices = node.devices.iter().enumerate().filter(move |&(device_index, device)| {
        device.free_after(released(device_index)) >= class.thousandths_of(device)
            && class.suits(device)
            && !class.avoid_devices.contains(&(node_index, device_index))
    });
    devices.map(|(device_index, _)| device_index)
}

/// Counts the node's devices on which a worker of `class` would fit once `released(index)`
/// thousandths of each are released.
pub(crate) fn count_devices_with_capacity(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    released: impl Fn(usize) -> u32,
) -> usize {
    devices_with_capacity(&view.nodes[node_index], node_index, class, released).count()
}

/// Returns whether a worker of `class` fits on a device of the node that is already shared.
pub(crate) fn joins_shared_device(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
) -> bool {
    let node = &view.nodes[node_index];
    devices_with_capacity(node, node_index, class, |_| 0)
        .any(|device_index| node.devices[device_index].used_thousandths > 0)
}

/// Chooses devices on the node for a worker of `class`. Returns fewer than requested if the worker
/// does not fit.
///
/// A share goes to the shared device that it leaves fullest, and to a free device only if no shared
/// one has room. Among free devices, the least memory that suffices is preferred, to leave large
/// devices for tasks that need them.
pub(crate) fn choose_devices(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
) -> Vec<usize> {
    if class.device_count == 0 {
        return Vec::new();
    }

    let node = &view.nodes[node_index];
    let mut device_indexes: Vec<usize> =
        devices_with_capacity(node, node_index, class, |_| 0).collect();
    device_indexes.sort_by_key(|&device_index| {
        let device = &node.devices[device_index];
        let remainder = if device.used_thousandths == 0 {
            WHOLE_GPU
        } else {
            device.free_thousandths() - class.thousandths_of(device)
        };
        (remainder, device.memory)
    });
    device_indexes.truncate(class.device_count);
    device_indexes
}
