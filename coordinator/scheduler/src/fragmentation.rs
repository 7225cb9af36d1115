//! Estimates how much of a node's free GPU capacity the typical workload could not use.
//!
//! This is the expected fragmentation of Weng et al., "Beware of Fragmentation", USENIX ATC 2023.
//! For one request, a node's free capacity is lost entirely if the request does not fit on the
//! node. Otherwise the devices that are unsuitable or too full are lost. The paper looks only at
//! the next worker. Here, capacity that further workers could not reach for lack of CPU or memory
//! counts as half lost. The estimate therefore rises as a node's CPU or memory gets scarce, and
//! not only once the next worker no longer fits.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::RunningWorkers;
use crate::class::DemandClass;
use crate::constraints::DeviceFilter;
use crate::view::{ClusterView, DeviceState, NodeState};

/// Number of most common requests that represent the typical workload.
const TYPICAL_MAX: usize = 64;

/// The most common requests for devices among the waiting demands and the running workers.
pub(crate) struct TypicalWorkload {
    requests: Vec<RequestGroup>,
    /// The sum of all `HostRequest::workers`.
    workers: i64,
}

/// The typical requests that differ only in CPU and memory.
struct RequestGroup {
    devices: DeviceRequest,
    host_requests: Vec<HostRequest>,
    /// The most CPU and the most memory in `host_requests`, with the sum of their workers.
    largest: HostRequest,
}

/// The devices that one worker requests.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeviceRequest {
    count: usize,
    /// The thousandths taken of a device of each kind, or `None` if the kind is unsuitable.
    thousandths: Vec<Option<u32>>,
}

/// The CPU and memory that some workers request along with their devices.
#[derive(Default)]
struct HostRequest {
    cpu: u64,
    memory: u64,
    workers: i64,
}

/// The free capacity of a node.
pub(crate) struct FreeCapacity {
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    /// The kind and the free thousandths of each device.
    pub(crate) devices: Vec<(usize, u32)>,
}

impl FreeCapacity {
    pub(crate) fn from_node(node: &NodeState<'_>) -> Self {
        let devices =
            node.devices.iter().map(|device| (device.kind, device.free_thousandths())).collect();
        Self { cpu: node.cpu_free, memory: node.memory_free, devices }
    }
}

impl TypicalWorkload {
    /// Builds the workload from the running workers and from `class_sizes`, which yields each class
    /// of waiting demands with its number of members.
    pub(crate) fn new<'c>(
        view: &ClusterView<'_>,
        class_sizes: impl Iterator<Item = (&'c DemandClass, usize)>,
    ) -> Self {
        let waiting = most_common(class_sizes.filter(|(class, _)| class.device_count > 0));
        let waiting = waiting.into_iter().map(|(class, count)| {
            ((DeviceRequest::from_class(view, class), class.cpu, class.memory), count)
        });
        let running = view.running.iter().filter(|workers| workers.resources.gpu.count > 0);
        let running = most_common(running.map(|workers| (workers, workers.count)));
        let running = running.into_iter().map(|(workers, count)| {
            let (cpu, memory) = (workers.resources.cpu.get(), workers.resources.memory.get());
            ((DeviceRequest::from_running(view, workers), cpu, memory), count)
        });

        let mut counts = BTreeMap::new();
        for (request, count) in waiting.chain(running) {
            *counts.entry(request).or_insert(0) += count;
        }

        let mut requests: BTreeMap<_, Vec<HostRequest>> = BTreeMap::new();
        let mut total_workers = 0;
        for ((devices, cpu, memory), count) in most_common(counts.into_iter()) {
            let workers = count as i64;
            total_workers += workers;
            requests.entry(devices).or_default().push(HostRequest { cpu, memory, workers });
        }

        let group = |(devices, host_requests): (_, Vec<HostRequest>)| {
            let largest =
                host_requests.iter().fold(HostRequest::default(), |combined, host| HostRequest {
                    cpu: combined.cpu.max(host.cpu),
                    memory: combined.memory.max(host.memory),
                    workers: combined.workers + host.workers,
                });
            RequestGroup { devices, host_requests, largest }
        };
        Self { requests: requests.into_iter().map(group).collect(), workers: total_workers }
    }

