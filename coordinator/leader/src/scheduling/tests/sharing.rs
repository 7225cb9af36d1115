//! Tests fair share, reservations and their preemptions on the real state machine.

use std::sync::Arc;

use runyard_state::entity::{Run, SweepOrigin, TaskState};
use runyard_state::{
    AdvanceSweep, Command, NewTrial, Preempt, Resolution, ResolveTasks, SweepStep, check_invariants,
};
use runyard_test_state::{StateFixture, task};
use runyard_types::{AttemptKey, Cause, DurationMs, Outcome, ProjectName};

use crate::LeaderSoftState;
use crate::scheduling::demands::ready_demands;
use crate::scheduling::placement::{connected_cluster, place_queued_tasks};
use crate::scheduling::preempt::preemption_commands;
use crate::scheduling::queue_report::queue_report;

/// A cluster with one node of 8 CPUs.
struct SharedCluster {
    env: StateFixture,
    live: LeaderSoftState,
}

fn new_leader() -> LeaderSoftState {
    let live = LeaderSoftState::with_clock(|| 0);
    live.open_session(
        &"n1".parse().expect("a name"),
        tokio::sync::mpsc::channel(1).0,
        &Default::default(),
    );
    live
}

impl SharedCluster {
    fn new(gpus: u32) -> Self {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.devices("n1", gpus);
        Self { env, live: new_leader() }
    }

    /// Submits the run `NAME-1` of `user`, whose only stage `s` has the keys in `stage`.
    fn submit(&mut self, user: &str, name: &str, stage: &str) {
        self.env
            .submit(&format!("version: 3\nname: {name}\nstages:\n  s: {{ run: x, {stage} }}\n"));
        let key = (ProjectName::default_project(), format!("{name}-1").parse().expect("a name"));
        let run = Run { principal: user.into(), ..Run::clone(&self.env.state.runs[&key]) };
        self.env.state.runs.insert_mut(key, Arc::new(run));
    }

    /// Submits a run, queues its tasks and runs a pass.
    fn run(&mut self, user: &str, name: &str, stage: &str) -> Vec<String> {
        self.submit(user, name, stage);
        self.queue_all();
        self.pass()
    }

    fn queue_all(&mut self) {
        let waiting = self.env.state.tasks.values().filter(|one| one.state == TaskState::Waiting);
        for key in waiting.map(|one| one.key.clone()).collect::<Vec<_>>() {
            self.env.queue_task(key, Vec::new());
        }
    }

    /// Applies a pass, and returns the tasks that it placed.
    fn pass(&mut self) -> Vec<String> {
        let mut placed = Vec::new();
        for command in
            place_queued_tasks(&self.live, &self.env.state, self.env.state.clock.elapsed).0.concat()
        {
            if let Command::Place(placements) = &command {
                placed.extend(placements.iter().map(|one| one.task.to_string()));
            }
            self.env.ok(command);
        }
        assert_eq!(check_invariants(&self.env.state), []);
        placed
    }

    /// Applies the preemptions that are due a minute later, and returns their victims.
    fn preempt(&mut self) -> Vec<AttemptKey> {
        let state = &self.env.state;
        let now = DurationMs(state.clock.elapsed.0 + 60_000);
        let queue = ready_demands(state, now, usize::MAX).demands;
        let commands = preemption_commands(
            state,
            now,
            &connected_cluster(&self.live, state, now),
            &queue,
            &Default::default(),
        );
        let mut all = Vec::new();
        for command in commands.unwrap_or_default() {
            if let Command::Preempt(Preempt { victims, .. }) = &command {
                all.extend(victims.iter().cloned());
            }
            self.env.ok(command);
        }
        all
    }

    fn finish(&mut self, key: &str) {
        let attempt = AttemptKey { task: task(key), number: 1 };
        self.env.finish(attempt, Outcome::Succeeded, 0, Default::default());
    }

    /// Ends a preempted attempt, and returns the reason that it was given.
    fn leave(&mut self, attempt: &AttemptKey) -> String {
        let stop = self.env.state.attempt(attempt).and_then(|(_, one)| one.stop.clone());
        let left = Outcome::Ended { cause: Cause::Error, reason: "left".into() };
        self.env.finish(attempt.clone(), left, 0, Default::default());
        stop.expect("it was preempted").reason
    }

    fn is_refused(&self, by: &str, victim: &str) -> bool {
        let victims = [AttemptKey { task: task(victim), number: 1 }].into();
        let command = Command::Preempt(Preempt { task: task(by), nodes: [].into(), victims });
        self.env.state.clone().apply(u64::MAX, Default::default(), command).outcome.is_err()
    }
}

const ONE_GPU: &str = "resources: { gpu: 1 }";

#[test]
fn newcomer_goes_before_a_backlog_with_a_higher_submission_priority() {
    let mut cluster = SharedCluster::new(1);
    cluster.submit("ann", "many", &format!("{ONE_GPU}, matrix: {{ axes: {{ n: [0, 1, 2] }} }}"));
    for index in 0..3 {
        let own = cluster.env.state.tasks.get_mut(&task(&format!("many-1/s[{index}]")));
        Arc::make_mut(own.expect("a task")).priority = 1_000;
    }
    cluster.queue_all();
    assert_eq!(cluster.pass(), ["many-1/s[0]"]);
    assert!(cluster.run("bob", "late", ONE_GPU).is_empty());
    let report = queue_report(&cluster.live, &cluster.env.state, cluster.env.state.clock.elapsed);
    assert_eq!((&report.waiting[0], report.waiting.len()), (&task("late-1/s"), 3));
    let shares: Vec<_> = report.shares.iter().map(|one| (one.gpu.entitled, one.gpu.held)).collect();
    assert_eq!(shares, [(500, 1_000), (500, 0)]);
    cluster.finish("many-1/s[0]");
    assert_eq!(cluster.pass(), ["late-1/s"]);
}

