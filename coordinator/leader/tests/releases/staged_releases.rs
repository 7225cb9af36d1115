//! A run that reaches only staging leaves the champion alone, and a later run of its code continues it.

use runyard_pipeline::retain_stages;
use runyard_state::entity::PinTarget;
use runyard_state::{Command, SetPin};

use crate::cluster::Cluster;
use crate::team::{name, project};

const TO_STAGING: [&str; 4] = ["train", "eval", "gate", "staging"];

impl Cluster {
    /// Runs some stages of the last commit.
    fn select(&mut self, stages: &[&str]) -> &mut Self {
        self.run_commit(self.repository.commits.len() - 1, |run| {
            let full = run.pipeline.clone();
            retain_stages(&mut run.pipeline, &stages.iter().map(|stage| name(stage)).collect());
            run.policy.note_omitted_stages(&run.pipeline, &full);
            run.policy.note_staging_stages(&run.pipeline, &full);
        })
    }

    fn commit(&mut self, path: &'static str, text: &str) -> &mut Self {
        self.edit(path, text);
        self.repository.commits.push(self.repository.working_tree.clone());
        self
    }
}

/// Version 1 is live, and run `m-2` has put version 2 on staging.
fn staged() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add_staging().train("first").commit("layers.py", "trial").select(&TO_STAGING);
    cluster.has_live(1).clone()
}

#[test]
fn trial_on_staging_leaves_the_champion_even_while_it_runs() {
    let mut cluster = Cluster::new();
    cluster.add_staging().train("first").stall("staging@2 start");
    cluster.commit("layers.py", "trial").select(&TO_STAGING).has_live(1);
    cluster.says("m-2/gate", "m@champion stays: this run reaches only staging");
    cluster.resume("staging@2 start").has_live(1).has_history("live staged");
    cluster.train("first").has_live(1);
}

#[test]
fn production_that_an_if_turns_off_is_left_out_too() {
    let mut cluster = Cluster::new();
    cluster.add_staging().train("first");
    cluster.edit_pipeline("needs: smoke", "needs: smoke\n    if: git.tag == 'v2'");
    cluster.train("trial").has_live(1).push_readme().has_live(1);

    // The same weights keep their version.
    cluster.edit_pipeline("git.tag ==", "git.tag !=").push().has_live(2);
}

#[test]
fn later_run_of_the_same_code_releases_the_staged_model_with_its_evaluation() {
    let mut cluster = staged();
    cluster.select(&["smoke", "serve"]).has_live(2).has_history("replaced staged live");
    let gate = cluster.env.state.releasing_gate(&project(), &name("m@champion"), None);
    assert_eq!(gate.map(|(gate, _)| gate.to_string()).as_deref(), Some("m-2/gate"));
}

#[test]
fn first_release_can_go_through_staging_in_two_runs() {
    let mut cluster = Cluster::new();
    cluster
        .add_staging()
        .commit("layers.py", "first")
        .select(&TO_STAGING)
        .has_alias("champion", "none");
    cluster.select(&["smoke", "serve"]).has_live(1);
    assert!(cluster.model().aliases["champion"].protected);
}

#[test]
fn hotfix_with_other_code_deploys_the_champion() {
    let mut cluster = staged();
    cluster.commit("codec.py", "fix").select(&["serve"]).has_live(1).has_revisions(2);
    let run = cluster.env.state.run(&project(), &name("m-3")).expect("a run");
    let warning = run.alias_moves["m@champion"].warning.as_deref().expect("a warning");
    assert!(warning.contains("does not release m@2"), "{warning}");
}

#[test]
fn staged_model_is_not_continued_after_a_later_release_or_its_own_rollback() {
    let mut cluster = staged();
    let trial = cluster.repository.working_tree.clone();
    cluster.train("third").has_live(3).repository.commits.push(trial);
    cluster.select(&["serve"]).has_live(3);

    staged()
        .select(&["serve"])
        .roll_back()
        .select(&["serve"])
        .has_live(1)
        .says("m-4/serve", "no change");
}

#[test]
fn file_with_only_staging_moves_its_alias() {
    let mut cluster = Cluster::new();
    cluster.edit_pipeline("      name: m\n", "      name: m\n      tier: staging\n");
    cluster.train("first").train("second").has_live(2).has_history("replaced live");
}

#[test]
fn staged_model_that_a_whole_run_released_is_not_continued_after_its_rollback() {
    let mut cluster = staged();
    cluster
        .push()
        .has_live(2)
        .roll_back()
        .select(&["serve"])
        .has_live(1)
        .says("m-4/serve", "no change");
}

#[test]
fn whole_run_after_a_continued_release_changes_nothing() {
    staged().select(&["smoke", "serve"]).push().has_history("replaced staged live");
}

#[test]
fn continued_release_with_the_live_weights_must_have_passed_against_the_served_prompt() {
    let mut cluster = Cluster::new();
    cluster
        .add_staging()
        .train("first")
        .edit("prompt.txt", "better")
        .edit("codec.py", "new")
        .push();
    cluster.commit("prompt.txt", "worst").select(&["train", "eval", "gate"]);
    cluster
        .fail("against m@1")
        .edit("codec.py", "newer")
        .commit("prompt.txt", "worse")
        .select(&TO_STAGING);
    cluster.select(&["serve"]).says("m-5/serve", "against which this model has not passed");
}

#[test]
fn staged_model_is_continued_after_a_release_that_keeps_the_champion() {
    let mut cluster = staged();
    let trial = cluster.repository.working_tree.clone();
    cluster.edit("layers.py", "first").push_readme().has_live(1).repository.commits.push(trial);

    cluster.select(&["serve"]).has_live(2);
}

#[test]
fn alias_follows_a_continued_release_while_staging_is_pinned() {
    let pin = SetPin {
        project: project(),
        target: PinTarget::Deployment(name("staging")),
        is_pinned: true,
        principal: "ann".into(),
        reason: "it is being tested".into(),
    };
    staged().apply(Command::SetPin(pin)).select(&["serve"]).has_live(2);
}
