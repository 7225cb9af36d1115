//! Property tests that check all invariants after each command of a random sequence. Most commands
//! are plausible, and some are forged.

use proptest::prelude::*;
use runyard_pipeline_model::{Inconclusive, StageKind};
use runyard_state::entity::{
    Eligibility, GateVerdict, Liveness, NodeSelector, TaskState, VersionStatus,
};
use runyard_state::{
    ApproveGate, CancelRun, Command, DecideGate, EvictAttempt, FinishAttempt, LoseAttempt,
    LoseCheckpoint, Placement, PlanMaintenance, Preempt, RemoveNode, ReportWorkers, Resolution,
    ResolveTasks, RetryRun, RevisionOutcome, RevisionStep, Rollback, SaveCheckpoint, SealChannel,
    SealSegment, SetDevices, SetEligibility, SetHealth, SetLiveness, StopAttempt, WorkerPlacement,
    WorkerStep,
};
use runyard_testkit::case_count;
use runyard_types::{
    AttemptKey, Cause, Digest, DurationMs, NodeName, Outcome, TaskKey, TimestampMs, WorkerKey,
};

use super::common::{TestEnv, begin, error, failure, hello, leaving, node, project};
use super::deployments::{advance, report, spec};
use super::pipelines::{DIGITS, GANG, GRID, LONG, STUBBORN, TWO};

/// The random numbers that select one command and its arguments.
pub(crate) type Draw = (u8, u16, u16);

fn pick<T: Clone>(all: &[T], number: u16) -> Option<T> {
    (!all.is_empty()).then(|| all[number as usize % all.len()].clone())
}

const STEPS: usize = 300;

fn play(draws: &[Draw]) -> TestEnv {
    let mut env = TestEnv::with_nodes(3, 2);
    for number in 4..=5 {
        env.join(&format!("n{number}"), 0);
    }
    // Half of the sequences run in a cluster whose upgrade is not finalized.
    if draws.first().is_some_and(|draw| draw.2.is_multiple_of(2)) {
        env.finalize();
    }
    for (at, draw) in draws.iter().enumerate() {
        if let Some(command) = command(&mut env, *draw) {
            env.apply_after(u64::from(draw.2 % 7) * 300, command);
        }
        if at % 97 == 96 {
            env.restart();
        }
    }
    env
}

