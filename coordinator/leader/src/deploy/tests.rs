//! Tests the fallback revision in gateway routes, and how the leader handles gateway reports.

mod alias_following;
mod capacity;
mod evidence;
mod fleet;
mod health;
mod held_gpus;
mod preparation;
mod replay;
mod restarts;
mod rolling;
mod scaling;
mod serving;
mod starting_server;
mod turns;
mod unreachable;
mod urls;

use std::collections::BTreeMap;

use runyard_proto::agent::{RevisionReport, Route};
use runyard_state::entity::{Deployment, Revision, RevisionSpec, RevisionState, TokenKind};
use runyard_state::{
    Command, CreateToken, EntryTimestamp, JoinNode, NodeHello, RevisionOutcome, RevisionStep, State,
};
use runyard_types::{ByteSize, CpuMilli, Digest, DurationMs, NodeName, Resources, TimestampMs};

use super::next_command;
use crate::desired_set;
use crate::soft_state::LeaderSoftState;

const KEEP_WARM_MS: u64 = 60_000;
const LONG_AFTER: u64 = 10 * KEEP_WARM_MS;

fn revision(number: u32, state: RevisionState, requests: u64, errors: u64) -> Revision {
    let spec = RevisionSpec {
        model: "digits".parse().expect("a name"),
        model_version: u64::from(number),
        model_root: Digest::of(&number.to_be_bytes()),
        alias: None,
        code_root: None,
        python: None,
        image: None,
        uses_entrypoint: false,
        port: None,
        command: "serve".into(),
        pipeline_version: 0,
        shell: String::new(),
        env: BTreeMap::new(),
        secrets: BTreeMap::new(),
        resources: Resources::default(),
        replicas: 1,
        ready_path: "/ready".into(),
        ready_within: DurationMs(120_000),
        warm_up: String::new(),
        canary_permille: 200,
        protocol: Default::default(),
        options: Default::default(),
        inputs: Vec::new(),
        model_places: Vec::new(),
        canary_hold: DurationMs(5_000),
        drain_timeout: DurationMs(10_000),
        keep_warm: DurationMs(KEEP_WARM_MS),
    };
    Revision {
        number,
        spec,
        state,
        state_since: DurationMs::ZERO,
        created_at: TimestampMs(0),
        task: None,
        requests,
        errors,
        reason: String::new(),
        archived_replicas: Vec::new(),
        progress: Default::default(),
        release: None,
    }
}

fn deployment(latch: u32, revisions: Vec<Revision>) -> Deployment {
    let serving = revisions.iter().find(|revision| revision.state == RevisionState::Serving);
    Deployment {
        project: runyard_types::ProjectName::default_project(),
        name: "digits".parse().expect("a name"),
        serving: serving.map(|revision| revision.number),
        revisions,
        highest_rolled_back: latch,
        removed_up_to: 0,
        stopped_for_capacity: None,
        rolling_back_from: None,
        api_keys: None,
        keys_disabled_index: 0,
        access: runyard_state::entity::DeploymentAccess::Undeclared,
        last_alarm_run: None,
        approval: None,
        follow_request: None,
        needs_project_in_url: false,
        live: None,
        outage: None,
        priority: None,
    }
}

