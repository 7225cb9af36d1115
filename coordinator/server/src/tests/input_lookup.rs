//! Tests input lookups against a coordinator with running reconcilers and fake agents.

use std::sync::Arc;
use std::time::Duration;

use runyard_agents::ingest::ingest_workers;
use runyard_proto::agent::{
    Exit, Phase, Result as WorkerResult, SurveyReport, SurveyRequest, ToAgent, WorkerReport,
    to_agent,
};
use runyard_proto::v1::runs_server::Runs as _;
use runyard_proto::v1::{PlanResponse, SubmitRequest, WhyRequest};
use runyard_state::entity::{ResolvedSource, Role, Task, TaskState};
use runyard_state::{Command, Grant, SetUser};
use runyard_test_state::{node, submission};
use runyard_testkit::scaled_timeout;
use runyard_transport::task;
use runyard_types::{CpuMilli, Digest, NodeName, Uid};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::runs::RunsService;
use crate::testing::TestServer;

const LONG: Duration = Duration::from_secs(60);

const READS: &str = "version: 3\nname: read\nstages:\n  a: { run: 'true', cache: true, inputs: { data: 'mount:/data/rows' } }\n";
const READS_BYTES: &str = "version: 3\nname: read\nstages:\n  a: { run: 'true', cache: true, inputs: { data: { from: 'mount:/data/rows', digest: true } } }\n";

const IN_IMAGE: &str =
    "version: 3\nname: read\nstages:\n  a: { run: 'true', image: 'python:3.12' }\n";

/// A coordinator that is the leader.
struct LookupFixture {
    stage: TestServer,
    stop: CancellationToken,
    runs: u64,
}

/// Receives the coordinator's messages to one agent.
type AgentReceiver = mpsc::Receiver<Box<ToAgent>>;

impl LookupFixture {
    async fn new() -> Self {
        let (stage, stop) = (TestServer::new().await, CancellationToken::new());
        // Tasks are placed only while their run's owner may submit.
        let grant = Some(Grant { project: None, role: Some(Role::Submitter) });
        let owner = SetUser { name: "ann".into(), grant, disabled: None, principal: "ada".into() };
        stage.propose(Command::SetUser(owner)).await;
        runyard_controllers::start(&stage.ctx.controller_context(), &TaskTracker::new(), &stop);
        Self { stage, stop, runs: 0 }
    }

    /// Adds a node that offers `/data` and has an open session.
    async fn node(&self, name: &str) -> AgentReceiver {
        self.node_with(name, "0.6.0", 8).await
    }

    /// Like `node`, with the agent's `version` and `cpus` CPUs.
    async fn node_with(&self, name: &str, version: &str, cpus: u64) -> AgentReceiver {
        for mut command in node(name, &["/data"]) {
            if let Command::NodeHello(hello) = &mut command {
                hello.cpu = CpuMilli(1_000 * cpus);
                hello.version = version.into();
            }
            self.stage.propose(command).await;
        }
        let (send, told) = mpsc::channel(64);
        let (ctx, name) = (self.stage.ctx.clone(), name.parse().expect("a name"));
        let session = ctx.soft_state.open_session(&name, send, &Default::default());
        let stop = self.stop.clone();
        // A node that is silent for ten seconds is not asked, so send heartbeats.
        drop(task::spawn("heartbeat", async move {
            while !stop.is_cancelled() && ctx.soft_state.record_heartbeat(&name, session) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }));
        told
    }

    /// Enables containers on the named nodes.
    async fn containers(&self, names: &[&str]) {
        for name in names {
            let [_, _, mut hello] = node(name, &["/data"]);
            if let Command::NodeHello(hello) = &mut hello {
                hello.container_runtime = "podman 5.0".into();
            }
            self.stage.propose(hello).await;
        }
    }

    /// Submits a run and returns its task's key.
    async fn submit(&mut self, pipeline: &str) -> String {
        self.runs += 1;
        self.stage.propose(submission(pipeline, Uid(ulid::Ulid::generate()))).await;
        format!("read-{}/a", self.runs)
    }

    async fn until(&self, key: &str, is: impl Fn(&Task) -> bool) -> Arc<Task> {
        let mut changes = self.stage.ctx.replicated.watch();
        loop {
            changes.mark_unchanged();
            let found = self
                .stage
                .ctx
                .replicated
                .local_view()
                .state
                .tasks
                .get(&runyard_test_state::task(key))
                .cloned();
            if let Some(found) = found.as_ref().filter(|found| is(found)) {
                return Arc::clone(found);
            }
            let waited = tokio::time::timeout(scaled_timeout(LONG), changes.changed()).await;
            waited.unwrap_or_else(|_| panic!("waited in vain: {found:?}")).expect("it lives");
        }
    }

