//! States with a deployment, and the reports of its gateways.

use std::sync::Arc;

use runyard_proto::agent::RevisionReport;
use runyard_state::entity::Deployment;
use runyard_state::{Command, ReportWorkers, RevisionStep, WorkerStep};
use runyard_types::WorkerKey;

use crate::StateFixture;

/// Returns a state in which revision 1 of `digits` serves, with one replica on the only GPU of `n1`.
pub fn serving_fixture() -> StateFixture {
    let mut env = StateFixture::new();
    env.model();
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.deploy(1, None);

    let worker = WorkerKey { attempt: env.place_on("digits@1/replica[0]", "n1:0"), rank: 0 };
    for step in [WorkerStep::Prepared { port: 8000 }, WorkerStep::Running { port: 8000 }] {
        let (node, items) = ("n1".parse().expect("a name"), vec![(worker.clone(), step)]);
        env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
    }

    env.advance(1, RevisionStep::Serving);
    env
}

/// Changes the fixture's only deployment without a command.
pub fn change_deployment(env: &mut StateFixture, change: impl FnOnce(&mut Deployment)) {
    let (key, deployment) = env.state.deployments.first().expect("a deployment");
    let (key, mut deployment) = (key.clone(), Deployment::clone(deployment));
    change(&mut deployment);
    env.state.deployments.insert_mut(key, Arc::new(deployment));
}

/// Returns a report on revision 1 of `digits`, whose successes took 5 ms.
pub fn gateway_report(successes: u64, client_errors: u64) -> RevisionReport {
    RevisionReport {
        project: "default".into(),
        deployment: "digits".into(),
        revision: 1,
        ready: true,
        requests: successes + client_errors,
        outcomes: [("success".into(), successes), ("client_error".into(), client_errors)].into(),
        latency_ms: [(5, successes)].into(),
        ..Default::default()
    }
}
