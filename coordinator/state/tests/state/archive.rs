//! Tests archiving and deleting finished runs, and that the models and deployments that came from
//! them keep working.

use std::sync::Arc;

use runyard_state::entity::{ArchivedAttempts, GateVerdict, Run, TaskResult};
use runyard_state::{
    ArchiveRuns, ArchivedReplica, Command, CommandReply, DeleteRun, RewriteArchive, SealChannel,
    SealSegment, SubmitRun,
};
use runyard_types::{Digest, Outcome, RunName, TaskKey, TimestampMs, WorkerKey};

use super::common::{TestEnv, attempt, cancel, project, retry};
use super::deployments::{remove, serve, stop_replicas};
use super::gates::decide;
use super::pipelines::{DIGITS, GRID, TWO};

/// Builds the command that appends `runs` and all events so far to the archive.
pub(crate) fn archive(env: &TestEnv, runs: &[&str]) -> ArchiveRuns {
    let from = env.state.archives.get(&project()).map_or(0, |archive| archive.end);
    let runs: Vec<RunName> = runs.iter().map(|run| run.parse().expect("a run")).collect();
    ArchiveRuns {
        project: project(),
        copied_digest: env.state.archived_runs_digest(&project(), &runs),
        runs,
        events_to: env.state.events.last().map_or((0, 0), |(number, _)| *number),
        from,
        to: from + 100,
        manifest: Digest::of(&from.to_le_bytes()),
        replicas: Vec::new(),
        base_manifest: None,
    }
}

/// Completes the logs and metrics of all of a run's workers, which must already be released.
pub(crate) fn close(env: &mut TestEnv, run: &str) {
    let run: Run = env.run(run).clone();
    let attempts: Vec<String> = env
        .state
        .tasks_of(&run)
        .flat_map(|task| task.attempts.iter().map(|a| format!("{}.{}", task.key, a.number)))
        .collect();
    for key in attempts {
        env.close_logs(&key);
        let (_, known) = env.state.attempt(&attempt(&key)).expect("an attempt");
        for (rank, worker) in known.workers.clone().into_iter().enumerate() {
            env.ok(Command::Seal(SealSegment {
                node: worker.node,
                worker: WorkerKey { attempt: attempt(&key), rank: rank as u32 },
                channel: SealChannel::Metrics,
                from: 0,
                to: 0,
                manifest: None,
                complete: true,
            }));
        }
    }
}

#[test]
fn only_settled_run_is_archived_and_its_key_and_number_stay_reserved() {
    let mut env = TestEnv::with_nodes(1, 1);
    let first: SubmitRun = env.submission(TWO);
    let submit = || Command::SubmitRun(Box::new(first.clone()));
    env.ok(submit());
    let refused = env.refused(Command::ArchiveRuns(archive(&env, &["two-1"])));
    assert!(refused.contains("still has pending work"), "{refused}");
    env.resolve();
    env.work("two-1/train", &["n1"], Outcome::Succeeded);
    env.resolve();
    env.place("two-1/report", &["n1"]);
    env.run_worker("two-1/report.1:0");
    env.finish("two-1/report.1", Outcome::Succeeded);
    assert_eq!(env.run_state("two-1"), "succeeded");
    let refused = env.refused(Command::ArchiveRuns(archive(&env, &["two-1"])));
    assert!(refused.contains("still has pending work"), "its worker is still there: {refused}");
    env.release("two-1/report.1");
    // Either all runs in the command are archived or none.
    env.submit(TWO);
    let refused = env.refused(Command::ArchiveRuns(archive(&env, &["two-1", "two-2"])));
    assert!(refused.contains("two-2"), "{refused}");
    let command = archive(&env, &["two-1"]);
    env.ok(Command::ArchiveRuns(command.clone()));
    let run: RunName = "two-1".parse().expect("a run");
    assert!(env.state.run(&project(), &run).is_none() && env.state.is_archived(&project(), &run));
    assert_eq!(env.state.tasks.size(), 2, "those of the other run");
    // Another leader may propose the same part again, or an older one.
    assert!(env.refused(Command::ArchiveRuns(command)).contains("cannot append range"));

    match env.ok(submit()) {
        CommandReply::Run { name, existed: true, .. } => assert_eq!(name, run),
        other => panic!("{other:?}"),
    }
    assert_eq!(env.submit(TWO).number, 3, "its number is not given again");
    for command in [Command::CancelRun(cancel("two-1")), Command::RetryRun(retry("two-1", None))] {
        let refused = env.refused(command);
        assert!(
            refused.contains("is archived") && refused.contains("runyard retry two-1"),
            "{refused}"
        );
    }
    env.restart();
    env.check_replay();
}