/// Generates the command that the draw selects. It is usually valid for the current state.
fn command(env: &mut TestEnv, (kind, a, b): Draw) -> Option<Command> {
    let tasks: Vec<TaskKey> = env.state.tasks.keys().cloned().collect();
    let attempts: Vec<AttemptKey> = env.state.unsettled_attempts.iter().cloned().collect();
    let queued: Vec<TaskKey> = env.state.queued_tasks.iter().cloned().collect();
    let runs: Vec<_> = env.state.runs.keys().map(|(_, name)| name.clone()).collect();
    Some(match kind % 32 {
        0 => {
            let text = pick(&[TWO, STUBBORN, GANG, GRID, LONG, DIGITS, DIGITS, DIGITS], a)?;
            let mut submission = env.submission(text);
            // One run in three has high priority.
            submission.priority = if b.is_multiple_of(3) { 1_000_000 } else { 0 };
            Command::SubmitRun(Box::new(submission))
        }
        1..=5 => resolve(env, a, b)?,
        6..=9 => place(env, &pick(&queued, a)?, b),
        26 if b.is_multiple_of(2) => {
            let saves = |key: &&AttemptKey| env.state.stage_checkpoint_config(&key.task).is_some();
            let saving: Vec<AttemptKey> = attempts.iter().filter(saves).cloned().collect();
            checkpoint(pick(&saving, a).or_else(|| pick(&attempts, a))?, b)
        }
        10..=15 => steps_of(env, &pick(&attempts, a)?, b)?,
        16..=18 => finish(env, pick(&attempts, a)?, b),
        19 => seal(env, &pick(&attempts, a)?, b)?,
        20 => Command::CancelRun(CancelRun {
            project: project(),
            run: pick(&runs, a)?,
            reason: String::new(),
            principal: "ann".into(),
        }),
        21 => Command::RetryRun(RetryRun {
            project: project(),
            run: pick(&runs, a)?,
            stage: None,
            principal: "ann".into(),
        }),
        22 if b.is_multiple_of(4) => Command::SetEligibility(SetEligibility {
            node: node(&format!("n{}", a % 5 + 1)),
            eligibility: pick(
                &[Eligibility::Open, Eligibility::Draining, Eligibility::Open],
                b / 4,
            )?,
            reason: String::new(),
            principal: "ops".into(),
        }),
        22 if b.is_multiple_of(13) => Command::RemoveNode(RemoveNode {
            node: node(&format!("n{}", a % 5 + 1)),
            force: b.is_multiple_of(2),
            principal: "ops".into(),
        }),
        22 if b.is_multiple_of(11) => maintenance(env, a, b / 11),
        22 if b.is_multiple_of(7) => Command::SetHealth(SetHealth {
            node: node(&format!("n{}", a % 5 + 1)),
            health_problem: a
                .is_multiple_of(2)
                .then(|| format!("its disk is full: {b} bytes free")),
            is_leaving: a.is_multiple_of(4),
        }),
        22 if b.is_multiple_of(5) => {
            let name = format!("n{}", a % 5 + 1);
            let mut devices = hello(&name, 1, if a % 5 < 3 { 2 } else { 0 }).devices;
            for device in &mut devices {
                device.unhealthy = b.is_multiple_of(2).then(|| "XID 79".to_owned());
                device.occupied_by = b.is_multiple_of(3).then(|| "pid 7, ann".to_owned());
            }
            Command::SetDevices(SetDevices { node: node(&name), devices })
        }
        22 => Command::SetLiveness(SetLiveness {
            node: node(&format!("n{}", a % 5 + 1)),
            liveness: pick(&[Liveness::Unreachable, Liveness::Lost, Liveness::Ready], b)?,
        }),
        23 | 24 => {
            let name = format!("n{}", a % 5 + 1);
            let devices = if a % 5 < 3 { 2 } else { 0 };
            Command::NodeHello(Box::new(hello(&name, u64::from(b % 4 + 1), devices)))
        }
        25 => lose(env, &attempts, a, b)?,
        26 if b.is_multiple_of(3) => Command::Preempt(Preempt {
            task: pick(&queued, a / 7)?,
            nodes: [node(&format!("n{}", b % 5 + 1))].into(),
            victims: [pick(&attempts, a)?].into(),
        }),
        26 => Command::StopAttempt(StopAttempt {
            attempt: pick(&attempts, a)?,
            cause: pick(&[Cause::Error, Cause::Failure, Cause::Cancelled], b)?,
            reason: "stop".into(),
            requeue: b.is_multiple_of(5),
        }),
        27 => gate(env, a, b)?,
        28..=30 => deployment(env, kind, a, b)?,
        31 if b.is_multiple_of(2) => archive(env, &pick(&runs, a)?, b)?,
        // Forged commands, for attempts and workers that never existed or are not current.
        _ => forged(&pick(&tasks, a)?, b),
    })
}

/// Generates a command that schedules an imminent maintenance window, or begins or ends one.
fn maintenance(env: &TestEnv, a: u16, b: u16) -> Command {
    let planned: Vec<u64> = env.state.maintenance.keys().copied().collect();
    let number = pick(&planned, a).filter(|_| !b.is_multiple_of(4));
    match (number, b % 4) {
        (Some(number), 1 | 2) => Command::BeginMaintenance(number),
        (Some(number), _) => Command::EndMaintenance(number),
        (None, _) => Command::PlanMaintenance(PlanMaintenance {
            selector: NodeSelector::Node(node(&format!("n{}", a % 5 + 1))),
            from: TimestampMs(env.wall + u64::from(b % 3) * 1_000),
            duration: DurationMs(2_000),
            drain_lead_time: DurationMs(u64::from(b % 2) * 1_000),
            reason: String::new(),
            principal: "ops".into(),
            every: b.is_multiple_of(5).then_some(DurationMs(4_000)),
        }),
    }
}

