//! Completes a decision record with what a reader needs in order to trust its verdict: what differs
//! from the champion, how the test has changed, and whether the two models are comparable.

mod stage_warnings;

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{
    DecisionRecord, Differences, Remark, TestDifferences, TrainingDifferences,
};
use runyard_leader::release::{
    SourcePart, changed_files, changed_model_sources, model_stage, possible_data_changes,
    pull_request_params,
};
use runyard_leader::resolve::model_version;
use runyard_leader::{stalled_labels, untrusted_labels};
use runyard_pipeline::{Gate, Risk};
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::FrozenText;
use runyard_types::TaskKey;
use tonic::Status;

use super::copied_test;
use super::earlier_runs::{LoadedRun, runs_with_earlier_tests};
use super::prepare::ComparisonNotes;
use super::released_run::releasing_gate;
use super::rows::read_store;
use super::setup::{self, SetupQuestion};
use super::test_comparison::compare_test;
use crate::context::ControllerContext;
use crate::leaks;

/// A decision record that is ready to be stored.
pub(super) struct ReviewedRecord {
    pub(super) record: DecisionRecord,
    /// How a pull request changes the test, if an operator must accept that.
    pub(super) changed_test: Option<String>,
    /// The doubts about the setup, which are not in the record yet.
    pub(super) setup_questions: Vec<SetupQuestion>,
}

/// Adds the differences and the remarks to the record that the child process wrote.
pub(super) async fn review(
    ctx: &ControllerContext,
    state: &State,
    (run, gate): (&Run, &Gate),
    key: &TaskKey,
    record_json: &str,
    notes: ComparisonNotes,
) -> Result<ReviewedRecord, Status> {
    let mut record = DecisionRecord::from_bytes(record_json.as_bytes())
        .map_err(|error| Status::internal(format!("failed to review gate {key}: {error}")))?;
    let Some(stage) = run.stage_of(key) else {
        return Err(Status::internal(format!("gate {key} has no stage")));
    };
    let current = LoadedRun { state: Arc::new(state.clone()), run: Arc::new(run.clone()) };
    let against = gate.against.as_ref();
    let champion =
        against.and_then(|against| model_version(state, &run.project, &against.model).ok());

    let releasing_gate = releasing_gate(current.in_state(), gate, against.map(|it| &it.model));
    let released_in = releasing_gate.and_then(|(gate, _)| gate.run());
    let earlier_runs = runs_with_earlier_tests(state, run, gate, released_in);
    let test = compare_test(ctx, &current, &stage.name, &record, &earlier_runs).await?;
    let changed_test = test.needs_approval.then(|| test.describe_examples());

    let mut training = None;
    if let Some(champion) = champion {
        // A later run may have released the same weights with other code.
        let source = releasing_gate.map(|(gate, _)| gate).or(champion.task.as_ref());
        let earlier = match source.and_then(|task| task.run()) {
            Some(name) => current.load_other(ctx, name).await?,
            None => None,
        };
        let champion_run = earlier.as_ref().map(|earlier| &*earlier.run);
        record.remarks.extend(params_warning(run, gate, champion_run));
        training = Some(compare_training(ctx, &current, gate, (source, earlier), &test).await?);
    }
    if let Some((training, changes)) = training.as_mut().zip(notes.model_changes.as_ref()) {
        let files = changes.iter().filter_map(|change| FrozenText::FileSource.rest_of(change));
        let listed = BTreeSet::from_iter(files);
        training.other_files.retain(|path| !listed.contains(path.as_str()));
    }
    record.remarks.extend(test_warning(run, &test, champion.is_some()));
    record.remarks.extend(notes.remarks);
    if let Some(warning) = untrusted_labels::verdict_warning(state, run, stage) {
        let text = leaks::as_sentence(&warning);
        record.remarks.push(Remark::warning("tested only on captured labels", text));
    }
    if let Some(warning) = stalled_labels::warning(state, &run.project, &run.pipeline, &run.pinned)
    {
        record.remarks.push(Remark::warning("labels have stalled", leaks::as_sentence(&warning)));
    }

    let evaluation = run.pipeline.stage(gate.results.as_str());
    record.is_test_a_period =
        evaluation.is_some_and(|stage| stage.inputs.values().any(|input| input.rows.is_some()));

    let (results, loaded) = (gate.results.clone(), current.clone());
    let read_setup = move |store: &BlobStore| {
        let (state, run) = (&*loaded.state, &*loaded.run);
        let mut questions = Vec::new();
        if let Some(evaluation) = run.pipeline.stage(results.as_str()) {
            let leaks = leaks::report(store, state, run, evaluation);
            // The first warning leads the comment, and a leak matters most.
            record.remarks.splice(..0, leaks.remarks);
            questions.extend(leaks.of_candidate.map(|(risk, warning, inputs)| {
                let setup = (inputs, &record.candidate.set_digest);
                SetupQuestion::new(risk, warning, &setup)
            }));
            questions.extend(setup::find(store, (state, run), evaluation, &mut record));
        }
        (record, questions)
    };
    let (mut record, mut setup_questions) = read_store(&ctx.store, read_setup).await?;
    if let Some(evaluation) = evaluation
        && setup_questions.iter().all(|it| it.risk != Risk::TestInTraining)
        && let Some(question) = copied_test::find(ctx, &current, evaluation, &mut record).await?
    {
        setup_questions.insert(0, question);
    }

    // The questions are among the remarks for a moment, so that no task's warning repeats them.
    record.remarks.splice(..0, setup_questions.iter().map(|it| it.warning.clone()));
    stage_warnings::append(
        &mut record.remarks,
        run,
        (&stage.name, gate),
        state.tasks_of(run).map(|task| &**task),
    );
    record.remarks.drain(..setup_questions.len());

    if champion.is_some() || test.compared_with.is_some() {
        record.differences = Some(Differences { training, test, model: notes.model_changes });
    }
    Ok(ReviewedRecord { record, changed_test, setup_questions })
}

