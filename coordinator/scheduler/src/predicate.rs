//! The one test of whether a worker can go on a node: placement asks it for yes or no, `why` for
//! everything in the way.

use crate::Availability;
use crate::class::DemandClass;
use crate::constraints::HostMismatch;
use crate::view::{ClusterView, DeviceOccupant, NodeState};

/// One thing in the way of a worker on a node; the figure is what the node has or has free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocker {
    TooFewDevices(usize),
    WrongModel(usize),
    /// Of a wanted model, and without the driver, CUDA or compute capability that is wanted.
    Versions(usize),
    DeviceMemory(usize),
    Cpu(u64),
    Memory(u64),
    Network,
    BehindNat,
    Apart,
    Mount,
    Container,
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
    /// It goes away when running work ends.
    pub(crate) fn passes(self) -> bool {
        matches!(self, Self::DevicesBusy(_) | Self::CpuBusy(_) | Self::MemoryBusy(_))
    }
}

/// Whether a worker of `class` can start on the node now.
pub(crate) fn fits(view: &ClusterView<'_>, number: usize, class: &DemandClass) -> bool {
    let node = &view.nodes[number];
    // The commonest of all blockers, and the cheapest to find.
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

/// All that is in the way on the node, the lasting before the passing.
///
/// `behind`: how many reservations were made for what is ahead of it; the others don't count.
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

/// The first of [`blockers`]: the one by which the node is counted.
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

/// Whether one of the first so many reservations keeps the node.
fn is_kept(view: &ClusterView<'_>, number: usize, behind: usize) -> bool {
    (1..=behind).contains(&view.nodes[number].reserved)
}

/// Calls `found` for each blocker until it answers false.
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

/// How many devices of a node pass each test, one after the other.
#[derive(Default)]
struct DeviceFilterCounts {
    model: usize,
    /// Of a wanted model, and with a driver and what else is wanted of that kind.
    versions: usize,
    /// With the wanted memory as well.
    fit: usize,
    avoided: usize,
    /// Fit, not avoided and free.
    free: usize,
    /// Fit, not avoided, and a worker's.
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
        } else {
            Some(Blocker::DeviceMemory(self.fit))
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

/// The free devices that a worker of `class` would get on the node: the least memory that will do,
/// so that large devices stay for those who need them. Fewer than asked for if it does not fit.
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
