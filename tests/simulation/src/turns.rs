//! Simulates models, releases, rollbacks and trainings that take turns on one or two GPUs.
//!
//! The real state, scheduler and leader run against a scripted agent and gateway, without faults.

mod checks;
mod host;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_leader::release::NoSnapshots;
use runyard_leader::{LeaderSoftState, deployment_commands, place_queued_tasks};
use runyard_state::{Command, Resolution, ResolveTasks, Rollback};
use runyard_test_state::{StateFixture, task};
use runyard_types::{NodeName, ProjectName};

use self::checks::TurnChecks;
use self::host::Host;
use crate::random::SimRng;

const TICK_MS: u64 = 2_000;
const TICKS: u64 = 300;
const NODE: &str = "n1";

/// A deployment with `min: 0`.
struct Model {
    name: String,
    /// The deploy stage's keys apart from `deploy`.
    stage_keys: String,
    scale_down_after: &'static str,
    /// Its chance of a request in each tick.
    request_permille: u64,
}

struct TurnWorld {
    random: SimRng,
    env: StateFixture,
    soft_state: LeaderSoftState,
    host: Host,
    gpus: u64,
    models: Vec<Model>,
    /// The chance of a new training in each tick.
    training_permille: u64,
    runs: u64,
}

/// Plays the history of `seed`.
///
/// # Errors
/// Describes the first check that fails.
pub fn run(seed: u64) -> Result<(), String> {
    let clock = Arc::new(AtomicU64::new(0));
    let mut world = TurnWorld::new(seed, Arc::clone(&clock));
    let mut checks = TurnChecks::default();
    for index in 0..world.models.len() {
        world.release(index);
    }

    for tick in 1..=TICKS {
        clock.store(tick * TICK_MS, Ordering::Relaxed);
        world.env.wall_offset_ms += TICK_MS;
        world.env.pass(TICK_MS);

        world.act();
        world.host.tick(&mut world.env, &world.soft_state);
        world.lead();
        checks
            .check(&world.env.state, &world.host)
            .map_err(|what| format!("{what} (seed {seed}, after {} s)", tick * TICK_MS / 1_000))?;
    }
    Ok(())
}

impl TurnWorld {
    fn new(seed: u64, clock: Arc<AtomicU64>) -> Self {
        let mut random = SimRng::new(seed);
        let gpus = random.between(1, 2);
        let mut env = StateFixture::new();
        env.model();
        env.node(NODE, &[]);
        env.devices(NODE, gpus as u32);

        let name: NodeName = NODE.parse().expect("a name");
        let node = env.state.nodes.get_mut(&name).map(Arc::make_mut).expect("it has joined");
        node.gateway = "127.0.0.1:8080".into();
        let soft_state = LeaderSoftState::with_clock(move || clock.load(Ordering::Relaxed));
        soft_state.open_session(&name, tokio::sync::mpsc::channel(1).0, &Default::default());

        let count = random.between(2, 5);
        let models = (0..count).map(|index| Model::draw(index, &mut random)).collect();
        let training_permille = 5 * random.below(3);
        let host = Host::default();
        Self { random, env, soft_state, host, gpus, models, training_permille, runs: 0 }
    }

    /// Lets clients and developers do what they do in one tick.
    fn act(&mut self) {
        for index in 0..self.models.len() {
            if self.random.chance(self.models[index].request_permille) {
                self.host.send_request(&self.env.state, &self.models[index].name);
            }
            if self.random.chance(5) {
                self.release(index);
            } else if self.random.chance(3) {
                self.roll_back(index);
            }
        }
        if self.random.chance(self.training_permille) {
            self.train();
        }
    }

    fn release(&mut self, index: usize) {
        self.runs += 1;
        let (Model { name, stage_keys, scale_down_after, .. }, run) =
            (&self.models[index], self.runs);
        self.env.submit(&format!(
            "version: 3\nname: r{run}\nstages:\n  serve: {{ {stage_keys}, deploy: {{ name: {name}, \
             model: digits@1, run: server {run}, replicas: {{ min: 0, max: 1, \
             target-concurrency: 8, scale-down-after: {scale_down_after} }} }} }}\n"
        ));

        let begin = Resolution::Begin { inputs: Vec::new() };
        let items = vec![(task(&format!("r{run}-1/serve")), begin)];
        self.env.ok(Command::ResolveTasks(ResolveTasks { items }));
    }

    /// Asks for a rollback, which is refused if there is no earlier revision.
    fn roll_back(&mut self, index: usize) {
        self.env.apply(Command::Rollback(Rollback {
            project: ProjectName::default_project(),
            deployment: self.models[index].name.parse().expect("a name"),
            to: None,
            principal: "ann".into(),
            reason: "wrong answers".into(),
        }));
    }

    fn train(&mut self) {
        self.runs += 1;
        let (run, gpus) = (self.runs, self.random.between(1, self.gpus));
        let checkpoint = if self.random.chance(500) { ", checkpoint: ckpt" } else { "" };
        self.env.submit(&format!(
            "version: 3\nname: r{run}\nstages:\n  train: {{ run: x, resources: {{ gpu: {gpus} }}{checkpoint} }}\n"
        ));

        let key = format!("r{run}-1/train");
        self.env.queue(&key, Vec::new());
        self.host.add_training(task(&key), self.random.between(5, 45));
    }

    /// Runs the deployment controller and the scheduler once. Outdated commands are refused.
    fn lead(&mut self) {
        let (state, no_file) = (&self.env.state, |_: &_, _, _: &str| Err(String::new()));
        let now = state.clock.elapsed;
        let (commands, _) =
            deployment_commands(&self.soft_state, state, now, &no_file, &NoSnapshots);
        for command in commands {
            self.env.apply(command);
        }

        let state = &self.env.state;
        let (entries, _) = place_queued_tasks(&self.soft_state, state, state.clock.elapsed);
        for command in entries.into_iter().flatten() {
            self.env.apply(command);
        }
    }
}

impl Model {
    fn draw(index: u64, random: &mut SimRng) -> Self {
        let gpu = if random.chance(200) { "0.5" } else { "1" };
        let priority = if random.chance(200) { ", priority: high" } else { "" };
        Self {
            name: format!("m{index}"),
            stage_keys: format!("resources: {{ gpu: {gpu} }}{priority}"),
            scale_down_after: ["10s", "5m", "never"][random.below(3) as usize],
            request_permille: [0, 30, 300, 1_000][random.below(4) as usize],
        }
    }
}
