//! Suggests the cheapest change that would let a waiting demand start now.
//!
//! A *demand* is a queued task's request for resources, and equivalent demands share a *class*.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::{
    ByteSize, CpuMilli, DurationMs, GpuMilli, GpuShare, NodeName, Resources, STAGE_GRACE, Taint,
    VersionRange, WHOLE_GPU,
};

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::constraints::{DeviceFilter, HostMismatch};
use crate::count_reasons::largest_gang;
use crate::format::{format_cpus, format_gpus};
use crate::holders::device_holders;
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::predicate::{Blocker, blockers};
use crate::reserve::NodeResources;
use crate::view::DeviceState;
use crate::{Availability, Demand, PreemptionBehavior, ReleaseTime, reserve};

/// Allowance for preparing a task's environment and inputs, because its timeout starts only once it
/// runs.
const PREPARATION_MS: u64 = 60_000;
const MINUTE_MS: u64 = 60_000;
/// Maximum number of amounts that are tried for one kind of change. Each costs a scheduling pass.
const AMOUNTS_MAX: usize = 8;
/// The smallest share of a GPU that is worth suggesting, in thousandths.
const SHARE_MIN: u32 = 50;

/// Returns the longest time from placement to release of a task that has this `timeout:`.
pub fn time_limit_ms(timeout: DurationMs) -> u64 {
    timeout.0.saturating_add(STAGE_GRACE.0).saturating_add(PREPARATION_MS)
}

/// A single change that would let a demand start. Variants are ordered from cheapest to most
/// expensive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SuggestedChange {
    /// Uncordon these nodes.
    Uncordon { nodes: Vec<NodeName> },
    /// Set a `timeout:` with which the task ends before the resources are needed otherwise.
    Timeout { to: DurationMs },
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
    /// Save checkpoints, so that the task may use resources that it will have to give back.
    Checkpoint,
    /// Request this share of one GPU.
    Share { thousandths: u16 },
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
            Self::Uncordon { nodes } => write!(f, "uncordon {}", join_names(nodes)),
            Self::LessCpu { to } => write!(f, "request {} or less", format_cpus(*to)),
            Self::LessMemory { to } => write!(f, "request {} bytes of memory or less ({to})", to.0),
            Self::AcceptModels { models } => write!(f, "accept {}", models.join(" or ")),
            Self::FewerDevices { to } => write!(f, "request {} per node", format_gpus(*to)),
            Self::FewerNodes { to: 1 } => f.write_str("request 1 node"),
            Self::FewerNodes { to } => write!(f, "request {to} nodes"),
            Self::Timeout { to } => {
                write!(
                    f,
                    "set `timeout: {}m` or less, if the task ends in that time",
                    to.0 / MINUTE_MS
                )
            }
            Self::Checkpoint => f.write_str(
                "save checkpoints (`checkpoint:`), so that the task can run until the resources \
                 are needed and resume later",
            ),
            Self::Share { thousandths } => {
                let share = GpuMilli(u64::from(*thousandths));
                write!(f, "request a share of one GPU: `gpu: {share}` or less")
            }
            Self::Tolerate { taints } => {
                let taints: Vec<&str> = taints.iter().map(Taint::as_str).collect();
                write!(f, "add to the stage: `tolerations: [{}]`", taints.join(", "))
            }
            Self::UpdateDriver { nodes } => {
                write!(f, "update the GPU driver on {}", join_names(nodes))
            }
            Self::Wait { nodes, holders } => {
                write!(f, "wait for work on {} to finish", join_names(nodes))?;
                if !holders.is_empty() {
                    write!(f, " ({})", holders.join(", "))?;
                }
                Ok(())
            }
        }
    }
}