/// Returns a state with one gateway node and the deployment.
fn state(deployment: &Deployment) -> State {
    let mut state = State::default();
    let (token, secret) = ("join".to_owned(), Digest::of(b"secret"));
    let create = CreateToken {
        id: token.clone(),
        kind: TokenKind::AgentJoin,
        name: String::new(),
        hash: secret,
        ttl: Some(DurationMs(60_000)),
        principal: "test".into(),
    };
    let join = JoinNode { name: gateway(), fingerprint: secret, token, secret_hash: secret };
    let hello = NodeHello {
        name: gateway(),
        boot_id: "boot".into(),
        session_counter: 1,
        version: "test".into(),
        cpu: CpuMilli(1_000),
        memory: ByteSize(1 << 30),
        devices: Vec::new(),
        labels: BTreeMap::new(),
        networks: Vec::new(),
        isolation: "process".into(),
        address: "127.0.0.1".into(),
        gateway: "127.0.0.1:8080".into(),
        gateway_url: String::new(),
        platform: "linux".into(),
        mounts: Vec::new(),
        container_runtime: String::new(),
        ends_at: None,
        reachability: Default::default(),
        taints: Default::default(),
        supports_prefetch: false,
        health_problem: None,
        workers: Vec::new(),
    };
    let commands = [
        Command::CreateToken(create),
        Command::JoinNode(join),
        Command::NodeHello(Box::new(hello)),
    ];
    for (index, command) in (1..).zip(commands) {
        let at = EntryTimestamp { wall: TimestampMs(1_767_225_600_000), delta: DurationMs(1) };
        state.apply(index, at, command).outcome.expect("it is applied");
    }
    let key = (deployment.project.clone(), deployment.name.clone());
    state.deployments.insert_mut(key, std::sync::Arc::new(deployment.clone()));
    state
}

fn routes(state: &State) -> Vec<Route> {
    crate::routes::routes(state, &state.nodes[&gateway()])
}

fn gateway() -> NodeName {
    "gateway".parse().expect("a name")
}

/// Returns soft state in which the only gateway has an open session.
fn session() -> LeaderSoftState {
    let live = LeaderSoftState::new();
    open(&live);
    live
}

fn open(live: &LeaderSoftState) {
    let (send, _) = tokio::sync::mpsc::channel(1);
    live.open_session(&gateway(), send, &Default::default());
}

fn said(number: u32) -> RevisionReport {
    RevisionReport { revision: number, ready: true, ..RevisionReport::default() }
}

fn say(live: &LeaderSoftState, deployment: &Deployment, report: RevisionReport) {
    let key = (deployment.project.clone(), deployment.name.clone(), report.revision);
    live.set_revision_report(&gateway(), key, report);
}

/// Returns the command that is due for a revision long after its last change.
fn due(live: &LeaderSoftState, deployment: &Deployment, number: u32) -> Option<Command> {
    let revision = deployment.revision(number).expect("it is there");
    next_command(live, LONG_AFTER, &state(deployment), deployment, revision).0
}

fn route(deployment: &Deployment) -> Route {
    let set = desired_set::desired_set(&state(deployment), 9, 1, &gateway());
    set.routes.into_iter().next().expect("a route")
}

/// Returns a deployment in which revision 2 serves all traffic and revision 1 is warm.
fn promoted() -> Deployment {
    let (first, second) = (RevisionState::Warm, RevisionState::Serving);
    deployment(0, vec![revision(1, first, 900, 9), revision(2, second, 100, 0)])
}

#[test]
fn route_of_promoted_revision_uses_warm_revision_as_fallback() {
    let route = route(&promoted());
    assert_eq!(route.serving, 1);
    let weights: Vec<(u32, u32)> =
        route.revisions.iter().map(|one| (one.number, one.weight_permille)).collect();
    assert_eq!(weights, [(1, 0), (2, 1_000)]);
    assert_eq!(
        (route.revisions[1].baseline_requests, route.revisions[1].baseline_errors),
        (900, 9)
    );
}

#[test]
fn rolled_back_revision_is_not_the_next_revisions_baseline() {
    let states = [RevisionState::Warm, RevisionState::RolledBack, RevisionState::Serving];
    let counts = [(500, 1), (400, 390), (0, 0)];
    let revisions = (1..).zip(states).zip(counts);
    let revisions =
        revisions.map(|((n, state), (all, bad))| revision(n, state, all, bad)).collect();
    let route = route(&deployment(2, revisions));
    assert_eq!((route.serving, route.latch), (1, 2));
    let last = route.revisions.last().expect("the third");
    assert_eq!((last.number, last.baseline_requests, last.baseline_errors), (3, 500, 1));
}

