//! Writes the job for a captured dataset's next version, and turns its outcome into a command.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_blobs::tree::{ChunkBudget, TreeLimits, for_each_chunk_list};
use runyard_blobs::{BlobStore, StoreError, TreeListing};
use runyard_capture::{JoinReport, file_span};
use runyard_capture_job::{CaptureJob, Segment, StoredLabels, StoredRows, WaitingFeedback};
use runyard_proto::v1::RowLabel;
use runyard_requests::grpc_status::{shared_store_status, store_status, task_failed};
use runyard_state::entity::{Capture, CapturedRows, DatasetVersion, PendingSegment, WaitingLabels};
use runyard_state::{CommitCapture, NewCapturedVersion, VersionContent};
use runyard_transport::task::blocking;
use runyard_types::{CaptureSettings, Digest, DurationMs, ProjectName, TimestampMs};
use tonic::Status;

use super::{dispatch, label_delivery};
use crate::capture_writer::CaptureWarnings;
use crate::context::ControllerContext;

/// The size of the segments from which one version is made. Making it takes about three times as much
/// memory.
pub(super) const BATCH_BYTES_MAX: u64 = 64 << 20;
/// How long after its period a segment that fails to become rows is given up, so that later ones can.
const GIVE_UP_AFTER_MS: u64 = 86_400_000;
/// The number of a table's chunks that are stored at once.
const CHUNKS_PER_WRITE: usize = 128;

/// The state from which a version is made.
#[derive(Debug, Clone)]
pub(super) struct VersionBasis {
    pub(super) capture: Capture,
    pub(super) latest: Option<DatasetVersion>,
    pub(super) elapsed: DurationMs,
    pub(super) now: TimestampMs,
}

/// The labels that a user adds in one call.
#[derive(Debug)]
pub struct LabelTable {
    /// The field whose values the labels name, or `None` if they name requests.
    pub key: Option<String>,
    pub labels: Vec<RowLabel>,
    /// Whether the keys or rows that the labels name lose their other labels.
    pub replaces: bool,
    pub principal: String,
}

/// What making a version has shown.
#[derive(Debug)]
pub(super) struct Findings {
    /// The outcome of the join with the table, if there is one.
    pub(super) report: Option<JoinReport>,
    pub(super) warnings: CaptureWarnings,
}

/// Returns the first pending segments, as many as one version takes. All of them replace rows, or none.
///
/// The same holds for pruning. In one job, a stage's withdrawals would take the labels of rows that its
/// tasks replace by key.
pub(super) fn batch(capture: &Capture) -> &[PendingSegment] {
    let mut bytes = 0;
    let taken = capture.pending.iter().take_while(|segment| {
        let has_space = bytes < BATCH_BYTES_MAX;
        bytes = segment.bytes.saturating_add(bytes);
        let first = &capture.pending[0];
        has_space && (segment.replaces, segment.prunes) == (first.replaces, first.prunes)
    });
    &capture.pending[..taken.count()]
}

/// Builds a version from the next batch and `table` on an agent, and returns the command for it.
pub(super) async fn next_version(
    ctx: &ControllerContext,
    basis: &VersionBasis,
    table: Option<Arc<LabelTable>>,
) -> Result<(CommitCapture, Findings), Status> {
    let VersionBasis { capture, latest, .. } = basis;
    let principal = table.as_ref().map(|table| table.principal.clone());
    let (store, job_basis) = (Arc::clone(&ctx.store), basis.clone());
    let job = blocking(move || prepare_job(&store, &job_basis, table.as_deref()));
    let job = job.await.map_err(task_failed("prepare the version"))??;
    let outcome = dispatch::run(ctx, &capture.project, &job).await?;
    if let Some(warning) = &outcome.feedback_warning {
        tracing::warn!(dataset = %job.settings.to, ?warning, "feedback labels may be wrong");
    }

    let (store, project) = (Arc::clone(&ctx.store), capture.project.clone());
    let roots = [job.base, outcome.version].map(|rows| rows.map(|rows| rows.root));
    let waiting_blob = outcome.waiting_labels.map(|waiting| waiting.blob);
    let trees = blocking(move || list_if_complete(&store, &project, roots, waiting_blob));
    let trees = trees.await.map_err(task_failed("check the version"))?.map_err(store_status)?;
    let label_delivery = label_delivery::after_job(basis, &outcome, &trees);
    let [_, tree] = trees;

    let (new_rows, new_labels) = (outcome.new_rows, outcome.new_labels);
    let version = tree.zip(outcome.version).map(|(tree, stored)| {
        let (content, current) = measure(&tree, stored);
        NewCapturedVersion { content, current, new_rows, new_labels, principal }
    });
    let waiting_labels = outcome.waiting_labels.map(|waiting| {
        let WaitingFeedback { blob, until, newest, unmatched } = waiting;
        WaitingLabels { blob, until, newest, unmatched }
    });

    let command = CommitCapture {
        project: capture.project.clone(),
        dataset: capture.settings.to.clone(),
        commits: capture.commits,
        base: latest.as_ref().map_or(0, |latest| latest.number),
        dropped_fields: capture.dropped_fields().cloned().collect(),
        consumed: batch(capture).iter().map(|segment| segment.blob).collect(),
        version,
        waiting_labels,
        label_delivery,
        skipped: outcome.skipped,
    };
    let warnings =
        CaptureWarnings { missing_key: outcome.missing_key, feedback: outcome.feedback_warning };
    Ok((command, Findings { report: outcome.report, warnings }))
}