/// Generates a command that archives the run, or that first completes the metrics of one of its
/// workers.
fn archive(env: &TestEnv, run: &runyard_types::RunName, b: u16) -> Option<Command> {
    let known = env.state.run(&project(), run)?;
    for task in env.state.tasks_of(known) {
        for attempt in &task.attempts {
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            let open = attempt.workers.iter().position(|worker| !worker.metrics.complete);
            let Some(rank) = open.filter(|_| !b.is_multiple_of(5)) else { continue };
            let node = attempt.workers[rank].node.clone();
            return Some(Command::Seal(SealSegment {
                node,
                worker: WorkerKey { attempt: key, rank: rank as u32 },
                channel: SealChannel::Metrics,
                from: 0,
                to: 0,
                manifest: None,
                complete: true,
            }));
        }
    }
    Some(Command::ArchiveRuns(super::archive::archive(env, &[&run.to_string()])))
}

/// Generates a command that saves a checkpoint, loses one, or evicts the attempt.
fn checkpoint(attempt: AttemptKey, b: u16) -> Command {
    match b % 7 {
        0 => Command::LoseCheckpoint(LoseCheckpoint { attempt, reason: "rotten".into() }),
        1 => Command::EvictAttempt(EvictAttempt { attempt, reason: "drained".into() }),
        _ => Command::SaveCheckpoint(SaveCheckpoint {
            worker: WorkerKey { attempt, rank: u32::from(b % 16 / 15) },
            step: format!("step-{}", b % 11),
            saved_at: TimestampMs(u64::from(b)),
            root: Digest::of(&b.to_le_bytes()),
            bytes: 1,
            metrics: None,
        }),
    }
}

/// Generates `LoseAttempt`, usually for an attempt on a lost node. If there is no such attempt,
/// usually marks a node as lost instead.
fn lose(env: &TestEnv, attempts: &[AttemptKey], a: u16, b: u16) -> Option<Command> {
    let is_lost = |name: &NodeName| {
        env.state.nodes.get(name).is_some_and(|node| node.liveness == Liveness::Lost)
    };
    let on_lost = |key: &&AttemptKey| {
        let attempt = env.state.attempt(key).map(|(_, attempt)| attempt);
        attempt.is_some_and(|attempt| {
            attempt.outcome.is_none() && attempt.workers.iter().any(|w| is_lost(&w.node))
        })
    };
    let lost: Vec<AttemptKey> = attempts.iter().filter(on_lost).cloned().collect();
    let attempt = pick(attempts, a)?;
    if lost.is_empty() && !b.is_multiple_of(5) {
        let node = env.state.attempt(&attempt)?.1.workers[0].node.clone();
        return Some(Command::SetLiveness(SetLiveness { node, liveness: Liveness::Lost }));
    }
    let attempt = pick(&lost, a).filter(|_| !b.is_multiple_of(5)).unwrap_or(attempt);
    Some(Command::LoseAttempt(LoseAttempt { attempt, reason: "lost".into() }))
}

fn resolve(env: &TestEnv, a: u16, b: u16) -> Option<Command> {
    let waiting: Vec<TaskKey> = env
        .state
        .resolvable_stages
        .iter()
        .flat_map(|(project, run, stage)| env.state.stage_tasks(project, run, stage))
        .filter(|task| task.state == TaskState::Waiting)
        .map(|task| task.key.clone())
        .collect();
    let key = pick(&waiting, a)?;
    let leaders =
        matches!(env.state.stage_kind_of(&key), Some(StageKind::Gate(_) | StageKind::Deploy(_)));
    let resolution = match b % 16 {
        0 => Resolution::Skip { reason: "no need".into() },
        1 => Resolution::Fail { cause: Cause::Error, reason: "no input".into() },
        2 => begin(),
        3 => Resolution::Restore {
            content_key: Digest::of(b"key"),
            inputs: Vec::new(),
            result: leaving(&key.to_string()),
            reason: "unchanged".into(),
        },
        _ if leaders => begin(),
        _ => env.queued(&key),
    };
    Some(Command::ResolveTasks(ResolveTasks { items: vec![(key, resolution)] }))
}

