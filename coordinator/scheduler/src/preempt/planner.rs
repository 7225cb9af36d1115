//! Finds the cheapest attempts whose preemption lets one demand start.

mod within_quota;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{TaskKey, WHOLE_GPU};

use super::{PreemptibleAttempt, PreemptionCost};
use crate::accounts::GPU;
use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::pass::SchedulingPass;
use crate::reserve::{NodeResources, is_only_busy};
use crate::view::ClusterView;
use crate::{PreemptionBehavior, RunningAllocation};

/// A demand that looks for attempts to preempt.
pub(super) struct Preemptor<'p> {
    pub(super) task: &'p TaskKey,
    pub(super) shape: &'p DemandClass,
    /// The priority class.
    pub(super) rank: i32,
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
        wanted: [u64; 2],
        /// What they take at most. They want more once a device is freed.
        requested: [u64; 2],
    },
}

/// Why an attempt may be preempted. Attempts with an earlier ground are chosen first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VictimGround {
    Borrower,
    LowerClass,
    ResumingTrial,
    RestartingTrial,
}

/// A preemptible attempt with its names resolved to indexes.
struct VictimCandidate {
    /// What the attempt holds, by node index.
    holds: BTreeMap<usize, RunningAllocation>,
    user: Option<usize>,
    gpu_thousandths: u64,
}

/// The preemptible attempts, identified by their index in `running`.
pub(super) struct PreemptionPlanner<'a> {
    running: &'a [PreemptibleAttempt],
    candidates: Vec<VictimCandidate>,
    /// For each node, the attempts not yet chosen as victims, cheapest to preempt first.
    on: BTreeMap<usize, Vec<usize>>,
}

impl<'a> PreemptionPlanner<'a> {
    pub(super) fn new(pass: &SchedulingPass<'_>, running: &'a [PreemptibleAttempt]) -> Self {
        let candidates: Vec<_> =
            running.iter().map(|one| VictimCandidate::new(pass, one)).collect();
        let mut order: Vec<usize> = (0..running.len()).collect();
        order.sort_by_key(|&one| (running[one].loss, &running[one].attempt));
        let mut on: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for one in order {
            candidates[one]
                .holds
                .keys()
                .for_each(|&number| on.entry(number).or_default().push(one));
        }
        Self { running, candidates, on }
    }

    /// Returns the nodes for a demand and the attempts to preempt on them, or `None` if preemption
    /// would not help.
    pub(super) fn clear(
        &self,
        pass: &SchedulingPass<'_>,
        by: &Preemptor<'_>,
    ) -> Option<(Vec<usize>, Vec<usize>)> {
        let mut ranked = Vec::new();
        for number in 0..pass.view.nodes.len() {
            if is_only_busy(&pass.view, number, by.shape)
                && let Some(victims) = self.victims_on(pass, by, number)
            {
                let worst = victims.iter().filter_map(|&one| self.ground(by, one)).max();
                ranked.push((worst, self.loss(&victims), victims.len(), number, victims));
            }
        }
        ranked.sort();
        // The trials on all nodes of a gang together must not take an owner below the share.
        let mut taken = BTreeSet::new();
        let affordable = ranked.iter().filter(|(.., victims)| {
            let is_affordable = by.shape.gang == 1 || {
                let all: BTreeSet<usize> = taken.iter().chain(victims).copied().collect();
                self.keeps_owners_at_share(pass, by, all.into_iter())
            };
            taken.extend(victims.iter().copied().filter(|_| is_affordable));
            is_affordable
        });
        let nodes = first_gang(&pass.view, by.shape, affordable.map(|&(.., number, _)| number))?;
        let chosen = ranked.into_iter().filter(|(.., number, _)| nodes.contains(number));
        let victims: BTreeSet<usize> = chosen.flat_map(|(.., victims)| victims).collect();
        // A gang preempted for one node may also free enough capacity on another.
        let victims = self.needed(&pass.view, by, &nodes, victims.into_iter().collect());
        Some((nodes, victims))
    }

    fn ground(&self, by: &Preemptor<'_>, one: usize) -> Option<VictimGround> {
        let attempt = &self.running[one];
        if attempt.borrowed_from.as_ref() == Some(by.task) && attempt.class <= by.rank {
            return Some(VictimGround::Borrower);
        }
        if attempt.is_protected || attempt.class > by.rank {
            return None;
        }
        if attempt.class < by.rank {
            return Some(VictimGround::LowerClass);
        }
        match attempt
            .trial
            .filter(|_| by.is_below_share && self.candidates[one].gpu_thousandths > 0)?
        {
            PreemptionBehavior::Resumes => Some(VictimGround::ResumingTrial),
            PreemptionBehavior::Restarts => Some(VictimGround::RestartingTrial),
            PreemptionBehavior::Forbidden => None,
        }
    }

