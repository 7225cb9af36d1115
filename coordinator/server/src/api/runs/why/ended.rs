//! Explains a finished task: the reason for its outcome, its exit status, and where to look next.

use runyard_history::run_outcome::is_overtaken;
use runyard_proto::v1::WhyResponse;
use runyard_state::State;
use runyard_state::entity::{Attempt, GateDecision, Task, TaskState};
use runyard_types::{AttemptKey, ExitReport, Parent, WorkerKey};

use super::wedged;

/// Returns the task that determined the outcome of these finished tasks: the first to fail, else
/// the first to be cancelled, else the one that tells why nothing was deployed, else the
/// last. A trial never determines it, unless there are only trials.
pub(super) fn decisive<'a, 'b>(tasks: &'b [&'a Task]) -> Option<&'b &'a Task> {
    let deciding = || tasks.iter().filter(|task| task.trial().is_none());
    let first = |wanted: &[TaskState]| {
        deciding()
            .filter(|task| wanted.contains(&task.state))
            .min_by_key(|task| task.ended_at.map_or(u64::MAX, |at| at.0))
    };
    first(&[TaskState::Failed, TaskState::Error])
        .or_else(|| first(&[TaskState::Cancelled]))
        .or_else(|| deciding().rfind(|task| is_overtaken(task)))
        .or_else(|| {
            let last = deciding().rfind(|task| task.revision.is_some() || task.gate.is_some());
            last.filter(|task| task.gate.is_some() || task.reason.starts_with("no change: "))
        })
        .or_else(|| deciding().next_back())
        .or_else(|| tasks.last())
}

pub(super) fn tell(state: &State, task: &Task, answer: &mut WhyResponse) {
    let run = match &task.key.parent {
        Parent::Stage { run, .. } => Some(run.to_string()),
        Parent::Revision { .. } => None,
    };
    answer.sentence = sentence(state, task);
    if let Some(reason) = unmoved_alias(state, task) {
        answer.sentence.push_str(&format!("\nnot promoted: {reason}"));
    }
    if is_overtaken(task) {
        answer.sentence.push_str(
            "\na newer commit goes out as usual; to release this one, run it by hand, which asks for \
             an approval if its commit or data is older",
        );
    }
    // The task finished without waiting for its wedged worker, whose resources remain unavailable.
    if let Some(stuck) = task.attempts.iter().find_map(|attempt| wedged(state, task, attempt)) {
        answer.sentence.push_str(&format!("\n{stuck}"));
    }
    let again = |run: &Option<String>| match run {
        Some(run) => format!("runyard retry {run}"),
        None => format!("runyard logs {}", task.key),
    };
    answer.next = match task.state {
        _ if task.gate.is_some() => format!("runyard gate show {}", task.key),
        TaskState::Failed | TaskState::Error if task.attempts.is_empty() => again(&run),
        TaskState::Failed | TaskState::Error => format!("runyard logs {}", task.key),
        _ if task.is_stopped_early() => format!("runyard logs {}", task.key),
        TaskState::Cancelled => again(&run),
        TaskState::Skipped if !is_overtaken(task) => {
            run.map(|run| format!("runyard why {run}")).unwrap_or_default()
        }
        _ => run.map(|run| format!("runyard describe {run}")).unwrap_or_default(),
    };
    let failed = matches!(task.state, TaskState::Failed | TaskState::Error);
    if !failed {
        return;
    }
    // A deploy stage has no log of its own. Its replicas' logs show why they did not start.
    let replicas = state.replicas_of(task);
    let server = decisive(&replicas).copied().filter(|_| task.attempts.is_empty());
    let told = server.unwrap_or(task);
    if let Some(attempt) = told.attempts.last() {
        answer.log = decisive_worker(told, attempt).to_string();
        answer.next = format!("runyard logs {}", task.key);
    }
}

