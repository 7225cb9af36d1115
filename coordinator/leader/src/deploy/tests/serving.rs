//! Tests autoscaling during a rollout, and what gateways of release 0.1.0 receive.

use runyard_pipeline::Autoscale;
use runyard_proto::agent::{DesiredWorker, WorkerSpec};
use runyard_state::RevisionUpdate;

use super::*;
use crate::deploy::autoscale::scale_command;
use crate::old_agents::hide_serving_features;

fn autoscaled(states: &[RevisionState]) -> Deployment {
    let rule =
        Autoscale { min: 0, max: 8, target_concurrency: 10, scale_down_after: DurationMs(0) };
    let mut revisions: Vec<_> = (1..).zip(states).map(|(n, it)| revision(n, *it, 0, 0)).collect();
    revisions.iter_mut().for_each(|it| it.spec.options.autoscale = Some(rule));
    deployment(0, revisions)
}

/// Returns the number of replicas that each revision is to have.
fn replicas(live: &LeaderSoftState, deployment: &Deployment) -> Vec<u32> {
    let decide = |it| match scale_command(
        live,
        DurationMs(LONG_AFTER),
        &state(deployment),
        deployment,
        it,
    ) {
        Some(Command::UpdateRevision(command)) => match command.update {
            RevisionUpdate::Scale { replicas, .. } => replicas,
            other => panic!("{other:?}"),
        },
        _ => it.wanted_replicas(),
    };
    deployment.revisions.iter().map(decide).collect()
}

#[test]
fn canary_grows_for_its_next_step_before_it_takes_it() {
    let (live, deployment) =
        (session(), autoscaled(&[RevisionState::Serving, RevisionState::Canary]));
    say(&live, &deployment, RevisionReport { concurrency: 40, ..said(1) });
    say(&live, &deployment, RevisionReport { concurrency: 10, ready_replicas: 1, ..said(2) });
    assert_eq!(replicas(&live, &deployment), [5, 5]);
    let after_hold =
        || next_command(&live, 6_000, &state(&deployment), &deployment, &deployment.revisions[1]).0;
    assert_eq!(after_hold(), None);
    say(&live, &deployment, RevisionReport { concurrency: 10, ready_replicas: 5, ..said(2) });
    assert!(after_hold().is_some());
}

#[test]
fn revision_scales_to_zero_only_when_every_gateway_reports_no_load() {
    let (live, deployment) = (session(), autoscaled(&[RevisionState::Serving]));
    assert_eq!(replicas(&live, &deployment), [1]);
    say(&live, &deployment, said(1));
    assert_eq!(replicas(&live, &deployment), [0]);
}

#[test]
fn old_agent_gets_neither_a_route_with_keys_nor_deployment_variables() {
    let deployment = Deployment { api_keys: Some(BTreeMap::new()), ..promoted() };
    let mut set = desired_set::desired_set(&state(&deployment), 9, 1, &gateway());
    let env = ["A", "RUNYARD_DEPLOYMENT_A", "RUNYARD_REVISION_A"].map(|it| (it.into(), "1".into()));
    let spec = Some(WorkerSpec { env: env.into(), ..Default::default() });
    set.workers.push(DesiredWorker { spec, ..Default::default() });
    assert!(set.routes[0].requires_key);
    hide_serving_features(&mut set, Default::default());
    assert_eq!(
        (set.routes.len(), set.workers[0].spec.as_ref().map(|it| it.env.len())),
        (0, Some(1))
    );
}
