//! Tests the count of the models that were judged on a test.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_state::entity::{ExampleSketch, GateVerdict, TestUse};
use runyard_state::{Command, DecideGate, SubmitRun};
use runyard_types::{Digest, ProjectName, TaskKey};

use super::archive::{archive, close};
use super::common::{TestEnv, task};
use super::gates::{before_gate, decide};
use super::pipelines::DIGITS;

fn hash(values: [u32; 2]) -> u32 {
    let digest = Digest::of(values.map(u32::to_le_bytes).as_flattened());
    u32::from_le_bytes(*digest.as_bytes().first_chunk().expect("32 bytes"))
}

/// One example in ten has the label 1, and `draw` chooses which.
fn examples(ids: Range<u32>, draw: u32) -> ExampleSketch {
    let example = |id| (hash([id, 0]), u32::from(hash([id, draw]).is_multiple_of(10)));
    let all: BTreeMap<u32, u32> = ids.map(example).collect();
    ExampleSketch(all.into_iter().take(ExampleSketch::SIZE).collect())
}

fn judge(env: &mut TestEnv, model: u64, examples: ExampleSketch) -> String {
    let run = before_gate(env);
    let test_use = Some(TestUse { model, examples });
    let decision = DecideGate { test_use, promote: None, ..decide(env, &run, GateVerdict::Fail) };
    env.ok(Command::DecideGate(Box::new(decision)));
    env.cancel(&run);
    run
}

fn count(env: &mut TestEnv, model: u64, examples: ExampleSketch) -> usize {
    let gate = task(&format!("{}/gate", env.submit(DIGITS)));
    let count = env.state.other_models_judged(&gate, &TestUse { model, examples });
    env.cancel(&gate.run().expect("a run").to_string());
    count
}

fn with_three_models() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    for model in [1, 2, 2, 3, 1] {
        judge(&mut env, model, examples(0..1000, 1));
    }
    env
}

#[test]
fn different_models_count_on_mostly_the_same_examples() {
    let mut env = with_three_models();
    assert_eq!(count(&mut env, 3, examples(0..1000, 1)), 2, "a rerun is no other model");

    for (ids, expected) in [
        (0..1000, 3),
        (0..1300, 3),
        (200..1200, 3),
        (0..200, 3),
        (0..4000, 0),
        (800..1800, 0),
        (1000..2000, 0),
    ] {
        assert_eq!(count(&mut env, 9, examples(ids.clone(), 1)), expected, "{ids:?}");
    }
}

#[test]
fn new_examples_with_the_old_ids_are_told_by_their_labels() {
    let mut env = with_three_models();
    for draw in 2..20 {
        assert_eq!(count(&mut env, 9, examples(0..1000, draw)), 0, "{draw}");
    }

    let mut corrected = examples(0..1000, 1);
    corrected.0.values_mut().take(2).for_each(|label| *label = 1 - *label);
    assert_eq!(count(&mut env, 9, corrected), 3);
}

#[test]
fn test_that_moves_on_forgets_the_models_that_saw_little_of_it() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    for week in 0..20 {
        judge(&mut env, week.into(), examples(week * 100..week * 100 + 1000, 1));
    }
    assert!((3..=6).contains(&count(&mut env, 99, examples(2000..3000, 1))));
}

#[test]
fn count_survives_archiving_and_a_restart() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    let run = judge(&mut env, 1, examples(0..1000, 1));
    close(&mut env, &run);
    env.ok(Command::ArchiveRuns(archive(&env, &[&run])));
    env.restart();
    assert_eq!(count(&mut env, 2, examples(0..1000, 1)), 1);
}

#[test]
fn a22_evaluation_set_use_count_excludes_other_projects() {
    let mut env = with_three_models();
    let used = TestUse { model: 9, examples: examples(0..1000, 1) };
    let project: ProjectName = "vision".parse().expect("a name");
    let submission = SubmitRun { project: project.clone(), ..env.submission(DIGITS) };
    env.ok(Command::SubmitRun(Box::new(submission)));
    assert_eq!(
        env.state.other_models_judged(&TaskKey { project, ..task("digits-1/gate") }, &used),
        0
    );

    env.submit(&DIGITS.replace("name: digits\n", "name: nightly\n"));
    assert_eq!(env.state.other_models_judged(&task("nightly-1/gate"), &used), 3, "the same model");
}
