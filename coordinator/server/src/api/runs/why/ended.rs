//! Explains a finished task: the reason for its outcome, its exit status, and where to look next.
//!
//! A task is *overtaken* if a newer release made it skip its deployment or its promotion.

use runyard_history::run_outcome::is_overtaken;
use runyard_proto::v1::WhyResponse;
use runyard_state::State;
use runyard_state::entity::{Attempt, GateDecision, RunState, Task, TaskState};
use runyard_types::FrozenText;
use runyard_types::{AttemptKey, ExitReport, Parent, WorkerKey};

use super::describe_wedged_worker;
use crate::api::models::gate_override;
use crate::api::runs::{deploy_notes, failed_days, kept_files};

/// Returns the task that determined the outcome of these finished tasks: the first to fail, else
/// the first to be cancelled, else a deploy task whose revision was rolled back, else the task that
/// tells why nothing was deployed, else the last. A trial never determines it, unless there are only
/// trials.
pub(super) fn decisive_task<'a, 'b>(state: &State, tasks: &'b [&'a Task]) -> Option<&'b &'a Task> {
    // A baseline's failed evaluation explains no success.
    let is_beside_success = |task: &Task| {
        let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
        run.is_some_and(|run| run.state == RunState::Succeeded)
            && task.variant.is_some()
            && task.state != TaskState::Succeeded
    };
    let has_others = tasks.iter().any(|task| !is_beside_success(task));
    let non_trials = || {
        tasks
            .iter()
            .filter(|task| task.trial().is_none() && !(has_others && is_beside_success(task)))
    };
    let first_to_end_in = |states: &[TaskState]| {
        non_trials()
            .filter(|task| states.contains(&task.state))
            // A baseline's evaluation does not fail the run. Its gate does, and names the remedies.
            .min_by_key(|task| (task.variant.is_some(), task.ended_at.map_or(u64::MAX, |at| at.0)))
    };

    first_to_end_in(&[TaskState::Failed, TaskState::Error])
        .or_else(|| first_to_end_in(&[TaskState::Cancelled]))
        .or_else(|| non_trials().rfind(|task| deploy_notes::rollback_note(state, task).is_some()))
        .or_else(|| non_trials().rfind(|task| is_overtaken(task)))
        .or_else(|| {
            non_trials().find(|task| task.gate.as_ref().is_some_and(|it| it.stays_on_staging))
        })
        .or_else(|| {
            // Only a deploy task has a `revision`.
            let last = non_trials().rfind(|task| task.revision.is_some() || task.gate.is_some());
            last.filter(|task| {
                task.gate.is_some() || FrozenText::DeployUnchanged.is_in(&task.reason)
            })
        })
        .or_else(|| non_trials().next_back())
        .or_else(|| tasks.last())
}

