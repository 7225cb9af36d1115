//! A fleet that runs jobs over time under the real scheduler, with the bookkeeping that the leader
//! does. Preempted jobs leave at once.

use std::collections::{BTreeMap, BTreeSet};

use runyard_scheduler::{
    Account, AccountUsage, ClusterSnapshot, Demand, Device, Node, PassOptions, PreemptibleAttempt,
    PreemptionBehavior, PreemptionCost, ReleaseTime, RunningAllocation, WorkerPlacement, preempt,
    schedule,
};
use runyard_types::{AttemptKey, CpuMilli, NodeName, ProjectName, Resources, TaskKey};

pub(crate) const MINUTE: u64 = 60_000;
pub(crate) const HOUR: u64 = 60 * MINUTE;

#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) demand: Demand,
    pub(crate) left_ms: u64,
}

#[derive(Debug)]
pub(crate) struct RunningJob {
    pub(crate) job: Job,
    pub(crate) since_ms: u64,
    workers: Vec<WorkerPlacement>,
    borrowed_from: Option<TaskKey>,
}

#[derive(Debug, Default)]
pub(crate) struct FleetModel {
    /// The empty nodes, the weights, the quotas and the scheduler's memory.
    pub(crate) cluster: ClusterSnapshot,
    pub(crate) now_ms: u64,
    pub(crate) queue: Vec<Job>,
    pub(crate) running: Vec<RunningJob>,
    /// Recent use. `held` is not kept up to date here.
    pub(crate) usage: BTreeMap<Account, AccountUsage>,
    /// GPU time without decay.
    pub(crate) gpu_ms: BTreeMap<Account, u64>,
    /// When each job first started.
    pub(crate) started_ms: BTreeMap<TaskKey, u64>,
    pub(crate) preempted: Vec<TaskKey>,
    submitted: u32,
}

/// Parses `PROJECT/USER`, or `USER` of the default project.
pub(crate) fn account(text: &str) -> Account {
    match text.split_once('/') {
        Some((project, user)) => (project.parse().expect("a project"), user.to_owned()),
        None => (ProjectName::default_project(), text.to_owned()),
    }
}

fn account_of(demand: &Demand) -> Account {
    (demand.key.project.clone(), demand.owner.clone())
}

impl FleetModel {
    pub(crate) fn new(nodes: usize, gpus: usize, cpus: u64) -> Self {
        let node = |number: usize| {
            let device = |place: usize| Device { uuid: place.to_string(), ..Device::default() };
            let devices = (0..gpus).map(device).collect();
            let name = NodeName::new(&format!("n{number}")).expect("a name");
            (name, Node { cpu: CpuMilli(cpus * 1_000), devices, ..Node::default() })
        };
        let nodes = (0..nodes).map(node).collect();
        Self { cluster: ClusterSnapshot { nodes, ..ClusterSnapshot::default() }, ..Self::default() }
    }

    /// Queues a job with one CPU, no timeout and no checkpoints, and returns it for changes.
    pub(crate) fn submit(&mut self, user: &str, gpus: u32, lasts_ms: u64) -> &mut Demand {
        let (project, owner) = account(user);
        let key = TaskKey::parse(&project, &format!("job-1/x[{}]", self.submitted)).expect("a key");
        self.submitted += 1;
        let mut resources = Resources::default();
        resources.gpu.count = gpus;
        let demand = Demand {
            owner,
            ready_since_ms: self.now_ms,
            on_preemption: PreemptionBehavior::Restarts,
            lends_reservation: true,
            ..Demand::new(key, resources)
        };
        self.queue.push(Job { demand, left_ms: lasts_ms });
        &mut self.queue.last_mut().expect("it was just added").demand
    }

    pub(crate) fn waiting_jobs(&self, user: &str) -> usize {
        let account = account(user);
        self.queue.iter().filter(|job| account_of(&job.demand) == account).count()
    }

    pub(crate) fn snapshot(&self) -> ClusterSnapshot {
        let mut cluster = self.cluster.clone();
        cluster.sharing.usage.clone_from(&self.usage);
        for run in &self.running {
            let (demand, cpu) = (&run.job.demand, run.job.demand.resources.cpu);
            let used = cluster.sharing.usage.entry(account_of(demand)).or_default();
            used.gpu.held += demand.gpu_thousandths();
            used.cpu.held += cpu.0 * demand.gang_size() as u64;
            if let Some(quota) = cluster.gpu_quotas.get_mut(&demand.key.project) {
                quota.held += demand.gpu_thousandths();
            }
            let left = |limit: u64| ReleaseTime::Within(run.since_ms + limit - self.now_ms);
            for worker in &run.workers {
                let node = cluster.nodes.get_mut(&worker.node).expect("a node");
                node.cpu_used.0 += cpu.0;
                assert!(node.cpu_used <= node.cpu, "{} has too few CPUs", worker.node);
                let take = |uuid: &String| {
                    let place: usize = uuid.parse().expect("an index");
                    let before = node.devices[place].holder.replace(demand.key.to_string());
                    assert_eq!(before, None, "a GPU was given twice");
                    (place, 1_000)
                };
                cluster.sharing.workers.entry(worker.node.clone()).or_default().push(
                    RunningAllocation {
                        devices: worker.devices.iter().map(take).collect(),
                        cpu,
                        release_time: demand.time_limit_ms.map_or(ReleaseTime::Unknown, left),
                        borrowed_from: run.borrowed_from.clone(),
                        ..RunningAllocation::default()
                    },
                );
            }
        }
        cluster
    }

