//! Invariants of every state transition, which are checked in addition to the invariants of the
//! state itself.

use runyard_state::entity::{
    AliasMove, RevisionState, Task, TaskState, VersionStatus, WorkerPhase,
};
use runyard_state::{ApplyResult, ArchiveRuns, Command, CommandReply, State, check_invariants};
use runyard_types::{ModelName, ProjectName};

/// Checks the transition from `before` to `after` that `command` caused.
pub(crate) fn check(
    before: &State,
    command: &Command,
    after: &State,
    applied: &ApplyResult,
    index: u64,
) {
    let violations = check_invariants(after);
    assert!(violations.is_empty(), "after {command:?}: {violations:#?}");
    if changes_nothing(applied) {
        let mut same = before.clone();
        same.clock = after.clock;
        assert!(same == *after, "a refusal changed the state: {command:?}: {:?}", applied.outcome);
        assert!(applied.events.is_empty(), "a refusal made events: {:?}", applied.events);
    }
    for (n, event) in applied.events.iter().enumerate() {
        let first = applied.events[0].number.1 as usize;
        assert_eq!(event.number, (index, (first + n) as u32), "a gap in the events of {command:?}");
    }
    assert!(after.clock.wall >= before.clock.wall && after.clock.elapsed >= before.clock.elapsed);
    let command = if let Command::Once(once) = command { &once.command } else { command };
    check_tasks(before, command, after);
    check_models(before, command, after);
    check_deployments(before, command, after);
}

fn changes_nothing(applied: &ApplyResult) -> bool {
    match &applied.outcome {
        Err(_) => true,
        Ok(CommandReply::Placed(items)) => items.iter().all(Result::is_err),
        Ok(CommandReply::Items(items)) => items.iter().all(Result::is_err),
        Ok(_) => false,
    }
}

fn check_tasks(before: &State, command: &Command, after: &State) {
    for (key, old) in before.tasks.iter() {
        let Some(new) = after.tasks.get(key) else {
            let leaves = |archive: &ArchiveRuns| {
                archive.project == key.project
                    && (key.run().is_some_and(|run| archive.runs.contains(run))
                        || archive.replicas.iter().any(|replica| replica.task == *key))
            };
            let may_leave = match command {
                Command::ArchiveRuns(archive) => leaves(archive),
                Command::DeleteRun(delete) => key.run() == Some(&delete.run),
                _ => false,
            };
            assert!(may_leave, "{key} is gone");
            let is_over = old.state.is_final() && old.attempts.iter().all(|a| a.is_released());
            assert!(is_over, "{key} left the state, and was not over");
            continue;
        };
        if std::sync::Arc::ptr_eq(old, new) {
            continue;
        }
        check_attempts(old, new);
        // The autoscaler starts a stopped replica again.
        let retried = matches!(command, Command::RetryRun(_) | Command::OverrideGate(_))
            || matches!(command, Command::UpdateRevision(_)) && key.run().is_none();
        assert!(
            !old.state.is_final() || old.state == new.state || retried,
            "{key} went from {:?} to {:?} by {command:?}",
            old.state,
            new.state
        );
        let finished = matches!(
            command,
            Command::FinishAttempt(_)
                | Command::ResolveTasks(_)
                | Command::DecideGate(_)
                | Command::ApproveGate(_)
                | Command::OverrideGate(_)
                | Command::AdvanceRevision(_)
                | Command::UpdateRevision(_)
                | Command::ControlRollout(_)
                // A deploy succeeds at once if the requested spec is already serving.
                | Command::Deploy(_)
        );
        if new.state == TaskState::Succeeded && old.state != TaskState::Succeeded {
            assert!(finished, "{key} succeeded by {command:?}");
        }
        let result = matches!(
            command,
            Command::FinishAttempt(_) | Command::ResolveTasks(_) | Command::RetryRun(_)
        );
        assert!(old.result == new.result || result, "{key} has another result by {command:?}");
    }
}

