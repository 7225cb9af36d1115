use runyard_proto::agent::{ProcessState, RankStack, WorkerReport, WorkerStacks};
use runyard_state::entity::TaskResult;
use runyard_state::{ReportWorkers, SetLiveness, WorkerStep};
use runyard_test_state::StateFixture;
use runyard_types::{DurationMs, Outcome};

use super::*;
use crate::scheduling::demands::ready_demands;

const REDUCE: &str = "all_reduce (torch/distributed/distributed_c10d.py:9)";
const BARRIER: &str = "barrier (torch/distributed/distributed_c10d.py:7)";
const LOAD: &str = "load (train.py:3)";

fn node(number: u32) -> NodeName {
    format!("n{number}").parse().expect("a name")
}

/// Returns evidence with one rank per node. Each stack has one frame per line.
fn evidence(stacks: &[&str]) -> HangEvidence {
    let workers = (0..).zip(stacks).map(|(rank, stack)| {
        let frames = stack.lines().map(str::to_owned).collect();
        let ranks = vec![RankStack { rank, frames, ..RankStack::default() }];
        (node(rank), WorkerStacks { ranks, problem: String::new() })
    });
    HangEvidence { workers: workers.collect(), cut_links: Vec::new() }
}

#[track_caller]
fn assert_finding(evidence: &HangEvidence, words: &str, avoid: &[u32]) {
    let found = diagnosis::diagnose(DurationMs(5_000), evidence, &[]);
    assert!(found.summary.contains(words), "{found:?}");
    assert_eq!(found.nodes_to_avoid, avoid.iter().copied().map(node).collect());
}

#[test]
fn rank_that_differs_from_the_majority_is_blamed() {
    let words = "rank 1 on n1 differs from the others, in load (train.py:3)";
    assert_finding(&evidence(&[REDUCE, LOAD, REDUCE]), words, &[1]);
    assert_finding(&evidence(&[REDUCE, LOAD, BARRIER]), words, &[1]);
    assert_finding(&evidence(&[REDUCE, REDUCE, BARRIER]), "rank 2 on n2 differs", &[2]);
}

#[test]
fn ties_unknown_stacks_and_waiting_ranks_are_not_blamed() {
    assert_finding(&evidence(&[REDUCE, BARRIER]), "none has a majority", &[]);
    assert_finding(&evidence(&[REDUCE, LOAD]), "rank 1 on n1 is in load", &[]);
    assert_finding(&evidence(&[REDUCE, REDUCE, BARRIER, ""]), "none has a majority", &[]);
    assert_finding(&evidence(&[REDUCE, "", REDUCE]), "ranks 0, 2 on n0, n2 are in all_", &[]);
    assert_finding(&evidence(&[REDUCE; 3]), "all 3 ranks are in all_reduce", &[]);
    assert_finding(&evidence(&[LOAD, LOAD, REDUCE]), "ranks 0-1 on n0, n1 are in load", &[]);
}

#[test]
fn process_state_is_blamed_unless_every_node_has_it() {
    let mut found = evidence(&["", ""]);
    found.workers[1].1.ranks[0].set_state(ProcessState::DiskWait);
    assert_finding(&found, "rank 1 on n1 is waiting for a disk", &[1]);
    found.workers[0].1.ranks[0].set_state(ProcessState::DiskWait);
    assert_finding(&found, "ranks 0-1 on n0, n1 are waiting", &[]);
}

#[test]
fn cut_link_outranks_differing_stacks() {
    let mut found = evidence(&[BARRIER, REDUCE, REDUCE]);
    found.cut_links = vec![(node(2), node(1)), (node(1), node(2))];
    assert_finding(&found, "the link between n1 and n2 is cut", &[2]);
    found.cut_links.push((node(0), node(1)));
    assert_finding(&found, "between n0 and n1, between n1 and n2 are cut", &[1]);
}

