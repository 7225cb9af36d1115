//! Deployments with `publish:`.

use runyard_leader::LeaderSoftState;
use runyard_leader::deploy::health::current_health;
use runyard_state::{Command, ControlDeployment, DeploymentAction};
use runyard_types::{AttemptKey, Cause, Outcome};

use crate::cluster::Cluster;
use crate::team::{name, project};

impl Cluster {
    /// Returns a cluster that has published version 1, and is publishing version 2 with other code.
    fn publishing() -> Self {
        let mut cluster = Self::new();
        cluster
            .edit_pipeline("run: python serve.py", "publish: python serve.py")
            .edit_pipeline("      rollout: { steps: [10%] }\n", "")
            .train("first")
            .command_succeeds(1)
            .has_live(1)
            .edit("serve.py", "another script")
            .train("second")
            .serves(1);
        cluster
    }

    fn running_commands(&self) -> Vec<AttemptKey> {
        let workers = self.env.state.nodes.values().flat_map(|node| &node.workers);
        workers.map(|it| it.attempt.clone()).filter(|it| it.task.run().is_none()).collect()
    }

    /// Asserts that only the command of `revision` runs, and ends it.
    #[track_caller]
    fn end_command(&mut self, revision: u32, outcome: Outcome) -> &mut Self {
        let mut running = self.running_commands();
        let tasks = Vec::from_iter(running.iter().map(|it| it.task.to_string()));
        assert_eq!(tasks, [format!("m@{revision}/replica[0]")]);

        self.env.finish(running.remove(0), outcome, 0, Default::default());
        self.settle();
        self
    }

    #[track_caller]
    fn command_succeeds(&mut self, revision: u32) -> &mut Self {
        self.end_command(revision, Outcome::Succeeded)
    }

    #[track_caller]
    fn command_fails(&mut self, revision: u32) -> &mut Self {
        self.end_command(
            revision,
            Outcome::Ended { cause: Cause::Failure, reason: "denied".into() },
        )
    }

    /// Asserts that no command runs, and that the health's reason contains `text`.
    #[track_caller]
    fn is_idle_with(&mut self, text: &str) -> &mut Self {
        assert!(self.running_commands().is_empty(), "{:?}", self.running_commands());
        let (soft_state, state) = (LeaderSoftState::new(), &self.env.state);
        let verdict = current_health(&soft_state, state, state.clock.elapsed, self.deployment());
        let reason = verdict.expect("a verdict").reason;
        assert!(reason.contains(text), "{reason}");
        self
    }

    fn publish_again(&mut self) -> &mut Self {
        self.apply(Command::ControlDeployment(ControlDeployment {
            project: project(),
            deployment: name("m"),
            action: DeploymentAction::Restart,
            principal: "ann".into(),
        }))
    }
}

const HEALTHY: &str = "does not probe";

#[test]
fn rollback_runs_the_restored_releases_command_and_code() {
    let mut cluster = Cluster::publishing();
    cluster.command_succeeds(2).has_live(2).push_readme().has_revisions(2).is_idle_with(HEALTHY);
    cluster.roll_back().serves(2).command_succeeds(3).has_live(1).is_idle_with(HEALTHY);

    let revisions = &cluster.deployment().revisions;
    assert_eq!(revisions[2].spec, revisions[0].spec);
    assert_ne!(revisions[2].spec.code_root, revisions[1].spec.code_root);
}

#[test]
fn command_waits_for_approval_but_that_of_a_rollback_does_not() {
    let mut cluster = Cluster::publishing();
    cluster.command_succeeds(2).require_approval().train("third");
    cluster.has_revisions(2).has_alias("champion", "3 pending").is_idle_with(HEALTHY);
    cluster.clone().reject("m-3/serve").has_live(2).is_idle_with(HEALTHY);

    cluster.approve("m-3/serve").serves(2).command_succeeds(3).has_live(3);
    cluster.roll_back().command_succeeds(4).has_live(2).is_idle_with(HEALTHY);
}

#[test]
fn failed_command_publishes_the_live_release_again() {
    Cluster::publishing()
        .command_fails(2)
        .says("m-2/serve", "revision 1 is being published again")
        .command_fails(1)
        .has_event("another model may be live")
        .is_idle_with("runyard deploy restart m")
        .publish_again()
        .command_succeeds(1)
        .has_live(1)
        .is_idle_with(HEALTHY);
}

#[test]
fn rollback_waits_for_the_stopped_command_even_if_that_succeeds() {
    Cluster::publishing()
        .roll_back()
        .command_succeeds(2)
        .command_succeeds(1)
        .has_live(1)
        .is_idle_with(HEALTHY);
}

#[test]
fn failed_rollback_does_not_publish_the_bad_release_again() {
    Cluster::publishing()
        .command_succeeds(2)
        .roll_back()
        .command_fails(3)
        .has_event("another model may be live")
        .is_idle_with("was rolled back")
        .has_live(2)
        .roll_back()
        .command_succeeds(4)
        .has_live(1);
}

#[test]
fn pin_holds_a_command_unless_it_has_started() {
    Cluster::publishing().set_pin("m", true).command_succeeds(2).serves(2);

    Cluster::publishing()
        .command_succeeds(2)
        .publish_again()
        .train("third")
        .set_pin("m", true)
        .command_succeeds(2)
        .is_idle_with(HEALTHY)
        .set_pin("m", false)
        .command_succeeds(3)
        .has_live(3);
}
