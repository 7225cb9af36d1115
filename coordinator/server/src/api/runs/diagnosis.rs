//! Converts a task's hangs, its exception and its first failing rank to response messages.

use runyard_proto::v1;
use runyard_state::entity::{HangStatus, StackGroup, Task, TaskState};
use runyard_types::states::HangState;
use runyard_types::{AttemptKey, WorkerKey};

/// Returns the latest hang of any attempt of `tasks`, preferring one that still lasts.
pub(super) fn latest_hang(tasks: &[&Task]) -> Option<v1::Hang> {
    let hangs = tasks.iter().flat_map(|task| {
        task.attempts
            .iter()
            .filter_map(move |attempt| Some((task, attempt, attempt.hang.as_ref()?)))
    });
    let (task, attempt, hang) = hangs
        .max_by_key(|(_, attempt, hang)| (attempt.ongoing_hang().is_some(), hang.detected_at))?;

    let state = match (hang.status, &attempt.outcome) {
        (HangStatus::Resumed, _) => HangState::Resumed,
        (HangStatus::Warned | HangStatus::Stopped, None) => HangState::Ongoing,
        (HangStatus::Warned | HangStatus::Stopped, Some(_)) => HangState::Ended,
    };
    let stacks = hang.diagnosis.stacks.iter().cloned();
    Some(v1::Hang {
        attempt: AttemptKey { task: task.key.clone(), number: attempt.number }.to_string(),
        state: state.into(),
        detected_ms: hang.detected_at.0,
        summary: hang.diagnosis.summary.clone(),
        stacks: stacks
            .map(|StackGroup { ranks, frames }| v1::StackGroup { ranks, frames })
            .collect(),
        note: hang.diagnosis.note.clone(),
    })
}

/// Returns the warning for a task that hangs now.
pub(super) fn hang_warning(task: &Task) -> Option<String> {
    Some(format!("it hangs: {}", task.attempts.last()?.ongoing_hang()?.summary))
}

/// Returns the line that ends a failed task's traceback, such as `KeyError: 'age'`.
pub(super) fn exception(task: &Task) -> Option<String> {
    if task.state != TaskState::Failed {
        return None;
    }

    let lines = &task.result.rank_error.as_ref()?.lines;
    let last_frame = lines.iter().rposition(|line| line.starts_with("  File "))?;
    // Indented lines quote the source.
    let line = lines.iter().skip(last_frame).find(|line| !line.starts_with(' '))?;
    // A stack dump is followed by any text.
    let class = line.split(':').next()?;
    (!class.contains(' ')).then(|| line.clone())
}

/// Returns the rank whose failure ended a distributed task.
pub(super) fn first_failure(task: &Task) -> Option<v1::FirstFailure> {
    let has_failed = matches!(task.state, TaskState::Failed | TaskState::Error);
    let attempt = task
        .attempts
        .last()
        .filter(|attempt| has_failed && attempt.hang_that_caused_stop().is_none())?;
    let error = task.result.rank_error.as_deref();
    let is_distributed =
        attempt.workers.len() > 1 || error.is_some_and(|error| error.rank.is_some());
    // A task also fails if its workers succeed but their outputs conflict.
    let has_exited_cleanly = attempt.exit.as_ref().is_some_and(|exit| exit.code == Some(0));
    if !is_distributed || has_exited_cleanly {
        return None;
    }

    // The worker whose exit decided the outcome. `error.rank` is the global rank of a process.
    let rank = attempt.decisive_rank?;
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    Some(v1::FirstFailure {
        worker: WorkerKey { attempt: key, rank }.to_string(),
        node: attempt.workers.get(rank as usize)?.node.to_string(),
        rank: error.and_then(|error| error.rank),
        lines: error.map(|error| error.lines.clone()).unwrap_or_default(),
    })
}