    /// Waits until the task is resolved, either as cached or as having to run.
    async fn resolved(&self, key: &str) -> Arc<Task> {
        self.until(key, |task| task.state != TaskState::Waiting).await
    }

    /// Answers a lookup as for data on a file server.
    async fn answer(&self, request: SurveyRequest, holds: &str) {
        self.tell(SurveyReport { shared: true, ..found(request, holds) }).await;
    }

    async fn tell(&self, report: SurveyReport) {
        let ticket = report.ticket.clone();
        assert!(
            self.stage.ctx.fingerprint_lookups.tickets.deliver(&ticket, report).await,
            "nobody waits"
        );
    }

    /// Reports that the task ran successfully on its node.
    async fn work(&self, key: &str, mounts_held: bool) {
        let placed = self.until(key, |task| !task.attempts.is_empty()).await;
        let node: NodeName = placed.attempts[0].workers[0].node.clone();
        let report = WorkerReport {
            project: "default".into(),
            key: format!("{key}.1:0"),
            phase: Phase::Released.into(),
            exit: Some(Exit { code: Some(0), ..Exit::default() }),
            result: Some(WorkerResult { succeeded: true, ..WorkerResult::default() }),
            mounts_held,
            mounts_unsure: if mounts_held { Vec::new() } else { vec!["data".into()] },
            ..WorkerReport::default()
        };
        ingest_workers(&self.stage.ctx.session_context().report_context(), &node, vec![report])
            .await
            .expect("taken in");
        let over = self.until(key, |task| task.state.is_final()).await;
        assert_eq!((over.state, over.cached), (TaskState::Succeeded, false));
        assert_eq!(over.result.unverified_mounts.is_empty(), mounts_held);
    }

    async fn plan(&self, pipeline: &str) -> PlanResponse {
        let request = SubmitRequest { pipeline: pipeline.into(), ..SubmitRequest::default() };
        let service = RunsService::new(self.stage.ctx.clone());
        service.plan(self.stage.request(request)).await.expect("a plan").into_inner()
    }
}

impl Drop for LookupFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Returns the report of an agent that finds `holds` on its local disk.
fn found(request: SurveyRequest, holds: &str) -> SurveyReport {
    let digest = Digest::of(holds.as_bytes()).to_string();
    SurveyReport { ticket: request.ticket, digest, ..SurveyReport::default() }
}

