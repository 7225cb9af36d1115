//! The single predicate for whether a worker can run on a node. Placement uses it as a yes-or-no
//! test, and `why` uses it to list every blocker.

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
    Apart,
    Mount,
    Container,
    Fork,
    OldAgent,
    Arch,
    Unlabelled,
    Tainted,
    Leaves,
    Closes,
    NotOpen,
    Reserved,
    Avoided,
    DevicesBusy(usize),
    /// No suitable GPU has the share free. Holds the largest free part in the unit of the request:
    /// thousandths or bytes.
    SharesBusy(u64),
    DevicesWithheld(usize),
    CpuBusy(u64),
    MemoryBusy(u64),
}

impl Blocker {
    /// Returns whether the blocker is transient, meaning that it clears when running work finishes.
    pub(crate) fn passes(self) -> bool {
        matches!(
            self,
            Self::DevicesBusy(_) | Self::SharesBusy(_) | Self::CpuBusy(_) | Self::MemoryBusy(_)
        )
    }
}

/// Returns whether a worker of `class` can start on the node now.
pub(crate) fn fits(view: &ClusterView<'_>, number: usize, class: &DemandClass) -> bool {
    let node = &view.nodes[number];
    // Fast path for the most common blockers, which are also the cheapest to check.
    if node.cpu_free < class.cpu || node.memory_free < class.memory {
        return false;
    }
    let least = class.part.smallest();
    if node.devices.iter().filter(|device| device.free() >= least).count() < class.devices {
        return false;
    }
    let mut clear = true;
    visit(view, number, class, node.reserved > 0, |_| {
        clear = false;
        false
    });
    clear
}

/// Returns all blockers on the node, persistent ones before transient ones.
///
/// `behind` is the number of reservations made for demands ahead in the queue. Later reservations
/// are ignored.
pub(crate) fn blockers(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    behind: usize,
) -> Vec<Blocker> {
    let mut all = Vec::new();
    visit(view, number, class, is_kept(view, number, behind), |blocker| {
        all.push(blocker);
        true
    });
    all
}

/// Returns the first of [`blockers`], under which the node is counted in wait reasons.
pub(crate) fn first_blocker(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    behind: usize,
) -> Option<Blocker> {
    let mut first = None;
    visit(view, number, class, is_kept(view, number, behind), |blocker| {
        first = Some(blocker);
        false
    });
    first
}

/// Returns whether one of the first `behind` reservations covers the node.
fn is_kept(view: &ClusterView<'_>, number: usize, behind: usize) -> bool {
    (1..=behind).contains(&view.nodes[number].reserved)
}