#[test]
fn diagnosis_and_probes_of_a_large_gang_are_bounded() {
    let stacks: Vec<_> = (0..200).map(|rank| format!("{rank:300}\n").repeat(90)).collect();
    let found = evidence(&stacks.iter().map(String::as_str).collect::<Vec<_>>());
    let stored = runyard_types::encode(&diagnosis::diagnose(DurationMs(5_000), &found, &[]));
    assert!(stored.len() < 32 << 10, "{} bytes", stored.len());
    let probes = |count| links_to_probe(&(0..count).map(node).collect::<Vec<_>>()).len();
    assert_eq!([1, 3, 200].map(probes), [0, 6, 256]);
}

/// Starts a gang on three of four nodes.
fn running(then: &str) -> (StateFixture, AttemptKey) {
    let mut env = StateFixture::new();
    (0..4).for_each(|number| env.node(node(number).as_str(), &[]));
    env.submit(&format!(
        "version: 3\nname: t\nstages:\n  a: {{ run: x, nodes: 3, hang-after: {{ after: 5s, then: {then} }} }}\n"
    ));
    env.queue("t-1/a", Vec::new());
    let attempt = env.place("t-1/a", &["n0", "n1", "n2"]);
    for step in [WorkerStep::Prepared { port: 1 }, WorkerStep::Running { port: 1 }] {
        for rank in 0..3 {
            let items = vec![(WorkerKey { attempt: attempt.clone(), rank }, step.clone())];
            env.ok(Command::ReportWorkers(ReportWorkers { node: node(rank), items }));
        }
    }
    (env, attempt)
}

/// Returns the soft state in which two workers are stalled, and the third reports `last`.
fn reported(attempt: &AttemptKey, last: Progress) -> LeaderSoftState {
    let live = LeaderSoftState::new();
    for (rank, progress) in (0..).zip([Progress::Stalled, Progress::Stalled, last]) {
        let (phase, progress) = (Phase::Running.into(), progress.into());
        let report = WorkerReport { phase, progress, ..WorkerReport::default() };
        live.set_worker_report(WorkerKey { attempt: attempt.clone(), rank }, report);
    }
    live
}

fn conclusion(env: &StateFixture, attempt: &AttemptKey, last: Progress) -> Option<Command> {
    record_hang_command(
        &reported(attempt, last),
        &env.state,
        attempt,
        &evidence(&[REDUCE, LOAD, REDUCE]),
    )
}

#[test]
fn hang_needs_every_worker_stalled_and_only_progress_clears_it() {
    let (mut env, key) = running("warn");
    assert_eq!(conclusion(&env, &key, Progress::Advancing), None);
    assert_eq!(conclusion(&env, &key, Progress::Unspecified), None);
    env.ok(conclusion(&env, &key, Progress::Stalled).expect("a hang"));
    assert_eq!(conclusion(&env, &key, Progress::Stalled), None);
    assert_eq!(clear_hang_commands(&reported(&key, Progress::Unspecified), &env.state), []);
    env.ok(clear_hang_commands(&reported(&key, Progress::Advancing), &env.state).remove(0));
    assert!(conclusion(&env, &key, Progress::Stalled).is_some());
    env.ok(Command::SetLiveness(SetLiveness { node: node(0), liveness: Liveness::Unreachable }));
    assert_eq!(conclusion(&env, &key, Progress::Stalled), None);
}

#[test]
fn retry_avoids_the_blamed_node_for_a_limited_time() {
    let (mut env, key) = running("retry");
    env.ok(conclusion(&env, &key, Progress::Stalled).expect("a hang"));
    let outcome = Outcome::Ended { cause: Cause::Error, reason: "it hung".into() };
    env.finish(key, outcome, 0, TaskResult::default());
    let after = |ms| ready_demands(&env.state, DurationMs(env.state.clock.elapsed.0 + ms), 1);
    assert_eq!(after(60_000).demands[0].avoid, [(node(1), None)].into());
    assert!(after(60_000).next_ready_in.is_some());
    assert!(after(3_600_000).demands[0].avoid.is_empty());
}
