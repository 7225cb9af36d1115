//! Tests the siblings that a promoted version keeps.

use runyard_state::entity::{GateVerdict, ModelVersion};
use runyard_state::{Command, DecideGate, Promotion, RemoveModelVersion, Resolution, SetAlias};
use runyard_types::{Digest, Outcome};

use super::common::{TestEnv, leaving, model_root, project, task};
use super::gates::{decide, promotion};
use super::pipelines::DIGITS;

fn with_seeds(count: u32) -> String {
    let (without_deploy, _) = DIGITS.split_once("  serve:").expect("a deploy stage");
    without_deploy.replace("train: { ", &format!("train: {{ seeds: {count}, "))
}

fn finalized() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    env
}

/// Runs the pipeline with `count` seeds until its gate has passed. Seed N gives the model `RECIPE N`.
fn promote(env: &mut TestEnv, recipe: &str, count: u32) {
    let run = env.submit(&with_seeds(count)).to_string();
    let key = |stage: &str, seed: u32| match seed {
        1 => format!("{run}/{stage}"),
        _ => format!("{run}/{stage}-seed{seed}"),
    };

    for seed in 1..=count {
        let restored = Resolution::Restore {
            content_key: Digest::of(b"key"),
            inputs: Vec::new(),
            result: leaving(&format!("{recipe} {seed}")),
            reason: String::new(),
        };
        env.resolve_one(&task(&key("train", seed)), restored);
    }
    env.resolve();
    for seed in 1..=count {
        env.work(&key("eval", seed), &["n1"], Outcome::Succeeded);
    }
    env.resolve();

    let promote = Some(Promotion { root: model_root(&format!("{recipe} 1")), ..promotion(&run) });
    let decision = DecideGate { promote, ..decide(env, &run, GateVerdict::Pass) };
    env.ok(Command::DecideGate(Box::new(decision)));
}

fn version(env: &TestEnv, number: u64) -> &ModelVersion {
    env.state.models.first().expect("a model").1.version(number).expect("a version")
}

fn seeds(version: &ModelVersion) -> Vec<u32> {
    version.siblings.iter().map(|sibling| sibling.seed).collect()
}

/// Names the references to the tree of the model `name`.
fn keepers(env: &TestEnv, name: &str) -> Vec<String> {
    let mut keepers = Vec::new();
    env.state.for_each_blob_ref(|blob| {
        keepers.extend((blob.digest == model_root(name)).then(|| blob.to_string()));
    });
    keepers
}

#[test]
fn existing_version_gains_new_seeds_and_loses_none() {
    let mut env = finalized();
    promote(&mut env, "a", 2);
    assert_eq!((version(&env, 1).root, seeds(version(&env, 1))), (model_root("a 1"), vec![2]));

    for count in [4, 3, 1] {
        promote(&mut env, "a", count);
        assert_eq!((env.champion(), seeds(version(&env, 1))), (Some(1), vec![2, 3, 4]), "{count}");
    }
    env.check_replay();
}

#[test]
fn siblings_are_kept_until_their_version_is_removed() {
    let mut env = finalized();
    promote(&mut env, "a", 2);
    promote(&mut env, "b", 1);
    assert!(version(&env, 2).siblings.is_empty());

    let (model, principal) = ("digits".parse().expect("a name"), "ann".to_owned());
    let set_alias = |version| {
        Command::SetAlias(SetAlias {
            project: project(),
            model: "digits".parse().expect("a name"),
            alias: "champion".parse().expect("a name"),
            version: Some(version),
            principal: "ann".into(),
            override_reason: Some("a test".into()),
            expected_revision: None,
            task: None,
        })
    };
    env.ok(set_alias(1));
    assert_eq!(version(&env, 1).siblings[0].root, model_root("a 2"));
    assert!(keepers(&env, "a 2").contains(&"seed 2 of model digits@1".to_owned()));

    env.ok(set_alias(2));
    let removal = RemoveModelVersion { project: project(), model, version: 1, principal };
    env.ok(Command::RemoveModelVersion(removal));
    // A sibling goes the same way as its version's own files.
    assert_eq!(keepers(&env, "a 1"), ["output model of task digits-1/train"]);
    assert_eq!(keepers(&env, "a 2"), ["output model of task digits-1/train-seed2"]);
}

#[test]
fn seeds_need_state_version_5() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.raise_version(4);
    let submission = Command::SubmitRun(Box::new(env.submission(&with_seeds(1))));
    assert!(env.state.check_version_allows(&submission).is_err());
}
