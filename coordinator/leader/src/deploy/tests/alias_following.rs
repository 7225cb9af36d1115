//! Simulates deployments whose alias users move, by alternating leader passes, gateway reports and
//! `apply`.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_state::entity::{AliasMove, Model, ModelVersion};
use runyard_state::{
    AdvanceRevision, Deploy, Placement, ReportWorkers, Rollback, SetAlias, WorkerPlacement,
    WorkerStep, check_invariants,
};
use runyard_testkit::case_count;
use runyard_types::{AttemptKey, ModelName, WorkerKey};

use super::*;
use crate::deploy::follow_alias_command;

const VERSIONS: u32 = 3;
/// Simulated time between commands.
const STEP_MS: u64 = 10_000;
/// Enough passes for every rollout to finish and every warm revision to retire.
const LONG: u32 = 40;

/// A deployment of a model with several versions, and the simulated behaviour of each version.
struct DeployFixture {
    state: State,
    live: LeaderSoftState,
    index: u64,
    seed: u64,
    /// Versions that currently fail to start.
    broken: BTreeSet<u64>,
    /// Versions that start but then respond with errors.
    bad: BTreeSet<u64>,
    /// Whether there is capacity for two revisions at once.
    has_room: bool,
}

impl DeployFixture {
    fn new(seed: u64) -> Self {
        let mut state = state(&deployment(0, Vec::new()));
        let version = |number: u32| ModelVersion {
            task: Some(runyard_test_state::task("digits-1/train")),
            ..ModelVersion::new(number.into(), Digest::of(&number.to_be_bytes()), TimestampMs(0))
        };
        let (project, name) = model();
        let model = Model {
            project: project.clone(),
            name: name.clone(),
            versions: (1..=VERSIONS).map(version).collect(),
            removed: Default::default(),
            aliases: BTreeMap::new(),
        };
        state.models.insert_mut((project, name), Arc::new(model));
        let (broken, bad) = (BTreeSet::new(), BTreeSet::new());
        let mut play = Self { state, live: session(), index: 9, seed, broken, bad, has_room: true };
        play.set_alias(1);
        play
    }

    /// Returns a pseudo-random number less than `below`.
    fn draw(&mut self, below: u32) -> u32 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_041);
        u32::try_from(self.seed >> 33).expect("31 bits") % below
    }

    fn draw_versions(&mut self) -> BTreeSet<u64> {
        (1..=VERSIONS).filter(|_| self.draw(2) == 0).map(u64::from).collect()
    }

    /// Applies a command and checks the invariants. Rejections are ignored: they only mean that the
    /// command was outdated.
    fn apply(&mut self, command: Command) {
        self.apply_after(STEP_MS, command);
    }

    fn apply_after(&mut self, ms: u64, command: Command) {
        self.index += 1;
        let wall = TimestampMs(1_767_225_600_000 + self.index * STEP_MS);
        drop(self.state.apply(self.index, EntryTimestamp { wall, delta: DurationMs(ms) }, command));
        let violations = check_invariants(&self.state);
        assert!(violations.is_empty(), "{violations:#?}");
    }

    fn now(&self) -> Arc<Deployment> {
        Arc::clone(self.state.deployments.first().expect("it is there").1)
    }

    fn made(&self) -> usize {
        self.now().revisions.len()
    }

    fn set_alias(&mut self, version: u32) {
        let (project, model) = model();
        self.apply(Command::SetAlias(SetAlias {
            project,
            model,
            alias: "champion".parse().expect("a name"),
            version: Some(version.into()),
            principal: "ann".into(),
            override_reason: None,
            expected_revision: None,
            task: None,
        }));
    }

    fn roll_back(&mut self, to: Option<u32>) {
        let deployment = self.now();
        self.apply(Command::Rollback(Rollback {
            project: deployment.project.clone(),
            deployment: deployment.name.clone(),
            to,
            principal: "ann".into(),
            reason: String::new(),
        }));
    }

    /// Simulates a gate that moves the alias, followed by its deploy stage.
    fn promote(&mut self, version: u32) {
        let at = self.state.clock.wall;
        let model = self.state.models.get_mut(&model()).map(Arc::make_mut).expect("it is there");
        let alias = model.aliases.values_mut().next().expect("it was set");
        alias.version = version.into();
        let by = "a gate".to_owned();
        alias.moves.push(AliasMove { version: version.into(), at, by, by_hand: false });
        let mut spec = revision(version, RevisionState::Starting, 0, 0).spec;
        spec.alias = Some("champion".parse().expect("a name"));
        spec.resources.cpu = CpuMilli(1);
        let deployment = self.now();
        self.apply(Command::Deploy(Box::new(Deploy {
            project: deployment.project.clone(),
            deployment: deployment.name.clone(),
            spec,
            task: None,
            changed_servers: Vec::new(),
            questions: Vec::new(),
            sources: None,
        })));
    }

    /// Performs a random user action, possibly after changing the simulated conditions.
    fn wish(&mut self) {
        if self.draw(2) == 0 {
            (self.broken, self.bad) = (self.draw_versions(), self.draw_versions());
            self.has_room = self.draw(2) == 0;
        }
        let version = self.draw(VERSIONS) + 1;
        match self.draw(5) {
            0 => self.roll_back(None),
            1 => {
                let revision = self.draw(9) + 1;
                self.roll_back(Some(revision));
            }
            2 => self.promote(version),
            _ => self.set_alias(version),
        }
    }

    /// Places and starts the queued replicas, which takes no time.
    fn start_replicas(&mut self) {
        let queued: Vec<_> = self.state.queued_tasks.iter().cloned().collect();
        for task in queued {
            let workers = vec![WorkerPlacement { node: gateway(), devices: Vec::new() }];
            let placement = Placement { task: task.clone(), workers, predecessor: None };
            self.apply_after(0, Command::Place(vec![placement]));

            let number = self.state.tasks[&task].newest_attempt_number();
            let worker = WorkerKey { attempt: AttemptKey { task, number }, rank: 0 };
            let items = vec![(worker, WorkerStep::Running { port: 4_000 })];
            self.apply_after(0, Command::ReportWorkers(ReportWorkers { node: gateway(), items }));
        }
    }

    /// Runs one round: replicas start, the gateways report, and the leader applies the commands that are due.
    fn pass(&mut self) {
        self.start_replicas();
        let deployment = self.now();
        let mut commands = Vec::from_iter(follow_alias_command(
            &crate::release::NoSnapshots,
            &self.state,
            &deployment,
        ));
        for revision in deployment.revisions.iter().filter(|r| r.state.wants_replicas()) {
            let version = revision.spec.model_version;
            let is_starting = revision.state == RevisionState::Starting;
            let ready = !self.broken.contains(&version);
            let report = RevisionReport {
                ready,
                failed: is_starting && !ready,
                rolled_back: !is_starting && self.bad.contains(&version),
                ..said(revision.number)
            };
            say(&self.live, &deployment, report);
            commands.extend(self.make_room(&deployment, revision).or_else(|| {
                let now = self.state.clock.elapsed.0;
                next_command(&self.live, now, &self.state, &deployment, revision).0
            }));
        }
        // Advance the clock even if nothing is due.
        commands.push(Command::Place(Vec::new()));
        commands.into_iter().for_each(|command| self.apply(command));
    }

    fn make_room(&self, deployment: &Deployment, revision: &Revision) -> Option<Command> {
        let to = match revision.state {
            RevisionState::Starting if deployment.serving.is_some() => RevisionStep::MakeRoom,
            RevisionState::Warm => RevisionStep::Retire,
            _ => return None,
        };
        let step = AdvanceRevision {
            project: deployment.project.clone(),
            deployment: deployment.name.clone(),
            revision: revision.number,
            to,
            reason: String::new(),
        };
        (!self.has_room).then_some(Command::AdvanceRevision(step))
    }

    /// Runs `LONG` passes without user actions and returns the number of revisions created.
    fn rest(&mut self) -> usize {
        let before = self.made();
        (0..LONG).for_each(|_| self.pass());
        self.made() - before
    }

    fn serving(&self) -> Option<u64> {
        let deployment = self.now();
        Some(deployment.revision(deployment.serving?)?.spec.model_version)
    }
}