#[test]
fn short_tasks_are_prefetched_despite_their_reservation_but_not_past_a_newcomer() {
    let mut cluster = SharedCluster::new(0);
    let axis: Vec<u32> = (0..60).collect();
    cluster.submit(
        "ann",
        "many",
        &format!("resources: {{ cpu: 8 }}, matrix: {{ axes: {{ n: {axis:?} }} }}"),
    );
    cluster.env.work("many-1/s[0]", "n1", "made");
    cluster.queue_all();
    let chain = cluster.pass();
    assert!(chain.len() > 1, "{chain:?}");
    cluster.run("bob", "late", "resources: { cpu: 8 }");
    let mut placed = Vec::new();
    for key in chain {
        cluster.finish(&key);
        placed.extend(cluster.pass());
    }
    assert_eq!(placed, ["late-1/s"]);
}

/// Returns a cluster in which `large-1/s` waits for the GPU of `first-1/s`, and 3 others are free.
fn blocked() -> SharedCluster {
    let mut cluster = SharedCluster::new(4);
    assert_eq!(cluster.run("ann", "first", &format!("{ONE_GPU}, timeout: 1h")), ["first-1/s"]);
    assert!(cluster.run("ann", "large", "resources: { gpu: 4 }").is_empty());
    cluster
}

#[test]
fn reservation_admits_only_work_that_ends_in_time_or_can_be_preempted() {
    for (stage, starts) in [
        ("timeout: 50m", true),
        ("timeout: 1h", false),
        ("retry: 0", false),
        ("checkpoint: c", true),
        ("priority: low", true),
        ("priority: low, exclusive: true", false),
    ] {
        let placed = blocked().run("bob", "small", &format!("{ONE_GPU}, {stage}"));
        assert_eq!(placed.len(), usize::from(starts), "{stage}");
    }
}

#[test]
fn borrower_is_preempted_when_it_alone_is_in_the_way_even_after_a_failover() {
    let mut cluster = blocked();
    assert_eq!(cluster.run("bob", "small", &format!("{ONE_GPU}, checkpoint: c")), ["small-1/s"]);
    assert_eq!(cluster.preempt(), []);
    assert!(cluster.is_refused("large-1/s", "first-1/s"));
    cluster.live = new_leader();
    cluster.finish("first-1/s");
    assert!(cluster.run("eve", "more", &format!("{ONE_GPU}, checkpoint: c")).is_empty());
    assert!(cluster.is_refused("more-1/s", "small-1/s"), "it did not borrow from this task");
    let [victim] = &cluster.preempt()[..] else { panic!("one borrower") };
    let kind = cluster.env.state.describe_victims(&task("large-1/s"));
    assert_eq!(kind, "work that borrowed its reserved resources");
    assert!(cluster.pass().is_empty());
    let reason = cluster.leave(victim);
    assert_eq!(reason, "preempted by large-1/s, whose reserved resources it borrowed");
    assert_eq!(cluster.pass(), ["large-1/s"]);
}

#[test]
fn trials_give_gpus_back_down_to_their_owners_share() {
    let mut cluster = SharedCluster::new(4);
    let tune = "tune: { metric: { name: loss, goal: min }, trials: 4, parallel: 4, parameters: { x: { min: 0.0, max: 1.0 } } }";
    cluster.submit("ann", "sweep", &format!("{ONE_GPU}, checkpoint: c, {tune}"));
    let trial = NewTrial {
        point: Default::default(),
        seed: 0,
        confirms: None,
        rungs_of_earlier_stop: None,
    };
    let items = vec![(task("sweep-1/s"), Resolution::Begin { inputs: Vec::new() })];
    cluster.env.ok(Command::ResolveTasks(ResolveTasks { items }));
    for step in [SweepStep::Start(SweepOrigin::default()), SweepStep::AddTrials(vec![trial; 4])] {
        let task = task("sweep-1/s");
        let revision = cluster.env.state.tasks[&task].sweep().expect("a sweep").revision;
        cluster.env.ok(Command::AdvanceSweep(Box::new(AdvanceSweep { task, revision, step })));
    }
    cluster.queue_all();
    assert_eq!(cluster.pass().len(), 4);
    let running = cluster
        .env
        .state
        .active_tasks
        .iter()
        .find(|key| key.index.is_some())
        .expect("a trial")
        .to_string();
    cluster.run("ann", "own", ONE_GPU);
    assert_eq!(cluster.preempt(), []);
    assert!(cluster.is_refused("own-1/s", &running));
    cluster.run("bob", "many", &format!("{ONE_GPU}, matrix: {{ axes: {{ n: [0, 1, 2, 3] }} }}"));
    let victims = cluster.preempt();
    assert_eq!(victims.len(), 2);
    assert_eq!(cluster.preempt(), [], "enough is stopping already");
    let kind = cluster.env.state.describe_victims(&task("many-1/s[0]"));
    assert_eq!(kind, "sweep work beyond its owner's share");
    for victim in &victims {
        assert!(cluster.leave(victim).contains("whose owner is below their fair share"));
    }
    assert_eq!(cluster.pass(), ["many-1/s[0]", "many-1/s[1]"]);
    assert_eq!(cluster.preempt(), []);
}