    pub(crate) fn demands(&self) -> Vec<Demand> {
        self.queue.iter().map(|job| job.demand.clone()).collect()
    }

    pub(crate) fn options(&self) -> PassOptions {
        PassOptions { now_ms: self.now_ms, computes_wait_reasons: false, ..PassOptions::default() }
    }

    /// Runs passes and preemptions until they change nothing.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100 {
            if !self.place() && !self.preempt() {
                return;
            }
        }
        panic!("jobs preempt each other without end: {:?}", self.preempted);
    }

    fn place(&mut self) -> bool {
        let plan = schedule(&self.snapshot(), &self.demands(), &self.options());
        self.cluster.sharing.queue_memory = plan.queue_memory;
        let has_placed = !plan.placements.is_empty();
        for placement in plan.placements {
            let at = self.queue.iter().position(|job| job.demand.key == placement.task);
            let mut job = self.queue.remove(at.expect("it is queued"));
            (job.demand.promised_nodes, job.demand.has_borrowers) = (BTreeSet::new(), false);
            let lender =
                plan.reservations.iter().find(|one| one.borrowers.contains(&placement.task));
            let borrowed_from = lender.map(|one| one.task.clone());
            for waiting in &mut self.queue {
                waiting.demand.has_borrowers |= Some(&waiting.demand.key) == borrowed_from.as_ref();
            }
            for run in &mut self.running {
                run.borrowed_from.take_if(|lender| *lender == placement.task);
            }
            self.started_ms.entry(placement.task).or_insert(self.now_ms);
            let (since_ms, workers) = (self.now_ms, placement.workers);
            self.running.push(RunningJob { job, since_ms, workers, borrowed_from });
        }
        has_placed
    }

    fn preempt(&mut self) -> bool {
        let is_candidate = |run: &RunningJob| {
            run.borrowed_from.is_some() || run.job.demand.is_trial || run.job.demand.priority < 0
        };
        if !self.running.iter().any(is_candidate) {
            return false;
        }
        let attempt = |run: &RunningJob| {
            let demand = &run.job.demand;
            let key = AttemptKey { task: demand.key.clone(), number: 1 };
            PreemptibleAttempt {
                priority_class: demand.priority,
                owner: demand.owner.clone(),
                cpu: demand.resources.cpu,
                lost_work: PreemptionCost { device_ms: self.now_ms - run.since_ms, cpu_ms: 0 },
                trial_behavior: demand.is_trial.then_some(demand.on_preemption),
                borrowed_from: run.borrowed_from.clone(),
                ..PreemptibleAttempt::new(key, run.workers.clone())
            }
        };
        let running: Vec<_> = self.running.iter().map(attempt).collect();
        let class = |demand: &Demand| demand.priority;
        let found = preempt(&self.snapshot(), &self.demands(), &running, class, &self.options());
        for preemption in &found {
            for victim in &preemption.victims {
                let at = self.running.iter().position(|run| run.job.demand.key == victim.task);
                let RunningJob { mut job, since_ms, .. } =
                    self.running.remove(at.expect("it runs"));
                if job.demand.on_preemption == PreemptionBehavior::Resumes {
                    job.left_ms -= self.now_ms - since_ms;
                }
                job.demand.ready_since_ms = self.now_ms;
                self.preempted.push(victim.task.clone());
                self.queue.push(job);
            }
            let job = self.queue.iter_mut().find(|job| job.demand.key == preemption.task);
            job.expect("it is queued").demand.promised_nodes =
                preemption.nodes.iter().cloned().collect();
        }
        !found.is_empty()
    }

    /// Advances the time until the next jobs end, and removes them. Returns `false` if none runs.
    pub(crate) fn finish_next(&mut self) -> bool {
        let end = |run: &RunningJob| run.since_ms + run.job.left_ms;
        let Some(next_ms) = self.running.iter().map(end).min() else { return false };
        let passed_ms = next_ms - self.now_ms;
        let kept = 0.5_f64.powf(passed_ms as f64 / (24 * HOUR) as f64);
        for used in self.usage.values_mut().flat_map(|both| [&mut both.gpu, &mut both.cpu]) {
            used.recent_ms = (used.recent_ms as f64 * kept) as u64;
        }
        for demand in self.running.iter().map(|run| &run.job.demand) {
            let gpu_ms = passed_ms * demand.gpu_thousandths() / 1_000;
            let used = self.usage.entry(account_of(demand)).or_default();
            used.gpu.recent_ms += gpu_ms;
            used.cpu.recent_ms += passed_ms * demand.resources.cpu.0 / 1_000;
            *self.gpu_ms.entry(account_of(demand)).or_default() += gpu_ms;
        }
        self.now_ms = next_ms;
        self.running.retain(|run| end(run) > next_ms);
        true
    }
}
