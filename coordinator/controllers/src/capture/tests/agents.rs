//! An agent that runs jobs on the leader's store, and tests of the choice among agents.

use bytes::Bytes;
use runyard_blobs::tree::{ContentRef, TreeBuilder};
use runyard_blobs::{BlobStore, Chunk, RelPath};
use runyard_capture_job::{CaptureJob, ChunkStore};
use runyard_proto::agent::{CaptureJobResult, CheckReport, ToAgent, to_agent};
use runyard_transport::task;
use runyard_types::{Digest, DurationMs, NodeName};
use tokio::sync::mpsc;
use tonic::Status;

use super::{Fixture, key, request};
use crate::capture::dispatch::{candidates, missing_agent};
use crate::capture::next_version::{batch, list_if_complete};
use crate::context::ControllerContext;

struct LocalChunks(std::sync::Arc<BlobStore>);

impl ChunkStore for LocalChunks {
    fn get(&self, ids: &[Digest]) -> Result<Vec<Bytes>, Status> {
        let chunks = ids.iter().map(|id| self.0.get_blob(&key().0, id));
        chunks.collect::<Result<_, _>>().map_err(|error| Status::not_found(error.to_string()))
    }

    fn put(&self, chunks: Vec<Chunk>) -> Result<(), Status> {
        self.0.put_chunks(&key().0, chunks).map_err(|error| Status::internal(error.to_string()))
    }
}

fn name(node: &str) -> NodeName {
    node.parse().expect("a name")
}

fn open_session(ctx: &ControllerContext, node: &str) -> mpsc::Receiver<Box<ToAgent>> {
    let (sender, messages) = mpsc::channel(8);
    ctx.soft_state.open_session(&name(node), sender, &Default::default());
    messages
}

pub(super) fn connect(ctx: &ControllerContext, node: &str) {
    let mut messages = open_session(ctx, node);
    let (store, reports) = (ctx.store.clone(), ctx.check_reports.clone());
    drop(task::spawn("agent", async move {
        while let Some(message) = messages.recv().await {
            let Some(to_agent::Message::CaptureJob(request)) = message.message else { continue };
            reports.deliver(&request.ticket, CheckReport::default()).await;

            let job: CaptureJob = serde_json::from_str(&request.job_json).expect("a job");
            let store = LocalChunks(store.clone());
            let outcome = task::blocking(move || runyard_capture_job::next_version(&store, &job));
            let (code, text) = match outcome.await.expect("no panic") {
                Ok(outcome) => (0, serde_json::to_string(&outcome).expect("JSON")),
                Err(status) => (status.code() as i32, status.message().to_owned()),
            };
            let capture_job = Some(CaptureJobResult { code, text });
            let report = CheckReport { capture_job, ..Default::default() };
            reports.deliver(&request.ticket, report).await;
        }
    }));
}

#[tokio::test]
async fn job_skips_outdated_and_disconnected_agents() {
    let fixture = Fixture::start(|_| {}).await;
    let (ctx, project) = (&fixture.0.ctx, key().0);
    ctx.soft_state.grant_project(&name("n2"), &project);

    ctx.soft_state.grant_project(&name("old"), &project);
    let _outdated = open_session(ctx, "old");
    assert_eq!(candidates(ctx, &project), [name("n1")]);

    drop(open_session(ctx, "n2"));
    assert_eq!(candidates(ctx, &project), [name("n2"), name("n1")]);
    fixture.upload(1, &[request("a", 10)]).await;
    fixture.commit(None).await.expect("committed");
    assert_eq!(fixture.counts().await, (1, 0));

    assert_eq!(missing_agent(ctx, &project), None);
    for node in ["n1", "n2"].map(name) {
        let session = ctx.soft_state.session(&node).expect("it is connected");
        ctx.soft_state.close_session(&node, session.id);
    }
    assert!(missing_agent(ctx, &project).is_some_and(|problem| problem.contains("upgrade")));
}

#[tokio::test]
async fn only_what_an_agent_added_must_be_complete() {
    let fixture = Fixture::start(|_| {}).await;
    let (store, project, id) = (&fixture.0.ctx.store, key().0, Digest::of(b"lost"));
    let (mut builder, path) = (TreeBuilder::new(), RelPath::parse("rows").expect("a path"));
    builder.add_content(&path, false, ContentRef { size: 4, list_levels: 0, id }).expect("added");
    let tree = builder.finish().expect("a tree");
    store.put_chunks(&project, tree.chunks).expect("stored");

    let root = Some(tree.root);
    assert!(list_if_complete(store, &project, [None, root], None).is_err());
    assert!(list_if_complete(store, &project, [None, None], Some(id)).is_err());
    assert!(list_if_complete(store, &project, [root, root], None).is_ok());
}

#[tokio::test]
async fn replacement_has_a_job_of_its_own() {
    let segment = |replaces| runyard_state::entity::PendingSegment {
        blob: Digest::of(b"rows"),
        bytes: 1,
        records: 1,
        newest: Default::default(),
        received_at: DurationMs(0),
        replaces,
        prunes: false,
    };
    let fixture = Fixture::start(|it| it.pending = [true, true, false].map(segment).into()).await;
    assert_eq!(batch(&fixture.basis().await.capture).len(), 2);
}