fn check_attempts(old: &Task, new: &Task) {
    let key = &old.key;
    assert!(new.newest_attempt_number() >= old.newest_attempt_number(), "{key} lost an attempt");
    for before in &old.attempts {
        let Some(after) = new.attempt(before.number) else {
            let is_archived = new
                .archived_attempts
                .as_ref()
                .is_some_and(|earlier| earlier.last_attempt >= before.number);
            assert!(is_archived && before.is_released(), "{key} lost attempt {}", before.number);
            continue;
        };
        let name = format!("{key}.{}", before.number);
        assert!(after.may_start || !before.may_start, "{name} was called back");
        assert!(before.outcome.is_none() || before.outcome == after.outcome, "{name} ended anew");
        assert!(
            before.ended_at.is_none() || before.ended_at == after.ended_at,
            "{name} ended anew"
        );
        assert_eq!(before.fencing_token, after.fencing_token, "{name}");
        assert!(before.stop.is_none() || after.stop.is_some(), "{name} need not stop after all");
        for (rank, (was, is)) in before.workers.iter().zip(&after.workers).enumerate() {
            assert!(is.phase >= was.phase, "{name}:{rank} went back to {:?}", is.phase);
            assert!(
                is.log.sealed_to >= was.log.sealed_to
                    && is.metrics.sealed_to >= was.metrics.sealed_to,
                "{name}:{rank}"
            );
            let reopened = was.log.complete && !is.log.complete;
            let may_write = before.outcome.is_none() || was.phase != WorkerPhase::Released;
            assert!(!reopened || may_write, "{name}:{rank} goes on writing");
            assert_eq!((&is.node, &is.devices), (&was.node, &was.devices), "{name}:{rank}");
            let ran_late = is.phase == WorkerPhase::Running && was.phase < WorkerPhase::Running;
            assert!(!ran_late || before.outcome.is_none(), "{name}:{rank} began after its end");
        }
    }
    let tokens: Vec<u64> = new.attempts.iter().map(|attempt| attempt.fencing_token).collect();
    assert!(tokens.windows(2).all(|pair| pair[0] < pair[1]), "{key}: tokens {tokens:?}");
}

/// Checks that a protected alias moves only by its gate, by a rollback (including a cancelled
/// rollout) to a version that has served, by an override with a reason, or back from a pending move.
fn check_models(before: &State, command: &Command, after: &State) {
    for (key, old) in before.models.iter() {
        let new = after.models.get(key).unwrap_or_else(|| panic!("{} is gone", key.1));
        let recorded_count = new.versions.len() + new.removed.size();
        assert!(
            recorded_count >= old.versions.len() + old.removed.size(),
            "{} lost a version",
            key.1
        );
        for (name, alias) in old.aliases.iter().filter(|(_, alias)| alias.protected) {
            let now = new.aliases.get(name);
            if now.is_some_and(|now| now.version == alias.version && now.protected) {
                continue;
            }
            let targets = alias.targets();
            let mut earlier = targets
                .pending
                .iter()
                .map(|target| Some(target.version))
                .chain([targets.settled.as_ref().map(|target| target.version)]);
            let has_returned =
                alias.is_pending() && earlier.any(|version| version == now.map(|now| now.version));

            let allowed = has_returned
                || match command {
                    Command::DecideGate(_) | Command::ApproveGate(_) | Command::OverrideGate(_) => {
                        true
                    }
                    Command::Deploy(_) => now.is_some_and(|now| now.is_pending()),
                    Command::Rollback(_)
                    | Command::ReportRevision(_)
                    | Command::UpdateRevision(_)
                    | Command::CancelRun(_) => now.is_none_or(|now| {
                        served(before, key, now.moves.last()) && !is_left(after, key, now.version)
                    }),
                    Command::SetAlias(set) => set
                        .override_reason
                        .as_deref()
                        .is_some_and(|reason| !reason.trim().is_empty()),
                    _ => false,
                };
            assert!(allowed, "{}@{name} was moved by {command:?}", key.1);
        }
    }
}

fn served(before: &State, key: &(ProjectName, ModelName), to: Option<&AliasMove>) -> bool {
    let version = to.and_then(|to| before.models.get(key)?.version(to.version));
    version.is_some_and(|version| version.status != VersionStatus::Registered)
}

/// Returns whether the version was rolled back, so that it must not be the next candidate's
/// baseline.
fn is_left(state: &State, key: &(ProjectName, ModelName), version: u64) -> bool {
    let version = state.models.get(key).and_then(|model| model.version(version));
    version.is_some_and(|version| version.status == VersionStatus::RolledBack)
}

fn check_deployments(before: &State, command: &Command, after: &State) {
    for (key, old) in before.deployments.iter() {
        let new = after.deployments.get(key).unwrap_or_else(|| panic!("{} is gone", key.1));
        assert!(
            new.highest_rolled_back >= old.highest_rolled_back,
            "the latch of {} opened",
            key.1
        );
        assert!(new.revisions.len() >= old.revisions.len(), "{} lost a revision", key.1);
        if let Some(bad) = old.rolling_back_from {
            // Only a user may undo a rollback. Otherwise the revision must be rolled back or still
            // leaving, possibly under a new number.
            let is_left = new.revision(bad).is_some_and(|r| r.state == RevisionState::RolledBack);
            let is_kept = new.rolling_back_from.is_some() || is_left || new.is_removed();
            assert!(
                is_kept || matches!(command, Command::Rollback(_)),
                "that {}@{bad} was rolled back from is forgotten by {command:?}",
                key.1
            );
        }
        for (was, is) in old.revisions.iter().zip(&new.revisions) {
            let over = !was.state.wants_replicas();
            // A revision that was stopped to free capacity for its own rollback is marked as rolled
            // back once that succeeds.
            let bad = (was.state, is.state) == (RevisionState::Retired, RevisionState::RolledBack);
            assert!(!over || was.state == is.state || bad, "{}@{} came back", key.1, was.number);
            assert!(is.requests >= was.requests && is.errors >= was.errors);
        }
    }
}
