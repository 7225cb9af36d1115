//! Decides when each worker is evicted from a draining node.
//!
//! Workers that save checkpoints are evicted at once and lose no work. A replica waits for its
//! replacement. Without room for one, replicas are evicted one at a time, each only while all are
//! ready. Everything else may run to completion until the
//! drain deadline.

use runyard_state::entity::{Eligibility, Node, Task};
use runyard_state::{Command, EvictAttempt, State};
use runyard_types::{DurationMs, Parent, ProjectName, Protocol, WorkerKey};

use crate::deploy::has_capacity_for_replacement;
use crate::soft_state::LeaderSoftState;

/// What happens to a worker on a draining node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DrainAction {
    /// Evict the worker now.
    Evict,
    /// Keep the worker for now, for this reason.
    Keep(&'static str),
}

/// The revisions that have had a replica evicted in this pass.
type DrainedRevisions<'a> = Vec<(&'a ProjectName, &'a Parent)>;

/// Returns commands that evict the workers that are due to leave draining nodes.
pub(crate) fn due_evictions(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Vec<Command> {
    let draining = state.nodes.values().filter(|node| node.eligibility == Eligibility::Draining);
    // Handle nodes past their deadline first: they evict unconditionally, and the other nodes must
    // account for that.
    let (overdue, within_deadline): (Vec<&Node>, Vec<&Node>) =
        draining.map(|node| &**node).partition(|node| is_past_deadline(node, now));
    let mut drained_revisions = DrainedRevisions::new();
    let nodes = overdue.into_iter().chain(within_deadline);
    nodes
        .flat_map(|node| node_evictions(soft_state, state, now, node, &mut drained_revisions))
        .collect()
}

fn is_past_deadline(node: &Node, now: DurationMs) -> bool {
    node.drain_deadline.is_some_and(|deadline| now >= deadline)
}

fn node_evictions<'a>(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    node: &'a Node,
    drained_revisions: &mut DrainedRevisions<'a>,
) -> Vec<Command> {
    let is_past_deadline = is_past_deadline(node, now);
    let should_evict = |key: &&WorkerKey| match drain_action(soft_state, state, key) {
        DrainAction::Evict => true,
        DrainAction::Keep(_) => is_past_deadline && !is_ending(state, key),
    };

    let mut commands = Vec::new();
    for key in node.workers.iter().filter(should_evict) {
        let task = &key.attempt.task;
        // Evict one replica per revision per pass. The check for a second one would still see the
        // first as ready, on whichever node it runs.
        if matches!(task.parent, Parent::Revision { .. }) {
            let revision = (&task.project, &task.parent);
            if drained_revisions.contains(&revision) && !is_past_deadline {
                continue;
            }
            drained_revisions.push(revision);
        }

        let reason = match node.eligibility_reason.as_str() {
            "" => format!("node {} is being drained", node.name),
            drain_reason => format!("node {} is being drained ({drain_reason})", node.name),
        };
        commands.push(Command::EvictAttempt(EvictAttempt { attempt: key.attempt.clone(), reason }));
    }
    commands
}

/// Returns commands that evict every worker from a node whose host is about to shut down.
pub fn shutdown_evictions(state: &State, node: &Node) -> Vec<Command> {
    let cause = node.health_problem.as_deref().unwrap_or("its host is about to shut down");
    let reason = format!("node {}: {cause}", node.name);
    let active_workers = node.workers.iter().filter(|key| !is_ending(state, key));
    let evict =
        |key: &WorkerKey| EvictAttempt { attempt: key.attempt.clone(), reason: reason.clone() };
    active_workers.map(|key| Command::EvictAttempt(evict(key))).collect()
}

/// Returns the workers that a draining node is waiting for, each with the reason.
pub fn awaited_workers<'a>(
    soft_state: &'a LeaderSoftState,
    state: &'a State,
    node: &'a Node,
) -> impl Iterator<Item = (&'a WorkerKey, String)> {
    let draining_workers = (node.eligibility == Eligibility::Draining).then_some(&node.workers);
    draining_workers.into_iter().flatten().map(|key| match drain_action(soft_state, state, key) {
        DrainAction::Evict => (key, describe_eviction(state, key)),
        DrainAction::Keep(reason) => (key, reason.to_owned()),
    })
}

/// Describes an imminent eviction, and what a deployment loses by it.
fn describe_eviction(state: &State, key: &WorkerKey) -> String {
    let capacity_loss = || {
        let (task, attempt) = state.attempt(&key.attempt)?;
        let Parent::Revision { deployment: name, revision } = &task.key.parent else { return None };
        let replicas =
            state.deployment(&task.key.project, name)?.revision(*revision)?.wanted_replicas();

        attempt.started_at.map(|_| {
            format!(
                " before a replacement is ready, which leaves {name} with {} of {replicas} replicas",
                replicas.saturating_sub(1)
            )
        })
    };
    format!("it is about to be evicted{}", capacity_loss().unwrap_or_default())
}