#[test]
fn gateway_rollback_is_recorded_before_warm_revision_can_retire() {
    let (live, deployment) = (session(), promoted());
    let back = RevisionReport {
        rolled_back: true,
        reason: "31 of 40 requests failed".into(),
        affected: 31,
        ..said(2)
    };
    say(&live, &deployment, back);
    let Some(Command::ReportRevision(report)) = due(&live, &deployment, 2) else {
        panic!("the rollback is taken in")
    };
    let RevisionOutcome::RolledBack { reason, affected } = report.outcome else {
        panic!("a rollback")
    };
    assert_eq!((reason.as_str(), affected), ("31 of 40 requests failed", 31));
    assert!(due(&live, &deployment, 1).is_none(), "it serves all: it must not be stopped");
}

/// The gateway repeats its report for as long as the revision serves, but the leader records it
/// only once.
#[test]
fn rollback_to_retired_revision_is_recorded_once() {
    let (first, second) = (RevisionState::Retired, RevisionState::Serving);
    let revisions = vec![revision(1, first, 900, 9), revision(2, second, 100, 40)];
    let (live, mut deployment) = (session(), deployment(0, revisions));
    say(&live, &deployment, RevisionReport { rolled_back: true, ..said(2) });
    let reported = due(&live, &deployment, 2);
    assert!(matches!(reported, Some(Command::ReportRevision(_))), "{reported:?}");
    deployment.highest_rolled_back = 2;
    assert!(due(&live, &deployment, 2).is_none(), "another one is being started");
}

#[test]
fn warm_revision_retires_after_expiry_once_all_gateways_report_successor_ready() {
    let (live, deployment) = (session(), promoted());
    assert!(due(&live, &deployment, 1).is_none(), "the gateway has said nothing yet");
    say(&live, &deployment, RevisionReport { ready: false, ..said(2) });
    assert!(due(&live, &deployment, 1).is_none(), "the next can't be reached, so this one serves");
    say(&live, &deployment, said(2));
    let Some(Command::AdvanceRevision(step)) = due(&live, &deployment, 1) else {
        panic!("it is retired")
    };
    assert_eq!((step.revision, step.to), (1, RevisionStep::Retire));
    let revision = deployment.revision(1).expect("it is there");
    let state = state(&deployment);
    let early = next_command(&live, KEEP_WARM_MS - 1, &state, &deployment, revision);
    assert!(early.0.is_none() && early.1.is_some(), "looked at again");
    // A new session discards the previous session's reports, which may be stale.
    open(&live);
    assert!(due(&live, &deployment, 1).is_none());
}

#[test]
fn canary_reported_failed_by_gateway_is_not_promoted() {
    let (first, second) = (RevisionState::Serving, RevisionState::Canary);
    let deployment = deployment(0, vec![revision(1, first, 0, 0), revision(2, second, 0, 0)]);
    let live = session();
    let detail = "not ready within 5m: connection refused";
    say(
        &live,
        &deployment,
        RevisionReport { ready: false, failed: true, detail: detail.into(), ..said(2) },
    );
    let Some(Command::ReportRevision(report)) = due(&live, &deployment, 2) else {
        panic!("it is taken back")
    };
    assert!(
        matches!(report.outcome, RevisionOutcome::RolledBack { reason, .. } if reason == detail)
    );
}

#[test]
fn nodes_keep_the_images_of_live_revisions_and_of_the_rollback_target() {
    use RevisionState::{Failed, Retired, Serving, Starting};
    let name = |number: u32| format!("localhost/server:{number}");
    let revisions =
        (1..).zip([Retired, Retired, Failed, Serving, Starting]).map(|(number, state)| {
            let mut revision = revision(number, state, 0, 0);
            revision.spec.image = runyard_types::ImageRef::parse(&name(number)).ok();
            revision
        });
    let mut deployment = deployment(0, revisions.collect());
    let kept = |it: &Deployment| desired_set::desired_set(&state(it), 9, 1, &gateway()).kept_images;
    assert_eq!(kept(&deployment), [2, 4, 5].map(name));

    deployment.removed_up_to = 5;
    assert_eq!(kept(&deployment), [""; 0]);
}