#[test]
fn archiving_reallocates_remaining_finished_tasks_unchanged() {
    let mut env = TestEnv::with_nodes(1, 1);
    for run in ["two-1", "two-2"] {
        env.submit(TWO);
        for stage in ["train", "report"] {
            env.resolve();
            env.work(&format!("{run}/{stage}"), &["n1"], Outcome::Succeeded);
        }
    }
    env.submit(TWO);
    let before = env.state.clone();
    env.ok(Command::ArchiveRuns(archive(&env, &["two-1"])));
    assert_eq!(env.state.tasks.size(), 4);
    for (key, task) in &env.state.tasks {
        assert_eq!(task, &before.tasks[key]);
        let has_moved = !Arc::ptr_eq(task, &before.tasks[key]);
        assert_eq!(has_moved, key.to_string().starts_with("two-2/"), "{key}");
    }
    env.check_replay();
}

#[test]
fn unsealed_metrics_delay_run_archival_for_ten_minutes() {
    let mut env = TestEnv::with_nodes(1, 1);
    for run in ["two-1", "two-2"] {
        env.submit(TWO);
        env.resolve();
        env.place(&format!("{run}/train"), &["n1"]);
        env.run_worker(&format!("{run}/train.1:0"));
        let metrics = [("loss".to_owned(), 0.5)].into_iter().filter(|_| run == "two-1").collect();
        let result = TaskResult { metrics, ..TaskResult::default() };
        env.finish_with(&format!("{run}/train.1"), Outcome::Succeeded, result);
        env.release(&format!("{run}/train.1"));
        env.resolve();
        env.work(&format!("{run}/report"), &["n1"], Outcome::Succeeded);
        env.close_logs(&format!("{run}/train.1"));
        env.close_logs(&format!("{run}/report.1"));
    }
    assert!(env.state.is_run_archivable(env.run("two-2")), "it wrote none");
    assert!(!env.state.is_run_archivable(env.run("two-1")));
    env.pass(10 * 60_000 + 1);
    assert!(env.state.is_run_archivable(env.run("two-1")));
}

#[test]
fn late_metrics_grace_period_starts_when_run_is_otherwise_settled() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    let metrics = [("loss".to_owned(), 0.5)].into_iter().collect();
    let result = TaskResult { metrics, ..TaskResult::default() };
    env.finish_with("two-1/train.1", Outcome::Succeeded, result);
    env.cancel("two-1");
    // The node is unreachable for an hour and then reports everything at once.
    env.pass(60 * 60_000);
    env.release("two-1/train.1");
    env.close_logs("two-1/train.1");
    assert!(!env.state.is_run_archivable(env.run("two-1")), "its metrics are on their way");
    env.pass(10 * 60_000 + 1);
    assert!(env.state.is_run_archivable(env.run("two-1")));
}

/// Builds the record that archives a replica's attempts up to number `to`.
fn leaving(env: &TestEnv, key: &str, to: u32) -> ArchivedReplica {
    let key = TaskKey::parse(&project(), key).expect("a key");
    let copy = env.state.archived_attempts_digest(&env.state.tasks[&key], to);
    ArchivedReplica { task: key, last_attempt: to, offset: 7, copy }
}