/// Stores the table, and returns the job. This blocks.
fn prepare_job(
    store: &BlobStore,
    basis: &VersionBasis,
    table: Option<&LabelTable>,
) -> Result<CaptureJob, Status> {
    let VersionBasis { capture, latest, now, .. } = basis;
    // Until a new leader has caught up, the agent would treat blobs unknown to the leader as lost.
    store.check_caught_up().map_err(store_status)?;

    let encode = |table: &LabelTable| {
        let (mut stored, chunks) = StoredLabels::encode(table.key.clone(), &table.labels);
        stored.replaces = table.replaces;
        (stored, chunks)
    };
    let (table, chunks) = table.map(encode).unzip();
    for chunks in chunks.unwrap_or_default().chunks(CHUNKS_PER_WRITE) {
        store.put_chunks(&capture.project, chunks.to_vec()).map_err(shared_store_status)?;
    }

    // An agent cannot distinguish an unreadable blob from a fault in its own network.
    let gives_up = is_overdue(basis) && store.check_reachable().is_ok();
    let unless_given_up = |blob: Digest| {
        (!gives_up || store.get_blob(&capture.project, &blob).is_ok()).then_some(blob)
    };
    let segment =
        |it: &PendingSegment| Segment { blob: unless_given_up(it.blob), records: it.records };

    let drop = capture.dropped_fields().cloned().collect();
    Ok(CaptureJob {
        settings: CaptureSettings { drop, ..capture.settings.clone() },
        now: *now,
        expired_before: capture.expired_before,
        base: latest.as_ref().map(|latest| {
            let current = latest.captured.map(|captured| captured.current).unwrap_or_default();
            StoredRows { root: latest.root, rows: current.rows, labelled: current.labelled }
        }),
        segments: batch(capture).iter().map(segment).collect(),
        replaces: capture.pending.first().is_some_and(|it| it.replaces),
        waiting_labels: capture.waiting_labels.and_then(|waiting| unless_given_up(waiting.blob)),
        table,
        gives_up,
    })
}

fn is_overdue(VersionBasis { capture, elapsed, .. }: &VersionBasis) -> bool {
    let patience_ms = capture.settings.every.0.saturating_add(GIVE_UP_AFTER_MS);
    capture
        .pending
        .first()
        .is_some_and(|it| elapsed.0.saturating_sub(it.received_at.0) > patience_ms)
}

/// Lists both trees, and checks that the store has what the agent added. The base's files are left
/// out, so that a damaged one does not hold up new rows.
pub(super) fn list_if_complete(
    store: &BlobStore,
    project: &ProjectName,
    roots: [Option<Digest>; 2],
    waiting_blob: Option<Digest>,
) -> Result<[Option<TreeListing>; 2], StoreError> {
    let [base, tree] = roots.map(|root| root.map(|root| store.listing(project, root)).transpose());
    let (base, tree) = (base?, tree?);
    let known = BTreeSet::from_iter(base.iter().flat_map(|it| &it.files).map(|file| file.chunks));

    let mut added = Vec::from_iter(waiting_blob);
    let mut budget = ChunkBudget::new(TreeLimits::default().entries);
    for file in tree.iter().flat_map(|it| &it.files).filter(|file| !known.contains(&file.chunks)) {
        for_each_chunk_list(&store.chunk_source(project), file.chunks, &mut budget, |list| {
            added.extend(list.iter().map(|chunk| chunk.id));
        })?;
    }
    match store.try_find_missing(project, &added)?.first() {
        Some(id) => Err(StoreError::NotFound(*id)),
        None => Ok([base, tree]),
    }
}

fn measure(tree: &TreeListing, stored: StoredRows) -> (VersionContent, CapturedRows) {
    let spans = || tree.files.iter().filter_map(|file| file_span(file.path.as_str()));
    let current = CapturedRows {
        rows: stored.rows,
        labelled: stored.labelled,
        oldest: spans().map(|span| TimestampMs(span.first_ms)).min(),
        newest: spans().map(|span| TimestampMs(span.last_ms)).max(),
        first_file_end: spans().map(|span| TimestampMs(span.last_ms)).min(),
    };
    let bytes = tree.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
    (VersionContent { root: stored.root, bytes, files: tree.files.len() as u64 }, current)
}
