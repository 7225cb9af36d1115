//! Finds the tasks that wait for GPUs which only live replicas hold, and what would let them start.
//!
//! A *live* replica belongs to the revision that serves, or else to the one that is about to. Other
//! replicas end without anybody's help. Each remedy is tried in a scheduler pass before it is named.

use std::fmt;

use runyard_pipeline::{Priority, Stage};
use runyard_scheduler::{ClusterSnapshot, Demand};
use runyard_state::State;
use runyard_state::entity::{Deployment, Revision, RevisionState, Task, TaskState};
use runyard_types::{DurationMs, GpuMilli, GpuShare, Parent, Protocol, TaskKey};

use super::fit::{all_fit, is_replica_of, replica_demands, replicas_that_can_stay};
use crate::scheduling::demands::demand;
use crate::scheduling::placement::{
    cluster_snapshot, feasible_nodes, without_allocations, without_attempts,
};
use crate::turns::Need;

/// The shares of a GPU that are tried, in thousandths.
const SHARES: [u16; 2] = [500, 250];
const NAMES_SHOWN_MAX: usize = 3;
/// What [`priority_remedy`] says if the replica need not wait for the end of the work in its way.
pub const PREEMPTS_ONCE_SAVED: &str =
    "a waiting request preempts that work as soon as it has saved a checkpoint";

type LiveRevision<'a> = (&'a Deployment, &'a Revision);

/// Why a task cannot start while the live replicas stay, and the alternatives that would start it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldGpus {
    pub cause: String,
    pub remedies: Vec<String>,
    /// Whether it starts without anybody's help once a deployment is idle or has had its turn.
    pub ends_when_idle: bool,
}

impl fmt::Display for HeldGpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. To start it, {}", self.cause, self.remedies.join("; or "))
    }
}

/// Returns the explanation if `demand`, a task of `stage`, would lack GPUs even after all work but
/// the live replicas has ended. Only the deployments of its own project are named.
pub fn held_gpus(state: &State, demand: &Demand, stage: Option<&Stage>) -> Option<HeldGpus> {
    let live = live_revisions(state, &demand.key);
    if demand.resources.gpu.count == 0
        || live.iter().all(|(_, it)| it.spec.resources.gpu.count == 0)
    {
        return None;
    }

    let mut fleet = without_attempts(state, cluster_snapshot(state), |task, attempt| {
        attempt.stop.is_some()
            || !live.iter().any(|(it, live)| is_replica_of(task, it, live.number))
    });
    // A quota has its own explanation.
    fleet.gpu_quotas.clear();
    let mut only_gpus = demand.clone();
    (only_gpus.resources.cpu, only_gpus.resources.memory) = Default::default();
    if all_fit(&fleet, &[only_gpus])
        || !all_fit(&without_allocations(fleet.clone()), std::slice::from_ref(demand))
    {
        return None;
    }

    let nodes = feasible_nodes(state, demand);
    let is_in_the_way = |(deployment, revision): &LiveRevision<'_>| {
        let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
        let replicas = replicas.filter(|task| task.state == TaskState::Active);
        let mut workers = replicas.filter_map(|task| task.attempts.last()?.workers.first());
        workers.any(|worker| !worker.devices.is_empty() && nodes.contains(&worker.node))
    };
    let (mut holders, hidden): (Vec<_>, Vec<_>) = (live.into_iter().filter(is_in_the_way))
        .partition(|(deployment, _)| deployment.project == demand.key.project);

    let mut names =
        Vec::from_iter(holders.iter().take(NAMES_SHOWN_MAX).map(|(it, _)| it.name.as_str()));
    names.extend((holders.len() > NAMES_SHOWN_MAX).then_some("others"));
    names.extend((!hidden.is_empty()).then_some("another project"));
    let cause = format!("the GPUs that it needs are held by live replicas of {}", names.join(", "));

    holders
        .retain(|(deployment, revision)| !is_replica_of(&demand.key, deployment, revision.number));
    let search = RemedySearch { state, fleet, demand, stage };
    let mut autoscaled = holders.iter().filter(|(_, revision)| revision.autoscale().is_some());
    let waiting = autoscaled.find_map(|holder| search.fewer_replicas(*holder));
    let ends_when_idle = waiting.is_some();
    let remedies = [
        waiting.or_else(|| holders.iter().find_map(|holder| search.fewer_replicas(*holder))),
        holders.iter().filter(|_| !ends_when_idle).find_map(|holder| search.scale_to_zero(*holder)),
        SHARES.into_iter().find_map(|share| search.share(share, &holders)),
        Some("add a GPU or a node".to_owned()),
        holders.iter().filter(|_| !ends_when_idle).find_map(|holder| search.removal(*holder)),
    ];
    Some(HeldGpus { cause, remedies: remedies.into_iter().flatten().collect(), ends_when_idle })
}

