//! Waits for the files that nodes upload after an attempt has ended.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::Result;
use runyard_output::escape_controls;
use runyard_proto::{unkept_notice, v1};
use runyard_types::states::RunState;

use super::kept::{self, KeptKind};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this long, the user is told what the command waits for, and polls are as far apart.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Returns whether a task that `target` selects may soon have more kept files.
pub(super) fn is_uploading(run: &v1::Run, target: &RunTarget) -> bool {
    kept::tasks(run, target).any(|task| task.is_uploading_kept)
}

/// Returns `run` once those of its selected tasks that are uploading now have finished that, or after
/// `timeout`. Without a timeout, it also waits for tasks that have been asked to stop.
pub(crate) async fn for_kept_files(
    client: &Client,
    env: &CommandContext,
    mut run: v1::Run,
    target: &RunTarget,
    timeout: Option<Duration>,
) -> Result<v1::Run> {
    // A live attempt has a reason once it is asked to stop.
    let is_stopping =
        |attempt: &v1::Attempt| attempt.outcome.is_empty() && !attempt.reason.is_empty();
    let busy_tasks = |run: &v1::Run| -> BTreeSet<String> {
        let busy = kept::tasks(run, target).filter(|task| {
            task.is_uploading_kept
                || timeout.is_none() && task.attempts.last().is_some_and(is_stopping)
        });
        busy.map(|task| task.key.clone()).collect()
    };

    let (started_at, mut is_quiet) = (Instant::now(), true);
    let mut awaited = busy_tasks(&run);
    while let Some(task) = awaited.first()
        && timeout.is_none_or(|timeout| started_at.elapsed() < timeout)
    {
        if started_at.elapsed() >= QUIET_WAIT && std::mem::take(&mut is_quiet) {
            env.printer.note(&format!("waiting for the files of {}", escape_controls(task)));
        }
        tokio::time::sleep(if is_quiet { POLL_INTERVAL } else { QUIET_WAIT }).await;

        run = client.get_run(&target.run).await?;
        awaited = &awaited & &busy_tasks(&run);
    }
    Ok(run)
}

/// Says how to get a run's partial outputs and undeclared files, and names those that were left out.
pub(crate) async fn suggest_partial_outputs(client: &Client, env: &CommandContext, run: &v1::Run) {
    let target = RunTarget { run: run.name.clone(), subpath: String::new() };
    let waited = for_kept_files(client, env, run.clone(), &target, Some(QUIET_WAIT)).await;
    let run = waited.as_ref().unwrap_or(run);

    let name = escape_controls(&run.name);
    let entries = kept::list(run, &target);
    let mut undeclared =
        entries.iter().filter(|it| it.files.name == unkept_notice::UNDECLARED_FILES);
    if let Some(entry) = undeclared.find(|entry| !entry.files.note.is_empty()) {
        env.printer.note(&escape_controls(&format!("note: {}", entry.describe_note())));
    }
    let has = |kind| entries.iter().any(|entry| entry.is(kind) && !entry.files.root.is_empty());
    if has(KeptKind::Partial) && run.state != RunState::Succeeded {
        env.printer.suggest_command(&format!("runyard artifacts get {name} --partial"));
    } else if has(KeptKind::Undeclared) || has(KeptKind::Partial) || is_uploading(run, &target) {
        env.printer.suggest_command(&format!("runyard artifacts ls {name}"));
    }
}
