//! Runs the replays that rollouts wait for, and records their results.
//!
//! A new leader starts an unfinished replay again. It never repeats one whose result is recorded.

mod completions;
mod drop_evidence;
mod requests;
mod sender;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use runyard_capture::openai::uses_server_state;
use runyard_leader::replay::ReplayTally;
use runyard_proto::v1::ReplayDetails;
use runyard_state::entity::{Deployment, Replay, ReplayDetailsBlob};
use runyard_state::{Command, RevisionUpdate, State, UpdateRevision};
use runyard_transport::task;
use runyard_types::{Digest, DurationMs, ProjectName};
use tokio_util::sync::CancellationToken;

use self::drop_evidence::DropEvidence;
use self::requests::CapturedRequests;
use self::sender::{ReplayKey, ReplaySender};
use crate::context::ControllerContext;

/// The sending time after which a replay starts no further request.
const TIME_LIMIT: DurationMs = DurationMs(10 * 60_000);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two looks at the deployments, so that a burst of changes costs one.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// Runs replays until `stop` is cancelled.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    stop.run_until_cancelled(watch(&ctx)).await;
}

async fn watch(ctx: &ControllerContext) {
    let mut replays = FuturesUnordered::new();
    let mut started = BTreeSet::new();
    let mut changes = ctx.replicated.watch();
    loop {
        changes.mark_unchanged();
        for key in running_replays(&ctx.replicated.local_view().state) {
            if started.insert(key.clone()) {
                replays.push(run_while_awaited(ctx, key));
            }
        }

        let next_change = async {
            tokio::time::sleep(SCAN_INTERVAL).await;
            changes.changed().await
        };
        // Cancel-safe: the replays stay in their set.
        tokio::select! {
            Some(key) = replays.next() => {
                started.remove(&key);
            }
            changed = next_change => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

fn running_replays(state: &State) -> Vec<ReplayKey> {
    let key_of = |deployment: &Deployment| {
        let revision = deployment.running_replay()?.number;
        let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
        Some(ReplayKey { project, deployment, revision })
    };
    state.deployments.values().filter_map(|deployment| key_of(deployment)).collect()
}

/// Runs a replay until its result is recorded or its rollout has ended.
async fn run_while_awaited(ctx: &ControllerContext, key: ReplayKey) -> ReplayKey {
    let has_ended = async {
        while key.revisions(&ctx.replicated.local_view().state).is_some() {
            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    };
    // Cancel-safe: nothing waits for the result of a replay that has ended.
    tokio::select! {
        () = Box::pin(replay_and_record(ctx, &key)) => {}
        () = has_ended => {}
    }
    key
}

async fn replay_and_record(ctx: &ControllerContext, key: &ReplayKey) {
    let Some(mut sender) = ReplaySender::new(ctx, key) else { return };
    let mut tally = ReplayTally::new(sender.max_changed_permille);
    let captured = sender.read_requests().await;
    let ending = match &captured {
        Ok(Some(captured)) => send_all(&mut sender, captured, &mut tally).await,
        Ok(None) => Ok("no requests have been captured yet".to_owned()),
        Err(problem) => Err(problem.clone()),
    };

    let mut replay = Replay::new(tally.outcome(ending.is_err()), sender.old_revision());
    replay.counts = tally.counts();
    replay.note = ending.unwrap_or_else(|problem| problem);

    // Collection must not delete the details before the state refers to them.
    let _guard = ctx.store.guard_against_collection();
    if let Ok(Some(CapturedRequests { dataset, oldest, .. })) = captured {
        match store_details(ctx, &key.project, tally.into_details()).await {
            Ok(digest) => {
                let blob = |digest| ReplayDetailsBlob { digest, dataset, oldest_request: oldest };
                replay.details = digest.map(blob);
            }
            // The verdict stands, and sending the requests again could have side effects.
            Err(error) => {
                tracing::warn!(error, "failed to store the details of a replay");
                let separator = if replay.note.is_empty() { "" } else { "; " };
                replay.note += &format!("{separator}its details could not be stored");
            }
        }
    }

    record(ctx, key, replay).await;
}

/// Sends the requests one at a time, and returns the replay's note.
///
/// # Errors
/// Says why the replay cannot go on.
async fn send_all(
    sender: &mut ReplaySender<'_>,
    captured: &CapturedRequests,
    tally: &mut ReplayTally,
) -> Result<String, String> {
    // The new revision lacks the old one's conversations, and a replay must not add to them.
    let (stateful, requests): (Vec<_>, Vec<_>) =
        captured.requests.iter().partition(|it| uses_server_state(&it.path, &it.request));
    let total = requests.len();
    let (mut notes, mut drop_evidence) = (Vec::new(), DropEvidence::default());
    if !stateful.is_empty() {
        let count = stateful.len();
        let note =
            format!("requests that use the server's stored responses were not sent ({count})");
        if total == 0 && sender.max_changed_permille.is_some() {
            return Err(format!("{note}, so remove `max-changed`, which has no others to compare"));
        }
        notes.push(note);
    }

    for request in requests {
        if tally.has_enough_failures() {
            notes.push(format!("it stopped before the rest of {total}"));
            break;
        }
        if sender.sending_time() >= Duration::from_millis(TIME_LIMIT.0) {
            notes.push(format!("the rest of {total} were not sent within {TIME_LIMIT}"));
            break;
        }

        let (mut answers, is_second_try) = sender.send_with_second_try(request).await?;
        completions::keep_only_content(&mut answers, &captured.drop);
        captured.remove_dropped_fields(&mut answers);
        tally.add(&request.request_id, &request.path, &answers, is_second_try);
        drop_evidence.add(request.has_dropped_fields, !answers.new.failure.is_empty());
    }

    notes.extend(tally.max_changed_note());
    let paths = captured.requests.iter().map(|request| request.path.as_str());
    notes.extend(completions::prompt_cache_note(tally, paths));
    let is_mostly_untested = tally.is_mostly_untested();
    if drop_evidence.may_explain_failures() && (is_mostly_untested || tally.counts().failed > 0) {
        notes.push("one possible cause: the requests lack the fields in `capture.drop`".to_owned());
    } else if is_mostly_untested {
        notes.push("one possible cause: the requests lack their headers and query".to_owned());
    }
    Ok(notes.join("; "))
}

/// Returns `None` if there is nothing to store.
async fn store_details(
    ctx: &ControllerContext,
    project: &ProjectName,
    details: ReplayDetails,
) -> Result<Option<Digest>, String> {
    let bytes = details.encode_to_vec();
    if bytes.is_empty() {
        return Ok(None);
    }

    let (store, project) = (ctx.store.clone(), project.clone());
    let stored = task::blocking(move || store.put_blob(&project, bytes)).await;
    stored.map_err(|error| error.to_string())?.map(Some).map_err(|error| error.to_string())
}

/// Proposes the result until the local state has it. Returning sooner would start the replay again.
async fn record(ctx: &ControllerContext, key: &ReplayKey, replay: Replay) {
    let command = Command::UpdateRevision(UpdateRevision {
        project: key.project.clone(),
        deployment: key.deployment.clone(),
        revision: key.revision,
        update: RevisionUpdate::FinishReplay { replay: Box::new(replay) },
    });

    while key.revisions(&ctx.replicated.local_view().state).is_some() {
        if let Err(error) = ctx.replicated.propose(command.clone()).await {
            tracing::debug!(%error, "failed to record the result of a replay");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
