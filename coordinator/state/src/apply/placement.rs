//! Applies placements, which create a task's next attempt and allocate all of its nodes and devices
//! atomically.
//!
//! A *prefetched* attempt is placed early, to inherit the allocation of its *predecessor*: another
//! task's attempt that still holds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_planted::{Bug, planted};
use runyard_types::{AttemptKey, GpuMilli, GpuRequest, Parent, WHOLE_GPU, WorkerKey};

use super::checkpoint::newest_checkpoint;
use crate::command::{Placement, WorkerPlacement};
use crate::entity::{
    Attempt, CheckpointProgress, Eligibility, Liveness, Node, NodeDevice, ReleaseVersion,
    SealProgress, Task, TaskState, Worker, WorkerPhase,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Agents before this release neither run a relay nor connect to one.
const FIRST_WITH_RELAYS: ReleaseVersion = ReleaseVersion(0, 7, 0);

impl State {
    pub(crate) fn place(
        &mut self,
        ctx: &mut ApplyContext,
        placements: Vec<Placement>,
    ) -> CommandReply {
        CommandReply::Placed(
            placements.into_iter().map(|placement| self.place_one(ctx, placement)).collect(),
        )
    }

    /// Returns whether the task is a replica that every gateway could reach through a relay.
    fn can_listen_on_loopback(&self, placement: &Placement) -> bool {
        let is_involved = |node: &Node| {
            placement.workers.iter().any(|worker| worker.node == node.name)
                || !node.gateway.is_empty() && node.liveness != Liveness::Lost
        };
        let is_too_old =
            |node: &Node| is_involved(node) && node.has_agent_before(FIRST_WITH_RELAYS);
        self.version_has_relays()
            && matches!(placement.task.parent, Parent::Revision { .. })
            && !self.nodes.values().any(|node| is_too_old(node))
    }

    fn place_one(
        &mut self,
        ctx: &mut ApplyContext,
        placement: Placement,
    ) -> Result<AttemptKey, CommandError> {
        self.check_placement(&placement)?;
        self.supersede_lost_attempt(ctx, &placement.task)?;

        let wall = self.clock.wall;
        let elapsed = self.elapsed_if_version_records_it();
        let index = ctx.index;
        let queued_task = self.tasks.get(&placement.task);
        let queued_task =
            queued_task.ok_or_else(|| CommandError::not_found("task", &placement.task))?;
        let key = self.next_attempt_key(queued_task);
        let checkpoint = newest_checkpoint(queued_task);
        let inherited = self.inherited_point(queued_task).filter(|_| checkpoint.is_none());
        let checkpoint = checkpoint.or(inherited.map(|point| point.reference()));
        let resume_step =
            checkpoint.as_ref().map(|checkpoint| checkpoint.step.clone()).unwrap_or_default();
        let shares: Vec<_> =
            placement.workers.iter().map(|worker| self.share_of(queued_task, worker)).collect();
        let hour_costs = self.hour_costs(&placement.workers, &shares);
        let own_checkpoint = checkpoint.as_ref().and_then(|newest| queued_task.checkpoint(newest));
        let resumed = inherited.map(|point| &point.checkpoint).or(own_checkpoint);
        let run = key.task.run().and_then(|run| self.run(&key.task.project, run));
        let is_shell = run.is_some_and(|run| run.policy.shell.is_some());
        let resumed =
            resumed.filter(|_| !(is_shell && self.version_starts_shells_without_metrics()));
        let inherited_metrics = resumed.and_then(|checkpoint| checkpoint.metrics.clone());
        let resuming_from = |checkpoint| {
            Box::new(CheckpointProgress {
                resumed_from: Some(checkpoint),
                inherited_metrics,
                ..CheckpointProgress::default()
            })
        };

        let listens_on_loopback = self.can_listen_on_loopback(&placement);
        let task = self.task_mut(&placement.task)?;
        let resources = task.resources.clone();
        task.attempts.push(Attempt {
            number: key.number,
            workers: placement
                .workers
                .iter()
                .zip(&shares)
                .map(|(worker, share)| Worker {
                    node: worker.node.clone(),
                    devices: worker.devices.clone(),
                    gpu_share: *share,
                    phase: WorkerPhase::Placed,
                    port: 0,
                    wedged: None,
                    idle: None,
                    log: SealProgress::default(),
                    metrics: SealProgress::default(),
                    kept: Vec::new(),
                })
                .collect(),
            placed_at: wall,
            started_at: None,
            ended_at: None,
            // A single worker has no gang to wait for, so starting at once saves a round trip.
            may_start: placement.workers.len() == 1 && placement.predecessor.is_none(),
            outcome: None,
            exit: None,
            decisive_rank: None,
            stop: None,
            fencing_token: index,
            hang: None,
            predecessor: placement.predecessor.clone(),
            settled_at: None,
            placed_at_elapsed: elapsed,
            settled_at_elapsed: None,
            is_lease_expired: false,
            exited_at: None,
            freed_at: None,
            freed_at_elapsed: None,
            device_usage: Vec::new(),
            hour_costs,
            checkpoints: checkpoint.map(resuming_from),
            listens_on_loopback,
        });

        for (rank, (worker, share)) in placement.workers.iter().zip(shares).enumerate() {
            let worker_key = WorkerKey { attempt: key.clone(), rank: rank as u32 };
            let node = self.node_mut(&worker.node)?;
            match &placement.predecessor {
                Some(predecessor) => {
                    drop(node.prefetch_successors.insert(predecessor.clone(), key.clone()))
                }
                None => {
                    node.used.cpu.0 += resources.cpu.0;
                    node.used.memory.0 += resources.memory.0;
                }
            }
            for uuid in &worker.devices {
                node.used.hold_device(uuid, &worker_key, share);
            }
            node.workers.insert(worker_key);
        }
        self.unsettled_attempts.insert_mut(key.clone());

        let devices = placement.workers.iter().map(|worker| worker.devices.len() as u32).sum();
        self.emit(
            ctx,
            Some(&placement.task.project),
            EventKind::AttemptPlaced {
                attempt: key.to_string(),
                task: placement.task.clone(),
                nodes: placement.workers.into_iter().map(|worker| worker.node).collect(),
                devices,
                from: resume_step,
            },
        );
        let no_reason = "";
        self.transition_task(ctx, &key.task, TaskState::Active, no_reason);
        Ok(key)
    }

    /// Returns the thousandths that a worker of `task` takes of its device, if it requests a share.
    fn share_of(&self, task: &Task, worker: &WorkerPlacement) -> Option<u32> {
        let share = task.resources.gpu.share?;
        let mut devices = self.nodes.get(&worker.node)?.devices.iter();
        let device = devices.find(|device| worker.devices.contains(&device.uuid))?;
        Some(share.thousandths_of(device.memory))
    }

    /// Returns the hourly cost of the workers' devices, for nodes that have a price. Later price
    /// changes do not affect the attempt. The costs are by currency, in millionths.
    fn hour_costs(
        &self,
        workers: &[WorkerPlacement],
        shares: &[Option<u32>],
    ) -> BTreeMap<String, u64> {
        let mut costs = BTreeMap::new();
        if !self.version_records_device_costs() {
            return costs;
        }

        for (worker, share) in workers.iter().zip(shares) {
            let devices = worker.devices.len() as u64;
            let price = self.nodes.get(&worker.node).and_then(|node| node.price());
            if let Some(price) = price.filter(|price| price.micros > 0 && devices > 0) {
                let sum: &mut u64 = costs.entry(price.currency).or_default();
                let full_cost = price.micros.saturating_mul(devices);
                let share_cost =
                    |share| full_cost.saturating_mul(u64::from(share)) / u64::from(WHOLE_GPU);
                *sum = sum.saturating_add(share.map_or(full_cost, share_cost));
            }
        }

        costs
    }

    fn check_placement(&self, placement: &Placement) -> Result<(), CommandError> {
        let key = &placement.task;
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        if task.state != TaskState::Queued && !self.replaceable_tasks.contains_key(key) {
            return Err(CommandError::precondition(format!(
                "task {key} is {}, not queued",
                task.state.as_str()
            )));
        }
        if task.not_before > self.clock.elapsed {
            return Err(CommandError::precondition(format!("task {key} is in retry backoff")));
        }
        if placement.workers.len() != task.nodes as usize {
            return Err(CommandError::precondition(format!(
                "task {key} needs {} workers",
                task.nodes
            )));
        }

        if let Some(obstacle) = self.publish_obstacle(key) {
            return Err(CommandError::precondition(obstacle));
        }
        // Check all attempts, not only the last: a lost node may have returned with an older one.
        if let Some(blocking) = self.blocking_attempt(task) {
            return Err(CommandError::precondition(format!(
                "attempt {key}.{} has not been released",
                blocking.number
            )));
        }

        let mut nodes = std::collections::BTreeSet::new();
        for worker in &placement.workers {
            let node = self
                .nodes
                .get(&worker.node)
                .ok_or_else(|| CommandError::not_found("node", &worker.node))?;
            self.check_worker(task, node, worker, placement.predecessor.is_some())?;
            if !nodes.insert(&worker.node) {
                return Err(CommandError::precondition(format!(
                    "cannot place two workers of {key} on node {}",
                    worker.node
                )));
            }
        }

        placement.predecessor.as_ref().map_or(Ok(()), |predecessor| {
            self.check_prefetch_placement(task, placement, predecessor)
        })
    }

    fn check_worker(
        &self,
        task: &Task,
        node: &Arc<Node>,
        worker: &WorkerPlacement,
        is_prefetched: bool,
    ) -> Result<(), CommandError> {
        let name = &node.name;
        if node.liveness != Liveness::Ready {
            return Err(CommandError::precondition(format!(
                "node {name} is {}",
                node.liveness.as_str()
            )));
        }
        if node.eligibility != Eligibility::Open {
            return Err(CommandError::precondition(format!(
                "node {name} is {}",
                node.eligibility.as_str()
            )));
        }
        if let Some(trouble) = node.unavailable_reason_in(self.wording()) {
            return Err(CommandError::precondition(format!(
                "node {name} is not accepting new work: {trouble}"
            )));
        }

        let fits = |used: u64, requested: u64, capacity: u64| {
            used.checked_add(requested).is_some_and(|sum| sum <= capacity)
        };
        // A prefetched attempt inherits its predecessor's allocation, so it needs no free capacity.
        if !is_prefetched && !fits(node.used.cpu.0, task.resources.cpu.0, node.cpu.0) {
            return Err(CommandError::precondition(format!(
                "node {name} has insufficient free CPU"
            )));
        }
        if !is_prefetched && !fits(node.used.memory.0, task.resources.memory.0, node.memory.0) {
            return Err(CommandError::precondition(format!(
                "node {name} has insufficient free memory"
            )));
        }

        if worker.devices.len() != task.resources.gpu.count as usize {
            return Err(CommandError::precondition(format!(
                "{} needs {} devices",
                task.key, task.resources.gpu.count
            )));
        }

        let mut seen = std::collections::BTreeSet::new();
        for uuid in &worker.devices {
            let device = node
                .devices
                .iter()
                .find(|device| device.uuid == *uuid)
                .ok_or_else(|| CommandError::not_found("device", format!("{name}/{uuid}")))?;
            if let Some(reason) = &device.unhealthy {
                return Err(CommandError::precondition(format!(
                    "device {name}/{uuid} is unhealthy: {reason}"
                )));
            }
            if let Some(occupant) = &device.occupied_by {
                return Err(CommandError::precondition(format!(
                    "device {name}/{uuid} is busy ({occupant})"
                )));
            }
            if let Some(holder) = node.used.devices.get(uuid)
                && !planted(Bug::DoublePlacement)
            {
                return Err(CommandError::precondition(format!(
                    "device {name}/{uuid} is held by {holder}"
                )));
            }
            if !planted(Bug::DoublePlacement) {
                check_device_share(node, device, &task.resources.gpu)?;
            }
            if !seen.insert(uuid) {
                return Err(CommandError::precondition(format!(
                    "device {name}/{uuid} is listed twice"
                )));
            }
        }
        Ok(())
    }
}

/// Checks that the shares already on `device` leave enough for `request`. A request for a whole
/// device takes all thousandths, so it fits only where there is no share.
fn check_device_share(
    node: &Node,
    device: &NodeDevice,
    request: &GpuRequest,
) -> Result<(), CommandError> {
    let allocated: u32 = node.used.sharers(&device.uuid).map(|(_, share)| share).sum();
    let free = WHOLE_GPU.saturating_sub(allocated);
    let requested = request.thousandths_of(device.memory);
    if requested <= free {
        return Ok(());
    }

    Err(CommandError::precondition(format!(
        "device {}/{} has {} free, and {} is needed",
        node.name,
        device.uuid,
        GpuMilli(free.into()),
        GpuMilli(requested.into())
    )))
}
