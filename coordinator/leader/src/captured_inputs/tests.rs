mod expiry;
mod stalled_labels;

use std::sync::Arc;

use runyard_pipeline::{Preparation, PreparationStep, add_preparation_stages};
use runyard_state::entity::{
    Capture, CapturedRows, Dataset, LabelDelivery, OutputRoot, TaskResult,
};
use runyard_state::{
    Command, CommitCapture, NewCapturedVersion, Resolution, ResolveTasks, VersionContent,
};
use runyard_test_state::{StateFixture, task};
use runyard_types::{CaptureSettings, Digest, DurationMs, TimestampMs};

use super::*;
use crate::preparation::{
    PreparationReadiness, StageOutlooks, add_drift_references, preparation_readiness,
};
use crate::resolve::{ResolveFailure, TaskReadiness, task_readiness};
use crate::untrusted_labels::{submission_warnings, verdict_warning};

const DAY_MS: u64 = 86_400_000;
const WHOLE: &str = "'dataset://traffic'";
const SELECTED: &str = "{ from: 'dataset://traffic', rows: { last: 30d } }";
const OPTIONAL: &str = "{ from: 'dataset://traffic', rows: { last: 30d }, optional: true }";
/// The selections in these tests start on this day.
const OLDEST_SELECTED_DAY: u64 = 60;

/// Day 0 is when the fixture's clock stands.
fn day(number: u64) -> TimestampMs {
    TimestampMs(1_767_225_600_000 + number * DAY_MS)
}

fn project() -> ProjectName {
    ProjectName::default_project()
}

fn traffic() -> DatasetName {
    "traffic".parse().expect("a name")
}

fn dataset(env: &StateFixture) -> &Dataset {
    env.state.dataset(&project(), &traffic()).expect("it has a version")
}

/// Returns a cluster whose dataset `traffic` keeps rows for 90 days, and has one version that starts on
/// day 0. Its deployment is gone.
fn cluster(keep_for_models: bool) -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let keep = DurationMs(90 * DAY_MS);
    let settings = CaptureSettings { keep, keep_for_models, ..CaptureSettings::new(traffic()) };
    let mut capture = Capture::new(project(), "churn".parse().expect("a name"), settings);
    capture.is_recording = false;
    env.state.captures.insert_mut((project(), traffic()), Arc::new(capture));

    append(&mut env, 0);
    env
}

/// Adds a version with rows from `oldest_day` to day 89, and returns its tree.
fn append(env: &mut StateFixture, oldest_day: u64) -> Digest {
    append_with_labels(env, oldest_day, None)
}

fn append_with_labels(
    env: &mut StateFixture,
    oldest_day: u64,
    sent_at: Option<TimestampMs>,
) -> Digest {
    let (command, root) = next_commit(env, oldest_day, sent_at);
    env.ok(Command::CommitCapture(Box::new(command)));
    root
}

fn next_commit(
    env: &StateFixture,
    oldest_day: u64,
    sent_at: Option<TimestampMs>,
) -> (CommitCapture, Digest) {
    let commits = env.state.capture(&project(), &traffic()).expect("it is captured").commits;
    let latest = env.state.dataset(&project(), &traffic()).and_then(Dataset::latest);
    let root = Digest::of(&commits.to_le_bytes());
    let (oldest, newest) = (Some(day(oldest_day)), Some(day(89)));
    let command = CommitCapture {
        project: project(),
        dataset: traffic(),
        commits,
        base: latest.map_or(0, |latest| latest.number),
        dropped_fields: Vec::new(),
        consumed: Vec::new(),
        version: Some(NewCapturedVersion {
            content: VersionContent { root, bytes: 1, files: 1 },
            current: CapturedRows { rows: 9, labelled: 9, oldest, newest, first_file_end: oldest },
            new_rows: 1,
            new_labels: 1,
            principal: None,
        }),
        waiting_labels: None,
        label_delivery: sent_at.map(|at| LabelDelivery { at, ..Default::default() }),
        skipped: Default::default(),
    };
    (command, root)
}

/// Submits the pipeline `t`, whose stage `train` has this input and `output`. `report` follows it.
fn submit(env: &mut StateFixture, input: &str, output: &str) {
    let text = format!(
        "version: 3\nname: t\nstages:\n  train: {{ run: x, inputs: {{ data: {input} }}, outputs: {{ out: \
         {{ path: out, {output} }} }} }}\n  report: {{ run: x, needs: train }}\n"
    );
    env.submit_with(&text, |run| add_preparation_stages(&mut run.pipeline, |_| None));
}

fn run<'a>(env: &'a StateFixture, name: &str) -> &'a Run {
    env.state.run(&project(), &name.parse().expect("a name")).expect("it was submitted")
}

