//! Has an agent search for the test, if it or the training data is on a host. The stored side goes there.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_blobs::chunk::split_into_chunks;
use runyard_blobs::tree::{ContentRef, RelPath, TreeBuilder};
use runyard_leader::scheduling::demands::demand;
use runyard_leader::scheduling::placement::feasible_nodes;
use runyard_proto::agent::{SurveyRequest, to_agent};
use runyard_types::{Digest, NodeName, ProjectName, StageName, decode};
use tonic::Status;

use super::search::{SearchAnswer, SearchJob};
use super::{Finding, add_stored};
use crate::context::ControllerContext;
use crate::gate::earlier_runs::LoadedRun;
use crate::gate::job::job_header;
use crate::gate::rows::read_store;
use crate::leaks::{HostData, LocatedFiles};

/// How long a searching agent may send no report.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Limit on the training data that a node downloads for one search.
const SENT_BYTES_MAX: u64 = 16 << 30;

/// If a node answers, replaces the notes about `data` in `unlisted` by what that node left out. Fails if
/// a search is interrupted, so that the gate repeats it.
pub(super) async fn copies_on_host(
    ctx: &ControllerContext,
    current: &LoadedRun,
    (mut job, contents): (SearchJob, Vec<ContentRef>),
    data: &HostData,
    unlisted: &mut BTreeSet<String>,
) -> Result<Option<Finding>, Status> {
    let Some(answer) = send(ctx, current, &mut job, contents, data).await? else { return Ok(None) };
    unlisted.retain(|note| !data.paths.contains_key(note) && !data.test_mounts.contains_key(note));
    unlisted.extend(answer.left_out);
    Ok(answer.found)
}

/// Compares stored `training` data with the test in the mounts of `host`. It first sends only the files'
/// IDs, so that a node downloads nothing for a mount without a test.
pub(super) async fn copies_of_host_test(
    ctx: &ControllerContext,
    current: &LoadedRun,
    mut job: SearchJob,
    host: &HostData,
    training: &LocatedFiles,
    unlisted: &mut BTreeSet<String>,
) -> Result<Option<Finding>, Status> {
    if training.is_empty() {
        return Ok(None);
    }
    job.stored_ids = training.keys().cloned().collect();
    job.stored_sizes = training.values().map(|file| file.size).collect();
    let mut answer = send(ctx, current, &mut job, Vec::new(), host).await?;
    if let Some(SearchAnswer { found: None, has_test: true, has_test_rows, .. }) = answer {
        let mut contents = add_stored(&mut job, training, has_test_rows);
        let mut bytes: u64 = contents.iter().map(|content| content.size).sum();
        while bytes > SENT_BYTES_MAX
            && let Some(((location, _, size), _)) = job.stored.pop().zip(contents.pop())
        {
            bytes -= size;
            unlisted.insert(format!("{location} (too large)"));
        }
        if !contents.is_empty() {
            answer = send(ctx, current, &mut job, contents, host).await?;
        }
    }

    let Some(answer) = answer else {
        unlisted.insert("the stored training data (no node compared it with the test)".to_owned());
        return Ok(None);
    };
    unlisted.retain(|note| !host.test_mounts.contains_key(note));
    unlisted.extend(answer.left_out);
    Ok(answer.found)
}

/// Returns `None` if no node answers.
pub(super) async fn send(
    ctx: &ControllerContext,
    current: &LoadedRun,
    job: &mut SearchJob,
    contents: Vec<ContentRef>,
    data: &HostData,
) -> Result<Option<SearchAnswer>, Status> {
    (job.paths, job.test_paths) = (data.paths.values().cloned().collect(), data.test_paths.clone());
    job.test_mounts = data.test_mounts.values().cloned().collect();
    let Ok(header) = job_header(&*job, contents.len()) else { return Ok(None) };

    let (project, _guard) = (current.run.project.clone(), ctx.store.guard_against_collection());
    let put = move |store: &BlobStore| put_job(store, &project, header, &contents);
    let Some(root) = read_store(&ctx.store, put).await? else { return Ok(None) };
    Box::pin(ask(ctx, current, &data.stage, root)).await
}

/// Stores the child's input as a tree of numbered parts.
fn put_job(
    store: &BlobStore,
    project: &ProjectName,
    header: Vec<u8>,
    tables: &[ContentRef],
) -> Option<Digest> {
    let (mut tree, chunks) = (TreeBuilder::new(), split_into_chunks(header.into()));
    let name = |number: usize| RelPath::parse(&number.to_string()).ok();
    let references: Vec<_> = chunks.iter().map(|chunk| chunk.reference()).collect();
    tree.add_file(&name(0)?, false, &references).ok()?;
    for (number, content) in (1..).zip(tables) {
        tree.add_content(&name(number)?, false, *content).ok()?;
    }
    store.put_chunks(project, chunks).ok()?;
    store.put_built_tree(project, tree.finish().ok()?).ok()
}

/// Asks the nodes on which `stage` ran, and then those on which it could, as after a cache hit.
async fn ask(
    ctx: &ControllerContext,
    current: &LoadedRun,
    stage: &StageName,
    root: Digest,
) -> Result<Option<SearchAnswer>, Status> {
    let (state, project) = (&*current.state, &current.run.project);
    let Some(task) = state.stage_tasks(project, &current.run.name, stage).next() else {
        return Ok(None);
    };
    let workers = task.attempts.last().into_iter().flat_map(|attempt| &attempt.workers);
    let mut nodes: Vec<NodeName> = workers.map(|worker| worker.node.clone()).collect();
    let mut others = feasible_nodes(state, &demand(state, task));
    others.retain(|node| !nodes.contains(node));
    nodes.extend(others);

    for node in nodes {
        ctx.soft_state.grant_project(&node, project);
        let request = |ticket| {
            let (project, gate_job) = (project.to_string(), root.to_string());
            let request = SurveyRequest { ticket, project, gate_job, ..SurveyRequest::default() };
            to_agent::Message::Survey(request)
        };
        let sent = ctx.fingerprint_lookups.tickets.send_request(&ctx.soft_state, &node, request);
        let Some(mut ticket) = sent.await else { continue };
        let mut answer: Vec<u8> = Vec::new();
        let report = loop {
            match tokio::time::timeout(SILENCE_MAX, ticket.responses.recv()).await {
                Ok(Some(report)) if report.gate_answer.is_empty() && report.refused.is_empty() => {}
                Ok(Some(report)) => {
                    answer.extend_from_slice(&report.gate_answer);
                    if answer.len() as u64 >= report.bytes {
                        break report;
                    }
                }
                _ => {
                    return Err(Status::unavailable(format!(
                        "{node} stopped its search for a test"
                    )));
                }
            }
        };
        // An older agent refuses the request, as a scan without a path.
        let reason = match decode::<Result<SearchAnswer, String>>("an answer", &answer) {
            Ok(Ok(answer)) => return Ok(Some(answer)),
            Ok(Err(reason)) => reason,
            Err(error) => format!("{error}; {}", report.refused),
        };
        tracing::info!(%project, %node, reason, "failed to search host data for a test");
    }
    Ok(None)
}