/// Returns whether a queued task will start without anybody's help.
pub(super) fn gets_turn(state: &State, task: &Task) -> bool {
    let demand = demand(state, task);
    !feasible_nodes(state, &demand).is_empty()
        && held_gpus(state, &demand, /* stage */ None).is_none_or(|held| held.ends_when_idle)
}

/// Says what keeps a queued replica from preempting the ordinary tasks that are in its way.
pub fn priority_remedy(state: &State, demand: &Demand) -> Option<String> {
    let Parent::Revision { deployment, .. } = &demand.key.parent else { return None };
    let deployment = state.deployment(&demand.key.project, deployment)?;
    let fits_without = |is_freed: &dyn Fn(&TaskKey) -> bool| {
        let fleet = without_attempts(state, cluster_snapshot(state), |task, attempt| {
            attempt.stop.is_some() || is_freed(task)
        });
        all_fit(&fleet, std::slice::from_ref(demand))
    };
    let is_preemptible = |key: &TaskKey| {
        let is_ordinary = state.tasks.get(key).is_some_and(|task| task.priority_class() <= 0);
        is_ordinary && key.run().is_some() && state.exclusive_lease_of(key).is_none()
    };

    if fits_without(&|_| false) || !fits_without(&is_preemptible) {
        return None;
    }

    let class = state.tasks.get(&demand.key).map_or(0, |it| it.priority_class());
    let yields_once_saved = |key: &TaskKey| {
        let run = key.run().and_then(|run| state.run(&key.project, run));
        run.zip(state.tasks.get(key)).is_some_and(|(run, task)| {
            let saves = run.definition_of(task).is_some_and(|it| it.checkpoint.is_some());
            saves && task.priority_class() <= class && is_preemptible(key)
        })
    };
    Some(match deployment.priority {
        Some(Priority::High) => {
            "it preempts that work, except a task that has been preempted without \
            saving a checkpoint: that is protected for a while, so that it can finish"
                .to_owned()
        }
        _ if state.is_replica_that_stays_loaded(&demand.key)
            && fits_without(&yields_once_saved) =>
        {
            PREEMPTS_ONCE_SAVED.to_owned()
        }
        _ => format!(
            "with `priority: high` in stage {}, it would preempt that work",
            deploy_stage_name(deployment)?
        ),
    })
}

/// Returns each deployment's live revision, except one that `task` is to replace.
fn live_revisions<'a>(state: &'a State, task: &TaskKey) -> Vec<LiveRevision<'a>> {
    let live = state.deployments.values().filter_map(|deployment| {
        let rolling = deployment.rolling_revision();
        let revision = deployment.serving_revision().or(rolling)?;
        let is_replaced = rolling.is_some_and(|rolling| {
            rolling.number != revision.number && is_replica_of(task, deployment, rolling.number)
        });
        (!is_replaced && !revision.spec.is_published()).then_some((&**deployment, revision))
    });
    live.collect()
}

struct RemedySearch<'a> {
    state: &'a State,
    /// The cluster with only the live replicas on it.
    fleet: ClusterSnapshot,
    demand: &'a Demand,
    stage: Option<&'a Stage>,
}

