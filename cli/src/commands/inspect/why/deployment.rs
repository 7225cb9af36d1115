//! `runyard why DEPLOYMENT`: says what serves, what became of newer revisions, and which replicas wait.

use runyard_proto::v1;
use runyard_types::states::TaskStatus;

use super::{TaskExplanation, WhyQuery};

/// Lists what the coordinator says of the deployment.
pub(super) fn explain(deployment: &v1::Deployment) -> TaskExplanation {
    let mut lines = vec![deployment.summary.clone()];
    lines.extend(deployment.findings.iter().flat_map(|it| [it.text.clone(), it.remedy.clone()]));
    lines.extend(deployment.pins.iter().map(|pin| pin.message.clone()));
    lines.extend(deployment.hotfix_advice.lines().map(str::to_owned));
    lines.extend(deployment.rollout.iter().map(|rollout| rollout.status.clone()));
    lines.retain(|line| !line.is_empty());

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

#[cfg(test)]
mod tests {
    use runyard_output::RenderOptions;

    use super::*;

    #[test]
    fn healthy_deployment_with_an_alarm_gets_no_tick() {
        let alarm = v1::RevisionAlarm::default();
        let text = "alarm: accuracy fell; nothing was rolled back".into();
        let explanation = explain(&v1::Deployment {
            name: "shop".into(),
            state: "serving".into(),
            health: "healthy".into(),
            serving_revision: 1,
            findings: vec![v1::Finding { text, ..Default::default() }],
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
    fn queued_replicas_of_a_revision_are_explained_once() {
        let replica = |index: u32, state: &str| v1::Replica {
            task: format!("shop@1/replica[{index}]"),
            ready: state == "running",
            state: state.into(),
            ..Default::default()
        };
        let replicas = vec![replica(0, "running"), replica(1, "queued"), replica(2, "queued")];
        let serving = v1::Revision { number: 1, replicas, ..Default::default() };
        let deployment = v1::Deployment { revisions: vec![serving], ..Default::default() };

        let query = WhyQuery { key: "shop@1/replica[1]".into(), similar_tasks: 1 };
        assert_eq!(waiting_replicas(&deployment), [query]);
    }
}
