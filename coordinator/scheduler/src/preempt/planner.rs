//! Finds the cheapest attempts whose preemption lets one demand (a waiting task) start.

mod within_quota;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{TaskKey, WHOLE_GPU};

use super::{PreemptibleAttempt, PreemptionCost};
use crate::accounts::GPU;
use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::pass::SchedulingPass;
use crate::reserve::{NodeResources, fits_when_idle};
use crate::view::ClusterView;
use crate::{PreemptionBehavior, RunningAllocation};

/// A demand that looks for attempts to preempt.
pub(super) struct Preemptor<'p> {
    pub(super) task: &'p TaskKey,
    /// What the task requires of its nodes. Unrelated to its priority class.
    pub(super) class: &'p DemandClass,
    /// The priority class.
    pub(super) priority: i32,
    /// Whether the task's owner is below their fair share.
    pub(super) is_below_share: bool,
    /// The nodes on which resources are reserved for demands that are ahead.
    pub(super) reserved: BTreeMap<usize, NodeAccess>,
}

/// What a demand may use of a node that is reserved for others.
pub(super) enum NodeAccess {
    /// Nothing, because what it frees there is due to a reservation.
    Closed,
    /// All but some CPU and memory, which the reservations take as soon as they are free.
    Except {
        /// The CPU and the memory that they take now.
        needed: [u64; 2],
        /// What they take at most. They want more once a device is freed.
        requested: [u64; 2],
    },
}

/// Why an attempt may be preempted. Attempts with an earlier reason are chosen first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VictimReason {
    /// It runs on resources that are reserved for the preemptor.
    Borrower,
    /// It has a lower priority class.
    LowerClass,
    /// It is a trial of the same priority class that resumes from a checkpoint.
    ResumingTrial,
    /// It is a trial of the same priority class that must start over.
    RestartingTrial,
}

/// A preemptible attempt with its names resolved to indexes.
struct VictimCandidate {
    /// What the attempt holds, by node index.
    holds: BTreeMap<usize, RunningAllocation>,
    /// The owner's index in the pass's fair-share accounts.
    user: Option<usize>,
    gpu_thousandths: u64,
}

/// The preemptible attempts, identified by their index in `running`.
pub(super) struct PreemptionPlanner<'a> {
    running: &'a [PreemptibleAttempt],
    candidates: Vec<VictimCandidate>,
    /// For each node, the attempts not yet chosen as victims, cheapest to preempt first.
    by_node: BTreeMap<usize, Vec<usize>>,
}

impl<'a> PreemptionPlanner<'a> {
    pub(super) fn new(pass: &SchedulingPass<'_>, running: &'a [PreemptibleAttempt]) -> Self {
        let candidates: Vec<_> =
            running.iter().map(|attempt| VictimCandidate::new(pass, attempt)).collect();
        let mut order: Vec<usize> = (0..running.len()).collect();
        order.sort_by_key(|&candidate_index| {
            (running[candidate_index].lost_work, &running[candidate_index].attempt)
        });

        let mut by_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for candidate_index in order {
            candidates[candidate_index].holds.keys().for_each(|&node_index| {
                by_node.entry(node_index).or_default().push(candidate_index)
            });
        }
        Self { running, candidates, by_node }
    }

    /// Returns the nodes for a demand and the attempts to preempt on them, or `None` if preemption
    /// would not help.
    pub(super) fn plan_for_nodes(
        &self,
        pass: &SchedulingPass<'_>,
        preemptor: &Preemptor<'_>,
    ) -> Option<(Vec<usize>, Vec<usize>)> {
        let mut ranked = Vec::new();
        for node_index in 0..pass.view.nodes.len() {
            if fits_when_idle(&pass.view, node_index, preemptor.class)
                && let Some(victims) = self.victims_on(pass, preemptor, node_index)
            {
                let worst_reason = victims
                    .iter()
                    .filter_map(|&candidate_index| self.victim_reason(preemptor, candidate_index))
                    .max();
                ranked.push((
                    worst_reason,
                    self.loss(&victims),
                    victims.len(),
                    node_index,
                    victims,
                ));
            }
        }
        ranked.sort();

        // The trials on all nodes of a gang together must not take an owner below their fair share.
        let mut taken = BTreeSet::new();
        let affordable = ranked.iter().filter(|(.., victims)| {
            let is_affordable = preemptor.class.gang_size == 1 || {
                let with_these_victims: BTreeSet<usize> =
                    taken.iter().chain(victims).copied().collect();
                self.keeps_owners_at_share(pass, preemptor, with_these_victims.into_iter())
            };
            if is_affordable {
                taken.extend(victims.iter().copied());
            }
            is_affordable
        });
        let nodes = first_gang(
            &pass.view,
            preemptor.class,
            affordable.map(|&(.., node_index, _)| node_index),
        )?;

        let chosen = ranked.into_iter().filter(|(.., node_index, _)| nodes.contains(node_index));
        let victims: BTreeSet<usize> = chosen.flat_map(|(.., victims)| victims).collect();
        // A gang preempted for one node may also free enough capacity on another.
        let victims =
            self.minimal_victims(&pass.view, preemptor, &nodes, victims.into_iter().collect());
        Some((nodes, victims))
    }