impl RemedySearch<'_> {
    fn fewer_replicas(&self, holder @ (deployment, revision): LiveRevision<'_>) -> Option<String> {
        if revision.state != RevisionState::Serving {
            return None;
        }

        let (name, autoscale) = (&deployment.name, revision.autoscale());
        let least = autoscale.map_or(1, |rule| rule.min);
        let demands = std::slice::from_ref(self.demand);
        let count = replicas_that_can_stay(self.state, &self.fleet, holder, least, demands)?;
        Some(match autoscale {
            Some(_) => {
                let class =
                    self.state.tasks.get(&self.demand.key).map_or(0, |it| it.priority_class());
                let mut replicas = self.state.replicas(&deployment.project, name, revision.number);
                let is_outranked = replicas.any(|it| it.priority_class() > class);
                let need = match self.demand.key.parent {
                    // The timeout shortens a holder's turn, and has no effect on the patience.
                    Parent::Revision { .. } => Need::Start { timeout_ms: 0 },
                    Parent::Stage { .. } => Need::Task,
                };
                let when = match need.patience_ms(is_outranked)? {
                    0 => "when it is idle or has had its turn".to_owned(),
                    ms => format!(
                        "at the latest when the wait has lasted about {} in all",
                        DurationMs(ms)
                    ),
                };
                format!("wait for its turn: {name} scales down to {count} {when}")
            }
            None => format!("run fewer replicas: `runyard deploy scale {name} {count}`"),
        })
    }

    fn scale_to_zero(&self, holder @ (deployment, revision): LiveRevision<'_>) -> Option<String> {
        let (name, stage) = (&deployment.name, deploy_stage_name(deployment)?);
        let setting = match revision.autoscale() {
            Some(_) => "`min: 0` under `replicas`".to_owned(),
            None => format!(
                "`replicas: {{ min: 0, max: {}, target-concurrency: 8 }}`",
                revision.wanted_replicas()
            ),
        };
        let has_gateway = revision.spec.protocol != Protocol::None;
        (has_gateway && all_fit(&self.fleet_without(holder), std::slice::from_ref(self.demand)))
            .then(|| format!("let {name} yield while it is idle: set {setting} in stage {stage}"))
    }

    fn share(&self, thousandths: u16, holders: &[LiveRevision<'_>]) -> Option<String> {
        let own = with_share(self.demand.clone(), thousandths)?;
        let setting = format!("`gpu: {}`", GpuMilli(thousandths.into()));
        // An evaluation has the GPUs of its server.
        let server = self.stage.and_then(|stage| Some(&stage.deployed_server()?.stage));
        let own_stage = server.map_or("its stage".to_owned(), |it| format!("stage {}", it.name));
        if all_fit(&self.fleet, std::slice::from_ref(&own)) {
            return Some(format!("share a GPU: set {setting} in {own_stage}, and run again"));
        }

        let (deployment, _) = holders.iter().find(|&&(deployment, revision)| {
            let replicas = replica_demands(deployment, revision).into_iter();
            let demands = replicas.map(|replica| with_share(replica, thousandths));
            let demands: Option<Vec<_>> = demands.chain([Some(own.clone())]).collect();
            demands.is_some_and(|it| all_fit(&self.fleet_without((deployment, revision)), &it))
        })?;

        let server = server.filter(|it| it.deploy().is_some_and(|it| it.name == deployment.name));
        let (deploy_stage, stages) = match server {
            Some(server) => (server.name.to_string(), own_stage),
            None => {
                let name = deploy_stage_name(deployment)?;
                (name.clone(), format!("{own_stage} and in stage {name}"))
            }
        };
        Some(format!(
            "share a GPU: set {setting} in {stages}, deploy that without your other changes \
             (`runyard run --only {deploy_stage}`), and run again"
        ))
    }

    fn removal(&self, holder @ (deployment, _): LiveRevision<'_>) -> Option<String> {
        all_fit(&self.fleet_without(holder), std::slice::from_ref(self.demand)).then(|| {
            format!(
                "stop serving and delete the deployment: `runyard deploy rm {}`",
                deployment.name
            )
        })
    }

    fn fleet_without(&self, (deployment, revision): LiveRevision<'_>) -> ClusterSnapshot {
        without_attempts(self.state, self.fleet.clone(), |task, attempt| {
            attempt.stop.is_none() && is_replica_of(task, deployment, revision.number)
        })
    }
}

/// Returns `demand` with a share in place of its GPU, if a share can take that place.
fn with_share(mut demand: Demand, thousandths: u16) -> Option<Demand> {
    let gpu = &mut demand.resources.gpu;
    if gpu.count != 1 || gpu.mig.is_some() || demand.nodes > 1 {
        return None;
    }

    gpu.share = Some(GpuShare::Thousandths(thousandths));
    Some(demand)
}

/// Returns the name of the stage that last deployed to `deployment`.
fn deploy_stage_name(deployment: &Deployment) -> Option<String> {
    deployment.revisions.iter().rev().find_map(|revision| match &revision.task.as_ref()?.parent {
        Parent::Stage { stage, .. } => Some(stage.to_string()),
        Parent::Revision { .. } => None,
    })
}
