//! Checks what the manual promises about turns. No request fails in these histories.

use std::collections::BTreeMap;

use runyard_state::State;
use runyard_state::entity::{Deployment, Revision, RevisionState, Task, TaskState};
use runyard_types::{DeploymentName, TaskKey};

use super::TICK_MS;
use super::host::Host;

/// The manual's limits for a wait behind busy replicas.
const WAIT_MS: u64 = 120_000;
const OUTRANKED_TASK_WAIT_MS: u64 = 300_000;
/// One model's start, turn and stop on the scripted host, with some slack.
const TURN_MS: u64 = 24_000;
/// How long a request may wait where no replica is on its way for it.
const STRANDED_MS_MAX: u64 = 20_000;

#[derive(Debug, Default)]
pub(super) struct TurnChecks {
    waited_ms: BTreeMap<TaskKey, u64>,
    stranded_ms: BTreeMap<DeploymentName, u64>,
    /// The serving revision of each deployment that was asleep in the last tick.
    asleep: BTreeMap<DeploymentName, u32>,
}

impl TurnChecks {
    pub(super) fn check(&mut self, state: &State, host: &Host) -> Result<(), String> {
        self.check_waits(state, host)?;
        for deployment in state.deployments.values() {
            self.check_requests(state, host, deployment)?;
            self.check_sleep(host, deployment)?;
            if let Some(outage) = deployment.open_outage() {
                return Err(format!("false outage: {}: {}", deployment.name, outage.reason));
            }
        }
        Ok(())
    }

    /// Whatever waits only for replicas above `min` starts within the bound.
    fn check_waits(&mut self, state: &State, host: &Host) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.waited_ms);
        let mut active = state.active_tasks.iter().filter_map(|key| state.tasks.get(key));
        if active.any(|task| !task.attempts.is_empty() && !is_serving_replica(state, task)) {
            return Ok(());
        }

        let has_priority = state.deployments.values().any(|it| it.priority.is_some());
        for key in state.queued_tasks.iter() {
            let limit_ms = match state.revision_of_replica(key) {
                None if has_priority => OUTRANKED_TASK_WAIT_MS,
                Some((deployment, revision)) if !is_needed(host, deployment, revision) => continue,
                _ => WAIT_MS,
            };
            let waited_ms = earlier.get(key).unwrap_or(&0) + TICK_MS;
            if waited_ms > limit_ms + TURN_MS * state.deployments.values().count() as u64 {
                return Err(format!("no turn: {key} has waited for {waited_ms} ms"));
            }
            self.waited_ms.insert(key.clone(), waited_ms);
        }
        Ok(())
    }

    /// A request waits for the deployment, and not for a revision that was replaced.
    fn check_requests(
        &mut self,
        state: &State,
        host: &Host,
        deployment: &Deployment,
    ) -> Result<(), String> {
        let Deployment { project, name, .. } = deployment;
        let has_replica = deployment.live_revisions().any(|revision| {
            let mut replicas = state.replicas(project, name, revision.number);
            replicas.any(|task| matches!(task.state, TaskState::Queued | TaskState::Active))
        });
        let is_stranded = (host.queues.get(name))
            .is_some_and(|number| !has_replica || deployment.serving != Some(*number));

        let stranded_ms = self.stranded_ms.entry(name.clone()).or_default();
        *stranded_ms = if is_stranded { *stranded_ms + TICK_MS } else { 0 };
        if *stranded_ms > STRANDED_MS_MAX {
            return Err(format!("stranded request: {name} starts no replica for it"));
        }
        Ok(())
    }

    /// Only a request wakes a revision: no release, rollback or report does.
    fn check_sleep(&mut self, host: &Host, deployment: &Deployment) -> Result<(), String> {
        let name = &deployment.name;
        let was_asleep = self.asleep.remove(name).and_then(|number| deployment.revision(number));
        if was_asleep.is_some_and(|it| it.wanted_replicas() > 0) && !host.called.contains(name) {
            return Err(format!("needless wake: {name} has no request"));
        }

        if let Some(serving) = deployment.serving_revision().filter(|it| it.wanted_replicas() == 0)
        {
            self.asleep.insert(name.clone(), serving.number);
        }
        Ok(())
    }
}

fn is_serving_replica(state: &State, task: &Task) -> bool {
    let revision = state.revision_of_replica(&task.key);
    revision.is_some_and(|(_, revision)| revision.state == RevisionState::Serving)
}

/// Returns whether a release, a rollback or a request waits for the revision.
fn is_needed(host: &Host, deployment: &Deployment, revision: &Revision) -> bool {
    match deployment.rolling_revision() {
        Some(rolling) => rolling.number == revision.number,
        None => host.queues.get(&deployment.name) == Some(&revision.number),
    }
}