/// Generates a placement, usually on free devices but sometimes on allocated ones.
fn place(env: &TestEnv, key: &TaskKey, b: u16) -> Command {
    let task = &env.state.tasks[key];
    let count = task.resources.gpu.count as usize;
    let after = behind(env, key, b);
    let of = |before: &AttemptKey| Some(env.state.attempt(before)?.1.workers[0].node.clone());
    let there = after.as_ref().filter(|_| !b.is_multiple_of(17)).and_then(of);
    let workers = (0..task.nodes as u16)
        .map(|rank| {
            let picked = node(&format!("n{}", (b + rank) % 5 + 1));
            let name = there.clone().unwrap_or(picked);
            // A removed node has no devices.
            let known = env.state.nodes.get(&name);
            let free = known.into_iter().flat_map(|known| {
                let uuids = known.devices.iter().map(|device| device.uuid.clone());
                uuids.filter(|uuid| b.is_multiple_of(11) || !known.used.devices.contains_key(uuid))
            });
            WorkerPlacement { devices: free.take(count).collect(), node: name }
        })
        .collect();
    Command::Place(vec![Placement { task: key.clone(), workers, predecessor: after }])
}

/// Picks an attempt for a prefetched placement to wait behind, usually a valid one.
fn behind(env: &TestEnv, key: &TaskKey, b: u16) -> Option<AttemptKey> {
    let alike = |other: &&AttemptKey| {
        b.is_multiple_of(23)
            || other.task.parent == key.parent
                && env.state.attempt(other).is_some_and(|(_, attempt)| attempt.outcome.is_none())
    };
    let all: Vec<AttemptKey> = env.state.unsettled_attempts.iter().filter(alike).cloned().collect();
    pick(&all, b / 4).filter(|_| !b.is_multiple_of(4))
}

fn steps_of(env: &TestEnv, key: &AttemptKey, b: u16) -> Option<Command> {
    let (_, attempt) = env.state.attempt(key)?;
    let all = [
        WorkerStep::Prepared { port: b },
        WorkerStep::Prepared { port: 0 },
        WorkerStep::Running { port: b },
        WorkerStep::Finished,
        WorkerStep::Released,
        WorkerStep::Wedged { reason: "stuck".into() },
        WorkerStep::Released,
    ];
    let (rank, worker) = pick(&attempt.workers.iter().enumerate().collect::<Vec<_>>(), b / 7)?;
    let from = if b.is_multiple_of(13) { node("n1") } else { worker.node.clone() };
    let items = vec![(WorkerKey { attempt: key.clone(), rank: rank as u32 }, pick(&all, b)?)];
    Some(Command::ReportWorkers(ReportWorkers { node: from, items }))
}

fn finish(env: &TestEnv, attempt: AttemptKey, b: u16) -> Command {
    let outcome = match b % 6 {
        0 => failure(),
        1 => error(),
        _ => Outcome::Succeeded,
    };
    let workers = env.state.attempt(&attempt).map_or(1, |(_, attempt)| attempt.workers.len());
    let result = leaving(&attempt.task.to_string());
    let log_ends = vec![u64::from(b % 3) * 10; workers];
    Command::FinishAttempt(Box::new(FinishAttempt {
        attempt,
        outcome,
        exit: None,
        decisive_rank: Some(0),
        result,
        log_ends,
        device_usage: Vec::new(),
    }))
}

fn seal(env: &TestEnv, key: &AttemptKey, b: u16) -> Option<Command> {
    let worker = WorkerKey { attempt: key.clone(), rank: u32::from(b % 2) };
    let (_, known) = env.state.worker(&worker)?;
    let from = known.log.sealed_to;
    Some(Command::Seal(SealSegment {
        node: known.node.clone(),
        worker,
        channel: SealChannel::Log,
        from,
        to: from + u64::from(b % 3) * 10,
        manifest: Some(Digest::of(b"manifest")),
        complete: b.is_multiple_of(2),
    }))
}