fn model() -> (runyard_types::ProjectName, ModelName) {
    (runyard_types::ProjectName::default_project(), "digits".parse().expect("a name"))
}

/// The serving revision is being rolled back and the alias has no better version to return to, so
/// the alias stays where the user set it.
#[test]
fn manual_alias_move_triggers_one_rollout_each_time_it_is_made() {
    let mut play = DeployFixture::new(0);
    for version in [1, 2] {
        play.promote(version);
        play.rest();
    }
    play.broken.insert(1);
    play.roll_back(None);
    assert_eq!((play.rest(), play.serving()), (0, Some(2)), "the first can't start any more");
    for _ in 0..2 {
        play.set_alias(1);
        assert_eq!((play.rest(), play.serving()), (1, Some(2)));
    }
    play.broken.clear();
    play.set_alias(1);
    assert_eq!((play.rest(), play.serving()), (1, Some(1)));
}

#[test]
fn deployment_converges_after_random_user_actions() {
    for seed in 0..case_count(12, 100).into() {
        let mut play = DeployFixture::new(seed);
        for wish in 0..12 {
            play.wish();
            // The next action may arrive while this one is still in progress.
            if play.draw(2) == 0 {
                (0..play.draw(6)).for_each(|_| play.pass());
            } else {
                let made = (play.rest(), play.rest());
                assert_eq!(made.1, 0, "seed {seed}, wish {wish}: {} before", made.0);
            }
        }
    }
}

/// A gateway reported a revision as healthy or rolled back, and a restore has since made the
/// cluster forget that revision.
#[test]
fn a44_gateway_report_from_before_restore_does_not_apply_to_new_revision() {
    let mut play = DeployFixture::new(0);
    // `promote` deploys without a run, which later versions refuse.
    play.state.version = 4;
    play.promote(1);
    play.rest();
    let backup = play.state.clone();
    play.promote(2);
    play.bad.insert(2);
    play.rest();
    assert_eq!(play.serving(), Some(1), "the second was rolled back");

    play.state = backup;
    play.state.rebootstrap(None);
    play.promote(3);
    let deployment = play.now();
    let new = deployment.rolling_revision().expect("it starts");
    let now = play.state.clock.elapsed.0;
    let due = next_command(&play.live, now, &play.state, &deployment, new).0;
    assert!(due.is_none(), "nobody has said anything of it: {due:?}");
}
