//! The single predicate for whether a worker can run on a node. Placement uses it as a yes-or-no
//! test, and `why` uses it to list every blocker.

use crate::Availability;
use crate::class::DemandClass;
use crate::constraints::{HostMismatch, accepts_mig};
use crate::view::{ClusterView, DeviceOccupant, NodeState};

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
    DevicesWithheld(usize),
    CpuBusy(u64),
    MemoryBusy(u64),
}

impl Blocker {
    /// Returns whether the blocker is transient, meaning that it clears when running work finishes.
    pub(crate) fn passes(self) -> bool {
        matches!(self, Self::DevicesBusy(_) | Self::CpuBusy(_) | Self::MemoryBusy(_))
    }
}

/// Returns whether a worker of `class` can start on the node now.
pub(crate) fn fits(view: &ClusterView<'_>, number: usize, class: &DemandClass) -> bool {
    let node = &view.nodes[number];
    // Fast path for the most common blockers, which are also the cheapest to check.
    if node.cpu_free < class.cpu || node.memory_free < class.memory {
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
        reserved.then_some(Blocker::Reserved),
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
    /// Devices that fit, are not avoided and are free.
    free: usize,
    /// Devices that fit, are not avoided and are allocated to a worker.
    held: usize,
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
            if device.is_mig_instance && !accepts_mig(class.devices) {
                continue;
            }
            counts.fit += 1;
            if !class.avoid_devices.is_empty() && class.avoid_devices.contains(&(number, place)) {
                counts.avoided += 1;
                continue;
            }
            match device.holder {
                DeviceOccupant::Nobody => counts.free += 1,
                DeviceOccupant::Worker(_) | DeviceOccupant::Demand(_) => counts.held += 1,
                DeviceOccupant::Withheld(_) => {}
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
            Some(Blocker::MigInstances(self.fit))
        }
    }

    fn busy(&self, class: &DemandClass) -> Option<Blocker> {
        let usable = self.fit - self.avoided;
        if self.free >= class.devices || usable < class.devices {
            None
        } else if self.free + self.held >= class.devices {
            Some(Blocker::DevicesBusy(self.free))
        } else {
            Some(Blocker::DevicesWithheld(self.free))
        }
    }
}

/// Chooses free devices on the node for a worker of `class`. Prefers the least memory that
/// suffices, to leave large devices for tasks that need them. Returns fewer than requested if the
/// worker does not fit.
pub(crate) fn choose_devices(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
) -> Vec<usize> {
    if class.devices == 0 {
        return Vec::new();
    }
    let node = &view.nodes[number];
    let mut places: Vec<usize> = (0..node.devices.len())
        .filter(|&place| {
            let device = &node.devices[place];
            device.holder == DeviceOccupant::Nobody
                && class.suits(device)
                && !class.avoid_devices.contains(&(number, place))
        })
        .collect();
    places.sort_by_key(|&place| node.devices[place].memory);
    places.truncate(class.devices);
    places
}
