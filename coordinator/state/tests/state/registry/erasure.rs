//! Tests the removal of model versions, the erasure of dataset versions, and the record of test data.

use runyard_state::entity::{GateVerdict, Model};
use runyard_state::{Command, CommandReply, RemoveDataset, RemoveModelVersion, Resolution};
use runyard_types::{Digest, Outcome};

use super::{add, add_model, alias, content, finalized, registered, remove, restore, restored};
use crate::common::{TestEnv, model_root, project, retry, task};
use crate::deployments::{self, model};
use crate::gates::{before_gate, decide};
use crate::references::with_reference;

const TUNE: &str = "
version: 2
name: tune
stages:
  prepare:
    run: 'true'
    inputs: { data: 'dataset://raw@latest' }
    outputs: { out: { path: out, register: tidy } }
  train:
    run: 'true'
    inputs: { data: prepare.out, base: 'model://base@1' }
    outputs: { out: { path: out, type: model, register: tuned } }
  report: { run: 'true', needs: train }
";

fn remove_model(model: &str, version: u64) -> Command {
    let (model, principal) = (model.parse().expect("a name"), "ann".into());
    Command::RemoveModelVersion(RemoveModelVersion {
        project: project(),
        model,
        version,
        principal,
    })
}

fn erase(dataset: &str, version: Option<u64>) -> Command {
    let (dataset, principal) = (dataset.parse().expect("a name"), "ann".into());
    Command::EraseDataset(RemoveDataset { project: project(), dataset, version, principal })
}

fn is_kept(env: &TestEnv, root: Digest) -> bool {
    let mut is_kept = false;
    env.state.for_each_blob_ref(|blob| is_kept |= blob.digest == root);
    is_kept
}

/// Returns a state whose unfinished run has made `tidy@1` from `raw@1`, and `tuned@1` from that and
/// `base@1`.
fn tuned() -> TestEnv {
    let mut env = finalized();
    env.ok(add("raw", "raw"));
    env.ok(add_model("base", "base", None));
    env.submit(TUNE);
    env.resolve_one(&task("tune-1/prepare"), restored(&[("data", "raw")], "tidy"));
    env.resolve_one(
        &task("tune-1/train"),
        restored(&[("data", "tidy"), ("base", "base")], "tuned"),
    );
    env
}

#[test]
fn number_of_a_removed_model_version_is_never_reused() {
    let mut env = finalized();
    env.ok(add_model("digits", "a", Some("stable")));
    env.ok(add_model("digits", "b", None));
    assert!(env.refused(remove_model("digits", 1)).contains("the alias `stable` points to it"));
    assert!(env.refused(remove_model("digits", 3)).contains("not found"));

    assert_eq!(env.ok(remove_model("digits", 2)), CommandReply::Version(1));
    assert_eq!(env.ok(remove_model("digits", 2)), CommandReply::Version(0));
    assert_eq!(model(&env).latest().map(|version| version.number), Some(1));
    assert!(!is_kept(&env, content("b").root));
    assert_eq!(env.ok(add_model("digits", "b", None)), registered(3, false));

    env.ok(remove_model("digits", 3));
    let run = before_gate(&mut env);
    env.ok(Command::DecideGate(Box::new(decide(&env, &run, GateVerdict::Pass))));
    assert_eq!(env.champion(), Some(4), "a gate skips the removed numbers too");
    env.restart();
    env.check_replay();
}

#[test]
fn model_version_stays_while_a_deployment_can_roll_back_to_it() {
    let mut env = deployments::cluster();
    deployments::serve(&mut env);
    deployments::serve(&mut env);
    env.finalize();
    let root = model(&env).version(1).expect("a version").root;
    assert!(env.refused(remove_model("digits", 1)).contains("can roll back to revision 1"));

    env.ok(deployments::remove());
    env.ok(remove_model("digits", 1));
    env.state.for_each_blob_ref(|blob| {
        assert!(blob.digest != root || blob.to_string().starts_with("output"), "{blob}");
    });
}

#[test]
fn unfinished_run_keeps_its_versions_and_cannot_be_retried_without_them() {
    let commands = [remove_model("base", 1), remove_model("tuned", 1), erase("raw", Some(1))];
    for command in commands {
        let mut env = tuned();
        assert!(env.refused(command.clone()).contains("run tune-1 uses it"));
        env.cancel("tune-1");
        env.ok(command);
        let refusal = env.refused(Command::RetryRun(retry("tune-1", None)));
        assert!(refusal.contains("cannot retry tune-1"), "{refusal}");
    }
}

