//! `runyard why DEPLOYMENT`: says what serves, what became of newer revisions, and which replicas wait.

use runyard_proto::v1;
use runyard_types::FrozenText;
use runyard_types::states::{DeploymentHealth, TaskStatus};

use super::{TaskExplanation, WhyQuery};
use crate::commands::inspect::describe::describe_alarm;

/// Describes what is unhealthy, the serving revision and its alarm, the newest other revision if that
/// failed or was rolled back, and the rollout in progress.
pub(super) fn explain(deployment: &v1::Deployment) -> TaskExplanation {
    let is_serving = |revision: &&v1::Revision| revision.number == deployment.serving_revision;
    let mut lines = vec![match deployment.revisions.iter().find(is_serving) {
        Some(serving) if deployment.health == DeploymentHealth::Down => {
            format!("{} should be serving", label(serving))
        }
        Some(serving) if deployment.is_asleep_or_waiting() => {
            format!("{} is {}", label(serving), deployment.health)
        }
        Some(serving) if deployment.published => format!("{} was published", label(serving)),
        Some(serving) => {
            let ready = serving.replicas.iter().filter(|replica| replica.ready).count();
            format!("{} is serving; ready replicas: {ready}", label(serving))
        }
        None => "no revision is serving".to_owned(),
    }];
    if !deployment.health.is_empty() && deployment.health != DeploymentHealth::Healthy {
        lines.insert(0, deployment.health_reason.clone());
        lines.dedup();
    }
    lines.extend(describe_alarm(deployment).map(|(alarm, _)| format!("alarm: {alarm}")));

    let newest_other = deployment.revisions.iter().rfind(|revision| !is_serving(revision));
    lines.extend(newest_other.and_then(describe_failure));
    let is_broken = [DeploymentHealth::Down, DeploymentHealth::Failing]
        .iter()
        .any(|it| deployment.health == *it);
    if is_broken && deployment.serving_revision > 0 {
        let revision = format!("{}@{}", deployment.name, deployment.serving_revision);
        lines.push(format!(
            "`runyard logs {revision}` shows its output, and `--previous` that before a crash"
        ));
    }
    lines.extend(deployment.still_serving.iter().cloned());
    lines.extend(deployment.production_differences.iter().cloned());
    lines.extend(deployment.pins.iter().map(|pin| pin.message.clone()));
    lines.extend(deployment.hotfix_advice.lines().map(str::to_owned));
    lines.extend(deployment.rollout.iter().map(|rollout| rollout.status.clone()));

    let response = v1::WhyResponse {
        task: deployment.name.clone(),
        state: deployment.state.clone(),
        health: deployment.health.clone(),
        sentence: lines.join("\n"),
        next: format!("runyard deploy get {}", deployment.name),
        ..Default::default()
    };
    let problem = deployment.describe_condition().unwrap_or_default().to_owned();
    TaskExplanation { response, problem, ..Default::default() }
}

/// Returns one query for the starting replicas of each revision, and one for its queued replicas.
pub(super) fn waiting_replicas(deployment: &v1::Deployment) -> Vec<WhyQuery> {
    let kinds: [fn(&&v1::Replica) -> bool; 2] =
        [|it| it.starting_server.is_some(), |it| it.state == TaskStatus::Queued];
    let queries = deployment.revisions.iter().flat_map(|revision| {
        kinds.map(|is_of_kind| {
            let mut replicas = revision.replicas.iter().filter(is_of_kind);
            Some(WhyQuery { key: replicas.next()?.task.clone(), similar_tasks: replicas.count() })
        })
    });
    queries.flatten().collect()
}

fn describe_failure(revision: &v1::Revision) -> Option<String> {
    let outcome = revision.describe_failure()?;

    let cause = match FrozenText::RolledBack.split(&revision.reason) {
        Some((_, cause)) => cause.to_owned(),
        None if revision.reason.is_empty() => String::new(),
        None => format!(": {}", revision.reason),
    };
    Some(format!("{} {outcome}{cause}", label(revision)))
}

fn label(revision: &v1::Revision) -> String {
    match revision.run.as_str() {
        "" => format!("revision {}", revision.number),
        run => format!("revision {} (run {run})", revision.number),
    }
}

#[cfg(test)]
mod tests {
    use runyard_output::RenderOptions;

    use super::*;

    #[test]
    fn healthy_deployment_with_an_alarm_gets_no_tick() {
        let alarm = v1::RevisionAlarm {
            reason: "accuracy fell".into(),
            action: "nothing was rolled back".into(),
            ..Default::default()
        };
        let explanation = explain(&v1::Deployment {
            name: "shop".into(),
            state: "serving".into(),
            health: "healthy".into(),
            serving_revision: 1,
            revisions: vec![v1::Revision { number: 1, alarm: Some(alarm), ..Default::default() }],
            ..Default::default()
        });

        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = explanation.text(&options);
        assert!(text.contains("shop: serving, alarm\n") && !text.contains('✓'), "{text}");
        assert!(text.contains("alarm: accuracy fell; nothing was rolled back"), "{text}");
        assert_eq!(explanation.response.health, "healthy");
    }

    #[test]
    fn deployment_is_explained_by_its_revisions_and_queued_replicas() {
        let replica = |index: u32, state: &str| v1::Replica {
            task: format!("shop@1/replica[{index}]"),
            ready: state == "running",
            state: state.into(),
            ..Default::default()
        };
        let replicas = vec![replica(0, "running"), replica(1, "queued"), replica(2, "queued")];
        let serving = v1::Revision { number: 1, replicas, ..Default::default() };
        let rolled_back = v1::Revision {
            number: 2,
            run: "train-7".into(),
            state: "rolled_back".into(),
            reason: "wrong labels".into(),
            ..Default::default()
        };
        let revisions = vec![serving, rolled_back];
        let deployment = v1::Deployment { serving_revision: 1, revisions, ..Default::default() };

        assert_eq!(
            explain(&deployment).response.sentence,
            "revision 1 is serving; ready replicas: 1\nrevision 2 (run train-7) was rolled back: wrong labels"
        );
        let query = WhyQuery { key: "shop@1/replica[1]".into(), similar_tasks: 1 };
        assert_eq!(waiting_replicas(&deployment), [query]);
    }
}