    fn victim_reason(
        &self,
        preemptor: &Preemptor<'_>,
        candidate_index: usize,
    ) -> Option<VictimReason> {
        let attempt = &self.running[candidate_index];
        if attempt.borrowed_from.as_ref() == Some(preemptor.task)
            && attempt.priority_class <= preemptor.priority
        {
            return Some(VictimReason::Borrower);
        }
        if attempt.was_recently_preempted || attempt.priority_class > preemptor.priority {
            return None;
        }
        if attempt.priority_class < preemptor.priority {
            return Some(VictimReason::LowerClass);
        }
        if !preemptor.is_below_share || self.candidates[candidate_index].gpu_thousandths == 0 {
            return None;
        }

        match attempt.trial_behavior? {
            PreemptionBehavior::Resumes => Some(VictimReason::ResumingTrial),
            PreemptionBehavior::Restarts => Some(VictimReason::RestartingTrial),
            PreemptionBehavior::Forbidden => None,
        }
    }

    /// Returns whether the owner of each trial among `victims` still has their share without all of
    /// `victims`.
    fn keeps_owners_at_share(
        &self,
        pass: &SchedulingPass<'_>,
        preemptor: &Preemptor<'_>,
        victims: impl Iterator<Item = usize>,
    ) -> bool {
        let mut lost: BTreeMap<Option<usize>, (u64, bool)> = BTreeMap::new();
        for candidate_index in victims {
            let (thousandths, has_trial) =
                lost.entry(self.candidates[candidate_index].user).or_default();
            *thousandths += self.candidates[candidate_index].gpu_thousandths;
            *has_trial |=
                self.victim_reason(preemptor, candidate_index) >= Some(VictimReason::ResumingTrial);
        }

        lost.into_iter().filter(|(_, (_, has_trial))| *has_trial).all(|(user, (thousandths, _))| {
            user.is_some_and(|user| {
                let held = pass.accounts.users[user].shares[GPU].held;
                held >= pass.accounts.guaranteed_gpus(user).saturating_add(thousandths)
            })
        })
    }

    /// Returns the attempts to preempt so that a worker fits on the node. The list is empty if it
    /// already fits, and `None` means that preemption would not help.
    fn victims_on(
        &self,
        pass: &SchedulingPass<'_>,
        preemptor: &Preemptor<'_>,
        node_index: usize,
    ) -> Option<Vec<usize>> {
        let on_node = self.by_node.get(&node_index).into_iter().flatten();
        let mut eligible: Vec<_> = on_node
            .filter_map(|&candidate_index| {
                Some((self.victim_reason(preemptor, candidate_index)?, candidate_index))
            })
            .collect();
        eligible.sort_by_key(|&(victim_reason, _)| victim_reason);

        let mut eligible = eligible.into_iter();
        let mut victims = Vec::new();
        while !self.would_fit(&pass.view, node_index, preemptor, &victims) {
            let (victim_reason, candidate_index) = eligible.next()?;
            victims.push(candidate_index);
            if victim_reason >= VictimReason::ResumingTrial
                && !self.keeps_owners_at_share(pass, preemptor, victims.iter().copied())
            {
                victims.pop();
            }
        }
        Some(self.minimal_victims(&pass.view, preemptor, &[node_index], victims))
    }

