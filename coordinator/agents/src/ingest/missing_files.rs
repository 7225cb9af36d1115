//! Adds a warning to the result of a resumed attempt whose outputs lack files of the earlier work.

use std::sync::Arc;
use std::time::Duration;

use runyard_leader::resume::missing_files_warning;
use runyard_state::{Command, FinishAttempt};
use runyard_transport::task::blocking;
use runyard_types::FrozenText::ResumedWithoutFiles;
use runyard_types::Outcome;

use crate::context::ReportContext;

/// How long an attempt's end waits for the lists of files.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds the warnings to the results in `commands`.
pub(super) async fn add_warnings(ctx: &ReportContext, commands: &mut [Command]) {
    for command in commands {
        if let Command::FinishAttempt(finish) = command
            && finish.outcome == Outcome::Succeeded
            && let Some(warning) = find_warning(ctx, finish).await
        {
            let separator = if finish.result.warning.is_empty() { "" } else { "; " };
            finish.result.warning += &format!("{separator}{warning}");
        }
    }
}

async fn find_warning(ctx: &ReportContext, finish: &FinishAttempt) -> Option<String> {
    let state = ctx.replicated.local_view().state.clone();
    let (_, attempt) = state.attempt(&finish.attempt)?;
    let has_resumed = attempt.checkpoints.as_ref().is_some_and(|it| it.resumed_from.is_some());
    // An agent gives the same warning about the files that the checkpoint names.
    let has_warning = ResumedWithoutFiles.is_in(&finish.result.warning);
    if !has_resumed || has_warning || finish.result.outputs.is_empty() {
        return None;
    }

    let (store, key, result) =
        (Arc::clone(&ctx.store), finish.attempt.clone(), finish.result.clone());
    let comparison = blocking(move || {
        let list_files = |root| {
            let tree = store.listing(&key.task.project, root).ok()?;
            Some(Vec::from_iter(tree.files.iter().map(|file| file.path.to_string())))
        };
        missing_files_warning(&state, &key, &result, &list_files)
    });
    match tokio::time::timeout(READ_TIMEOUT, comparison).await {
        Ok(Ok(warning)) => warning,
        _ => Some(format!("its outputs may lack files that were {ResumedWithoutFiles}")),
    }
}