    /// Returns the capacity that a typical request could not use, in millionths of a device.
    pub(crate) fn fragmented_capacity(&self, free: &FreeCapacity) -> i64 {
        let total_free_thousandths: i64 =
            free.devices.iter().map(|&(_, free_thousandths)| i64::from(free_thousandths)).sum();
        if total_free_thousandths == 0 || self.workers == 0 {
            return 0;
        }

        // In half thousandths, because unreachable capacity counts half.
        let mut usable_halves = 0;
        for RequestGroup { devices, host_requests, largest } in &self.requests {
            let Some((usable, per_worker)) = devices.usable(free) else { continue };
            let max_workers = usable.div_ceil(per_worker);
            // Fast path: CPU and memory limit no request of the group.
            if largest.workers_that_fit(free, max_workers) == max_workers {
                usable_halves += largest.workers * 2 * usable as i64;
                continue;
            }

            for host in host_requests {
                if host.cpu <= free.cpu && host.memory <= free.memory {
                    let reachable =
                        usable.min(host.workers_that_fit(free, max_workers) * per_worker);
                    usable_halves += host.workers * (usable + reachable) as i64;
                }
            }
        }

        total_free_thousandths * 1_000 - usable_halves * 500 / self.workers
    }
}

impl DeviceRequest {
    fn from_class(view: &ClusterView<'_>, class: &DemandClass) -> Self {
        let thousandths = view.device_of_each_kind.iter().enumerate().map(|(kind, device)| {
            let device = DeviceState::new(device, kind);
            class.suits(&device).then(|| class.thousandths_of(&device))
        });
        Self { count: class.device_count, thousandths: thousandths.collect() }
    }

    fn from_running(view: &ClusterView<'_>, running: &RunningWorkers) -> Self {
        let gpu = &running.resources.gpu;
        let filter = DeviceFilter::new(&running.resources);
        let kinds = view.device_of_each_kind.iter();
        let thousandths =
            kinds.map(|device| filter.suits(device).then(|| gpu.thousandths_of(device.memory)));
        Self { count: gpu.count as usize, thousandths: thousandths.collect() }
    }

    /// Returns the free thousandths of the devices that can take the request, and the
    /// thousandths that one worker takes. Returns `None` if too few devices can.
    fn usable(&self, free: &FreeCapacity) -> Option<(u64, u64)> {
        let (mut count, mut usable, mut largest_share) = (0, 0, 1);
        for &(kind, free_thousandths) in &free.devices {
            if let Some(needed) =
                self.thousandths[kind].filter(|&needed| needed <= free_thousandths)
            {
                count += 1;
                usable += u64::from(free_thousandths);
                largest_share = largest_share.max(needed);
            }
        }
        (count >= self.count).then(|| (usable, u64::from(largest_share) * self.count as u64))
    }
}

impl HostRequest {
    /// Returns how many such workers the free CPU and memory could hold, up to `limit`.
    fn workers_that_fit(&self, free: &FreeCapacity, limit: u64) -> u64 {
        let cap = |count: u64, free: u64, per_worker: u64| {
            if per_worker.saturating_mul(count) <= free { count } else { free / per_worker }
        };
        cap(cap(limit, free.cpu, self.cpu), free.memory, self.memory)
    }
}

/// Returns the [`TYPICAL_MAX`] items with the highest counts. Ties keep their order.
fn most_common<T>(counted: impl Iterator<Item = (T, usize)>) -> Vec<(T, usize)> {
    let mut counted: Vec<_> = counted.collect();
    counted.sort_by_key(|&(_, count)| Reverse(count));
    counted.truncate(TYPICAL_MAX);
    counted
}
