//! The champion is a release: the same weights with another prompt replace it.

use runyard_pipeline::{ModelAt, ModelRef};
use runyard_state::{Command, RetentionRules};
use runyard_test_state::task;

use crate::cluster::Cluster;
use crate::team::{alias_move, name, project};

impl Cluster {
    /// Returns a cluster in which `m-1` has released a prompt that its server reads.
    fn with_prompt() -> Self {
        let mut cluster = Self::new();
        cluster.edit_pipeline("[serve.py]", "[serve.py, prompt.txt]").prompt("first");
        cluster
    }

    /// Returns a cluster in which `m-2` has released a prompt with an adapter under `inputs:`.
    fn with_adapter() -> Self {
        let mut cluster = Self::with_prompt();
        cluster
            .edit_pipeline("version: 2", "version: 3")
            .edit_pipeline("      model: m@champion", "      model: m@1")
            .edit_pipeline(
                "needs: smoke",
                "needs: smoke\n    inputs: { lora: 'model://m@champion' }",
            )
            .train("adapter")
            .retire(1);
        cluster
    }

    fn prompt(&mut self, text: &str) -> &mut Self {
        self.edit("prompt.txt", text).push()
    }

    /// Asserts which run's evaluation stands for an alias or a version of the model.
    #[track_caller]
    fn evaluates(&mut self, at: &str, run: &str) -> &mut Self {
        let at = at.parse().map_or_else(|_| ModelAt::Alias(name(at)), ModelAt::Version);
        let (state, model) = (&self.env.state, ModelRef { name: name("m"), at });
        let (gate, _) = state.releasing_gate(&project(), &model, None).expect("a gate");
        assert_eq!(gate.to_string(), format!("{run}/gate"));
        assert!(
            RetentionRules::new(state, &project()).version_made_by(&name(run)).is_some(),
            "{run} is kept"
        );
        self
    }
}

#[test]
fn new_prompt_becomes_the_champion_and_a_rollback_restores_the_earlier_evaluation() {
    let mut cluster = Cluster::with_prompt();
    cluster.prompt("second").has_live(1).evaluates("champion", "m-2").evaluates("1", "m-1");
    cluster.push_readme().evaluates("champion", "m-2").has_history("replaced live");
    cluster.roll_back().evaluates("champion", "m-1").has_history("live rolled_back");
    cluster.push_readme().says("m-4/serve", "rolled back").evaluates("champion", "m-1");
    cluster.approve("m-4/serve").evaluates("champion", "m-4");
}

#[test]
fn prompt_that_stops_short_of_production_is_no_champion_until_its_retry() {
    for failing in ["m-2/smoke", "m@2"] {
        let mut cluster = Cluster::with_prompt();
        cluster.fail(failing).prompt("second").evaluates("champion", "m-1");
        cluster.retry("m-2").evaluates("champion", "m-2");
    }
}

#[test]
fn retry_of_a_prompt_is_judged_again() {
    let mut cluster = Cluster::with_prompt();
    cluster.fail("m-2/smoke").prompt("second");
    let judged_at = |cluster: &Cluster| cluster.env.state.tasks[&task("m-2/gate")].ended_at;
    let before = judged_at(&cluster);
    assert_ne!(judged_at(cluster.retry("m-2")), before);
}

#[test]
fn rollback_returns_an_adapter_to_the_release_of_the_restored_revision() {
    let mut cluster = Cluster::with_adapter();
    cluster.prompt("second").evaluates("champion", "m-3");
    cluster.clone().raise_alarm().evaluates("champion", "m-2");
    cluster.clone().train("other").roll_back_to(Some(2)).evaluates("champion", "m-2");

    let mut undone = cluster.clone();
    undone.retire(2).env.ok(crate::team::rollback(None));
    undone.evaluates("champion", "m-2").undo_rollback().evaluates("champion", "m-3");

    cluster.roll_back().evaluates("champion", "m-2");
    cluster.train("other").approve("m-4/gate").evaluates("champion", "m-4");
    cluster.roll_back().evaluates("champion", "m-2");
}

#[test]
fn retry_of_a_rolled_back_canary_repeats_the_gate_of_its_adapter() {
    let mut cluster = Cluster::with_adapter();
    cluster.stall("m@3").prompt("second").roll_back().evaluates("champion", "m-2");
    cluster.retry("m-3").approve("m-3/gate").evaluates("champion", "m-3").has_revisions(4);
}

#[test]
fn changed_test_renews_the_evaluation_of_what_serves() {
    let mut cluster = Cluster::with_prompt();
    cluster.edit("eval.py", "stricter").push().has_history("live").evaluates("champion", "m-2");
    cluster.train("second").roll_back().has_live(1).evaluates("champion", "m-2");
}

#[test]
fn rollback_of_staging_leaves_the_champion_with_production() {
    let mut cluster = Cluster::with_prompt();
    cluster.add_staging().push().prompt("second");
    let Command::Rollback(rollback) = crate::team::rollback(None) else { unreachable!() };
    let of_staging = runyard_state::Rollback { deployment: name("staging"), ..rollback };
    cluster.apply(Command::Rollback(of_staging)).evaluates("champion", "m-3");
}

#[test]
fn alias_that_a_person_sets_takes_the_evaluation_that_was_live() {
    let mut cluster = Cluster::with_prompt();
    cluster.prompt("second").apply(Command::SetAlias(alias_move("launch", 1)));
    cluster.prompt("third").evaluates("launch", "m-2");
    cluster.train("second").override_champion(1).evaluates("champion", "m-3");
}

#[test]
fn waiting_gate_is_judged_again_against_another_release_of_the_same_weights() {
    let mut cluster = Cluster::with_prompt();
    cluster.prompt("second").edit("champion drop", "it scores worse").train("second");
    cluster.says("m-3/gate", "it scores worse; waits for").has_live(1);
    let compared_with = |cluster: &Cluster| {
        cluster.env.state.tasks[&task("m-3/gate")]
            .gate
            .as_ref()
            .and_then(|it| it.champion_evaluation)
    };

    let before = compared_with(&cluster);
    cluster.roll_back();
    assert_ne!(compared_with(&cluster), before);
}

#[test]
fn other_pipeline_does_not_replace_the_champion_by_having_its_weights() {
    let mut cluster = Cluster::with_prompt();
    cluster
        .edit_pipeline("name: m", "name: other")
        .edit_pipeline("against: { model: m@champion, if-none: absolute }", "")
        .edit_pipeline(", margin: 2pt", "");
    cluster
        .prompt("worse")
        .says("other-1/gate", "belongs to pipeline m")
        .evaluates("champion", "m-1");
}

#[test]
fn champion_from_before_state_version_6_is_the_release_that_serves() {
    let mut cluster = Cluster::new();
    cluster.env.state.version = 5;
    cluster
        .edit_pipeline("[serve.py]", "[serve.py, prompt.txt]")
        .prompt("first")
        .prompt("second")
        .prompt("third")
        .roll_back();

    let champion = ModelRef { name: name("m"), at: ModelAt::Alias(name("champion")) };
    assert_eq!(
        cluster.env.state.unrecorded_releasing_run(&project(), &champion),
        Some(name("m-2"))
    );
}

#[test]
fn revert_of_a_prompt_that_scores_lower_waits_instead_of_being_rejected() {
    let mut cluster = Cluster::with_prompt();
    cluster.prompt("second").fail("m-3/gate").prompt("third").has_history("replaced live rejected");
    cluster.fail("m-4/gate").prompt("first").says("m-4/gate", "restores the release of m-1");
    cluster.approve("m-4/gate").evaluates("champion", "m-4");
}