#[test]
fn erasure_frees_what_a_model_was_made_from_and_nothing_else() {
    let mut env = tuned();
    env.cancel("tune-1");
    assert!(env.refused(remove("tidy", Some(1))).contains("runyard models rm tuned@1"));
    env.ok(alias("raw", "train", Some(1)));
    assert!(env.refused(erase("raw", None)).contains("the alias `train` points to it"));
    env.ok(alias("raw", "train", None));

    for (text, command) in [
        ("raw", erase("raw", None)),
        ("tidy", erase("tidy", Some(1))),
        ("base", remove_model("base", 1)),
    ] {
        assert!(is_kept(&env, content(text).root), "{text}");
        env.ok(command);
        assert!(!is_kept(&env, content(text).root), "{text}");
    }
    assert!(is_kept(&env, content("tuned").root));
    assert_eq!(env.ok(erase("raw", Some(1))), CommandReply::Version(0));

    // The marker of an erased version stands in the way of nothing.
    env.ok(add("raw", "raw"));
    assert!(is_kept(&env, content("raw").root));
    env.ok(remove("raw", None));
    env.restart();
    env.check_replay();
}

#[test]
fn retry_is_refused_once_its_baseline_is_removed() {
    let mut env = finalized();
    let Command::AddModelVersion(mut baseline) = add_model("old", "", None) else { unreachable!() };
    baseline.content.root = model_root("champion");
    env.ok(Command::AddModelVersion(baseline));
    with_reference(&mut env);
    env.cancel("sharded-1");

    env.ok(remove_model("old", 1));
    let refusal = env.refused(Command::RetryRun(retry("sharded-1", None)));
    assert!(refusal.contains("its baseline old@1 was removed"), "{refusal}");
}

#[test]
fn erasure_spares_an_equal_input_until_its_task_has_ended() {
    let mut env = finalized();
    env.ok(add("raw", "rows"));
    env.submit("version: 1\nname: other\nstages: { work: { run: x } }\n");
    let Resolution::Restore { inputs, .. } = restored(&[("data", "rows")], "") else {
        unreachable!()
    };
    let queued =
        Resolution::Queue { content_key: None, inputs, env: [].into(), reason: String::new() };
    env.resolve_one(&task("other-1/work"), queued);

    env.ok(erase("raw", None));
    assert!(is_kept(&env, content("rows").root));
    env.cancel("other-1");
    assert!(!is_kept(&env, content("rows").root));
    env.retry("other-1", None);
    assert!(!is_kept(&env, content("rows").root), "it may have been collected");
}

#[test]
fn removed_versions_count_towards_the_limits_of_models() {
    let mut env = finalized();
    env.ok(add_model("digits", "a", None));
    env.ok(remove_model("digits", 1));
    let emptied = Model::clone(model(&env));

    let mut full = emptied.clone();
    for number in 2..=100_000 {
        let mut marker = emptied.removed[&1].clone();
        marker.version.number = number;
        full.removed.insert_mut(number, marker);
    }
    env.state.models.insert_mut((project(), full.name.clone()), full.into());
    assert!(env.refused(add_model("digits", "b", None)).contains("limit of 100000 versions"));

    for index in 1..1_000 {
        let copy = Model { name: format!("m{index}").parse().expect("a name"), ..emptied.clone() };
        env.state.models.insert_mut((project(), copy.name.clone()), copy.into());
    }
    assert!(env.refused(add_model("new", "b", None)).contains("limit of 1000 models"));
    assert_eq!(env.ok(add_model("m1", "b", None)), registered(2, false));
}

#[test]
fn removing_the_model_lets_its_data_be_removed() {
    let mut env = finalized();
    env.ok(add("raw", "a"));
    env.submit(&super::step("fit", "raw", "trial").replace("register:", "type: model, register:"));
    restore(&mut env, "fit-1/work", "weights");
    env.ok(remove_model("trial", 1));
    env.ok(remove("raw", Some(1)));
    assert!(!is_kept(&env, content("a").root));
}

#[test]
fn gate_records_its_test_data_whatever_the_verdict() {
    let file = crate::pipelines::DIGITS.replace("type: model", "type: model, register: digits");
    let file = file.replace("eval: {", "eval: { inputs: { rows: 'dataset://holdout@1' },");
    for verdict in [GateVerdict::Pass, GateVerdict::Fail] {
        let mut env = finalized();
        env.ok(add("holdout", "rows"));
        env.submit(&file);
        for key in ["digits-1/train", "digits-1/eval"] {
            env.resolve();
            env.work(key, &["n1"], Outcome::Succeeded);
        }
        env.resolve();
        env.ok(Command::DecideGate(Box::new(decide(&env, "digits-1", verdict))));

        let version = model(&env).version(1).expect("a version");
        let judged_on = Vec::from_iter(version.judged_on.iter().flatten().map(ToString::to_string));
        assert_eq!(judged_on, ["dataset://holdout@1"]);
        assert!(version.made_from.is_empty());
    }
}

#[test]
fn removal_and_erasure_need_state_version_5() {
    let mut env = TestEnv::with_nodes(1, 1);
    for command in [remove_model("digits", 1), erase("raw", None)] {
        assert!(env.refused(command).contains("runyard cluster finalize"));
    }
}