/// Calls `found` for each blocker until it returns `false`.
fn visit(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    reserved: bool,
    mut found: impl FnMut(Blocker) -> bool,
) {
    let node = &view.nodes[number];
    let devices = DeviceFilterCounts::of(node, number, class);
    let lasting = [
        devices.hardware(node, class),
        (node.cpu < class.cpu).then_some(Blocker::Cpu(node.cpu)),
        (node.memory < class.memory).then_some(Blocker::Memory(node.memory)),
        class
            .network
            .filter(|wanted| wanted.is_none_or(|wanted| !node.networks.contains(&wanted)))
            .map(|_| Blocker::Network),
        (node.behind_one_nat > 0 && class.gang > node.behind_one_nat).then_some(Blocker::BehindNat),
        class.apart.contains(&number).then_some(Blocker::Apart),
        class.lack_mounts.contains(&number).then_some(Blocker::Mount),
        (class.container && !node.containers).then_some(Blocker::Container),
        (class.fork && node.refuses_forks).then_some(Blocker::Fork),
        (class.needs_new_agent && node.has_old_agent).then_some(Blocker::OldAgent),
        class.bars[node.terms].map(|bar| match bar {
            HostMismatch::Arch => Blocker::Arch,
            HostMismatch::Label => Blocker::Unlabelled,
            HostMismatch::Taint => Blocker::Tainted,
        }),
        class.outlasts.contains(&number).then_some(Blocker::Leaves),
        class.overruns.contains(&number).then_some(Blocker::Closes),
        (*node.availability != Availability::Open).then_some(Blocker::NotOpen),
        (class.avoid_nodes.contains(&number)
            || devices.fit >= class.devices && devices.fit - devices.avoided < class.devices)
            .then_some(Blocker::Avoided),
    ];
    let passing = [
        devices.busy(class),
        (node.cpu >= class.cpu && node.cpu_free < class.cpu)
            .then_some(Blocker::CpuBusy(node.cpu_free)),
        (node.memory >= class.memory && node.memory_free < class.memory)
            .then_some(Blocker::MemoryBusy(node.memory_free)),
        // A reservation is the reason only where the worker would fit without it.
        reserved.then_some(Blocker::Reserved),
    ];
    for blocker in lasting.into_iter().chain(passing).flatten() {
        if !found(blocker) {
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
    fit: usize,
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
    fn of(node: &NodeState<'_>, number: usize, class: &DemandClass) -> Self {
        let mut counts = Self::default();
        if class.devices == 0 {
            return counts;
        }
        for (place, device) in node.devices.iter().enumerate() {
            if !class.models[device.kind] {
                continue;
            }
            counts.model += 1;
            if !class.versions[device.kind] {
                continue;
            }
            counts.versions += 1;
            if !class.device_memory.contains(&device.memory) {
                continue;
            }
            counts.memory += 1;
            if !class.part.suits(device, class.devices) {
                let memory = (!device.is_mig_instance).then_some(device.memory);
                counts.largest_refused = counts.largest_refused.max(memory);
                continue;
            }
            counts.fit += 1;
            if !class.avoid_devices.is_empty() && class.avoid_devices.contains(&(number, place)) {
                counts.avoided += 1;
                continue;
            }
            if device.free() >= class.part_of(device) {
                counts.free += 1;
            } else if !matches!(device.holder, DeviceOccupant::Withheld(_)) {
                counts.held += 1;
                if let Some(share) = class.part.shared() {
                    counts.largest_part = counts.largest_part.max(free_part(device, share));
                }
            }
        }
        counts
    }

    fn hardware(&self, node: &NodeState<'_>, class: &DemandClass) -> Option<Blocker> {
        if self.fit >= class.devices {
            None
        } else if node.devices.len() < class.devices {
            Some(Blocker::TooFewDevices(node.devices.len()))
        } else if self.model < class.devices {
            Some(Blocker::WrongModel(self.model))
        } else if self.versions < class.devices {
            Some(Blocker::Versions(self.versions))
        } else if self.memory < class.devices {
            Some(Blocker::DeviceMemory(self.memory))
        } else {
            Some(match class.part {
                GpuPart::Whole => Blocker::MigInstances(self.fit),
                GpuPart::Instance(_) => Blocker::MigProfile,
                GpuPart::Share { .. } => {
                    self.largest_refused.map_or(Blocker::ShareOfInstance, Blocker::ShareTooLarge)
                }
            })
        }
    }

    fn busy(&self, class: &DemandClass) -> Option<Blocker> {
        let usable = self.fit - self.avoided;
        if self.free >= class.devices || usable < class.devices {
            None
        } else if self.free + self.held >= class.devices {
            Some(match class.is_share() {
                true => Blocker::SharesBusy(self.largest_part),
                false => Blocker::DevicesBusy(self.free),
            })
        } else {
            Some(Blocker::DevicesWithheld(self.free))
        }
    }
}

/// Returns the free part of `device` in the unit of `wanted`: thousandths or bytes.
fn free_part(device: &DeviceState<'_>, wanted: GpuShare) -> u64 {
    let free = device.free().min(WHOLE_GPU) as u16;
    match wanted {
        GpuShare::Thousandths(_) => u64::from(free),
        GpuShare::Memory(_) => GpuShare::Thousandths(free).memory_of(ByteSize(device.memory)).get(),
    }
}

/// Returns the indexes of the node's devices on which a worker of `class` would fit once
/// `released(index)` thousandths of each are released.
fn places_with_room(
    node: &NodeState<'_>,
    number: usize,
    class: &DemandClass,
    released: impl Fn(usize) -> u32,
) -> impl Iterator<Item = usize> {
    let devices = node.devices.iter().enumerate().filter(move |&(place, device)| {
        device.free_after(released(place)) >= class.part_of(device)
            && class.suits(device)
            && !class.avoid_devices.contains(&(number, place))
    });
    devices.map(|(place, _)| place)
}

/// Counts the node's devices on which a worker of `class` would fit once `released(index)`
/// thousandths of each are released.
pub(crate) fn devices_with_room(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    released: impl Fn(usize) -> u32,
) -> usize {
    places_with_room(&view.nodes[number], number, class, released).count()
}

/// Returns whether a worker of `class` fits on a device of the node that is already shared.
pub(crate) fn joins_shared_device(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
) -> bool {
    let node = &view.nodes[number];
    places_with_room(node, number, class, |_| 0).any(|place| node.devices[place].used > 0)
}

/// Chooses devices on the node for a worker of `class`. Returns fewer than requested if the worker
/// does not fit.
///
/// A share goes to the shared device that it leaves fullest, and to a free device only if no shared
/// one has room. Among free devices, the least memory that suffices is preferred, to leave large
/// devices for tasks that need them.
pub(crate) fn choose_devices(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
) -> Vec<usize> {
    if class.devices == 0 {
        return Vec::new();
    }
    let node = &view.nodes[number];
    let mut places: Vec<usize> = places_with_room(node, number, class, |_| 0).collect();
    places.sort_by_key(|&place| {
        let device = &node.devices[place];
        let left = if device.used == 0 { WHOLE_GPU } else { device.free() - class.part_of(device) };
        (left, device.memory)
    });
    places.truncate(class.devices);
    places
}