/// Returns why a gate that passed did not move its alias.
fn unmoved_alias<'a>(state: &'a State, task: &'a Task) -> Option<&'a String> {
    let gate = task.gate.as_ref().filter(|_| task.state == TaskState::Succeeded)?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    gate.not_promoted.as_ref().or(run.policy.no_promote.as_ref())
}

/// Returns the worker whose log explains the outcome. Defaults to the first if the decisive worker
/// is unknown.
fn decisive_worker(task: &Task, attempt: &Attempt) -> WorkerKey {
    WorkerKey {
        attempt: AttemptKey { task: task.key.clone(), number: attempt.number },
        rank: attempt.decisive.unwrap_or(0),
    }
}

fn sentence(state: &State, task: &Task) -> String {
    let word = match task.state {
        TaskState::Cancelled => "it was cancelled",
        TaskState::Skipped => "it was skipped",
        TaskState::Failed => "it failed",
        TaskState::Error => "it ended in an infrastructure error",
        _ if task.cached => "it was restored from the cache",
        _ => "it succeeded",
    };
    if let Some(gate) = &task.gate {
        let decision = match gate.decision {
            GateDecision::Passed => "passed the candidate",
            GateDecision::Rejected => "rejected the candidate",
            GateDecision::Waiting => "is waiting for approval",
            GateDecision::Approved => "passed the candidate after approval",
            GateDecision::Refused => "was rejected by an approver",
        };
        let reason =
            if gate.reason.is_empty() { String::new() } else { format!(" ({})", gate.reason) };
        return match gate.summary.contains('\n') {
            true => format!("the gate {decision}{reason}:\n{}", gate.summary),
            false => format!("the gate {decision}: {}{reason}", gate.summary),
        };
    }
    let mut told = word.to_owned();
    let reason = match task.state {
        TaskState::Succeeded if task.cached => &*task.cache_reason,
        // A task that was cancelled with its run has the run's reason.
        TaskState::Cancelled if task.reason.is_empty() => {
            return match cancelled(state, task) {
                Some(reason) if !reason.is_empty() => format!("{told}: {reason}"),
                _ => told,
            };
        }
        _ => &task.reason,
    };
    if !reason.is_empty() {
        told.push_str(&format!(": {reason}"));
    }
    if let Some(attempt) = task.attempts.last()
        && !matches!(task.state, TaskState::Skipped)
    {
        told.push_str(&format!("\n{}", describe_last_attempt(task, attempt)));
    }
    told
}

fn cancelled(state: &State, task: &Task) -> Option<String> {
    state.run(&task.key.project, task.key.run()?)?.cancelled.clone()
}

/// Describes the last attempt, such as `attempt 2 of 2, on gpu-01: exit code 3 after 12 s`.
fn describe_last_attempt(task: &Task, attempt: &Attempt) -> String {
    let nodes: Vec<String> = attempt.workers.iter().map(|worker| worker.node.to_string()).collect();
    let count = task.newest();
    let number = if count > 1 {
        format!("attempt {} of {count}", attempt.number)
    } else {
        "its only attempt".to_owned()
    };
    let exit = attempt.exit.as_ref().map(exit).unwrap_or_else(|| match attempt.started_at {
        Some(_) => "no exit status was reported".to_owned(),
        None => "it never started".to_owned(),
    });
    // Use the process's own times, because the start and end of a short attempt reach the
    // coordinator together.
    let ran = attempt.exit.as_ref().map(|exit| exit.ended_at.since(exit.started_at));
    let took = match ran {
        Some(ran) if ran.0 > 0 => format!(" after {ran}"),
        _ => String::new(),
    };
    format!("{number}, on {}: {exit}{took}", nodes.join(", "))
}

fn exit(exit: &ExitReport) -> String {
    match (exit.oom, exit.code, exit.signal) {
        (true, ..) => format!("killed: out of memory (peak {})", exit.memory_peak),
        (_, _, Some(signal)) => format!("terminated by signal {signal}"),
        (_, Some(code), _) => format!("exit code {code}"),
        (false, None, None) => "no exit status".to_owned(),
    }
}
