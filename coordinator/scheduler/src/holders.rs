//! Names what a demand (a waiting task) lacks on a node: the holders of a busy resource, the
//! reasons why devices are withheld from scheduling, or the MIG profiles that exist instead.
//!
//! A *class* is the per-worker resource request that similar demands share.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::mig_profile;

use crate::class::DemandClass;
use crate::pass::SchedulingPass;
use crate::predicate::Blocker;
use crate::view::DeviceOccupant;

/// Maximum number of names listed with a wait reason.
const HOLDERS_MAX: usize = 8;

/// Returns the workers and the demands of this pass that hold a device or shares of it.
pub(crate) fn device_holders(
    pass: &SchedulingPass<'_>,
    node_index: usize,
    device_index: usize,
) -> Vec<String> {
    let node = &pass.view.nodes[node_index];
    let device = &node.devices[device_index];
    match device.holder {
        DeviceOccupant::Worker(holder) => vec![holder.to_owned()],
        DeviceOccupant::Demand(demand) => vec![pass.queue[demand].key.to_string()],
        DeviceOccupant::Shared => {
            let placed = node.placed_shares.iter().filter(|(index, _)| *index == device_index);
            let placed = placed.map(|&(_, demand)| pass.queue[demand].key.to_string());
            device.shares.iter().map(|share| share.holder.clone()).chain(placed).collect()
        }
        DeviceOccupant::Nobody | DeviceOccupant::Withheld(_) => Vec::new(),
    }
}

/// Returns the largest free part, in thousandths, of the node's shared devices that suit `class`.
/// Returns `None` if none of them is shared.
pub(crate) fn largest_free_share(
    pass: &SchedulingPass<'_>,
    node_index: usize,
    class: &DemandClass,
) -> Option<u32> {
    let devices = pass.view.nodes[node_index].devices.iter();
    let shared =
        devices.filter(|device| device.holder == DeviceOccupant::Shared && class.suits(device));
    shared.map(|device| device.free_thousandths()).max()
}

/// Adds the names that explain `blocker` on the node to `names`, until it is full.
pub(crate) fn add_holders(
    pass: &SchedulingPass<'_>,
    node_index: usize,
    class: &DemandClass,
    blocker: Option<Blocker>,
    names: &mut BTreeSet<String>,
) {
    if names.len() >= HOLDERS_MAX {
        return;
    }

    let node = &pass.view.nodes[node_index];
    let mut add = |text: &dyn fmt::Display| {
        if names.len() < HOLDERS_MAX {
            names.insert(text.to_string());
        }
    };

    let suitable = node.devices.iter().enumerate().filter(|(_, device)| class.suits(device));
    match blocker {
        Some(Blocker::DevicesBusy(_) | Blocker::SharesBusy(_)) => {
            let holders = suitable
                .flat_map(|(device_index, _)| device_holders(pass, node_index, device_index));
            holders.for_each(|holder| add(&holder));
        }
        Some(Blocker::DevicesWithheld(_)) => {
            for (_, device) in suitable {
                if let DeviceOccupant::Withheld(reason) = device.holder {
                    add(&reason);
                }
            }
        }
        Some(Blocker::MigProfile) => {
            let instances = node.devices.iter().filter(|device| device.is_mig_instance);
            let profiles = instances.filter_map(|device| {
                let (model, _) = pass.view.device_kinds[device.kind];
                mig_profile(model)
            });
            profiles.for_each(|profile| add(&profile));
        }
        Some(Blocker::CpuBusy(_) | Blocker::MemoryBusy(_)) => {
            let lacks_cpu = matches!(blocker, Some(Blocker::CpuBusy(_)));
            for allocation in node.allocations {
                let amount = if lacks_cpu { allocation.cpu.get() } else { allocation.memory.get() };
                if amount > 0 {
                    add(&allocation.name);
                }
            }
            for &demand in &node.placed_demands {
                add(&pass.queue[demand].key);
            }
        }
        _ => {}
    }
}