/// Resolves the inputs of a waiting stage as the leader does before it looks in the cache.
fn inputs(state: &State, run: &Run, stage: &Stage) -> Result<Vec<ResolvedInput>, ResolveFailure> {
    let Some(preparation) = stage.preparation.as_deref() else {
        let task = state.result_task(run, &stage.name).expect("a task");
        let TaskReadiness::Runs(inputs) = task_readiness(state, run, stage, task)? else {
            panic!("{} does not run", stage.name)
        };
        return Ok(inputs);
    };

    let outlooks = StageOutlooks::for_run(state, run);
    let readiness = preparation_readiness(state, run, (stage, preparation), &outlooks)?;
    let PreparationReadiness::Runs(mut work) = readiness else { panic!("{readiness:?}") };
    add_drift_references((state, run), &preparation.input, &mut work, |_| true)?;
    Ok(work.inputs)
}

#[test]
fn selection_needs_no_space_for_the_version_and_does_not_prefetch_it() {
    for (input, trees) in [(WHOLE, 1), (SELECTED, 0)] {
        let mut env = cluster(true);
        submit(&mut env, input, "type: model");
        let pipeline = Arc::clone(&run(&env, "t-1").pipeline);
        let select = pipeline.stages.iter().find(|stage| stage.preparation.is_some());
        let stage = select.or(pipeline.stage("train")).expect("a stage");
        let resolved = inputs(&env.state, run(&env, "t-1"), stage).expect("it may read them");
        assert_eq!(resolved.len(), 1);

        let key = format!("t-1/{}", stage.name);
        env.queue(&key, resolved);
        assert_eq!(crate::scheduling::input_space::trees(&env.state, &task(&key)).len(), trees);
    }
}

fn selection_root() -> Digest {
    Digest::of(Preparation::FILES.as_bytes())
}

/// Finishes the stages of a run before `report`. Each output's digest is that of its name.
fn train(env: &mut StateFixture, name: &str) {
    train_on_selections(env, name, true);
}

fn train_on_selections(env: &mut StateFixture, name: &str, has_rows: bool) {
    let pipeline = Arc::clone(&run(env, name).pipeline);
    let (built_in, own): (Vec<_>, Vec<_>) =
        pipeline.stages.iter().partition(|stage| stage.preparation.is_some());

    for stage in built_in.into_iter().chain(own).filter(|stage| stage.name.as_str() != "report") {
        let inputs = inputs(&env.state, run(env, name), stage).expect("it may read them");
        let selects =
            stage.preparation.as_ref().is_some_and(|it| it.step == PreparationStep::Select);
        let output = if selects { Preparation::FILES } else { "out" };
        let root = Digest::of(output.as_bytes());
        let tree = OutputRoot { root, kind: String::new(), bytes: 1, files: 1 };
        let mut result =
            TaskResult { outputs: [(output.to_owned(), tree)].into(), ..Default::default() };
        if selects && has_rows {
            let values = [
                (Preparation::ROWS_VALUE, 3),
                (Preparation::OLDEST_VALUE, day(OLDEST_SELECTED_DAY).0),
                (Preparation::NEWEST_VALUE, day(89).0),
            ];
            result.values = values.map(|(key, value)| (key.to_owned(), value.to_string())).into();
        }

        let restored =
            Resolution::Restore { content_key: root, inputs, result, reason: String::new() };
        let items = vec![(task(&format!("{name}/{}", stage.name)), restored)];
        env.ok(Command::ResolveTasks(ResolveTasks { items }));
    }
}

/// Submits a fork's run with this input, and resolves the first stage that reads it.
fn first_inputs_of_fork(env: &mut StateFixture, input: &str) -> Result<Vec<ResolvedInput>, String> {
    submit(env, input, "");
    let name = format!("t-{}", env.state.runs.size());
    env.mark_as_fork(&name);

    let run = run(env, &name);
    let stages = &run.pipeline.stages;
    let first = stages.iter().find(|stage| stage.preparation.is_some()).or(stages.first());
    inputs(&env.state, run, first.expect("a stage")).map_err(|(_, reason)| reason)
}

#[test]
fn fork_reads_neither_captured_traffic_nor_what_was_derived_from_it() {
    let mut env = cluster(false);
    submit(&mut env, WHOLE, "register: tidy");
    train(&mut env, "t-1");
    submit(&mut env, "'dataset://tidy'", "register: tidier");
    train(&mut env, "t-2");
    env.ok(Command::AddDatasetVersion(Box::new(runyard_state::AddDatasetVersion {
        project: project(),
        dataset: "public".parse().expect("a name"),
        content: VersionContent { root: Digest::of(b"public"), bytes: 1, files: 1 },
        in_place: None,
        base: None,
        message: String::new(),
        principal: "ann".into(),
    })));

    for input in [
        WHOLE,
        SELECTED,
        "'dataset://tidier'",
        "{ from: 'dataset://traffic', checks: [{ unique: [id] }] }",
        "{ from: 'dataset://public', checks: { drift: 'dataset://traffic@1' } }",
        "{ from: 'dataset://public', checks: { drift: 'dataset://tidy@1' } }",
    ] {
        let reason = first_inputs_of_fork(&mut env, input).expect_err(input);
        assert!(reason.contains("captured traffic"), "{input}: {reason}");
    }
    first_inputs_of_fork(&mut env, "'dataset://public'").expect("it is no traffic");
}

