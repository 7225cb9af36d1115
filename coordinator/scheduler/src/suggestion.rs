//! Suggests the cheapest change that would let a waiting demand start now.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::{ByteSize, CpuMilli, NodeName, Resources, Taint, VersionRange};

use crate::Availability;
use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::constraints::{DeviceFilter, HostMismatch};
use crate::format::{cpus, gpus};
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::predicate::{Blocker, blockers};
use crate::reason::largest_gang;
use crate::reserve;
use crate::view::DeviceOccupant;

/// A single change that would let a demand start. Variants are ordered from cheapest to most
/// expensive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SuggestedChange {
    /// Uncordon these nodes.
    Uncordon { nodes: Vec<NodeName> },
    /// Reduce the CPU request per node to this amount.
    LessCpu { to: CpuMilli },
    /// Reduce the memory request per node to this amount.
    LessMemory { to: ByteSize },
    /// Accept other device models.
    AcceptModels { models: Vec<String> },
    /// Reduce the number of devices per node to this count.
    FewerDevices { to: usize },
    /// Reduce the number of nodes to this count.
    FewerNodes { to: usize },
    /// Tolerate these taints.
    Tolerate { taints: Vec<Taint> },
    /// No change would start the task now. It starts once enough work on these nodes has finished.
    Wait { nodes: Vec<NodeName>, holders: Vec<String> },
    /// The task cannot start anywhere until these nodes have a newer driver.
    UpdateDriver { nodes: Vec<NodeName> },
}

impl fmt::Display for SuggestedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uncordon { nodes } => write!(f, "uncordon {}", names(nodes)),
            Self::LessCpu { to } => write!(f, "request {} or less", cpus(*to)),
            Self::LessMemory { to } => write!(f, "request {} bytes of memory or less ({to})", to.0),
            Self::AcceptModels { models } => write!(f, "accept {}", models.join(" or ")),
            Self::FewerDevices { to } => write!(f, "request {} per node", gpus(*to)),
            Self::FewerNodes { to: 1 } => f.write_str("request 1 node"),
            Self::FewerNodes { to } => write!(f, "request {to} nodes"),
            Self::Tolerate { taints } => {
                let taints: Vec<&str> = taints.iter().map(Taint::as_str).collect();
                write!(f, "add to the stage: `tolerations: [{}]`", taints.join(", "))
            }
            Self::UpdateDriver { nodes } => write!(f, "update the GPU driver on {}", names(nodes)),
            Self::Wait { nodes, holders } => {
                write!(f, "wait for work on {} to finish", names(nodes))?;
                if !holders.is_empty() {
                    write!(f, " ({})", holders.join(", "))?;
                }
                Ok(())
            }
        }
    }
}

