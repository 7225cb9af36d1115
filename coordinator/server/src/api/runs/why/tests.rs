//! Tests what `why` says about queued, wedged and failed tasks.

mod sharing;

use runyard_state::entity::{Quota, Role};
use runyard_state::{
    Command, Preempt, ReportWorkers, Resolution, ResolveTasks, RevisionStep, STATE_VERSION,
    SetQuota, WorkerStep,
};
use runyard_test_state::deployments::change_deployment;
use runyard_test_state::{StateFixture, task};

use super::*;

fn ask(env: &StateFixture, target: &str) -> WhyResponse {
    let request = WhyRequest { project: String::new(), target: target.into() };
    let (soft_state, grants) = (&LeaderSoftState::new(), &Grants::everywhere(Role::Viewer));
    let ctx = WhyContext { soft_state, grants, now: env.state.clock.elapsed };
    why(&env.state, ctx, &request).expect("an answer")
}

/// Creates a run whose deploy stage has created a revision that needs `devices` devices.
fn deploying_run_fixture(devices: u32) -> StateFixture {
    let mut env = StateFixture::new();
    env.model();
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.submit(
        "version: 3\nname: big\nstages: { serve: { deploy: { name: digits, model: digits@1, run: x } } }\n",
    );
    let items = vec![(task("big-1/serve"), Resolution::Begin { inputs: Vec::new() })];
    env.ok(Command::ResolveTasks(ResolveTasks { items }));
    env.deploy(devices, Some("big-1/serve"));
    env
}

#[test]
fn retry_is_not_suggested_for_files_that_a_dataset_version_may_lack() {
    for (include, next) in [(", include: [monday/]", "describe"), ("", "retry")] {
        let mut env = StateFixture::new();
        let root = runyard_types::Digest::of(b"rows");
        env.ok(Command::AddDatasetVersion(Box::new(runyard_state::AddDatasetVersion {
            project: task("t-1/a").project,
            dataset: "rows".parse().expect("a name"),
            content: runyard_state::VersionContent { root, bytes: 1, files: 1 },
            in_place: None,
            base: None,
            message: String::new(),
            principal: "ann".into(),
        })));
        let stage = format!("{{ run: x, inputs: {{ i: {{ from: 'dataset://rows'{include} }} }} }}");
        env.submit(&format!("version: 3\nname: t\nstages: {{ a: {stage} }}\n"));
        let failure = Resolution::Fail { cause: runyard_types::Cause::Failure, reason: "x".into() };
        env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task("t-1/a"), failure)] }));

        let answer = ask(&env, "t-1");
        assert_eq!(answer.next, format!("runyard {next} t-1"));
        assert_eq!(answer.sentence.contains("rows@1 again"), next == "describe");
    }
}

#[test]
fn rehearsal_is_the_reason_only_for_unfinished_tasks() {
    for (state, is_replaced) in
        [("waiting", true), ("running", true), ("unknown", true), ("failed", false)]
    {
        let response = runyard_proto::v1::WhyResponse { state: state.into(), ..Default::default() };
        assert_eq!(super::for_rehearsal(response).sentence.contains("rehearsal"), is_replaced);
    }
}

#[test]
fn why_explains_unschedulable_deploy_stage_by_its_replica() {
    let env = deploying_run_fixture(9);
    for target in ["big-1", "big-1/serve", "digits@1/replica[0]"] {
        let answer = ask(&env, target);
        assert_eq!(answer.reasons.len(), 1, "{target}: {answer:?}");
        assert_eq!(answer.reasons[0].reason, "at most 1 GPU, 9 wanted");
    }
    let sentence = ask(&env, "big-1").sentence;
    assert!(sentence.starts_with("digits revision 1 is starting; replica"), "{sentence}");
}