fn gate(env: &TestEnv, a: u16, b: u16) -> Option<Command> {
    let gates: Vec<TaskKey> = env
        .state
        .active_tasks
        .iter()
        .filter(|key| matches!(env.state.stage_kind_of(key), Some(StageKind::Gate(_))))
        .cloned()
        .collect();
    let key = pick(&gates, a)?;
    let run = key.run()?.to_string();
    let promote = Some(super::gates::promotion(&run));
    if env.state.tasks[&key].gate.is_some() && !b.is_multiple_of(7) {
        let (principal, reason) = ("eve".into(), "seen".into());
        return Some(Command::ApproveGate(ApproveGate {
            task: key,
            approve: b.is_multiple_of(2),
            principal,
            reason,
            promote,
        }));
    }
    let verdict = match b % 5 {
        0 => GateVerdict::Fail,
        1 => GateVerdict::Inconclusive,
        _ => GateVerdict::Pass,
    };
    let decision = DecideGate {
        promote,
        inconclusive: Inconclusive::Ask,
        champion: match b % 11 {
            0 => Some(Digest::of(b"one that was replaced")),
            _ => env.state.champion_of(&key),
        },
        ..super::gates::decide(env, &run, verdict)
    };
    Some(Command::DecideGate(Box::new(decision)))
}

pub(crate) fn deployment(env: &TestEnv, kind: u8, a: u16, b: u16) -> Option<Command> {
    let model = env.state.models.first()?.1;
    let waiting = env.state.active_tasks.iter().find(|key| {
        matches!(env.state.stage_kind_of(key), Some(StageKind::Deploy(_)))
            && env.state.tasks[*key].revision.is_none()
    });
    if kind.is_multiple_of(2) && (waiting.is_some() || b.is_multiple_of(8)) {
        let own_version =
            waiting.filter(|_| env.state.version_has_release_policy()).and_then(|key| {
                let run = env.state.run(&key.project, key.run()?)?;
                let model = env.state.stage_model(run, run.stage_of(key)?, &spec(1).model_ref());
                Some(model.ok()?.version.number)
            });
        let version = own_version.unwrap_or(u64::from(a) % model.versions.len() as u64 + 1);
        let mut spec = spec(version);
        spec.model_root = model.version(version)?.root;
        return Some(Command::Deploy(Box::new(runyard_state::Deploy {
            project: project(),
            deployment: "digits".parse().ok()?,
            spec,
            task: waiting.cloned(),
            changed_servers: Vec::new(),
            questions: Vec::new(),
            sources: None,
        })));
    }
    let known = env.state.deployments.first()?.1;
    let number = u32::from(a) % known.revisions.len() as u32 + 1;
    Some(match b % 10 {
        0 => advance(number, RevisionStep::Canary),
        1 | 2 => {
            advance(known.rolling_revision().map_or(number, |r| r.number), RevisionStep::Serving)
        }
        3 => advance(known.rolling_revision().map_or(number, |r| r.number), RevisionStep::Canary),
        4 => advance(number, RevisionStep::Retire),
        8 => advance(known.rolling_revision().map_or(number, |r| r.number), RevisionStep::MakeRoom),
        5 => report(number, RevisionOutcome::Failed { reason: "not ready".into() }),
        6 => report(number, RevisionOutcome::RolledBack { reason: "errors".into(), affected: 1 }),
        7 => Command::Rollback(Rollback {
            project: project(),
            deployment: known.name.clone(),
            to: (a.is_multiple_of(2)).then_some(number),
            principal: "ann".into(),
            reason: "slow".into(),
        }),
        _ if a.is_multiple_of(16) => Command::RemoveDeployment(runyard_state::RemoveDeployment {
            project: project(),
            deployment: known.name.clone(),
            principal: "ann".into(),
        }),
        _ => report(number, RevisionOutcome::Counted),
    })
}

fn forged(task: &TaskKey, b: u16) -> Command {
    let attempt = AttemptKey { task: task.clone(), number: u32::from(b % 5) };
    match b % 3 {
        0 => Command::FinishAttempt(Box::new(FinishAttempt {
            attempt,
            outcome: Outcome::Succeeded,
            exit: None,
            decisive_rank: Some(u32::from(b)),
            result: leaving("forged"),
            log_ends: Vec::new(),
            device_usage: Vec::new(),
        })),
        1 => Command::LoseAttempt(LoseAttempt { attempt, reason: "forged".into() }),
        _ => Command::ReportWorkers(ReportWorkers {
            node: node("n2"),
            items: vec![(WorkerKey { attempt, rank: u32::from(b) }, WorkerStep::Released)],
        }),
    }
}

