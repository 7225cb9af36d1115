//! After a rollback in production, staging still has the rolled-back model. Whatever then happens on
//! staging must leave the alias with production.

use runyard_state::{AddModelVersion, Command, Rollback, VersionContent};
use runyard_types::Digest;

use crate::cluster::Cluster;
use crate::team::{name, project, rollback};

/// Returns a cluster in which both deployments serve version 3, and a rollback of `m` needs a restart.
fn with_staging() -> Cluster {
    let mut cluster = Cluster::live();
    cluster.add_staging().train("b").train("c").retire(1).retire(2);
    cluster
}

/// Like `with_staging`, but the alias is an input of both deployments, and points to version 4.
fn with_adapter_on_staging() -> Cluster {
    let mut cluster = Cluster::live();
    let inputs = "inputs: { lora: 'model://m@champion' }";
    cluster
        .add_staging()
        .edit_pipeline("version: 2", "version: 3")
        .edit_pipeline("      model: m@champion", "      model: m@1")
        .edit_pipeline(
            "name: staging, model: m@champion",
            "name: staging, tier: staging, model: m@1",
        )
        .edit_pipeline("staging: {", &format!("staging: {{ {inputs},"))
        .edit_pipeline("needs: smoke", &format!("needs: smoke\n    {inputs}"));
    cluster.train("b").train("c").train("d").retire(1).retire(2).retire(3);
    cluster.has_alias("champion", "4");
    cluster
}

/// Returns a cluster in which a script moves the alias, and production was rolled back to version 1.
fn rolled_back_without_gate() -> Cluster {
    let mut cluster = Cluster { is_training_repeatable: false, ..Cluster::new() };
    let pipeline = cluster.repository.working_tree["runyard.yaml"].clone();
    let [start, end] = ["  eval:", "  smoke:"].map(|stage| pipeline.find(stage).expect("a stage"));
    cluster
        .add_staging()
        .edit_pipeline(&pipeline[start..end], "  gate: { run: promote, needs: train }\n")
        .edit_pipeline("type: model", "type: model, register: m");

    release_by_script(&mut cluster, "a", 1);
    release_by_script(&mut cluster, "b", 2);
    cluster.has_live(2).roll_back().has_live(1);
    cluster
}

fn release_by_script(cluster: &mut Cluster, layers: &str, number: u64) {
    let script = format!("m-{number}/gate");
    cluster.stall(&script).train(layers).call_mlflow(&script, "champion", number).resume(&script);
}

fn roll_back_staging(cluster: &mut Cluster) -> &mut Cluster {
    let Command::Rollback(command) = rollback(None) else { panic!("not a rollback") };
    cluster.apply(Command::Rollback(Rollback { deployment: name("staging"), ..command }))
}

#[test]
fn failure_returns_the_alias_to_what_the_rollback_is_starting() {
    let mut cluster = with_staging();
    cluster.stall("m@4 start").roll_back().serves(3).has_alias("champion", "2");

    cluster.fail("staging@3").override_champion(1);

    cluster.has_event("of staging revision 3").has_alias("champion", "2");
}

#[test]
fn failure_does_not_undo_an_alarm_that_waits_for_a_rollout() {
    let mut cluster = with_staging();
    // The alias moves to a higher version, because a move back would pin it and end these rollouts.
    cluster.apply(Command::AddModelVersion(Box::new(AddModelVersion {
        project: project(),
        model: name("m"),
        content: VersionContent { root: Digest::of(b"imported"), bytes: 1, files: 1 },
        source: "out/model".into(),
        notes: Default::default(),
        alias: None,
        principal: "ann".into(),
        task: None,
    })));
    cluster.stall("m@4").stall("staging@3 start").override_champion(4).override_champion(3);
    cluster.raise_alarm().has_alias("champion", "2").override_champion(4);

    cluster.fail("staging@3").settle();

    cluster.has_event("of staging revision 3").has_alias("champion", "2");
}

#[test]
fn rollback_leaves_the_alias_with_what_production_could_not_leave() {
    let mut cluster = with_staging();
    cluster.fail("m@4").roll_back().has_live(3);

    roll_back_staging(&mut cluster).has_live(3);
}

#[test]
fn rollback_returns_an_input_alias_to_what_production_has() {
    let mut cluster = with_adapter_on_staging();
    cluster.roll_back().has_alias("champion", "3").set_pin("m", false);
    cluster.stall("m-5/smoke").train("e").has_alias("champion", "5");

    roll_back_staging(&mut cluster).has_alias("champion", "3");
}

#[test]
fn rollback_leaves_an_input_alias_with_what_production_is_starting() {
    let mut cluster = with_adapter_on_staging();
    cluster.stall("m@5 start").roll_back().has_alias("champion", "3");

    roll_back_staging(roll_back_staging(&mut cluster)).has_alias("champion", "3");
}

#[test]
fn rollback_keeps_the_block_on_an_input_that_production_could_not_leave() {
    let mut cluster = with_adapter_on_staging();
    let root = cluster.model().versions[3].root;
    cluster.fail("m@5").roll_back().has_alias("champion", "4").set_pin("m", false);
    cluster.stall("m-5/smoke").train("e").has_alias("champion", "5");
    assert!(cluster.env.state.are_weights_kept_out(&project(), root));

    roll_back_staging(&mut cluster).has_alias("champion", "4");

    assert!(cluster.env.state.are_weights_kept_out(&project(), root));
}

#[test]
fn held_release_returns_the_alias_that_its_script_set_to_production() {
    let mut cluster = rolled_back_without_gate();

    release_by_script(&mut cluster, "b", 3);

    cluster.says("m-3/staging", "rolled back").has_live(1);
}

#[test]
fn held_release_returns_the_alias_to_one_that_is_rolling_out_in_production() {
    let mut cluster = rolled_back_without_gate();
    release_by_script(cluster.stall("m@3"), "c", 3);

    release_by_script(&mut cluster, "b", 4);

    cluster.says("m-4/staging", "rolled back").serves(1).resume("m@3").has_live(3);
}