#[test]
fn deploy_task_shows_its_deployments_warning_and_no_remark_on_little_traffic() {
    let mut env = StateFixture::new();
    env.model();
    env.deploy(0, None);
    env.advance(1, RevisionStep::Serving);
    env.submit(
        "version: 3\nname: big\nstages: { serve: { deploy: { name: digits, model: digits@1, run: x } } }\n",
    );
    let items = vec![(task("big-1/serve"), Resolution::Begin { inputs: Vec::new() })];
    env.ok(Command::ResolveTasks(ResolveTasks { items }));
    env.deploy(0, Some("big-1/serve"));
    change_deployment(&mut env, |deployment| deployment.revisions[1].progress.is_unproven = true);

    env.state.version = STATE_VERSION;
    env.advance(2, RevisionStep::MakeRoom);
    env.advance(2, RevisionStep::Serving);

    let run = env.state.runs.values().next().expect("a run");
    let view = crate::api::runs::view::run(&env.state, &LeaderSoftState::new(), run);
    let shown = &view.stages[0].tasks[0];
    assert!(
        shown.warning.starts_with("digits revision 2: there is no capacity beside"),
        "{shown:?}"
    );
    assert_eq!(shown.reason, "digits revision 2 is serving");
}

fn deploy_task_warning(env: &StateFixture) -> String {
    let run = env.state.runs.values().next().expect("a run");
    let view = crate::api::runs::view::run(&env.state, &LeaderSoftState::new(), run);
    view.stages[0].tasks[0].warning.clone()
}

#[test]
fn deploy_task_warns_while_its_revision_waits_for_capacity() {
    assert!(deploy_task_warning(&deploying_run_fixture(9)).contains("waiting for capacity"));
    assert_eq!(deploy_task_warning(&deploying_run_fixture(1)), "");
}

#[test]
fn task_is_not_told_to_wait_for_a_live_replica() {
    let mut env = StateFixture::new();
    env.model();
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.deploy(1, None);
    env.place_on("digits@1/replica[0]", "n1:0");
    env.advance(1, RevisionStep::Serving);
    let stage = "{ run: x, resources: { gpu: 1 } }";
    env.submit(&format!("version: 3\nname: t\nstages: {{ a: {stage}, b: {stage} }}\n"));
    env.queue("t-1/a", Vec::new());

    let answer = ask(&env, "t-1/a");
    assert!(answer.sentence.contains("held by live replicas of digits"), "{answer:?}");
    assert_eq!(answer.cheapest_change, "");
    assert!(deploy_task_warning(&env).contains("held by live replicas of digits"));

    env.node("n2", &[]);
    env.devices("n2", 1);
    env.queue("t-1/b", Vec::new());
    env.place_on("t-1/b", "n2:0");
    assert_eq!(ask(&env, "t-1/a").cheapest_change, "wait for work on n2 to finish (t-1/b.1:0)");
    assert_eq!(deploy_task_warning(&env), "");
}

#[test]
fn deploy_task_warns_if_vllm_gets_a_mig_instance() {
    let mut env = deploying_run_fixture(0);
    let attempt = env.place("digits@1/replica[0]", &["n1"]);
    change_deployment(&mut env, |deployment| {
        deployment.revisions[0].spec.command = "vllm serve m".into()
    });
    assert_eq!(deploy_task_warning(&env), "");

    let replica = env.state.tasks.get_mut(&attempt.task).map(Arc::make_mut).expect("a replica");
    replica.attempts[0].workers[0].devices = vec!["MIG-1".into()];
    assert!(deploy_task_warning(&env).contains("a MIG instance"));
}

#[test]
fn why_says_that_the_runs_revision_was_rolled_back_later() {
    let mut env = deploying_run_fixture(0);
    env.advance(1, RevisionStep::Serving);
    change_deployment(&mut env, |deployment| {
        deployment.revisions[0].state = runyard_state::entity::RevisionState::RolledBack;
        deployment.revisions[0].reason = "wrong labels".into();
    });

    let sentence = ask(&env, "big-1").sentence;
    assert!(sentence.ends_with("revision 1 was later rolled back: wrong labels"), "{sentence}");
    assert_eq!(deploy_task_warning(&env), "digits revision 1 was later rolled back: wrong labels");
}

#[test]
fn why_points_failed_deploy_stage_to_replica_log() {
    let mut env = deploying_run_fixture(0);
    let attempt = env.place("digits@1/replica[0]", &["n1"]);
    let failure = runyard_types::Outcome::Ended {
        cause: runyard_types::Cause::Failure,
        reason: "exit status 4".into(),
    };
    env.finish(attempt, failure, 0, Default::default());
    env.ok(Command::ReportRevision(runyard_state::ReportRevision {
        project: runyard_types::ProjectName::default_project(),
        deployment: "digits".parse().expect("a name"),
        revision: 1,
        outcome: runyard_state::RevisionOutcome::Failed { reason: "it ended".into() },
        requests: 0,
        errors: 0,
    }));
    let answer = ask(&env, "big-1");
    assert_eq!(answer.log, "digits@1/replica[0].1:0", "{answer:?}");
    assert_eq!(answer.next, "runyard logs big-1/serve");
}