#[test]
fn nodes_cache_neither_a_captured_version_nor_a_selection() {
    let mut env = cluster(false);
    submit(&mut env, SELECTED, "");
    train(&mut env, "t-1");

    let tasks = env.state.tasks.values();
    let uncached = BTreeSet::from_iter(tasks.flat_map(|task| captured_roots(&env.state, task)));
    let version_root = dataset(&env).latest().expect("a version").root;
    assert_eq!(uncached, [version_root.to_string(), selection_root().to_string()].into());
}

#[test]
fn verdict_warns_of_captured_labels_only_if_the_model_has_learned_some_and_may_be_promoted() {
    for (input, has_rows) in [(WHOLE, true), (OPTIONAL, true), (OPTIONAL, false)] {
        let mut env = cluster(false);
        let text = format!(
            "version: 3\nname: t\nstages:\n  \
             train: {{ run: x, inputs: {{ data: {input} }}, outputs: {{ out: out }} }}\n  \
             eval: {{ run: x, evaluates: {{ model: train.out }}, inputs: {{ data: {input} }} }}\n  \
             report: {{ gate: {{ results: eval, checks: {{ acc: {{ metric: correct, min: 0.5 }} }}, \
             promote: {{ model: train.out, to: m@live }} }} }}\n"
        );
        env.submit_with(&text, |run| add_preparation_stages(&mut run.pipeline, |_| None));
        train_on_selections(&mut env, "t-1", has_rows);

        let mut run = run(&env, "t-1").clone();
        let gate = run.pipeline.stage("report").expect("a stage").clone();
        assert_eq!(submission_warnings(&env.state, &project(), &run.pipeline).len(), 1, "{input}");
        assert_eq!(verdict_warning(&env.state, &run, &gate).is_some(), has_rows, "{input}");

        run.policy.no_promote = Some("it is a pull request's".to_owned());
        assert_eq!(verdict_warning(&env.state, &run, &gate), None);
    }
}

#[test]
fn selection_pins_the_label_settings_of_its_file_and_is_cached_by_them() {
    let mut env = cluster(false);
    let mut keys = BTreeSet::new();
    for (name, labels) in [("t-1", ""), ("t-2", ", labels: { delay: 30d }")] {
        let text = format!(
            "version: 3\nname: t\nstages:\n  train: {{ run: x, inputs: {{ data: {SELECTED} }} }}\n"
        );
        let whole = format!(
            "{text}  serve: {{ deploy: {{ name: churn, model: m@1, run: x, capture: {{ to: \
             traffic{labels} }} }} }}\n"
        );
        let whole = runyard_pipeline::parse("runyard.yaml", &whole).expect("it is valid").pipeline;
        let state = env.state.clone();
        env.submit_with(&text, |run| {
            let pins = state.resolve_pins(&project(), &run.pipeline, &Default::default());
            let pins = pins.expect("it has a version");
            add_preparation_stages(&mut run.pipeline, |_| None);
            state.pin_captures(&project(), &mut run.pipeline, &whole, &pins).expect("pinned");
        });

        let run = run(&env, name);
        let stage = run.pipeline.stage("data.select").expect("a stage");
        let preparation = stage.preparation.as_deref().expect("it is built in");
        let created_at = dataset(&env).latest().expect("a version").created_at;
        let time_ms = preparation.capture.as_ref().map(|it| it.version_time_ms);
        assert_eq!(time_ms, (!labels.is_empty()).then_some(created_at.0));

        let outlooks = StageOutlooks::for_run(&env.state, run);
        let readiness = preparation_readiness(&env.state, run, (stage, preparation), &outlooks);
        let Ok(PreparationReadiness::Runs(work)) = readiness else { panic!("{readiness:?}") };
        assert!(keys.insert(work.key));
    }
}

#[test]
fn rows_of_a_conditional_stage_are_selected_as_soon_as_another_stage_with_rows_will_run() {
    for (condition, is_undecided) in [("", false), (", if: success()", true)] {
        let mut env = cluster(false);
        let text = format!(
            "version: 3\nname: t\nstages:\n  first: {{ run: x }}\n  \
             train: {{ run: x, needs: first{condition}, inputs: {{ old: {SELECTED} }} }}\n  \
             eval: {{ run: x, needs: train, if: success(), inputs: {{ new: {OPTIONAL} }} }}\n"
        );
        env.submit_with(&text, |run| add_preparation_stages(&mut run.pipeline, |_| None));

        let run = run(&env, "t-1");
        let outlooks = StageOutlooks::for_run(&env.state, run);
        let waits = run.pipeline.stages.iter().filter_map(|stage| {
            let step = (stage, stage.preparation.as_deref()?);
            let readiness = preparation_readiness(&env.state, run, step, &outlooks);
            Some(matches!(readiness.expect("no failure"), PreparationReadiness::Undecided))
        });
        assert_eq!(Vec::from_iter(waits), [is_undecided; 2], "{condition}");
    }
}
