//! Audits the requests with which a user can read captured traffic.
//!
//! Clients ask for chunks by digest, and selections, outputs and a gate's results can all hold captured
//! rows. So every read of files is recorded in a project that captures, with a name if one is known.

use axum::extract::Query;
use axum::http::Uri;
use runyard_state::State;
use runyard_types::{DeploymentName, Digest, ProjectName};
use serde::Deserialize;

use super::context::AuthContext;
use super::request_peek::{self, ProtoFieldValue};
use crate::audit::pending_record::PendingAuditRecord;
use crate::rpc_policy::{CapturedRead, RpcPolicy};

/// The protobuf field number of the digests in every request for chunks.
const CHUNKS_FIELD: u32 = 2;

/// The part of a request that says what it reads.
#[derive(Debug, Clone, Copy)]
pub enum ReadRequest<'a> {
    Rpc(&'a [u8]),
    Http(&'a Uri),
    /// The audit record already has its subject.
    Named,
}

#[derive(Deserialize)]
struct FileParams {
    source: String,
    #[serde(default)]
    path: String,
}

/// Marks an authorized request for the audit log if its response may contain captured traffic.
pub fn audit(
    ctx: &AuthContext,
    policy: &RpcPolicy,
    request: ReadRequest<'_>,
    record: &mut PendingAuditRecord,
) {
    let Some(read) = policy.captured_read else { return };
    let Ok(project) = ProjectName::new(&record.project) else { return };
    let view = ctx.replicated.local_view();
    let state = &*view.state;
    if !state.has_captures(&project) {
        return;
    }

    let detail = match read {
        CapturedRead::Files => {
            if let Some(subject) = requested_files(state, &project, request) {
                record.subject = subject;
            }
            "files of a project that captures requests"
        }
        CapturedRead::Replay if may_quote_replay(state, &project, &record.subject) => {
            "details of replayed requests"
        }
        CapturedRead::Replay => return,
    };
    record.details.set_text(detail.to_owned());
    record.require(&ctx.audit);
}

fn may_quote_replay(state: &State, project: &ProjectName, deployment: &str) -> bool {
    // A name in a URL may be percent-encoded.
    let Ok(name) = deployment.parse::<DeploymentName>() else { return true };
    state.deployment(project, &name).is_some_and(|deployment| {
        let mut revisions = deployment.current_revisions().iter();
        revisions.any(|revision| state.replay_details(project, revision).is_some())
    })
}

fn requested_files(
    state: &State,
    project: &ProjectName,
    request: ReadRequest<'_>,
) -> Option<String> {
    match request {
        // The download of a tree begins with a request for its root alone.
        ReadRequest::Rpc(message) => match request_peek::field(message, CHUNKS_FIELD).ok()?? {
            ProtoFieldValue::Bytes(id) => {
                captured_tree(state, project, Digest::from_slice(id).ok()?)
            }
            ProtoFieldValue::Number(_) | ProtoFieldValue::Other => None,
        },
        ReadRequest::Named => None,
        ReadRequest::Http(uri) => {
            let Query(FileParams { source, path }) = Query::try_from_uri(uri).ok()?;
            let root = source.strip_prefix("tree:").and_then(|root| Digest::parse(root).ok());
            let name = root.and_then(|root| captured_tree(state, project, root));
            Some(format!("{} {path}", name.unwrap_or(source)).trim_end().to_owned())
        }
    }
}

/// Names the version of a captured dataset whose tree is `root`, or from which a run that is not
/// archived yet has selected that tree.
fn captured_tree(state: &State, project: &ProjectName, root: Digest) -> Option<String> {
    let version = state.captures.keys().filter(|(owner, _)| owner == project).find_map(|key| {
        let dataset = state.datasets.get(key)?;
        let version = dataset.versions.iter().rfind(|version| version.root == root)?;
        Some(format!("dataset:{}@{}", dataset.name, version.number))
    });
    version.or_else(|| {
        let runs = state.runs.values().filter(|run| run.project == *project);
        let mut selections = runs.flat_map(|run| {
            let stages = run.pipeline.stages.iter();
            stages.filter_map(move |stage| {
                state.selection(run, stage, &stage.preparation.as_ref()?.input)
            })
        });
        let selection = selections.find(|selection| selection.root == root)?;
        Some(format!("dataset:{}@{} {}", selection.dataset, selection.version, selection.selector))
    })
}