pub(super) fn explain(state: &State, task: &Task, response: &mut WhyResponse) {
    let run = match &task.key.parent {
        Parent::Stage { run, .. } => Some(run.to_string()),
        Parent::Revision { .. } => None,
    };

    response.sentence = describe_outcome(state, task);
    response.sentence.extend(super::retry_advice::describe(state, task));
    // A pull request's gate is skipped if its verdict is that of the base, and then needs nobody.
    if task.state != TaskState::Skipped
        && let Some(advice) = gate_override::advice(state, task)
    {
        response.sentence.push_str(&format!("\n{advice}"));
    }
    if let Some(reason) = not_promoted_reason(state, task) {
        response.sentence.push_str(&format!("\nnot promoted: {reason}"));
    }
    if let Some(note) = deploy_notes::rollback_note(state, task) {
        response.sentence.push_str(&format!("\n{note}"));
    }
    if let Some(note) = deploy_notes::missing_evidence_note(state, task) {
        response.sentence.push_str(&format!("\n{note}"));
    }
    if let Some(note) = kept_files::describe_undeclared(state, task) {
        response.sentence.push_str(&format!("\n{note}"));
    }
    if task.state == TaskState::Cancelled
        && let Some(run) = task.key.run().and_then(|run| state.run(&task.key.project, run))
        && run.policy.was_superseded
    {
        response.sentence.push_str(&format!(
            "\nif the newer release has not gone live, `runyard retry {}` brings this one back",
            run.name
        ));
    }
    if is_overtaken(task) {
        response.sentence.push_str(
            "\na newer commit goes out as usual; to release this one, run it by hand, which asks for \
             an approval if its commit or data is older",
        );
    }
    // The task finished without waiting for its wedged worker, whose resources remain unavailable.
    if let Some(wedged) =
        task.attempts.iter().find_map(|attempt| describe_wedged_worker(state, task, attempt))
    {
        response.sentence.push_str(&format!("\n{wedged}"));
    }

    let kept_datasets = super::retry_advice::describe_kept_datasets(state, task);
    response.sentence.extend(kept_datasets.as_deref());

    let failed_day = (task.key.run().filter(|_| task.state != TaskState::Succeeded))
        .and_then(|run| failed_days::of_run(state, &task.key.project, run));
    if let Some((day, command)) = &failed_day {
        response
            .sentence
            .push_str(&format!("\n{day} has not run; `{command}` runs it on the newest data"));
    }

    let retry_command = |run: &Option<String>| match run {
        Some(run) => format!("runyard retry {run}"),
        None => format!("runyard logs {}", task.key),
    };
    // `next` is the command that is suggested to the user.
    response.next = match task.state {
        _ if task.gate.is_some() => format!("runyard gate show {}", task.key),
        _ if kept_datasets.is_some() => match failed_day {
            Some((_, command)) => command,
            None => run.map(|run| format!("runyard describe {run}")).unwrap_or_default(),
        },
        TaskState::Failed | TaskState::Error if task.attempts.is_empty() => retry_command(&run),
        TaskState::Failed | TaskState::Error => format!("runyard logs {}", task.key),
        _ if task.is_stopped_early() => format!("runyard logs {}", task.key),
        TaskState::Cancelled => retry_command(&run),
        TaskState::Skipped if !is_overtaken(task) => {
            run.map(|run| format!("runyard why {run}")).unwrap_or_default()
        }
        _ => run.map(|run| format!("runyard describe {run}")).unwrap_or_default(),
    };

    let has_failed = matches!(task.state, TaskState::Failed | TaskState::Error);
    if !has_failed {
        return;
    }

    response.opening = failure_opening(task);

    // A deploy stage has no log of its own. Its replicas' logs show why they did not start.
    let replicas = state.replicas_of(task);
    let logging_task = match decisive_task(state, &replicas) {
        Some(&replica) if task.attempts.is_empty() => replica,
        _ => failed_trial(state, task).unwrap_or(task),
    };
    if let Some(attempt) = logging_task.attempts.last() {
        response.log = decisive_worker(logging_task, attempt).to_string();
        response.next = format!("runyard logs {}", task.key);
    }
}

/// Returns the trial whose log shows why a sweep failed: a confirmation run, or else the first to fail.
fn failed_trial<'a>(state: &'a State, sweep: &Task) -> Option<&'a Task> {
    sweep.sweep()?;
    let tasks = state.stage_tasks(&sweep.key.project, sweep.key.run()?, sweep.stage.as_ref()?);
    let failed = tasks.filter(|task| task.trial().is_some() && task.state == TaskState::Failed);
    let trial =
        failed.min_by_key(|task| task.trial().is_some_and(|trial| trial.confirms.is_none()));
    trial.map(|task| &**task)
}

/// Returns why a gate that passed did not move its alias.
fn not_promoted_reason<'a>(state: &'a State, task: &'a Task) -> Option<&'a String> {
    if task.state != TaskState::Succeeded {
        return None;
    }

    let gate = task.gate.as_ref()?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    gate.not_promoted.as_ref().or(run.policy.no_promote.as_ref())
}

/// Returns the worker whose log explains the outcome. Defaults to the first if the decisive worker
/// is unknown.
fn decisive_worker(task: &Task, attempt: &Attempt) -> WorkerKey {
    WorkerKey {
        attempt: AttemptKey { task: task.key.clone(), number: attempt.number },
        rank: attempt.decisive_rank.unwrap_or(0),
    }
}

