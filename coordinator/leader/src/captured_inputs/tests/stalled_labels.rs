use std::collections::BTreeMap;

use runyard_pipeline::add_preparation_stages;
use runyard_state::entity::PinnedVersion;

use super::*;

/// Returns by how many days a selection from `version` is held back, and whether it gets a warning.
fn select(env: &StateFixture, version: u64, labels: &str) -> (u64, bool) {
    let (days, warning) = select_with_warning(env, version, labels);
    (days, warning.is_some())
}

/// Returns the pipeline and the pins of a run that selects the labelled rows of `version`.
fn pinned_run(
    env: &StateFixture,
    version: u64,
    labels: &str,
) -> (runyard_pipeline::Pipeline, BTreeMap<String, PinnedVersion>) {
    let text = format!(
        "version: 3\nname: t\nstages:\n  train: {{ run: x, inputs: {{ data: {{ from: \
         'dataset://traffic@{version}', rows: labelled }} }} }}\n  serve: {{ deploy: {{ name: churn, \
         model: m@1, run: x, capture: {{ to: traffic, key: customer, labels: {{ {labels} }} }} }} }}\n"
    );
    let whole = runyard_pipeline::parse("runyard.yaml", &text).expect("it is valid").pipeline;
    let mut pipeline = whole.clone();
    pipeline.stages.retain(|stage| stage.name.as_str() == "train");
    let pins = env.state.resolve_pins(&project(), &pipeline, &Default::default()).expect("pins");
    add_preparation_stages(&mut pipeline, |_| None);
    env.state.pin_captures(&project(), &mut pipeline, &whole, &pins).expect("pinned");
    (pipeline, pins)
}

fn select_with_warning(env: &StateFixture, version: u64, labels: &str) -> (u64, Option<String>) {
    let (pipeline, pins) = pinned_run(env, version, labels);
    let preparation = pipeline.stage("data.select").and_then(|it| it.preparation.as_deref());
    let pinned = preparation.and_then(|it| it.capture.as_ref()).expect("it has label settings");
    let created_at = dataset(env).version(version).expect("a version").created_at;
    let warning = crate::stalled_labels::warning(&env.state, &project(), &pipeline, &pins);
    ((created_at.0 - pinned.version_time_ms) / DAY_MS, warning)
}

#[test]
fn rows_get_no_default_label_before_their_outcomes_can_have_been_sent() {
    let mut env = cluster(false);
    append_with_labels(&mut env, 0, Some(TimestampMs(day(0).0 - 7 * DAY_MS)));
    append(&mut env, 0);
    append_with_labels(&mut env, 0, Some(day(0)));

    for (labels, expected) in [
        ("within: 30d, delay: 30d, default: 0", (7, true)),
        ("within: 30d, delay: 35d, default: 0", (2, false)),
        ("delay: 30d, default: 0", (0, false)),
        ("delay: 2d, default: 0", (5, true)),
        ("within: 5d, delay: 5d", (0, false)),
    ] {
        assert_eq!(select(&env, 1, labels), (0, false), "before any delivery: {labels}");
        assert_eq!(select(&env, 3, labels), expected, "during the stall: {labels}");
        assert_eq!(select(&env, 4, labels), (0, false), "after the stall: {labels}");
    }
}

#[test]
fn labels_that_make_no_version_end_a_stall() {
    let (mut env, labels) = (cluster(false), "within: 30d, delay: 30d, default: 0");
    append_with_labels(&mut env, 0, Some(TimestampMs(day(0).0 - 7 * DAY_MS)));
    assert_eq!(select(&env, 2, labels), (7, true));

    let command = CommitCapture { version: None, ..next_commit(&env, 0, Some(day(0))).0 };
    env.ok(Command::CommitCapture(Box::new(command)));
    assert_eq!(select(&env, 2, labels), (0, false));
}

#[test]
fn warning_stops_asking_for_labels_once_they_have_come() {
    let (mut env, labels) = (cluster(false), "within: 30d, delay: 30d, default: 0");
    append_with_labels(&mut env, 0, Some(TimestampMs(day(0).0 - 7 * DAY_MS)));
    let warning = select_with_warning(&env, 2, labels).1.expect("a warning");
    assert!(warning.contains("`runyard deploy labels churn`"), "{warning}");

    append_with_labels(&mut env, 0, Some(day(1)));
    let warning = select_with_warning(&env, 2, labels).1.expect("a warning");
    assert!(warning.ends_with("start a new run on the latest version"), "{warning}");
}

#[test]
fn warning_stops_asking_for_labels_that_came_during_the_run_and_made_no_version() {
    let mut env = cluster(false);
    append_with_labels(&mut env, 0, Some(TimestampMs(day(0).0 - 7 * DAY_MS)));
    let (pipeline, pins) = pinned_run(&env, 2, "within: 30d, delay: 30d, default: 0");

    let command = CommitCapture { version: None, ..next_commit(&env, 0, Some(day(0))).0 };
    env.ok(Command::CommitCapture(Box::new(command)));
    let warning = crate::stalled_labels::warning(&env.state, &project(), &pipeline, &pins);
    let warning = warning.expect("the run still lacks the rows");
    assert!(warning.ends_with("start a new run on the latest version"), "{warning}");
}
