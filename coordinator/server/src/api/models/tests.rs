//! Tests scaling and restarting, and what users see of a deployment.

use runyard_agents::ingest::ingest;
use runyard_proto::agent::{ReplicaHealth, Report, RevisionReport};
use runyard_proto::v1::WatchSignal;
use runyard_state::entity::{MissingEvidence, RevisionState};
use runyard_state::{RevisionStep, STATE_VERSION, SetVersion};
use runyard_test_state::StateFixture;
use runyard_test_state::deployments::{change_deployment, gateway_report, serving_fixture};
use runyard_types::{Digest, NodeName};
use tonic::Code;

use super::*;
use crate::testing::TestServer;

async fn start(env: StateFixture) -> (TestServer, ModelsService) {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with_state(env.state, dir).await;
    let models = ModelsService::new(server.ctx.clone());
    (server, models)
}

fn digits() -> GetDeploymentRequest {
    GetDeploymentRequest { name: "digits".into(), ..Default::default() }
}

async fn get(server: &TestServer, models: &ModelsService) -> Deployment {
    models.get_deployment(server.request(digits())).await.expect("it exists").into_inner()
}

/// Opens a session of `node` and sends a report in it. Returns the session's ID.
async fn report(server: &TestServer, node: &str, report: RevisionReport) -> u64 {
    let node: NodeName = node.parse().expect("a name");
    let (sender, _) = tokio::sync::mpsc::channel(1);
    let session = server.ctx.soft_state.open_session(&node, sender, &Default::default());

    let report = Report { revisions: vec![report], ..Default::default() };
    ingest(&server.ctx.session_context().report_context(), &node, report).await;
    session
}

#[tokio::test]
async fn scale_and_restart_warn_when_there_is_no_room() {
    let (server, models) = start(serving_fixture()).await;
    let scale = async |name: &str, replicas| {
        let request =
            ScaleDeploymentRequest { project: String::new(), deployment: name.into(), replicas };
        models.scale_deployment(server.request(request)).await.map(Response::into_inner)
    };

    let restart = RestartDeploymentRequest { project: String::new(), deployment: "digits".into() };
    let restarted = models.restart_deployment(server.request(restart)).await.expect("accepted");
    let restarted = restarted.into_inner();
    assert_eq!(restarted.revisions[0].replicas_to_restart, 1);
    assert!(restarted.warnings[0].contains("is down until its only replica"), "{restarted:?}");

    assert_eq!(scale("digits", 1).await.expect("accepted").warnings, [""; 0]);
    let scaled = scale("digits", 3).await.expect("accepted");
    assert_eq!((scaled.revisions[0].wanted_replicas, scaled.revisions[0].replicas.len()), (3, 3));
    assert!(scaled.warnings[0].contains("no capacity for all 3 replicas"), "{scaled:?}");
    assert_eq!(get(&server, &models).await.warnings, [""; 0]);

    for (name, replicas, code) in [
        ("digits", 0, Code::InvalidArgument),
        ("digits", u32::MAX, Code::InvalidArgument),
        ("other", 1, Code::NotFound),
    ] {
        assert_eq!(scale(name, replicas).await.expect_err("refused").code(), code, "{replicas}");
    }
}

#[tokio::test]
async fn rollback_is_previewed_on_request_and_changes_nothing() {
    let mut env = StateFixture::new();
    env.model();
    for number in [1, 2] {
        env.deploy(0, None);
        env.advance(number, runyard_state::RevisionStep::Serving);
    }
    let (server, models) = start(env).await;

    let request = GetDeploymentRequest { rollback_targets: vec![1, 2, u32::MAX], ..digits() };
    let shown = models.get_deployment(server.request(request)).await.expect("found").into_inner();
    assert_eq!(shown.rollback.as_ref().map(|it| it.revision), Some(1));
    assert_eq!(shown.revisions[0].rollback, shown.rollback);
    assert!(shown.revisions[1].rollback.is_none());

    let later = get(&server, &models).await;
    assert_eq!(later.serving_revision, 2);
    assert!(later.revisions[0].rollback.is_none());
}

#[tokio::test]
async fn restart_of_the_first_revision_cannot_be_rolled_back() {
    let mut env = StateFixture::new();
    env.model();
    for number in [1, 2] {
        env.deploy(0, None);
        env.advance(number, RevisionStep::Serving);
    }
    env.advance(1, RevisionStep::Retire);
    let can_roll_back = |env: &StateFixture| {
        let deployment = env.state.deployments.values().next().expect("a deployment");
        preview(&env.state, deployment, "ann", None).is_some()
    };
    assert!(can_roll_back(&env));

    env.ok(Command::Rollback(Rollback {
        project: runyard_types::ProjectName::default_project(),
        deployment: "digits".parse().expect("a name"),
        to: None,
        principal: "ann".into(),
        reason: "errors".into(),
    }));
    env.advance(3, RevisionStep::Serving);
    assert!(!can_roll_back(&env));

    let (server, models) = start(env).await;
    let shown = get(&server, &models).await;
    assert_eq!((shown.revisions[2].restarts, shown.tier.as_str()), (1, "production"));
}