    /// Reduces `victims` to those that must be preempted for the demand to fit on all `nodes`. The
    /// attempts that would be chosen last are spared first.
    fn minimal_victims(
        &self,
        view: &ClusterView<'_>,
        preemptor: &Preemptor<'_>,
        nodes: &[usize],
        mut victims: Vec<usize>,
    ) -> Vec<usize> {
        victims.sort_by_key(|&candidate_index| {
            Reverse((
                self.victim_reason(preemptor, candidate_index),
                self.running[candidate_index].lost_work,
                &self.running[candidate_index].attempt,
            ))
        });

        let mut position = 0;
        while position < victims.len() {
            let spared = victims.remove(position);
            if !nodes
                .iter()
                .all(|&node_index| self.would_fit(view, node_index, preemptor, &victims))
            {
                victims.insert(position, spared);
                position += 1;
            }
        }
        victims
    }

    /// Returns whether the node has capacity for a worker without the attempts in `stopped`.
    /// Assumes that there are no other blockers.
    fn would_fit(
        &self,
        view: &ClusterView<'_>,
        node_index: usize,
        preemptor: &Preemptor<'_>,
        stopped: &[usize],
    ) -> bool {
        let mut freed = NodeResources::default();
        let workers = stopped
            .iter()
            .filter_map(|&candidate_index| self.candidates[candidate_index].holds.get(&node_index));
        workers.for_each(|worker| freed.add(worker));

        let (node, class) = (&view.nodes[node_index], preemptor.class);
        let leaves_reserved = match preemptor.reserved.get(&node_index) {
            None => true,
            Some(NodeAccess::Closed) => false,
            Some(&NodeAccess::Except { needed, requested }) => {
                let [cpu, memory] = if freed.devices.is_empty() { needed } else { requested };
                (node.cpu_free + freed.cpu).saturating_sub(cpu) >= class.cpu
                    && (node.memory_free + freed.memory).saturating_sub(memory) >= class.memory
            }
        };
        leaves_reserved && freed.frees_enough_for(view, node_index, class)
    }

    fn loss(&self, victims: &[usize]) -> PreemptionCost {
        victims.iter().map(|&candidate_index| self.running[candidate_index].lost_work).fold(
            PreemptionCost::default(),
            |sum, cost| PreemptionCost {
                device_ms: sum.device_ms.saturating_add(cost.device_ms),
                cpu_ms: sum.cpu_ms.saturating_add(cost.cpu_ms),
            },
        )
    }

    /// Releases the victims' resources and takes them off their owners' accounts.
    pub(super) fn evict(&mut self, pass: &mut SchedulingPass<'_>, victims: &[usize]) {
        for &victim in victims {
            let candidate = &self.candidates[victim];
            for (node_index, worker) in &candidate.holds {
                let node = &mut pass.view.nodes[*node_index];
                node.cpu_free += worker.cpu.get();
                node.memory_free += worker.memory.get();
                worker
                    .devices
                    .iter()
                    .for_each(|&(device_index, part)| node.devices[device_index].release(part));
                self.by_node
                    .entry(*node_index)
                    .or_default()
                    .retain(|candidate_index| *candidate_index != victim);
            }

            if let Some(user) = candidate.user {
                let held = &mut pass.accounts.users[user].shares[GPU].held;
                *held = held.saturating_sub(candidate.gpu_thousandths);
            }
        }
    }
}

impl VictimCandidate {
    fn new(pass: &SchedulingPass<'_>, attempt: &PreemptibleAttempt) -> Self {
        let mut holds = BTreeMap::new();
        let mut gpu_thousandths = 0;
        for (rank, worker) in attempt.workers.iter().enumerate() {
            // The thousandths of each device that this worker holds.
            let part = attempt.shares.get(rank).copied().unwrap_or(WHOLE_GPU);
            gpu_thousandths += u64::from(part) * worker.devices.len() as u64;

            let Some(node_index) = pass.view.node_index(&worker.node) else { continue };
            let devices = pass.view.nodes[node_index].devices.iter().enumerate();
            let held =
                devices.filter(|(_, device)| worker.devices.iter().any(|uuid| uuid == device.uuid));
            let devices = held.map(|(device_index, _)| (device_index, part)).collect();
            let (cpu, memory) = (attempt.cpu, attempt.memory);
            holds.insert(
                node_index,
                RunningAllocation { devices, cpu, memory, ..Default::default() },
            );
        }

        let user = pass.accounts.user_index(&attempt.attempt.task.project, &attempt.owner);
        Self { holds, user, gpu_thousandths }
    }
}