/// Winds down all work, as the leader and its agents would.
fn drain(env: &mut TestEnv) {
    for number in 1..=5 {
        let name = format!("n{number}");
        // A removed node cannot reconnect.
        if env.state.nodes.contains_key(&node(&name)) {
            env.hello(&name, 100, if number <= 3 { 2 } else { 0 });
        }
    }
    for run in env.state.runs.keys().map(|(_, name)| name.to_string()).collect::<Vec<_>>() {
        if !env.run(&run).state.is_final() {
            env.cancel(&run);
        }
    }
    if env.state.deployments.values().any(|deployment| !deployment.is_removed()) {
        env.ok(Command::RemoveDeployment(runyard_state::RemoveDeployment {
            project: project(),
            deployment: "digits".parse().expect("a name"),
            principal: "ann".into(),
        }));
    }
    for attempt in env.state.unsettled_attempts.iter().map(ToString::to_string).collect::<Vec<_>>()
    {
        env.release(&attempt);
        env.close_logs(&attempt);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: case_count(6, 32), max_shrink_iters: 4_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn state_invariants_hold_after_every_random_command(draws in prop::collection::vec(any::<Draw>(), STEPS)) {
        let mut env = play(&draws);
        for model in env.state.models.values() {
            for version in &model.versions {
                prop_assert!(version.gate.is_some() || version.status != VersionStatus::Served);
            }
        }
        drain(&mut env);
        env.assert_settled();
        prop_assert!(env.state.runs.values().all(|run| run.state.is_final()));
    }
}

/// The events and situations that the random sequences must produce.
const WANTED: &[&str] = &[
    "run.finished",
    "run.cancelled",
    "run.retried",
    "task.restored",
    "task.skipped",
    "attempt.started",
    "attempt.finished",
    "attempt.stopping",
    "attempt.preempted",
    "attempt.lost",
    "attempt.kept",
    "worker.wedged",
    "gate.decided",
    "gate.approved",
    "version.registered",
    "alias.moved",
    "revision.created",
    "revision.moved",
    "deployment.rolled_back",
    "node.liveness",
    "node.health",
    "maintenance.planned",
    "archived",
    "given back",
    "waits behind",
    "goes on",
];

/// Checks that the generator eventually covers everything in `WANTED`. Otherwise the property test
/// would prove little.
#[test]
#[ignore = "long: plays sequences until every rare case has occurred"]
fn command_generator_covers_all_expected_cases() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::{Config, TestRunner};
    let mut seen = std::collections::BTreeMap::<&'static str, u32>::new();
    let mut runner = TestRunner::new_with_rng(
        Config::default(),
        proptest::test_runner::TestRng::deterministic_rng(
            proptest::test_runner::RngAlgorithm::ChaCha,
        ),
    );
    for _ in 0..200 {
        let draws =
            prop::collection::vec(any::<Draw>(), STEPS).new_tree(&mut runner).expect("draws");
        let state = play(&draws.current()).state;
        for event in state.events.values() {
            *seen.entry(event.kind.name()).or_default() += 1;
        }
        let pipelines = state.archives.values().flat_map(|archive| archive.pipelines.values());
        let archived = pipelines.flat_map(|past| &past.runs).map(|(first, last)| last - first + 1);
        *seen.entry("archived").or_default() += archived.sum::<u64>() as u32;
        // Count prefetched attempts that were requeued or are still waiting, and attempts that
        // resumed from a checkpoint.
        for attempt in state.tasks.values().flat_map(|task| &task.attempts) {
            let given_back = attempt.stop.as_ref().is_some_and(|stop| {
                stop.reason.starts_with("given back") || stop.reason.starts_with("requeued")
            });
            *seen.entry("given back").or_default() += u32::from(given_back);
            *seen.entry("waits behind").or_default() += u32::from(attempt.is_prefetched());
            let goes_on = attempt
                .checkpoints
                .as_ref()
                .is_some_and(|progress| progress.resumed_from.is_some());
            *seen.entry("goes on").or_default() += u32::from(goes_on);
        }
        if WANTED.iter().all(|kind| seen.get(kind).is_some_and(|count| *count > 0)) {
            return;
        }
    }
    panic!("{WANTED:?} are wanted, and there are {seen:#?}");
}