/// `source` is the gate that released the champion, or else the task that made it.
async fn compare_training(
    ctx: &ControllerContext,
    current: &LoadedRun,
    gate: &Gate,
    (source, earlier): (Option<&TaskKey>, Option<LoadedRun>),
    test: &TestDifferences,
) -> Result<TrainingDifferences, Status> {
    let unknown = |reason: &str| TrainingDifferences {
        unknown: Some(reason.to_owned()),
        ..TrainingDifferences::default()
    };
    let Some(stage) = model_stage(&current.run, gate).cloned() else {
        return Ok(unknown("this run did not make the candidate"));
    };
    let Some((task, name)) = source.and_then(|task| Some((task, task.run()?))) else {
        return Ok(unknown("the champion was imported"));
    };
    let Some((earlier_stage, earlier)) = earlier.and_then(|earlier| {
        let stage = &earlier.run.stage_of(task)?.name;
        let trainer =
            earlier.gate(stage).map_or(Some(stage), |gate| model_stage(&earlier.run, gate))?;
        Some((trainer.clone(), earlier))
    }) else {
        return Ok(unknown(&format!("the champion's run {name} cannot be read")));
    };

    let current = current.clone();
    let read = move |store: &BlobStore| {
        let sides = [(earlier.in_state(), &earlier_stage), (current.in_state(), &stage)];
        Some((
            changed_model_sources(store, sides)?,
            possible_data_changes(store, sides)?,
            changed_files(store, [&earlier.run, &current.run])?,
        ))
    };
    let Some((sources, mut possible_data, mut other_files)) = read_store(&ctx.store, read).await?
    else {
        return Ok(unknown(&format!("the code of the champion's run {name} is no longer stored")));
    };

    let descriptions = sources.iter().map(|source| &source.description);
    let listed = BTreeSet::from_iter(descriptions.chain(&test.sources));
    other_files.retain(|path| !listed.contains(path));
    let [code, parameters, data]: [Vec<String>; 3] =
        [SourcePart::Code, SourcePart::Parameter, SourcePart::Data].map(|part| {
            let sources = sources.iter().filter(|source| source.part == part);
            sources.map(|source| source.description.clone()).collect()
        });
    possible_data.retain(|name| !data.contains(name));
    Ok(TrainingDifferences { unknown: None, code, parameters, data, possible_data, other_files })
}

/// Warns if a pull request's model is trained with parameters that its change does not explain.
fn params_warning(run: &Run, gate: &Gate, champion: Option<&Run>) -> Option<Remark> {
    let params = pull_request_params(run, model_stage(run, gate)?, champion);
    let values = params.iter().map(|[name, own, other]| format!("{name} {own}, not {other}"));
    let values = Vec::from_iter(values).join("; ");

    (!params.is_empty()).then(|| {
        let text = format!(
            "The two models are not comparable: this one was trained with other parameters than a \
             release ({values}). Give pull requests and releases the same parameters."
        );
        Remark::warning("not comparable with the champion", text)
    })
}

/// Warns about what may have made a pull request's test easier, but does not hold its status.
fn test_warning(run: &Run, test: &TestDifferences, has_champion: bool) -> Option<Remark> {
    run.policy.pull_request().filter(|_| !test.needs_approval)?;
    let examples = test.describe_examples();
    let is_altered = test.examples.is_some_and(|examples| examples.alters_examples());
    let may_have_changed =
        if test.compared_with.is_some() { !test.sources.is_empty() } else { has_champion };

    let (title, text) = if test.examples.is_none() && may_have_changed {
        let text = format!("Review the evaluation's code and data, because Runyard {examples}.");
        ("the test could not be compared", text)
    } else if !test.edits.is_empty() {
        let edits = test.edits.join(", ");
        let text = format!(
            "The test has {examples}, but its results do not show every change. Review {edits}."
        );
        ("the test was edited", text)
    } else if is_altered {
        let text = format!(
            "The base branch or its data has changed since its last verdict, which can explain the \
             changes to the test: {examples}."
        );
        ("the base has not run this test yet", text)
    } else {
        return None;
    };
    Some(Remark::warning(title, text))
}
