//! Names what a waiting demand lacks on a node: the holders of a busy resource, the reasons for
//! withheld devices, or the MIG profiles that exist instead.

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
    number: usize,
    place: usize,
) -> Vec<String> {
    let node = &pass.view.nodes[number];
    let device = &node.devices[place];
    match device.holder {
        DeviceOccupant::Worker(holder) => vec![holder.to_owned()],
        DeviceOccupant::Demand(demand) => vec![pass.queue[demand].key.to_string()],
        DeviceOccupant::Shared => {
            let given = node.given_shares.iter().filter(|(given, _)| *given == place);
            let given = given.map(|&(_, demand)| pass.queue[demand].key.to_string());
            device.shares.iter().map(|share| share.holder.clone()).chain(given).collect()
        }
        DeviceOccupant::Nobody | DeviceOccupant::Withheld(_) => Vec::new(),
    }
}

/// Returns the largest free part, in thousandths, of the node's shared devices that suit `class`.
/// Returns `None` if none of them is shared.
pub(crate) fn emptiest_shared(
    pass: &SchedulingPass<'_>,
    number: usize,
    class: &DemandClass,
) -> Option<u32> {
    let devices = pass.view.nodes[number].devices.iter();
    let shared = devices.filter(|one| one.holder == DeviceOccupant::Shared && class.suits(one));
    shared.map(|device| device.free()).max()
}

/// Adds the names that explain `blocker` on the node to `to`, until it is full.
pub(crate) fn add_holders(
    pass: &SchedulingPass<'_>,
    number: usize,
    class: &DemandClass,
    blocker: Option<Blocker>,
    to: &mut BTreeSet<String>,
) {
    if to.len() >= HOLDERS_MAX {
        return;
    }
    let node = &pass.view.nodes[number];
    let mut add = |text: &dyn fmt::Display| {
        if to.len() < HOLDERS_MAX {
            to.insert(text.to_string());
        }
    };
    let suitable = node.devices.iter().enumerate().filter(|(_, device)| class.suits(device));
    match blocker {
        Some(Blocker::DevicesBusy(_) | Blocker::SharesBusy(_)) => {
            let holders = suitable.flat_map(|(place, _)| device_holders(pass, number, place));
            holders.for_each(|holder| add(&holder));
        }
        Some(Blocker::DevicesWithheld(_)) => {
            for (_, device) in suitable {
                if let DeviceOccupant::Withheld(why) = device.holder {
                    add(&why);
                }
            }
        }
        Some(Blocker::MigProfile) => {
            let instances = node.devices.iter().filter(|device| device.is_mig_instance);
            let profiles = instances.filter_map(|one| mig_profile(pass.view.kinds[one.kind].0));
            profiles.for_each(|profile| add(&profile));
        }
        Some(Blocker::CpuBusy(_) | Blocker::MemoryBusy(_)) => {
            let cpu = matches!(blocker, Some(Blocker::CpuBusy(_)));
            for tenant in node.tenants {
                if if cpu { tenant.cpu.get() } else { tenant.memory.get() } > 0 {
                    add(&tenant.name);
                }
            }
            for &demand in &node.given_to {
                add(&pass.queue[demand].key);
            }
        }
        _ => {}
    }
}