    /// Returns whether the owner of each trial among `victims` still has their share without all of
    /// `victims`.
    fn keeps_owners_at_share(
        &self,
        pass: &SchedulingPass<'_>,
        by: &Preemptor<'_>,
        victims: impl Iterator<Item = usize>,
    ) -> bool {
        let mut lost: BTreeMap<Option<usize>, (u64, bool)> = BTreeMap::new();
        for one in victims {
            let (thousandths, has_trial) = lost.entry(self.candidates[one].user).or_default();
            *thousandths += self.candidates[one].gpu_thousandths;
            *has_trial |= self.ground(by, one) >= Some(VictimGround::ResumingTrial);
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
        by: &Preemptor<'_>,
        number: usize,
    ) -> Option<Vec<usize>> {
        let there = self.on.get(&number).into_iter().flatten();
        let mut others: Vec<_> =
            there.filter_map(|&one| Some((self.ground(by, one)?, one))).collect();
        others.sort_by_key(|&(ground, _)| ground);
        let (mut others, mut victims) = (others.into_iter(), Vec::new());
        while !self.would_fit(&pass.view, number, by, &victims) {
            let (ground, one) = others.next()?;
            victims.push(one);
            if ground >= VictimGround::ResumingTrial
                && !self.keeps_owners_at_share(pass, by, victims.iter().copied())
            {
                victims.pop();
            }
        }
        Some(self.needed(&pass.view, by, &[number], victims))
    }

    /// Reduces `victims` to those that must be preempted for the demand to fit on all `nodes`. The
    /// attempts that would be chosen last are spared first.
    fn needed(
        &self,
        view: &ClusterView<'_>,
        by: &Preemptor<'_>,
        nodes: &[usize],
        mut victims: Vec<usize>,
    ) -> Vec<usize> {
        victims.sort_by_key(|&one| {
            Reverse((self.ground(by, one), self.running[one].loss, &self.running[one].attempt))
        });
        let mut at = 0;
        while at < victims.len() {
            let spared = victims.remove(at);
            if !nodes.iter().all(|&number| self.would_fit(view, number, by, &victims)) {
                victims.insert(at, spared);
                at += 1;
            }
        }
        victims
    }

    /// Returns whether the node has capacity for a worker once the attempts in `gone` have stopped.
    /// Assumes that there are no other blockers.
    fn would_fit(
        &self,
        view: &ClusterView<'_>,
        number: usize,
        by: &Preemptor<'_>,
        gone: &[usize],
    ) -> bool {
        let mut freed = NodeResources::default();
        let workers = gone.iter().filter_map(|&one| self.candidates[one].holds.get(&number));
        workers.for_each(|worker| freed.add(worker));
        let (node, class) = (&view.nodes[number], by.shape);
        let leaves_reserved = match by.reserved.get(&number) {
            None => true,
            Some(NodeAccess::Closed) => false,
            Some(&NodeAccess::Except { wanted, requested }) => {
                let [cpu, memory] = if freed.devices.is_empty() { wanted } else { requested };
                (node.cpu_free + freed.cpu).saturating_sub(cpu) >= class.cpu
                    && (node.memory_free + freed.memory).saturating_sub(memory) >= class.memory
            }
        };
        leaves_reserved && freed.makes_room(view, number, class)
    }

    fn loss(&self, victims: &[usize]) -> PreemptionCost {
        victims.iter().map(|&one| self.running[one].loss).fold(
            PreemptionCost::default(),
            |sum, one| PreemptionCost {
                device_ms: sum.device_ms.saturating_add(one.device_ms),
                cpu_ms: sum.cpu_ms.saturating_add(one.cpu_ms),
            },
        )
    }

    /// Releases the victims' resources and takes them off their owners' accounts.
    pub(super) fn evict(&mut self, pass: &mut SchedulingPass<'_>, victims: &[usize]) {
        for &victim in victims {
            let candidate = &self.candidates[victim];
            for (number, worker) in &candidate.holds {
                let node = &mut pass.view.nodes[*number];
                node.cpu_free += worker.cpu.get();
                node.memory_free += worker.memory.get();
                worker.devices.iter().for_each(|&(place, part)| node.devices[place].release(part));
                self.on.entry(*number).or_default().retain(|one| *one != victim);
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
        let (mut holds, mut gpu_thousandths) = (BTreeMap::new(), 0);
        for (rank, worker) in attempt.workers.iter().enumerate() {
            let part = attempt.shares.get(rank).copied().unwrap_or(WHOLE_GPU);
            gpu_thousandths += u64::from(part) * worker.devices.len() as u64;
            let Some(number) = pass.view.number(&worker.node) else { continue };
            let devices = pass.view.nodes[number].devices.iter().enumerate();
            let own = devices.filter(|(_, one)| worker.devices.iter().any(|uuid| uuid == one.uuid));
            let devices = own.map(|(place, _)| (place, part)).collect();
            let (cpu, memory) = (attempt.cpu, attempt.memory);
            holds.insert(number, RunningAllocation { devices, cpu, memory, ..Default::default() });
        }
        let user = pass.accounts.number(&attempt.attempt.task.project, &attempt.owner);
        Self { holds, user, gpu_thousandths }
    }
}