#[test]
fn a22_why_names_device_holders_only_to_authorized_users() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.submit("version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1, cpu: 1 } } }\n");
    env.queue("t-1/a", Vec::new());
    env.place_on("t-1/a", "n1:0");
    let grants = Grants::everywhere(Role::Viewer);
    for (grants, name) in [(grants, "t-1/a.1:0"), (Grants::default(), ANOTHER_PROJECT)] {
        let cluster = cluster_snapshot_with_holders(&env.state, &grants);
        let node = cluster.nodes.values().next().expect("a node");
        let holder = node.devices[0].holder.as_deref();
        assert_eq!((holder, node.allocations[0].name.as_str()), (Some(name), name));
    }
}

#[test]
fn f33_why_reports_unkillable_worker_to_its_run_and_to_waiting_tasks() {
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.submit(
        "version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } }, b: { run: x, resources: { gpu: 1 } } }\n",
    );
    env.queue("t-1/a", Vec::new());
    let attempt = env.place_on("t-1/a", "n1:0");
    let reason = "python (pid 7, D) outlived SIGKILL".to_owned();
    let items = vec![(WorkerKey { attempt, rank: 0 }, WorkerStep::Wedged { reason })];
    env.ok(Command::ReportWorkers(ReportWorkers { node: "n1".parse().expect("a name"), items }));
    env.queue("t-1/b", Vec::new());
    for target in ["t-1/a", "t-1/b"] {
        let sentence = ask(&env, target).sentence;
        let parts = ["cannot be killed (since ", "Z): python (pid 7, D) outlived SIGKILL"];
        assert!(parts.iter().all(|part| sentence.contains(part)), "{target}: {sentence}");
    }
    let stranger = cluster_snapshot_with_holders(&env.state, &Grants::default());
    let withheld =
        stranger.nodes.values().next().and_then(|n| n.devices[0].withheld_reason.as_deref());
    assert_eq!(withheld, Some("a process of another project cannot be killed"));
}

#[test]
fn tasks_of_other_projects_are_not_named() {
    let hidden_tasks = OtherProjectTasks(["secret-1/train[0]".to_owned()].into());
    let reserved = WaitReason::Reserved { task: "secret-1/train[0]".into() };
    assert_eq!(hidden_tasks.redact_reason(&reserved), "reserved for task in another project");
    let holders = vec!["own-1/a".to_owned(), "secret-1/train[0]".to_owned()];
    assert_eq!(hidden_tasks.redact_names(&holders), ["own-1/a", ANOTHER_PROJECT]);
    let nodes = vec!["n1".parse().expect("a name")];
    let change = hidden_tasks.redact_change(&SuggestedChange::Wait { nodes, holders });
    assert!(change.ends_with("(own-1/a, another project)"), "{change}");
}

#[test]
fn why_explains_preemption_to_preemptor_and_victim() {
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.submit(
        "version: 3\nname: t\nstages: { a: { run: x, resources: { cpu: 8 } }, b: { run: x, priority: high } }\n",
    );
    env.queue("t-1/a", Vec::new());
    let victim = env.place("t-1/a", &["n1"]);
    env.queue("t-1/b", Vec::new());
    env.ok(Command::Preempt(Preempt {
        task: task("t-1/b"),
        nodes: ["n1".parse().expect("a name")].into(),
        victims: [victim].into(),
    }));
    let waits = ask(&env, "t-1/b").sentence;
    assert!(waits.starts_with("lower-priority work is being preempted for it on n1"), "{waits}");
    let leaves = ask(&env, "t-1/a").sentence;
    assert!(leaves.contains("preempted by t-1/b, which has a higher priority"), "{leaves}");
}