#[tokio::test]
async fn restarted_revision_has_the_run_and_the_commit_of_its_release() {
    // The fixture deploys without releases. Raising the state's version records them.
    let mut env = StateFixture::at_version(4);
    let pipeline = "version: 2\nname: digits\nstages: { train: { run: x } }\n";
    env.submit_with(pipeline, |run| run.git.commit = "c0ffee".into());
    env.model();
    let mut model = entity::Model::clone(env.state.models.values().next().expect("a model"));
    let mut first = model.version(1).expect("a version").clone();
    first.gate = Some(runyard_test_state::task("digits-1/train"));
    let other_root = Digest::of(b"other model");
    let second = entity::ModelVersion::new(2, other_root, env.state.clock.wall);
    model.versions = [first, second].into_iter().collect();
    env.state.models.insert_mut((model.project.clone(), model.name.clone()), Arc::new(model));

    env.deploy(0, None);
    env.advance(1, RevisionStep::Serving);
    let deployment = env.state.deployments.values().next().expect("a deployment");
    let mut spec = deployment.revisions[0].spec.clone();
    (spec.model_version, spec.model_root) = (2, other_root);
    env.deploy_spec(spec, None);
    env.advance(2, RevisionStep::Serving);
    env.advance(1, RevisionStep::Retire);
    env.ok(Command::SetVersion(SetVersion { version: STATE_VERSION, principal: "ada".into() }));

    env.ok(Command::Rollback(Rollback {
        project: runyard_types::ProjectName::default_project(),
        deployment: "digits".parse().expect("a name"),
        to: Some(1),
        principal: "ann".into(),
        reason: "errors".into(),
    }));
    let (server, models) = start(env).await;
    let shown = get(&server, &models).await.revisions;
    let origins: Vec<_> = shown.iter().map(|it| (it.run.as_str(), it.commit.as_str())).collect();
    assert_eq!(origins, [("digits-1", "c0ffee"), ("", ""), ("digits-1", "c0ffee")]);
}

#[test]
fn alias_that_a_deployment_follows_is_not_live_by_itself() {
    let mut env = serving_fixture();
    let name: runyard_types::AliasName = "batch".parse().expect("a name");
    let model = env.state.models.values().next().expect("a model");
    let mut model = runyard_state::entity::Model::clone(model);
    let alias = runyard_state::entity::Alias { version: 1, protected: true, ..Default::default() };
    model.aliases.insert(name.clone(), alias);
    assert!(standing::is_live_undeployed(&env.state, &model, &name));

    change_deployment(&mut env, |deployment| {
        let mut revision = deployment.serving_revision().expect("a revision").clone();
        revision.spec.alias = Some(name.clone());
        deployment.revisions = vec![revision];
    });
    assert!(!standing::is_live_undeployed(&env.state, &model, &name));
}

#[test]
fn adapter_is_not_live_by_itself_until_its_deployment_is_removed() {
    let mut env = serving_fixture();
    let name: runyard_types::AliasName = "champion".parse().expect("a name");
    let mut adapter = entity::Model::clone(env.state.models.values().next().expect("a model"));
    adapter.name = "sql".parse().expect("a name");
    let alias = entity::Alias { version: 1, protected: true, ..Default::default() };
    adapter.aliases.insert(name.clone(), alias);
    assert!(standing::is_live_undeployed(&env.state, &adapter, &name));

    change_deployment(&mut env, |deployment| add_adapter(deployment, "model://sql@champion"));
    assert!(!standing::is_live_undeployed(&env.state, &adapter, &name));

    change_deployment(&mut env, |deployment| deployment.removed_up_to = 1);
    assert!(standing::is_live_undeployed(&env.state, &adapter, &name));
}

/// Adds the input `sql` to the first revision.
fn add_adapter(deployment: &mut entity::Deployment, source: &str) {
    let spec = &mut deployment.revisions[0].spec;
    let resolved = entity::ResolvedInput {
        name: "sql".into(),
        declared_source: source.into(),
        source: entity::ResolvedSource::Tree(spec.model_root),
        workspace_path: None,
        matrix_dir: None,
        arch: None,
        warning: None,
    };
    spec.inputs.push(entity::WorkerInput {
        resolved,
        include: Vec::new(),
        hub: None,
        chosen_patterns: Vec::new(),
        may_be_empty: false,
    });
}