fn drain_action(soft_state: &LeaderSoftState, state: &State, key: &WorkerKey) -> DrainAction {
    let Some((task, attempt)) = state.attempt(&key.attempt) else {
        return DrainAction::Keep("it is unknown to the coordinator");
    };
    if attempt.outcome.is_some() {
        return DrainAction::Keep("it has ended and is being cleaned up");
    }
    if attempt.stop.is_some() {
        return DrainAction::Keep("it is stopping");
    }
    if attempt.exited_at.is_some() {
        return DrainAction::Keep("it has exited and is uploading its result");
    }
    if attempt.started_at.is_none() || state.stage_checkpoint_config(&task.key).is_some() {
        return DrainAction::Evict;
    }
    if state.publish_limits_of(&task.key).is_some() {
        return DrainAction::Keep("it publishes a model, so it may run to completion");
    }
    let Parent::Revision { deployment: name, revision: number } = &task.key.parent else {
        return DrainAction::Keep("it saves no checkpoints, so it may run to completion");
    };

    let project = &task.key.project;
    let deployment = state.deployment(project, name);
    let revision = deployment.and_then(|deployment| deployment.revision(*number));
    if let Some((deployment, revision)) = deployment.zip(revision)
        && (revision.progress.replacing.is_some()
            || has_capacity_for_replacement(
                soft_state,
                state,
                state.clock.elapsed,
                deployment,
                revision,
            ))
    {
        return DrainAction::Keep("it keeps serving until its replacement is ready");
    }

    let replicas = || {
        state
            .replicas(project, name, *number)
            .filter(|replica| revision.is_none_or(|revision| revision.wants_replica(replica)))
    };
    let replica_count = replicas().count() as u32;
    if replica_count < 2 {
        return DrainAction::Keep("it is the only replica, so moving it would cause downtime");
    }

    let reports = soft_state.revision_reports(&(project.clone(), name.clone(), *number));
    // A new leader has no gateway reports yet. Reports may also predate another replica's eviction,
    // so check the state as well.
    let is_behind_gateway =
        revision.is_none_or(|revision| revision.spec.protocol != Protocol::None);
    let are_all_serving = !(is_behind_gateway && reports.is_empty())
        && reports.iter().all(|report| report.ready_replicas >= replica_count)
        && replicas().all(|replica| {
            is_running(replica)
                && revision.is_none_or(|revision| revision.has_passed_ready_check(replica))
        });
    if are_all_serving {
        DrainAction::Evict
    } else {
        DrainAction::Keep("it keeps serving until all other replicas are ready")
    }
}

fn is_running(replica: &Task) -> bool {
    replica.attempts.last().is_some_and(|attempt| {
        attempt.started_at.is_some() && attempt.outcome.is_none() && attempt.stop.is_none()
    })
}