#[test]
fn why_explains_tasks_beyond_scheduling_pass_limit() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.crowd();
    for target in ["crowd-1/a[0]", "crowd-1/a[4095]", "crowd-1/b[9]"] {
        let answer = ask(&env, target);
        assert_eq!(answer.reasons.len(), 1, "{target}: {answer:?}");
    }
    assert_eq!(ask(&env, "crowd-1/b[9]").position, 4_106);
}

#[test]
fn why_reports_exhausted_gpu_quota_with_remedy() {
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.devices("n1", 4);
    env.submit(
        "version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } }, b: { run: x, resources: { gpu: 1 } } }\n",
    );
    env.queue("t-1/a", Vec::new());
    env.place_on("t-1/a", "n1:0");
    env.queue("t-1/b", Vec::new());
    assert_eq!(ask(&env, "t-1/b").sentence, "it is about to be placed");
    let quota = Quota { gpus: Some(1), ..Quota::default() };
    let (project, principal) = (ProjectName::default_project(), "ada".to_owned());
    env.ok(Command::SetQuota(SetQuota { project, quota, principal }));
    let answer = ask(&env, "t-1/b");
    let parts = ["project quota of 1 GPU reached;", "`runyard quota set default --gpus 2`"];
    assert!(parts.iter().all(|part| answer.sentence.contains(part)), "{answer:?}");
    assert!(answer.reasons.is_empty(), "no node is in the way: {answer:?}");
    assert_eq!(answer.holders[0].run, "t-1");
}

#[test]
fn a24_why_names_user_who_lost_submit_permission_with_remedy() {
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.submit("version: 3\nname: t\nstages: { a: { run: x } }\n");
    env.queue("t-1/a", Vec::new());
    for (role, disabled, parts) in [
        (Role::Submitter, true, ["run owner ann is disabled", "ann --enable"]),
        (Role::Viewer, false, ["has only the viewer role", "set ann --role submitter"]),
    ] {
        env.submitter(role, disabled);
        let sentence = ask(&env, "t-1").sentence;
        let mut parts = parts.iter().chain(&["`runyard cancel t-1`, then `runyard retry t-1`"]);
        assert!(parts.all(|part| sentence.contains(part)), "{sentence}");
    }
}

#[test]
fn why_names_workers_holding_the_cpus() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(
        "version: 3\nname: t\nstages: { a: { run: 'true', resources: { cpu: 8 } }, b: { run: 'true' } }\n",
    );
    env.queue("t-1/a", Vec::new());
    env.place("t-1/a", &["n1"]);
    env.queue("t-1/b", Vec::new());
    assert_eq!(ask(&env, "t-1/b").reasons[0].holders, ["t-1/a.1:0"]);
}

#[test]
fn failing_store_is_named_for_unfinished_tasks() {
    use runyard_types::states::DiskStatus;
    let sentence = |task: &str, status: DiskStatus| {
        let store = runyard_proto::v1::DiskRoom { state: status.into(), ..Default::default() };
        let response = WhyResponse { state: task.into(), ..Default::default() };
        with_store_fault(response, Some(&store)).sentence
    };

    assert!(sentence("running", DiskStatus::Away).contains("store is unreachable"));
    assert!(sentence("waiting", DiskStatus::Full).contains("store is full"));
    assert_eq!(sentence("running", DiskStatus::Ok), "");
    assert_eq!(sentence("failed", DiskStatus::Away), "");
}

#[test]
fn broken_engine_is_named_for_a_task_with_an_image_and_in_the_nodes_health() {
    let mut env = StateFixture::new();
    let fault = runyard_types::NodeFault::ContainerEngine.reason("podman: no cgroups");
    for mut command in runyard_test_state::node("n1", &[]) {
        if let Command::NodeHello(hello) = &mut command {
            hello.isolation = format!("process; containers: none: {fault}");
        }
        env.ok(command);
    }
    env.submit("version: 3\nname: t\nstages: { a: { run: x, image: debian }, b: { run: x } }\n");

    assert!(ask(&env, "t-1/a").sentence.ends_with(&format!("\nn1: {fault}")));
    assert!(!ask(&env, "t-1/b").sentence.contains(&fault));
    assert!(
        cluster_snapshot(&env.state).nodes.values().all(|it| it.has_containers),
        "the last one"
    );
    assert_eq!(view::health(env.state.nodes.values().next().expect("a node"), "", &[]), fault);
}