#[tokio::test]
async fn replica_is_ready_only_in_the_rotation_of_a_connected_gateway() {
    let (server, models) = start(serving_fixture()).await;
    let assert_ready = async |expected: bool| {
        assert_eq!(get(&server, &models).await.revisions[0].replicas[0].ready, expected);
        let labels = r#"{project="default",deployment="digits",revision="1"}"#;
        let sample = format!("runyard_deployment_ready_replicas{labels} {}\n", u8::from(expected));
        let metrics = server.get("/metrics").await.text;
        assert!(metrics.contains(&sample), "{metrics}");
    };

    for (attempt, ready, expected) in [(1, true, true), (1, false, false), (2, true, false)] {
        let task = "digits@1/replica[0]".into();
        let replicas = vec![ReplicaHealth { task, attempt, ready, ..Default::default() }];
        report(&server, "n1", RevisionReport { replicas, ..gateway_report(0, 0) }).await;
        assert_ready(expected).await;
    }

    // A gateway of release 0.2.0 lists no replicas.
    let session = report(&server, "n1", gateway_report(0, 0)).await;
    assert_ready(true).await;
    server.ctx.soft_state.close_session(&"n1".parse().expect("a name"), session);
    assert_ready(false).await;
}

#[tokio::test]
async fn outcomes_of_all_gateways_reach_the_view_the_history_and_the_metrics() {
    let (server, models) = start(serving_fixture()).await;
    report(&server, "n1", gateway_report(3, 1)).await;
    report(&server, "n2", gateway_report(4, 84)).await;

    let outcomes = get(&server, &models).await.revisions.remove(0).outcomes;
    assert_eq!((outcomes["success"], outcomes["client_error"]), (7, 85));
    let traffic = models.get_deployment_traffic(server.request(digits())).await.expect("found");
    let samples = traffic.into_inner().samples;
    assert_eq!(samples.iter().map(|sample| sample.outcomes["client_error"]).sum::<u64>(), 85);

    let metrics = server.get("/metrics").await.text;
    for (name, more_labels, value) in [
        ("requests_total", "", 92),
        ("outcomes_total", r#",outcome="client_error""#, 85),
        ("outcomes_total", r#",outcome="server_error""#, 0),
        ("first_byte_seconds_bucket", r#",le="0.002""#, 0),
        ("first_byte_seconds_bucket", r#",le="0.005""#, 7),
        ("first_byte_seconds_bucket", r#",le="+Inf""#, 7),
        ("first_byte_seconds_count", "", 7),
        ("wanted_replicas", "", 1),
    ] {
        let labels = format!(r#"project="default",deployment="digits",revision="1"{more_labels}"#);
        let sample = format!("runyard_deployment_{name}{{{labels}}} {value}\n");
        assert!(metrics.contains(&sample), "{sample} is missing in {metrics}");
    }
}

#[tokio::test]
async fn tokens_and_adapters_reach_the_view_and_the_metrics() {
    let mut env = serving_fixture();
    change_deployment(&mut env, |deployment| add_adapter(deployment, "model://digits@moved"));
    let (server, models) = start(env).await;
    let stats = |times: u64| runyard_proto::v1::TokenStats {
        answers: 3 * times,
        uncounted_answers: times,
        prompt_tokens: 70 * times,
        completion_tokens: 20 * times,
        first_token_ms: [(200, 2 * times)].into(),
        first_token_sum_ms: 300 * times,
    };
    for (node, tokens) in [("n1", Some(stats(1))), ("n2", Some(stats(2))), ("n3", None)] {
        report(&server, node, RevisionReport { tokens, ..gateway_report(6, 0) }).await;
    }

    let shown = get(&server, &models).await.revisions.remove(0);
    assert_eq!((shown.tokens, &*shown.input_models["sql"]), (Some(stats(3)), "digits@1"));
    let metrics = server.get("/metrics").await.text;
    for (name, more_labels, value) in [
        ("tokens_total", r#",kind="prompt""#, 210),
        ("tokens_total", r#",kind="completion""#, 60),
        ("uncounted_answers_total", "", 3),
        ("first_token_seconds_bucket", r#",le="0.2""#, 6),
        ("model_info", r#",input="sql",model="digits@1""#, 1),
    ] {
        let labels = format!(r#"project="default",deployment="digits",revision="1"{more_labels}"#);
        let sample = format!("runyard_deployment_{name}{{{labels}}} {value}\n");
        assert!(metrics.contains(&sample), "{sample} is missing in {metrics}");
    }
}

#[tokio::test]
async fn health_and_refused_requests_reach_the_view_and_the_metrics() {
    let mut env = serving_fixture();
    let mut node = entity::Node::clone(env.state.nodes.values().next().expect("a node"));
    node.gateway = "127.0.0.1:8080".into();
    env.state.nodes.insert_mut(node.name.clone(), node.into());
    let (server, models) = start(env).await;
    let outcomes = [("unavailable".into(), 52)].into();
    report(&server, "n1", RevisionReport { ready: false, outcomes, ..gateway_report(0, 0) }).await;

    assert_eq!(get(&server, &models).await.health, "down");
    let metrics = server.get("/metrics").await.text;
    for end in [r#"health="down"} 1"#, r#"health="healthy"} 0"#, r#"outcome="unavailable"} 52"#] {
        assert!(metrics.contains(end), "{end} is missing in {metrics}");
    }
}

#[tokio::test]
async fn signal_is_blind_only_while_no_gateway_has_a_sample() {
    let (server, models) = start(serving_fixture()).await;
    for (node, samples, reason, shown) in
        [("a", 0, "", ""), ("b", 0, "no JSON", "no JSON"), ("c", 1, "", "")]
    {
        let signal = WatchSignal { samples, blind_reason: reason.into(), ..Default::default() };
        report(&server, node, RevisionReport { signals: vec![signal], ..gateway_report(1, 0) })
            .await;
        assert_eq!(get(&server, &models).await.revisions[0].signals[0].blind_reason, shown);
    }
}

#[tokio::test]
async fn feedback_of_all_gateways_gives_one_difference() {
    use runyard_proto::agent::{FeedbackSums, ScoreSums};

    let (server, models) = start(serving_fixture()).await;
    let sums = |clicks: f64| ScoreSums {
        count: 6_000,
        weights: 3_000.0,
        squared_weights: 1_500.0,
        scores: clicks / 2.0,
        squared_scores: clicks / 2.0,
    };
    for (node, clicks) in [("a", 90.0), ("b", 102.0)] {
        let feedback =
            Some(FeedbackSums { old_revision: 7, own: Some(sums(clicks)), old: Some(sums(192.0)) });
        report(&server, node, RevisionReport { feedback, ..gateway_report(1, 0) }).await;
    }

    let shown = get(&server, &models).await.revisions[0].feedback.expect("a difference");
    assert_eq!((shown.samples, shown.mean, shown.old_mean), (12_000, 0.016, 0.032));
    assert!(shown.low < Some(shown.difference) && shown.high.is_some_and(|high| high < 0.0));
}

#[tokio::test]
async fn rollout_shows_its_hold_and_can_be_promoted_past_its_last_step() {
    for (step, held_reason) in [(0, "too few requests"), (1, "")] {
        let mut env = serving_fixture();
        env.deploy(1, None);
        change_deployment(&mut env, |deployment| {
            let canary = &mut deployment.revisions[1];
            canary.state = RevisionState::Canary;
            canary.spec.canary_permille = 50;
            canary.progress.step = step;
            canary.progress.is_unproven = true;
            canary.progress.missing_evidence = (step == 0)
                .then(|| MissingEvidence { reason: held_reason.into(), is_blind: false });
        });
        let (server, models) = start(env).await;

        let shown = get(&server, &models).await;
        let rollout = shown.rollout.expect("a rollout");
        assert_eq!((rollout.step, rollout.steps.len()), (step + 1, 1));
        assert_eq!(rollout.held_reason, held_reason);
        assert_eq!((shown.revisions[0].unproven, shown.revisions[1].unproven), (false, true));

        let promote = ControlRolloutRequest {
            deployment: "digits".into(),
            action: "promote".into(),
            revision: 2,
            step: rollout.step,
            ..Default::default()
        };
        let promoted = models.control_rollout(server.request(promote)).await.expect("accepted");
        assert_eq!(promoted.into_inner().serving_revision, 2);
    }
}

#[tokio::test]
async fn address_names_the_project_if_another_had_the_name_first() {
    let mut env = serving_fixture();
    let mut node = entity::Node::clone(env.state.nodes.values().next().expect("a node"));
    node.gateway = "10.0.0.1:8080".into();
    env.state.nodes.insert_mut(node.name.clone(), node.into());
    change_deployment(&mut env, |deployment| deployment.needs_project_in_url = true);

    let (server, models) = start(env).await;
    assert_eq!(get(&server, &models).await.addresses, ["http://10.0.0.1:8080/digits@default/"]);
}