/// Waits for the next lookup request sent to an agent.
async fn asked(told: &mut AgentReceiver) -> SurveyRequest {
    loop {
        let next =
            tokio::time::timeout(scaled_timeout(LONG), told.recv()).await.expect("it is asked");
        let message = next.expect("the session lives").message;
        if let Some(to_agent::Message::Survey(request)) = message {
            return request;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stage_with_mount_input_is_cached_while_mount_is_unchanged() {
    let mut scene = LookupFixture::new().await;
    let mut told = scene.node("n1").await;
    let plan = scene.plan(READS).await;
    assert_eq!(plan.stages[0].reason, "it has not run before");

    // The task waits for the lookup, and `why` says so.
    let first = scene.submit(READS).await;
    let request = asked(&mut told).await;
    assert_eq!((request.path.as_str(), request.content), ("/data/rows", false));
    assert_eq!(request.project, "default", "it is read as its stages do");
    let looking = SurveyReport { ticket: request.ticket.clone(), files: 7, ..Default::default() };
    scene.tell(looking).await;
    let service = RunsService::new(scene.stage.ctx.clone());
    let question = WhyRequest { project: String::new(), target: first.clone() };
    let why = service.why(scene.stage.request(question)).await.expect("an answer").into_inner();
    assert_eq!(why.state, "waiting");
    assert!(why.sentence.contains("whether mount:/data/rows has changed"), "{why:?}");
    scene.answer(request, "rows").await;
    assert_eq!(*scene.resolved(&first).await.cache_reason, "it has not run before");
    scene.work(&first, true).await;
    let plan = scene.plan(READS).await;
    let reason = "restored if mount:/data/rows is unchanged since read-1/a.1, otherwise run";
    assert_eq!((plan.stages[0].cached, plan.stages[0].reason.as_str()), (false, reason));

    // Each run triggers a new lookup.
    let same = scene.submit(READS).await;
    scene.answer(asked(&mut told).await, "rows").await;
    let same = scene.resolved(&same).await;
    assert!(same.cached && same.state == TaskState::Succeeded, "{same:?}");

    let changed = scene.submit(READS).await;
    scene.answer(asked(&mut told).await, "other rows").await;
    assert_eq!(*scene.resolved(&changed).await.cache_reason, "changed: input data");
    // The mount differed again on the node that ran the task, so the result must not be reused.
    scene.work(&changed, false).await;
    let again = scene.submit(READS).await;
    scene.answer(asked(&mut told).await, "other rows").await;
    let again = scene.resolved(&again).await;
    assert!(!again.cached, "{again:?}");

    let read = scene.submit(READS_BYTES).await;
    let request = asked(&mut told).await;
    assert!(request.content);
    scene.answer(request, "rows").await;
    assert_eq!(*scene.resolved(&read).await.cache_reason, "changed: input data");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_mount_lookup_queues_task_uncached_with_reason() {
    let mut scene = LookupFixture::new().await;
    let alone = scene.submit(READS).await;
    let unknown =
        |why: &str| format!("cannot determine whether `mount:/data/rows` has changed: {why}");
    let task = scene.resolved(&alone).await;
    let nobody = "no node that provides it and could run the stage is accepting work";
    assert_eq!(*task.cache_reason, unknown(nobody));
    assert_eq!((task.state, task.content_key), (TaskState::Queued, None));

    let _old = scene.node_with("n1", "0.5.0", 8).await;
    let task = scene.submit(READS).await;
    let reason = scene.resolved(&task).await.cache_reason.to_string();
    assert_eq!(reason, unknown(nobody), "an outdated agent is not asked");

    // If one node fails the lookup, another is asked.
    let mut second = scene.node("n2").await;
    let mut third = scene.node("n3").await;
    let refuse = |request: SurveyRequest, refused: &str| SurveyReport {
        ticket: request.ticket,
        refused: refused.into(),
        ..SurveyReport::default()
    };
    let task = scene.submit(READS).await;
    scene.tell(refuse(asked(&mut second).await, "No such file")).await;
    scene.tell(refuse(asked(&mut third).await, "Permission denied")).await;
    let reason = scene.resolved(&task).await.cache_reason.to_string();
    assert_eq!(reason, unknown("on node n3: Permission denied"));
    let task = scene.submit(READS).await;
    scene.tell(refuse(asked(&mut second).await, "No such file")).await;
    scene.answer(asked(&mut third).await, "rows").await;
    let task = scene.resolved(&task).await;
    assert_eq!(*task.cache_reason, "changed: input data (previous contents unknown)");
    assert!(task.content_key.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn matrix_shares_one_mount_lookup_and_cancelled_run_abandons_it() {
    let mut scene = LookupFixture::new().await;
    let mut told = scene.node("n1").await;
    let many = READS.replace("run: 'true'", "run: 'true', matrix: { axes: { n: [1, 2, 3] } }");
    scene.submit(&many).await;
    scene.answer(asked(&mut told).await, "rows").await;
    for index in 0..3 {
        let task = scene.resolved(&format!("read-1/a[{index}]")).await;
        assert_eq!(*task.cache_reason, "it has not run before");
    }
    scene.submit(READS).await;
    // The next request belongs to the second run.
    let request = asked(&mut told).await;
    let cancel = runyard_state::CancelRun {
        project: runyard_types::ProjectName::default_project(),
        run: "read-2".parse().expect("a run"),
        reason: "enough".into(),
        principal: "ann".into(),
    };
    scene.stage.propose(Command::CancelRun(cancel)).await;
    scene.until("read-2/a", |task| task.state == TaskState::Cancelled).await;
    let unwanted = async {
        let report = SurveyReport { ticket: request.ticket.clone(), ..SurveyReport::default() };
        let ticket = report.ticket.clone();
        while scene.stage.ctx.fingerprint_lookups.tickets.deliver(&ticket, report.clone()).await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(scaled_timeout(LONG), unwanted)
        .await
        .expect("the agent is told that nobody waits");
}

#[tokio::test(flavor = "multi_thread")]
async fn stages_arriving_during_mount_lookup_share_the_next_lookup() {
    let mut scene = LookupFixture::new().await;
    let mut told = scene.node("n1").await;
    let first = scene.submit(READS).await;
    let request = asked(&mut told).await;
    let mut others = Vec::new();
    for _ in 0..3 {
        others.push(scene.submit(READS).await);
    }
    // The pass that resolves a later run has seen all of these.
    let later = scene.submit("version: 3\nname: read\nstages:\n  a: { run: 'true' }\n").await;
    scene.resolved(&later).await;
    scene.answer(request, "rows").await;
    scene.resolved(&first).await;
    scene.answer(asked(&mut told).await, "rows").await;
    for other in &others {
        assert!(scene.resolved(other).await.content_key.is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_lookup_skips_nodes_that_cannot_run_the_stage() {
    let mut scene = LookupFixture::new().await;
    let _small = scene.node_with("n1", "0.6.0", 1).await;
    let mut large = scene.node_with("n2", "0.6.0", 8).await;
    let large_stage = READS.replace("run: 'true'", "run: 'true', resources: { cpu: 4 }");
    let task = scene.submit(&large_stage).await;
    // The data is on a local disk, but the small node's copy is irrelevant.
    scene.tell(found(asked(&mut large).await, "rows")).await;
    assert!(scene.resolved(&task).await.content_key.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_local_mount_is_cacheable_only_if_identical_on_all_nodes() {
    let mut scene = LookupFixture::new().await;
    let mut first = scene.node("n1").await;
    let mut second = scene.node("n2").await;
    let differs = "cannot determine whether `mount:/data/rows` has changed: its contents differ between node n2 and node n1";
    for (other, reason) in [("rows", "it has not run before"), ("new rows", differs)] {
        let task = scene.submit(READS).await;
        scene.tell(found(asked(&mut first).await, "rows")).await;
        scene.tell(found(asked(&mut second).await, other)).await;
        let task = scene.resolved(&task).await;
        assert!(task.cache_reason.starts_with(reason), "{}", *task.cache_reason);
        assert_eq!(task.content_key.is_some(), other == "rows");
        scene.work(&task.key.to_string(), true).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn image_lookup_fails_over_to_another_node_if_registry_is_unreachable() {
    let mut scene = LookupFixture::new().await;
    let mut first = scene.node("n1").await;
    let mut second = scene.node("n2").await;
    scene.containers(&["n1", "n2"]).await;
    let task = scene.submit(IN_IMAGE).await;
    let request = asked(&mut first).await;
    assert_eq!(request.image, "docker.io/library/python:3.12");
    scene.tell(transient_failure_report(request)).await;
    scene.answer(asked(&mut second).await, "the image").await;
    let task = scene.resolved(&task).await;
    assert!(has_resolved_image(&task), "{task:?}");
}

fn transient_failure_report(request: SurveyRequest) -> SurveyReport {
    SurveyReport {
        ticket: request.ticket,
        refused: "429 too many requests".into(),
        passing: true,
        ..SurveyReport::default()
    }
}

fn has_resolved_image(task: &Task) -> bool {
    let is_found = |source: &ResolvedSource| matches!(source, ResolvedSource::Image(image) if image.digest().is_some());
    task.inputs.iter().any(|input| is_found(&input.source))
}

#[tokio::test(flavor = "multi_thread")]
async fn local_image_lookup_retries_same_node_after_transient_error() {
    let mut scene = LookupFixture::new().await;
    let mut first = scene.node("n1").await;
    let mut second = scene.node("n2").await;
    scene.containers(&["n1", "n2"]).await;
    let task = scene.submit(&IN_IMAGE.replace("python:3.12", "localhost/own")).await;
    scene.tell(transient_failure_report(asked(&mut first).await)).await;
    scene.tell(found(asked(&mut second).await, "a build")).await;
    scene.tell(found(asked(&mut first).await, "a build")).await;
    let task = scene.resolved(&task).await;
    assert!(has_resolved_image(&task), "{task:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn locally_built_image_must_be_identical_on_all_nodes() {
    let mut scene = LookupFixture::new().await;
    let mut first = scene.node("n1").await;
    let mut second = scene.node("n2").await;
    scene.containers(&["n1", "n2"]).await;
    let task = scene.submit(&IN_IMAGE.replace("python:3.12", "localhost/own")).await;
    scene.tell(found(asked(&mut first).await, "a build")).await;
    scene.tell(found(asked(&mut second).await, "another build")).await;
    let task = scene.resolved(&task).await;
    let why = "the image differs between node n2 and node n1";
    assert!(task.reason.contains(why), "{task:?}");
}
