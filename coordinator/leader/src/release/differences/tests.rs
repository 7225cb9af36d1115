use std::sync::Arc;

use runyard_pipeline::{StageKind, add_preparation_stages};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::PinnedVersion;
use runyard_test_state::StateFixture;
use runyard_types::{Digest, ProjectName};

use super::super::snapshots::{NoSnapshots, SnapshotReader};
use super::*;

const FILE: &str = "version: 3
name: t
params: { epochs: { type: int, default: 20 }, unnamed: { type: int, default: 1 } }
stages:
  train: { run: fit $RUNYARD_PARAM_EPOCHS, cache: false, outputs: { model: { path: out, type: model } } }
  eval: { evaluates: { model: train.model }, run: score, results: rows.csv }
  gate: { gate: { results: eval, checks: { accuracy: { metric: correct, min: 0.5 } } } }
";

/// Returns a state with one run, and a copy of that run with these parameters.
fn run_with(epochs: &str, unnamed: &str) -> (State, Run) {
    let mut env = StateFixture::new();
    env.submit(FILE);
    let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
    let params = [("epochs", epochs), ("unnamed", unnamed)];
    run.params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    (env.state, run)
}

fn stage_mut<'a>(run: &'a mut Run, name: &str) -> &'a mut Stage {
    let stages = &mut Arc::make_mut(&mut run.pipeline).stages;
    stages.iter_mut().find(|stage| stage.name.as_str() == name).expect("a stage")
}

fn gate(run: &Run) -> &Gate {
    match &run.pipeline.stage("gate").expect("a stage").kind {
        StageKind::Gate(gate) => gate,
        other => panic!("{other:?}"),
    }
}

fn listed(changes: Option<Vec<ChangedSource>>) -> Vec<(String, bool)> {
    let changes = changes.expect("the runs have no code").into_iter();
    changes.map(|change| (change.description, change.origin == SourceOrigin::Commit)).collect()
}

fn test_changes(state: &State, runs: [&Run; 2]) -> Vec<(String, bool)> {
    listed(changed_test_sources(
        &NoSnapshots,
        runs.map(|run| (RunInState { state, run }, gate(run))),
    ))
}

#[test]
fn changed_training_is_named_with_its_values_and_is_no_change_of_the_test() {
    let (state, before) = run_with("20", "1");
    let (_, now) = run_with("2", "5");
    let train = model_stage(&now, gate(&now)).expect("a stage");

    let sides = [&before, &now].map(|run| (RunInState { state: &state, run }, train));
    let changes = listed(changed_model_sources(&NoSnapshots, sides));
    assert_eq!(changes, [("epochs (20 → 2)".into(), false), ("unnamed (1 → 5)".into(), false)]);
    assert_eq!(test_changes(&state, [&before, &now]), []);
}

#[test]
fn new_version_of_the_test_data_is_not_committed_but_choosing_a_version_is() {
    let (state, run) = run_with("20", "1");
    let reading = |source: &str, number: u64| {
        let file =
            FILE.replace("run: score", &format!("run: score, inputs: {{ data: '{source}' }}"));
        let pipeline =
            runyard_pipeline::parse("runyard.yaml", &file).expect("a valid file").pipeline;
        let mut run = run.clone();
        *stage_mut(&mut run, "eval") = pipeline.stage("eval").expect("a stage").clone();

        let source = stage_mut(&mut run, "eval").inputs["data"].source.to_string();
        let root = Digest::of(&number.to_le_bytes());
        run.pinned.insert(source, PinnedVersion { number, root, in_place: None });
        run
    };
    let latest = |number| reading("dataset://test@latest", number);

    let changes = test_changes(&state, [&latest(1), &latest(2)]);
    assert_eq!(changes, [("dataset test (1 → 2)".into(), false)]);
    let changes = test_changes(&state, [&latest(2), &reading("dataset://test@1", 1)]);
    assert!(changes.iter().any(|(_, is_committed)| *is_committed), "{changes:?}");
}