#[test]
fn replicas_are_archived_with_their_revision_and_old_attempts_earlier() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    serve(&mut env);
    let name = "digits@1/replica[0]";
    let part = |env: &TestEnv, to: u32| {
        let replicas = vec![leaving(env, name, to)];
        Command::ArchiveRuns(ArchiveRuns { replicas, ..archive(env, &[]) })
    };
    let refused = env.refused(part(&env, 1));
    assert!(refused.contains("still has pending work"), "it serves: {refused}");
    for number in 1..=3 {
        let attempt = format!("{name}.{number}");
        env.finish(&attempt, Outcome::Succeeded);
        env.release(&attempt);
        env.close_logs(&attempt);
        env.pass(10 * 60_000 + 1);
        env.place(name, &["n1"]);
        env.run_worker(&format!("{name}.{}:0", number + 1));
    }
    let key = TaskKey::parse(&project(), name).expect("a key");
    assert_eq!(env.state.last_archivable_attempt(&env.state.tasks[&key]), Some(3));
    let copied = part(&env, 2);
    env.ok(copied);
    let task = &env.state.tasks[&key];
    assert_eq!((task.attempts.len(), task.newest_attempt_number()), (2, 4), "{task:?}");
    assert_eq!(
        task.archived_attempts.as_deref(),
        Some(&ArchivedAttempts { last_attempt: 2, offset: 7 })
    );
    assert!(env.state.attempt(&attempt(&format!("{name}.2"))).is_none());
    assert_eq!(env.state.attempt(&attempt(&format!("{name}.4"))).expect("it lives").1.number, 4);

    env.ok(remove());
    stop_replicas(&mut env);
    env.close_logs(&format!("{name}.4"));
    assert_eq!(env.state_of(name), "cancelled");
    let before = env.state.finished_tasks();
    env.pass(10 * 60_000 + 1);
    env.ok(part(&env, 4));
    assert!(!env.state.tasks.contains_key(&key));
    assert_eq!(env.state.finished_tasks(), before, "that of runs");
    let deployment = env.state.deployments.values().next().expect("its numbers stay");
    assert_eq!(deployment.revision(1).expect("a revision").archived_replicas, [(0, 7)]);
    env.restart();
    env.check_replay();
}

#[test]
fn deleted_run_is_fully_removed_and_its_number_is_not_reused() {
    let mut env = TestEnv::with_nodes(1, 1);
    let delete = |run: &str| {
        let run = run.parse().expect("a run");
        let (project, principal) = (project(), "ann".to_owned());
        Command::DeleteRun(DeleteRun { project, run, created_at: TimestampMs(5), principal })
    };
    env.submit(TWO);
    assert!(
        env.refused(delete("two-1")).contains("cluster finalize"),
        "an older peer can't follow"
    );
    env.finalize();
    assert!(env.refused(delete("two-1")).contains("cancel it first"));
    for number in 1..=4 {
        env.cancel(&format!("two-{number}"));
        env.submit(TWO);
    }
    env.ok(delete("two-1"));
    let noted = env.state.archives.get(&project()).expect("counts").deleted;
    assert_eq!(noted.map(|deleted| deleted.runs), Some(1), "a first part may be on its way");
    env.ok(Command::ArchiveRuns(archive(&env, &["two-2", "two-3"])));
    env.ok(delete("two-3"));
    let is_deleted =
        |env: &TestEnv, run: &str| env.state.is_deleted(&project(), &run.parse().expect("a run"));
    let told = env.state.events.values().filter(|event| event.kind.subject().starts_with("two-3"));
    assert_eq!(told.map(|event| event.kind.name()).collect::<Vec<_>>(), ["run.deleted"]);
    let deleted = ["two-1", "two-2", "two-3", "two-4"].map(|run| is_deleted(&env, run));
    assert_eq!(deleted, [true, false, true, false]);
    assert!(env.refused(delete("two-3")).contains("two-3"), "once");

    // A part appended to the old manifest would bring the deleted runs back.
    let known = env.state.archives.get(&project()).expect("an archive").clone();
    let (from, deleted) = (known.manifest.expect("a list"), known.deleted.expect("one is in it"));
    let to = Digest::of(b"anew");
    let rewritten = RewriteArchive { project: project(), from, to, deleted };
    let late = ArchiveRuns { base_manifest: Some(from), ..archive(&env, &["two-4"]) };
    env.ok(Command::RewriteArchive(rewritten.clone()));
    assert!(
        env.refused(Command::RewriteArchive(rewritten))
            .contains("grew while it was being rewritten")
    );
    assert!(env.refused(Command::ArchiveRuns(late)).contains("rewritten concurrently"));
    let known = env.state.archives.get(&project()).expect("an archive");
    assert_eq!((known.manifest, known.deleted), (Some(to), None));
    assert_eq!(env.submit(TWO).number, 6);
    env.check_replay();
}