fn is_ending(state: &State, key: &WorkerKey) -> bool {
    state
        .attempt(&key.attempt)
        .is_none_or(|(_, attempt)| attempt.outcome.is_some() || attempt.stop.is_some())
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::RevisionReport;
    use runyard_state::entity::RevisionSpec;
    use runyard_state::{DrainNode, ReportWorkers, RevisionStep, WorkerStep};
    use runyard_test_state::StateFixture;
    use runyard_types::{AttemptKey, NodeName};

    use super::*;

    const WORK: &str = "version: 3\nname: w\nstages:\n  saves: { run: x, checkpoint: c }\n  plain: { run: x }\n  late: { run: x }\n";

    fn n1() -> NodeName {
        "n1".parse().expect("a name")
    }

    fn runs(env: &mut StateFixture, attempt: &AttemptKey) {
        let (_, known) = env.state.attempt(attempt).expect("it was placed");
        let node = known.workers[0].node.clone();
        for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
            let items = vec![(WorkerKey { attempt: attempt.clone(), rank: 0 }, step)];
            env.ok(Command::ReportWorkers(ReportWorkers { node: node.clone(), items }));
        }
    }

    fn drain(env: &mut StateFixture, patience: Option<DurationMs>) {
        drain_node(env, n1(), patience);
    }

    fn drain_node(env: &mut StateFixture, node: NodeName, patience: Option<DurationMs>) {
        let (reason, principal) = ("new fan".into(), "ops".into());
        env.ok(Command::DrainNode(DrainNode { node, timeout: patience, reason, principal }));
    }

    fn asked(soft_state: &LeaderSoftState, env: &StateFixture) -> Vec<EvictAttempt> {
        let commands = due_evictions(soft_state, &env.state, env.state.clock.elapsed);
        let asked = commands.into_iter().map(|command| match command {
            Command::EvictAttempt(evict) => evict,
            other => panic!("{other:?}"),
        });
        asked.collect()
    }

    #[test]
    fn drain_evicts_checkpointing_tasks_immediately_and_others_at_deadline() {
        let (soft_state, mut env) = (LeaderSoftState::new(), StateFixture::new());
        env.node("n1", &[]);
        env.submit(WORK);
        let mut attempts = Vec::new();
        for task in ["w-1/saves", "w-1/plain", "w-1/late"] {
            env.queue(task, Vec::new());
            attempts.push(env.place(task, &["n1"]));
        }
        attempts[..2].iter().for_each(|attempt| runs(&mut env, attempt));
        assert_eq!(asked(&soft_state, &env), []);
        drain(&mut env, Some(DurationMs(60_000)));
        let first = asked(&soft_state, &env);
        let named: Vec<_> = first.iter().map(|evict| evict.attempt.to_string()).collect();
        assert_eq!(named, ["w-1/late.1", "w-1/saves.1"], "what has not begun loses nothing");
        assert_eq!(first[0].reason, "node n1 is being drained (new fan)");
        for evict in first {
            env.ok(Command::EvictAttempt(evict));
        }
        assert_eq!(asked(&soft_state, &env), []);
        let waits: Vec<_> =
            awaited_workers(&soft_state, &env.state, &env.state.nodes[&n1()]).collect();
        assert_eq!(waits.len(), 3, "{waits:?}");
        assert!(waits[1].1.contains("may run to completion"), "{waits:?}");
        env.pass(60_000);
        let last = asked(&soft_state, &env);
        assert_eq!(last.len(), 1);
        assert_eq!(last[0].attempt, attempts[1]);
    }

    #[test]
    fn drain_evicts_replicas_one_at_a_time_and_spares_sole_replica() {
        let (soft_state, mut env) = (LeaderSoftState::new(), StateFixture::new());
        env.node("n1", &[]);
        env.model();
        let first = env.deploy(0, None);
        let alone = env.place("digits@1/replica[0]", &["n1"]);
        runs(&mut env, &alone);
        env.advance(first, RevisionStep::Serving);
        drain(&mut env, None);
        assert_eq!(asked(&soft_state, &env), [], "its users would notice");
        let open = runyard_state::SetEligibility {
            node: n1(),
            eligibility: Eligibility::Open,
            reason: String::new(),
            principal: "ops".into(),
        };
        env.ok(Command::SetEligibility(open));

        deploy_two(&mut env, ["n1", "n1"]);
        drain(&mut env, None);
        say(&soft_state, 1);
        assert_eq!(asked(&soft_state, &env), [], "the other one is not ready");
        say(&soft_state, 2);
        assert_eq!(named(&asked(&soft_state, &env)), ["digits@2/replica[0].1"], "one at a time");

        let awaited = awaited_workers(&soft_state, &env.state, &env.state.nodes[&n1()]);
        let reasons: Vec<String> = awaited.map(|(_, reason)| reason).collect();
        assert!(reasons.concat().contains("leaves digits with 1 of 2 replicas"), "{reasons:?}");
    }

    /// Deploys a second revision with one replica on each of `nodes`.
    fn deploy_two(env: &mut StateFixture, nodes: [&str; 2]) {
        let deployment = env.state.deployments.values().next().expect("there is one").clone();
        let first_spec = deployment.revisions[0].spec.clone();
        env.deploy_spec(
            RevisionSpec { replicas: 2, command: "serve two".into(), ..first_spec },
            None,
        );
        for (replica, node) in ["digits@2/replica[0]", "digits@2/replica[1]"].iter().zip(nodes) {
            let attempt = env.place(replica, &[node]);
            runs(env, &attempt);
        }
    }

    /// Reports, as a gateway, how many replicas of the second revision are ready.
    fn say(soft_state: &LeaderSoftState, ready_replicas: u32) {
        let deployment = "digits".parse().expect("a name");
        let key = (ProjectName::default_project(), deployment, 2);
        let report = RevisionReport { revision: 2, ready_replicas, ..Default::default() };
        soft_state.set_revision_report(&n1(), key, report);
    }

    fn named(asked: &[EvictAttempt]) -> Vec<String> {
        asked.iter().map(|evict| evict.attempt.to_string()).collect()
    }

    #[test]
    fn draining_two_nodes_does_not_evict_all_replicas() {
        let (soft_state, mut env) = (LeaderSoftState::new(), StateFixture::new());
        env.node("n1", &[]);
        env.node("n2", &[]);
        env.model();
        let first = env.deploy(0, None);
        let alone = env.place("digits@1/replica[0]", &["n1"]);
        runs(&mut env, &alone);
        env.advance(first, RevisionStep::Serving);
        deploy_two(&mut env, ["n1", "n2"]);
        drain(&mut env, None);
        drain_node(&mut env, "n2".parse().expect("a name"), Some(DurationMs(60_000)));
        assert_eq!(asked(&soft_state, &env), [], "a new leader has heard no gateway yet");
        say(&soft_state, 2);
        let mut first = asked(&soft_state, &env);
        assert_eq!(named(&first), ["digits@2/replica[0].1"]);
        env.ok(Command::EvictAttempt(first.remove(0)));
        assert_eq!(asked(&soft_state, &env), [], "what the gateway says is old");
        env.pass(60_000);
        assert_eq!(named(&asked(&soft_state, &env)), ["digits@2/replica[1].1"], "its time is over");
    }
}