fn join_names(nodes: &[NodeName]) -> String {
    nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns the cheapest change that would help. The candidates come from the state of the nodes
/// after the pass, and `starts_task` decides whether one of them really lets the demand start.
pub(crate) fn cheapest_suggestion(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
    starts_task: impl Fn(&SuggestedChange) -> bool,
) -> Option<SuggestedChange> {
    let class = pass.class_of(unplaced);
    let demand = &pass.queue[unplaced.demand];
    let finder = SuggestionFinder {
        pass,
        class,
        demand,
        resources: &demand.resources,
        holds_ahead: unplaced.holds_ahead,
    };

    let first_verified = |changes: Vec<SuggestedChange>| changes.into_iter().find(&starts_task);
    if unplaced.is_over_quota {
        return first_verified(finder.suggest_fewer_devices());
    }

    let verified = |change: Option<SuggestedChange>| change.filter(&starts_task);
    verified(finder.suggest_uncordon())
        .or_else(|| first_verified(finder.suggest_timeouts()))
        .or_else(|| verified(finder.suggest_less_cpu()))
        .or_else(|| verified(finder.suggest_less_memory()))
        .or_else(|| verified(finder.suggest_other_device_models()))
        .or_else(|| first_verified(finder.suggest_fewer_devices()))
        .or_else(|| {
            let to = largest_gang(pass, unplaced);
            verified((to > 0 && to < class.gang_size).then_some(SuggestedChange::FewerNodes { to }))
        })
        .or_else(|| verified(finder.suggest_checkpoint()))
        .or_else(|| first_verified(finder.suggest_shares()))
        .or_else(|| verified(finder.suggest_toleration()))
        .or_else(|| finder.suggest_waiting())
        .or_else(|| finder.suggest_driver_update())
}

struct SuggestionFinder<'f, 'p> {
    pass: &'f SchedulingPass<'p>,
    class: &'f DemandClass,
    demand: &'f Demand,
    resources: &'f Resources,
    /// The number of reservations for demands that are ahead in the queue.
    holds_ahead: usize,
}

impl SuggestionFinder<'_, '_> {
    fn blockers(&self, node_index: usize, class: &DemandClass) -> Vec<Blocker> {
        blockers(&self.pass.view, node_index, class, self.holds_ahead)
    }

    fn find_gang(&self, class: &DemandClass, fits: impl Fn(usize) -> bool) -> Option<Vec<usize>> {
        let node_indexes = (0..self.pass.view.nodes.len()).filter(|&node_index| fits(node_index));
        first_gang(&self.pass.view, class, node_indexes)
    }

    fn suggest_uncordon(&self) -> Option<SuggestedChange> {
        let is_cordoned = |node_index: usize| {
            let node = &self.pass.view.nodes[node_index];
            matches!(node.availability, Availability::Cordoned(_))
        };
        let gang = self.find_gang(self.class, |node_index| {
            match self.blockers(node_index, self.class)[..] {
                [] => true,
                [Blocker::NotOpen] => is_cordoned(node_index),
                _ => false,
            }
        })?;
        Some(SuggestedChange::Uncordon {
            nodes: self.node_names(gang.into_iter().filter(|&index| is_cordoned(index))),
        })
    }

    fn suggest_less_cpu(&self) -> Option<SuggestedChange> {
        let zeroed_class = DemandClass { cpu: 0, ..self.class.clone() };
        let to = self.largest_schedulable_amount(&zeroed_class, |node_index| {
            self.pass.view.nodes[node_index].cpu_free
        })?;
        (to < self.class.cpu).then_some(SuggestedChange::LessCpu { to: CpuMilli(to) })
    }

    fn suggest_less_memory(&self) -> Option<SuggestedChange> {
        let zeroed_class = DemandClass { memory: 0, ..self.class.clone() };
        let to = self.largest_schedulable_amount(&zeroed_class, |node_index| {
            self.pass.view.nodes[node_index].memory_free
        })?;
        (to < self.class.memory).then_some(SuggestedChange::LessMemory { to: ByteSize(to) })
    }

    /// Returns the largest per-node amount of a resource with which the gang could start now.
    /// `free` gives a node's free amount, and `zeroed_class` is the class with that request set to
    /// zero.
    fn largest_schedulable_amount(
        &self,
        zeroed_class: &DemandClass,
        free: impl Fn(usize) -> u64,
    ) -> Option<u64> {
        let mut ranked: Vec<usize> = (0..self.pass.view.nodes.len())
            .filter(|&node_index| {
                free(node_index) > 0 && self.blockers(node_index, zeroed_class).is_empty()
            })
            .collect();
        ranked.sort_by_key(|&node_index| std::cmp::Reverse(free(node_index)));
        let gang = first_gang(&self.pass.view, zeroed_class, ranked.into_iter())?;
        gang.into_iter().map(free).min()
    }

    fn suggest_other_device_models(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let any_model = DemandClass {
            accepts_model_by_kind: vec![true; view.device_kinds.len()],
            ..self.class.clone()
        };
        if self.class.device_count == 0
            || any_model.accepts_model_by_kind == self.class.accepts_model_by_kind
        {
            return None;
        }

        let gang = self
            .find_gang(&any_model, |node_index| self.blockers(node_index, &any_model).is_empty())?;
        let devices = gang.iter().flat_map(|&node_index| &view.nodes[node_index].devices);
        let models: BTreeSet<&str> = devices
            .filter(|device| {
                device.free_thousandths() >= any_model.thousandths_of(device)
                    && !self.class.accepts_model_by_kind[device.kind]
            })
            .map(|device| view.device_kinds[device.kind])
            .map(|(model, _)| model)
            .collect();
        Some(SuggestedChange::AcceptModels {
            models: models.into_iter().map(str::to_owned).collect(),
        })
    }

    /// Returns whether the gang would fit if nothing were reserved. A reservation may leave enough
    /// for it, which only a pass can tell.
    fn fits_unreserved(&self, class: &DemandClass) -> bool {
        let holds_ahead = 0;
        self.find_gang(class, |node_index| {
            blockers(&self.pass.view, node_index, class, holds_ahead).is_empty()
        })
        .is_some()
    }

    fn suggest_fewer_devices(&self) -> Vec<SuggestedChange> {
        let max_devices =
            self.pass.view.nodes.iter().map(|node| node.devices.len()).max().unwrap_or(0);
        let fits = |&to: &usize| {
            self.fits_unreserved(&DemandClass { device_count: to, ..self.class.clone() })
        };
        let counts = (1..self.class.device_count.min(max_devices + 1)).rev().filter(fits);
        counts.take(AMOUNTS_MAX).map(|to| SuggestedChange::FewerDevices { to }).collect()
    }

    /// Suggests the free parts of shared GPUs, largest first.
    fn suggest_shares(&self) -> Vec<SuggestedChange> {
        let Self { class, pass, .. } = self;
        if class.device_count != 1
            || class.gang_size != 1
            || class.is_fork
            || self.resources.gpu.mig.is_some()
        {
            return Vec::new();
        }

        let devices = pass.view.nodes.iter().flat_map(|node| node.devices.iter());
        let parts = devices
            .map(DeviceState::free_thousandths)
            .filter(|free| (SHARE_MIN..WHOLE_GPU).contains(free));
        let parts: BTreeSet<u16> = parts.map(|free| free as u16).collect();
        let fits = |&part: &u16| {
            self.fits_unreserved(&class.with_share(&pass.view, GpuShare::Thousandths(part)))
        };
        let parts = parts.into_iter().rev().filter(fits).take(AMOUNTS_MAX);
        parts.map(|thousandths| SuggestedChange::Share { thousandths }).collect()
    }

    /// Suggests the timeouts that end before a reservation is due, a node's end time or its
    /// maintenance, longest first.
    fn suggest_timeouts(&self) -> Vec<SuggestedChange> {
        if !self.would_fit_if_brief() {
            return Vec::new();
        }

        let view = &self.pass.view;
        let reservations_due =
            self.pass.holds.iter().take(self.holds_ahead).filter_map(|hold| hold.starts_within_ms);
        // A task that moves from node to node would only fail at such a timeout.
        let end_times = if self.demand.unsaved_ms.is_some() { &[][..] } else { &view.end_times };
        let node_deadlines =
            end_times.iter().chain(&view.maintenance_starts).map(|(_, left_ms)| *left_ms);
        let minutes =
            |left_ms: u64| left_ms.saturating_sub(time_limit_ms(DurationMs::ZERO)) / MINUTE_MS;
        let minutes: BTreeSet<u64> = reservations_due.chain(node_deadlines).map(minutes).collect();
        let timeouts = minutes.into_iter().rev().filter(|&minutes| minutes > 0).take(AMOUNTS_MAX);
        timeouts
            .map(|minutes| SuggestedChange::Timeout { to: DurationMs(minutes * MINUTE_MS) })
            .collect()
    }

    fn suggest_checkpoint(&self) -> Option<SuggestedChange> {
        (self.demand.on_preemption == PreemptionBehavior::Restarts && self.would_fit_if_brief())
            .then_some(SuggestedChange::Checkpoint)
    }

    /// Returns whether the demand is a stage's task that would fit if it gave its resources back at
    /// once.
    fn would_fit_if_brief(&self) -> bool {
        let (ending_too_soon, maintenance_too_soon) = (BTreeSet::new(), BTreeSet::new());
        self.demand.key.run().is_some()
            && self.fits_unreserved(&DemandClass {
                ending_too_soon,
                maintenance_too_soon,
                ..self.class.clone()
            })
    }

    fn suggest_toleration(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let host_mismatches = self
            .class
            .host_mismatches
            .iter()
            .map(|mismatch| mismatch.filter(|mismatch| *mismatch != HostMismatch::Taint));
        let tolerant =
            DemandClass { host_mismatches: host_mismatches.collect(), ..self.class.clone() };
        let gang = self
            .find_gang(&tolerant, |node_index| self.blockers(node_index, &tolerant).is_empty())?;
        let taints = gang.iter().flat_map(|&node_index| {
            view.host_kinds[view.nodes[node_index].host_kind].untolerated_taints(self.resources)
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
        let filter = DeviceFilter::new(&any_driver);
        let versions =
            view.device_kinds.iter().map(|(_, versions)| filter.accepts_versions(versions));
        let updated =
            DemandClass { accepts_versions_by_kind: versions.collect(), ..self.class.clone() };
        if updated.accepts_versions_by_kind == self.class.accepts_versions_by_kind {
            return None;
        }

        let gang = reserve::least_occupied_gang(view, &updated, |_| true)?;
        let has_old_driver = |node_index: &usize| {
            let suitable = |device| updated.suits(device) && !self.class.suits(device);
            view.nodes[*node_index].devices.iter().any(suitable)
        };
        Some(SuggestedChange::UpdateDriver {
            nodes: self.node_names(gang.into_iter().filter(has_old_driver)),
        })
    }

    /// Suggests waiting only for work that ends, which a live replica does not.
    fn suggest_waiting(&self) -> Option<SuggestedChange> {
        let view = &self.pass.view;
        let staying = |node_index| {
            NodeResources::staying(view, self.pass.sharing, node_index, &[ReleaseTime::Never])
        };
        let gang = reserve::least_occupied_gang(view, self.class, |node_index| {
            staying(node_index).leaves_enough_for(view, node_index, self.class)
        })?;

        let mut holders = BTreeSet::new();
        for &node_index in &gang {
            let node = &view.nodes[node_index];
            // A task that requests devices waits for the device holders. Any other task waits for
            // the holders of CPU and memory.
            if self.class.device_count == 0 {
                holders.extend(node.allocations.iter().map(|allocation| allocation.name.clone()));
            } else {
                let staying = staying(node_index);
                for device_index in 0..node.devices.len() {
                    if staying.thousandths_on(device_index) < WHOLE_GPU {
                        holders.extend(device_holders(self.pass, node_index, device_index));
                    }
                }
            }
            holders.extend(
                node.placed_demands.iter().map(|&demand| self.pass.queue[demand].key.to_string()),
            );
        }

        let nodes = self.node_names(gang.into_iter());
        Some(SuggestedChange::Wait { nodes, holders: holders.into_iter().collect() })
    }

    fn node_names(&self, node_indexes: impl Iterator<Item = usize>) -> Vec<NodeName> {
        node_indexes.map(|node_index| self.pass.view.nodes[node_index].name.clone()).collect()
    }
}
