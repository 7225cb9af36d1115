//! Tests the versions that a run pins and registers.

use runyard_pipeline_model::{IfRunning, Source};
use runyard_state::Resolution;
use runyard_state::entity::{ConcurrencyGroup, GroupName, ResolvedSource};
use runyard_types::Digest;

use super::{add, add_model, events, finalized, remove, restore, restored, step, submit};
use crate::common::{TestEnv, project, stage, task};
use crate::pipelines::DIGITS;

const TUNE: &str = "
version: 2
name: tune
stages:
  prepare:
    run: 'true'
    inputs: { data: 'dataset://raw@latest' }
    outputs: { out: { path: out, register: tidy } }
  other: { run: 'true', inputs: { data: 'dataset://unrelated@latest' } }
  train:
    run: 'true'
    inputs: { data: prepare.out, base: 'model://base@stable' }
    outputs: { out: { path: out, type: model, register: tuned } }
";

fn with_inputs() -> TestEnv {
    let mut env = finalized();
    for command in [add("raw", "a"), add("unrelated", "u"), add_model("base", "m1", Some("stable"))]
    {
        env.ok(command);
    }
    env
}

fn pin(env: &TestEnv, run: &str, source: &str) -> Option<u64> {
    env.run(run).pinned.get(source).map(|pin| pin.number)
}

fn made_from(env: &TestEnv) -> Vec<String> {
    let model = env.state.model(&project(), &"tuned".parse().expect("a name")).expect("a model");
    model.versions[0].made_from.iter().map(ToString::to_string).collect()
}

#[test]
fn missing_dataset_or_model_is_refused_at_submission() {
    let mut env = finalized();
    let mut refusal = |prepare: &[runyard_state::Command]| {
        prepare.iter().for_each(|command| drop(env.ok(command.clone())));
        let submission = env.submission(TUNE);
        env.refused(submit(submission))
    };
    assert!(refusal(&[]).contains("runyard datasets add raw PATH"));
    assert!(refusal(&[add("raw", "a"), add("unrelated", "u")]).contains("model `base` not found"));
}

#[test]
fn version_records_the_pinned_inputs_of_the_stages_that_it_used() {
    for file in [TUNE.to_owned(), TUNE.replace("version: 2", "version: 1")] {
        let mut env = with_inputs();
        env.submit(&file);
        env.ok(add("raw", "b"));
        env.ok(add_model("base", "m2", Some("stable")));
        restore(&mut env, "tune-1/prepare", "clean");
        restore(&mut env, "tune-1/other", "");
        env.resolve_one(&task("tune-1/train"), restored(&[("data", "clean"), ("base", "m1")], "w"));
        assert_eq!(made_from(&env), ["dataset://raw@1", "dataset://tidy@1", "model://base@1"]);
        assert_eq!(
            env.run("tune-1").registered["train.out"].to_string(),
            "registered as model://tuned@1"
        );
        assert!(env.refused(remove("raw", Some(1))).contains("model tuned@1 was made from it"));
        let is_pinned = pin(&env, "tune-1", "model://base@stable").is_some();
        assert_eq!(is_pinned, file == TUNE, "a version 1 file resolves a model for each task");
    }
}

#[test]
fn queued_run_pins_its_models_when_the_run_ahead_ends() {
    let mut env = with_inputs();
    for _ in 0..2 {
        let mut submission = env.submission(TUNE);
        let name = GroupName::Custom("one".into());
        submission.policy.groups = vec![ConcurrencyGroup { name, if_running: IfRunning::Queue }];
        env.ok(submit(submission));
    }
    env.ok(add_model("base", "m2", Some("stable")));
    env.cancel("tune-1");
    let pins = ["tune-1", "tune-2"].map(|run| pin(&env, run, "model://base@stable"));
    assert_eq!(pins, [Some(1), Some(2)]);
}

#[test]
fn stage_after_a_gate_reads_the_alias_that_the_gate_moves() {
    let input = "run: 'true', inputs: { model: 'model://digits@champion' }";
    let file = DIGITS.replace("version: 1", "version: 2");
    let after = format!("{file}  after: {{ needs: gate, {input} }}\n");
    let mut env = finalized();
    env.submit(&after);
    env.ok(add_model("digits", "old", Some("champion")));
    env.submit(&format!("{after}  before: {{ {input} }}\n"));
    let source = Source::Model("digits@champion".parse().expect("a reference"));
    let pinned = |name| env.run("digits-2").pin_for(&stage(name), &source).map(|pin| pin.number);
    assert_eq!((pinned("before"), pinned("after")), (Some(1), None));
}

#[test]
fn run_that_may_not_promote_registers_nothing_and_says_so() {
    let mut env = with_inputs();
    let mut submission = env.submission(&step("clean", "raw", "tidy"));
    submission.policy.no_promote = Some("the run is for a pull request".into());
    env.ok(submit(submission));
    env.cancel("clean-1");
    env.retry("clean-1", None);
    restore(&mut env, "clean-1/work", "poisoned");
    assert_eq!(env.run_state("clean-1"), "succeeded");
    assert!(env.state.dataset(&project(), &"tidy".parse().expect("a name")).is_none());
    assert_eq!(
        events(&env, "task.registration_skipped"),
        ["work.out is not registered as dataset://tidy: the run is for a pull request"]
    );
}

#[test]
fn version_records_a_mount_with_its_fingerprint_if_that_is_certain() {
    let fingerprint = Digest::of(b"listing");
    let certain = format!("mount:/data ({})", fingerprint.short());
    for (is_unsure, expected) in [(false, certain.as_str()), (true, "mount:/data")] {
        let mut env = finalized();
        env.submit(
            "version: 1\nname: p\nstages:\n  train:\n    run: 'true'\n    inputs: { data: 'mount:/data' }\n    \
             outputs: { out: { path: out, type: model, register: tuned } }\n",
        );
        let mut resolution = restored(&[("data", "")], "w");
        if let Resolution::Restore { inputs, result, .. } = &mut resolution {
            let (path, found) = ("/data".to_owned(), Some(fingerprint));
            inputs[0].source =
                ResolvedSource::Mount { path, digest: false, fingerprint: found, listing: None };
            result.unverified_mounts.extend(is_unsure.then(|| "data".to_owned()));
        }
        env.resolve_one(&task("p-1/train"), resolution);
        assert_eq!(made_from(&env), [expected]);
    }
}

#[test]
fn older_run_that_ends_last_does_not_make_the_latest_version() {
    let mut env = finalized();
    for rows in ["monday", "tuesday"] {
        env.ok(add("raw", rows));
        env.submit(&step("clean", "raw", "tidy"));
    }
    restore(&mut env, "clean-2/work", "tidy tuesday");
    let training = super::declaring(&mut env, &step("fit", "tidy", "scores"));
    env.ok(submit(training));

    restore(&mut env, "clean-1/work", "tidy monday");

    let tidy = env.state.dataset(&project(), &"tidy".parse().expect("a name")).expect("a dataset");
    assert_eq!(tidy.live_versions().count(), 2);
    assert_eq!(tidy.latest().map(|version| version.number), Some(1));
    assert!(super::pending(&env, "fit").is_empty());
}