#[test]
fn pull_request_cannot_pass_off_its_own_default_as_a_trigger_of_the_base() {
    let (state, run) = run_with("20", "1");
    let with_file = |file: &str, value: &str| {
        let file = file.replace("run: score", "run: score $RUNYARD_PARAM_UNNAMED");
        let parsed = runyard_pipeline::parse("runyard.yaml", &file).expect("a valid file");
        let mut run = Run { pipeline: Arc::new(parsed.pipeline), ..run.clone() };
        run.params.insert("unnamed".to_owned(), value.to_owned());
        run
    };

    let own = FILE.replace("default: 1 }", "default: 0 }");
    let own = format!("{own}triggers: {{ push: {{ params: {{ unnamed: 1 }} }} }}\n");
    let changes = test_changes(&state, [&with_file(FILE, "1"), &with_file(&own, "0")]);
    assert_eq!(changes, [("unnamed (1 → 0)".into(), true)]);
}

#[test]
fn champion_that_was_given_other_parameters_by_hand_is_not_comparable() {
    let mut env = StateFixture::new();
    env.submit(FILE);
    env.mark_as_fork("t-1");
    let mut pull = Run::clone(env.state.runs.values().next().expect("a run"));
    let (_, released) = run_with("20", "1");
    pull.params.clone_from(&released.params);
    let train = model_stage(&pull, gate(&pull)).expect("a stage");

    assert!(pull_request_params(&pull, train, Some(&released)).is_empty());
    let (_, by_hand) = run_with("100", "1");
    let expected = [["epochs", "20", "100"].map(str::to_owned)];
    assert_eq!(pull_request_params(&pull, train, Some(&by_hand)), expected);
}

#[test]
fn pull_request_with_the_champions_parameters_is_comparable_whatever_the_default() {
    let mut env = StateFixture::new();
    env.submit(FILE);
    env.mark_as_fork("t-1");
    let mut pull = Run::clone(env.state.runs.values().next().expect("a run"));
    let (_, champion) = run_with("100", "1");
    pull.params.clone_from(&champion.params);

    let train = model_stage(&pull, gate(&pull)).expect("a stage");
    assert!(pull_request_params(&pull, train, Some(&champion)).is_empty());
}

#[test]
fn other_rows_for_the_test_are_a_committed_change() {
    let (state, run) = run_with("20", "1");
    let selecting = |count: u64| {
        let mut input = runyard_pipeline::Input::new(Source::Dataset(
            "dataset://traffic".parse().expect("a dataset"),
        ));
        let last = Some(runyard_pipeline::RowSpan::Count(count));
        input.rows = Some(runyard_pipeline::RowSelector { last, ..Default::default() });

        let mut run = run.clone();
        stage_mut(&mut run, "eval").inputs.insert("test".parse().expect("a name"), input);
        run
    };

    assert_eq!(test_changes(&state, [&selecting(5), &selecting(5)]), []);
    let changes = test_changes(&state, [&selecting(5), &selecting(6)]);
    assert_eq!(changes, [("rows of input test".into(), true)]);

    let delayed = |delay_ms: u64, version_time_ms: u64| {
        let mut run = selecting(5);
        add_preparation_stages(Arc::make_mut(&mut run.pipeline), |_| None);
        let delay = runyard_types::DurationMs(delay_ms);
        let labels = Some(runyard_types::LabelSettings { delay, default: None, within: None });
        let select = stage_mut(&mut run, "test.select").preparation.as_mut().expect("built in");
        select.capture =
            Some(runyard_pipeline::PinnedCapture { labels, key: None, version_time_ms });
        run
    };
    assert_eq!(test_changes(&state, [&delayed(1, 10), &delayed(1, 20)]), []);
    assert_eq!(test_changes(&state, [&delayed(1, 10), &delayed(2, 10)]), changes);
}

/// Snapshots in which every file differs.
struct RewrittenSnapshots;

impl CodeSnapshots for RewrittenSnapshots {
    fn listing(&self, _: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        let files = ["README.md", "data/1.jpg", "test/2.jpg", "train.py"].map(|path| CodeFile {
            path: path.into(),
            executable: false,
            chunks: vec![root.to_string()],
        });
        Some(files.into())
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
        Box::new(|_| None)
    }
}

#[test]
fn changed_file_in_the_trainings_cache_key_may_be_data_unless_it_is_code() {
    let (state, mut run) = run_with("20", "1");
    stage_mut(&mut run, "train").code_exclude = vec!["test".to_owned()];
    let runs = [b"a", b"b"].map(|it| Run { code_root: Some(Digest::of(it)), ..run.clone() });

    let train = model_stage(&run, gate(&run)).expect("a stage");
    let sides = runs.each_ref().map(|run| (RunInState { state: &state, run }, train));
    assert_eq!(possible_data_changes(&RewrittenSnapshots, sides), Some(vec!["data/1.jpg".into()]));
}