#[test]
fn run_changed_after_archive_copy_is_not_archived() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.work("two-1/train", &["n1"], Outcome::Succeeded);
    env.cancel("two-1");
    env.close_logs("two-1/train.1");
    assert!(env.state.is_run_archivable(env.run("two-1")));
    // The run is retried and finishes again before the leader proposes the copy, so it looks
    // unchanged.
    let copied = archive(&env, &["two-1"]);
    env.retry("two-1", None);
    env.cancel("two-1");
    assert!(env.state.is_run_archivable(env.run("two-1")));
    let refused = env.refused(Command::ArchiveRuns(copied));
    assert!(refused.contains("after it was copied"), "{refused}");
    // Metrics arrive after archiving has stopped waiting for them.
    let copied = archive(&env, &["two-1"]);
    env.ok(Command::Seal(SealSegment {
        node: super::common::node("n1"),
        worker: super::common::worker("two-1/train.1:0"),
        channel: SealChannel::Metrics,
        from: 0,
        to: 8,
        manifest: Some(Digest::of(b"metrics")),
        complete: true,
    }));
    let refused = env.refused(Command::ArchiveRuns(copied));
    assert!(refused.contains("after it was copied"), "{refused}");
    env.ok(Command::ArchiveRuns(archive(&env, &["two-1"])));
}

#[test]
fn models_gates_and_deployments_outlive_their_originating_run() {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(DIGITS);
    for stage in ["train", "eval"] {
        env.resolve();
        env.work(&format!("digits-1/{stage}"), &["n1"], Outcome::Succeeded);
    }
    env.resolve();
    let decision = decide(&env, "digits-1", GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(decision)));
    assert_eq!(env.champion(), Some(1));
    env.resolve();
    env.cancel("digits-1");
    close(&mut env, "digits-1");
    env.ok(Command::ArchiveRuns(archive(&env, &["digits-1"])));
    assert_eq!(env.champion(), Some(1));
    env.finalize();
    let (run, principal) = ("digits-1".parse().expect("a run"), "ann".to_owned());
    let delete = DeleteRun { project: project(), run, created_at: TimestampMs(0), principal };
    let refused = env.refused(Command::DeleteRun(delete));
    assert!(refused.contains("produced model digits@1"), "{refused}");
    let known = env.state.archives.get(&project()).expect("an archive");
    let counts = known.pipelines.values().flat_map(|it| it.verdict_counts.values());
    assert_eq!(counts.sum::<u32>(), 1);

    // The next candidate is compared with the archived run's model.
    env.submit(DIGITS);
    for stage in ["train", "eval"] {
        env.resolve();
        env.work(&format!("digits-2/{stage}"), &["n1"], Outcome::Succeeded);
    }
    env.resolve();
    let decision = decide(&env, "digits-2", GateVerdict::Pass);
    assert!(decision.champion.is_some());
    env.ok(Command::DecideGate(Box::new(decision)));
    assert_eq!(env.champion(), Some(2));
}

#[test]
fn archived_events_are_pruned_except_newest_and_unarchived_are_kept() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.state.limits.events_kept = 3;
    env.submit(GRID);
    env.cancel("grid-1");
    let all = env.state.events.size();
    assert!(all > 5, "{all}");
    env.submit(TWO);
    let command = ArchiveRuns { events_to: (env.index - 1, 0), ..archive(&env, &["grid-1"]) };
    let upto = command.events_to;
    env.ok(Command::ArchiveRuns(command));
    let (first, _) = env.state.events.first().expect("some stay");
    assert!(*first > upto || env.state.events.size() == 3, "{first:?}");
    assert!(
        env.state.events_floor > (0, 0) && env.state.newest_lost_event == (0, 0),
        "none was given up"
    );
    // An event that is never archived is eventually dropped, and the loss is recorded.
    env.state.limits.events = 1;
    env.submit(TWO);
    assert_eq!(env.state.newest_lost_event, env.state.events_floor);
}