fn names(nodes: &[NodeName]) -> String {
    nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns the cheapest change that would help, evaluated against the state of the nodes after the
/// pass.
pub(crate) fn cheapest_suggestion(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
) -> Option<SuggestedChange> {
    if unplaced.is_over_quota {
        return None;
    }
    let class = pass.class_of(unplaced);
    let resources = &pass.queue[unplaced.demand].resources;
    let finder = SuggestionFinder { pass, class, resources, behind: unplaced.behind };
    finder
        .suggest_uncordon()
        .or_else(|| finder.suggest_less_cpu())
        .or_else(|| finder.suggest_less_memory())
        .or_else(|| finder.suggest_other_device_models())
        .or_else(|| finder.suggest_fewer_devices())
        .or_else(|| {
            let to = largest_gang(pass, unplaced);
            (to > 0 && to < class.gang).then_some(SuggestedChange::FewerNodes { to })
        })
        .or_else(|| finder.suggest_toleration())
        .or_else(|| finder.wait())
        .or_else(|| finder.suggest_driver_update())
}

struct SuggestionFinder<'f, 'p> {
    pass: &'f SchedulingPass<'p>,
    class: &'f DemandClass,
    resources: &'f Resources,
    behind: usize,
}

impl SuggestionFinder<'_, '_> {
    fn blockers(&self, number: usize, class: &DemandClass) -> Vec<Blocker> {
        blockers(&self.pass.view, number, class, self.behind)
    }

    fn gang(&self, class: &DemandClass, fits: impl Fn(usize) -> bool) -> Option<Vec<usize>> {
        let numbers = (0..self.pass.view.nodes.len()).filter(|&number| fits(number));
        first_gang(&self.pass.view, class, numbers)
    }

    fn suggest_uncordon(&self) -> Option<SuggestedChange> {
        let cordoned = |number: usize| {
            let node = &self.pass.view.nodes[number];
            matches!(node.availability, Availability::Cordoned(_))
        };
        let gang = self.gang(self.class, |number| match self.blockers(number, self.class)[..] {
            [] => true,
            [Blocker::NotOpen] => cordoned(number),
            _ => false,
        })?;
        Some(SuggestedChange::Uncordon {
            nodes: self.names(gang.into_iter().filter(|&n| cordoned(n))),
        })
    }

    fn suggest_less_cpu(&self) -> Option<SuggestedChange> {
        let without = DemandClass { cpu: 0, ..self.class.clone() };
        let to = self
            .largest_schedulable_amount(&without, |number| self.pass.view.nodes[number].cpu_free)?;
        (to < self.class.cpu).then_some(SuggestedChange::LessCpu { to: CpuMilli(to) })
    }

    fn suggest_less_memory(&self) -> Option<SuggestedChange> {
        let without = DemandClass { memory: 0, ..self.class.clone() };
        let to = self.largest_schedulable_amount(&without, |number| {
            self.pass.view.nodes[number].memory_free
        })?;
        (to < self.class.memory).then_some(SuggestedChange::LessMemory { to: ByteSize(to) })
    }

    /// Returns the largest per-node amount of a resource with which the gang could start now.
    /// `free` gives a node's free amount, and `without` is the class with that request set to zero.
    fn largest_schedulable_amount(
        &self,
        without: &DemandClass,
        free: impl Fn(usize) -> u64,
    ) -> Option<u64> {
        let mut ranked: Vec<usize> = (0..self.pass.view.nodes.len())
            .filter(|&number| free(number) > 0 && self.blockers(number, without).is_empty())
            .collect();
        ranked.sort_by_key(|&number| std::cmp::Reverse(free(number)));
        let gang = first_gang(&self.pass.view, without, ranked.into_iter())?;
        gang.into_iter().map(free).min()
    }

    fn suggest_other_device_models(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let any = DemandClass { models: vec![true; view.kinds.len()], ..self.class.clone() };
        if self.class.devices == 0 || any.models == self.class.models {
            return None;
        }
        let gang = self.gang(&any, |number| self.blockers(number, &any).is_empty())?;
        let devices = gang.iter().flat_map(|&number| &view.nodes[number].devices);
        let models: BTreeSet<&str> = devices
            .filter(|device| {
                device.holder == DeviceOccupant::Nobody && !self.class.models[device.kind]
            })
            .map(|device| view.kinds[device.kind].0)
            .collect();
        Some(SuggestedChange::AcceptModels {
            models: models.into_iter().map(str::to_owned).collect(),
        })
    }

    fn suggest_fewer_devices(&self) -> Option<SuggestedChange> {
        (1..self.class.devices).rev().find_map(|to| {
            let fewer = DemandClass { devices: to, ..self.class.clone() };
            self.gang(&fewer, |number| self.blockers(number, &fewer).is_empty())
                .map(|_| SuggestedChange::FewerDevices { to })
        })
    }

    fn suggest_toleration(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let bars = self.class.bars.iter().map(|bar| bar.filter(|bar| *bar != HostMismatch::Taint));
        let tolerant = DemandClass { bars: bars.collect(), ..self.class.clone() };
        let gang = self.gang(&tolerant, |number| self.blockers(number, &tolerant).is_empty())?;
        let taints = gang.iter().flat_map(|&number| {
            view.terms[view.nodes[number].terms].untolerated_taints(self.resources)
        });
        let taints: BTreeSet<&Taint> = taints.collect();
        Some(SuggestedChange::Tolerate { taints: taints.into_iter().cloned().collect() })
    }

    fn suggest_driver_update(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let mut any_driver = self.resources.clone();
        any_driver.constrain(|constraints| {
            (constraints.driver, constraints.cuda) =
                (VersionRange::default(), VersionRange::default());
        });
        let wanted = DeviceFilter::new(&any_driver);
        let versions = view.kinds.iter().map(|(_, versions)| wanted.versions(versions));
        let updated = DemandClass { versions: versions.collect(), ..self.class.clone() };
        if updated.versions == self.class.versions {
            return None;
        }
        let gang = reserve::nodes_for(view, &updated, |_| true)?;
        let is_old = |number: &usize| {
            let suitable = |device| updated.suits(device) && !self.class.suits(device);
            view.nodes[*number].devices.iter().any(suitable)
        };
        Some(SuggestedChange::UpdateDriver { nodes: self.names(gang.into_iter().filter(is_old)) })
    }

    fn wait(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let gang = reserve::nodes_for(view, self.class, |_| true)?;
        let mut holders = BTreeSet::new();
        for node in gang.iter().map(|&number| &view.nodes[number]) {
            for device in node.devices.iter().filter(|_| self.class.devices > 0) {
                match device.holder {
                    DeviceOccupant::Worker(holder) => {
                        holders.insert(holder.to_owned());
                    }
                    DeviceOccupant::Demand(demand) => {
                        holders.insert(self.pass.queue[demand].key.to_string());
                    }
                    DeviceOccupant::Nobody | DeviceOccupant::Withheld(_) => {}
                }
            }
            // A task that requests devices waits for the device holders. Any other task waits for
            // the holders of CPU and memory.
            if self.class.devices == 0 {
                holders.extend(node.tenants.iter().map(|tenant| tenant.name.clone()));
            }
            holders.extend(node.given_to.iter().map(|&d| self.pass.queue[d].key.to_string()));
        }
        let nodes = self.names(gang.into_iter());
        Some(SuggestedChange::Wait { nodes, holders: holders.into_iter().collect() })
    }

    fn names(&self, numbers: impl Iterator<Item = usize>) -> Vec<NodeName> {
        numbers.map(|number| self.pass.view.nodes[number].name.clone()).collect()
    }
}