/// Returns the start of a failed task's sentence: its outcome, and a reason that is only the exit code, which
/// the next line has too.
fn failure_opening(task: &Task) -> String {
    let code = task.attempts.last().and_then(|attempt| attempt.exit.as_ref()?.code);
    let is_only_code =
        code.is_some_and(|code| task.reason == format!("{} {code}", FrozenText::ExitStatus));
    let reason = if is_only_code { format!("{}\n", task.reason) } else { String::new() };
    format!("{}: {reason}", outcome_words(task))
}

fn outcome_words(task: &Task) -> &'static str {
    match task.state {
        TaskState::Cancelled => "it was cancelled",
        TaskState::Skipped => "it was skipped",
        TaskState::Failed => "it failed",
        TaskState::Error => "it ended in an infrastructure error",
        _ if task.cached => "it was restored from the cache",
        _ => "it succeeded",
    }
}

fn describe_outcome(state: &State, task: &Task) -> String {
    if let Some(gate) = &task.gate {
        let decision = match gate.decision {
            GateDecision::Passed => "passed the candidate",
            GateDecision::Rejected => "rejected the candidate",
            GateDecision::Waiting if task.state == TaskState::Cancelled => {
                &format!("was cancelled while it waited for approval ({})", task.reason)
            }
            GateDecision::Waiting => "is waiting for approval",
            GateDecision::Approved if gate.overridden.is_some() => {
                "passed the candidate after an admin's override"
            }
            GateDecision::Approved => "passed the candidate after approval",
            GateDecision::Refused => "was rejected by an approver",
        };
        let reason =
            if gate.reason.is_empty() { String::new() } else { format!(" ({})", gate.reason) };
        return if gate.summary.contains('\n') {
            format!("the gate {decision}{reason}:\n{}", gate.summary)
        } else {
            format!("the gate {decision}: {}{reason}", gate.summary)
        };
    }

    let mut sentence = outcome_words(task).to_owned();
    let reason = match task.state {
        TaskState::Succeeded if task.cached => &*task.cache_reason,
        // A task that was cancelled with its run has the run's reason.
        TaskState::Cancelled if task.reason.is_empty() => {
            return match run_cancel_reason(state, task) {
                Some(reason) if !reason.is_empty() => format!("{sentence}: {reason}"),
                _ => sentence,
            };
        }
        _ => &task.reason,
    };
    if !reason.is_empty() {
        sentence.push_str(&format!(": {reason}"));
    }

    if let Some(attempt) = task.attempts.last()
        && !matches!(task.state, TaskState::Skipped)
    {
        sentence.push_str(&format!("\n{}", describe_last_attempt(task, attempt)));
    }
    sentence
}

fn run_cancel_reason(state: &State, task: &Task) -> Option<String> {
    state.run(&task.key.project, task.key.run()?)?.cancelled.clone()
}

/// Describes the last attempt, such as `attempt 2 of 2, on gpu-01: exit code 3 after 12 s`.
fn describe_last_attempt(task: &Task, attempt: &Attempt) -> String {
    let nodes: Vec<String> = attempt.workers.iter().map(|worker| worker.node.to_string()).collect();
    let count = task.newest_attempt_number();
    let attempt_label = if count > 1 {
        format!("attempt {} of {count}", attempt.number)
    } else {
        "its only attempt".to_owned()
    };

    let exit =
        attempt.exit.as_ref().map(describe_exit).unwrap_or_else(|| match attempt.started_at {
            Some(_) => "no exit status was reported".to_owned(),
            None => "it never started".to_owned(),
        });
    // Use the process's own times, because the start and end of a short attempt reach the
    // coordinator together.
    let duration = attempt.exit.as_ref().map(|exit| exit.ended_at.since(exit.started_at));
    let duration_clause = match duration {
        Some(duration) if duration.0 > 0 => format!(" after {duration}"),
        _ => String::new(),
    };

    format!("{attempt_label}, on {}: {exit}{duration_clause}", nodes.join(", "))
}

fn describe_exit(exit: &ExitReport) -> String {
    match (exit.oom, exit.code, exit.signal) {
        (true, ..) => format!("killed: out of memory (peak {})", exit.memory_peak),
        (_, _, Some(signal)) => format!("terminated by signal {signal}"),
        (_, Some(code), _) => format!("exit code {code}"),
        (false, None, None) => "no exit status".to_owned(),
    }
}
