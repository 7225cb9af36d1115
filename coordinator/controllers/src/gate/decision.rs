//! Stores a gate's decision record, and turns it into the command that applies the verdict.

mod basis;

use runyard_blobs::store::unless_unavailable;
use runyard_evaluation::gate::{DecisionRecord, GatedMetric, Remark};
use runyard_leader::release::{RunInState, gate_promotion, gate_sources};
use runyard_pipeline::{Gate, Inconclusive};
use runyard_requests::grpc_status::{self, store_unavailable};
use runyard_state::entity::{JudgedEvaluation, ReleaseMetric, Run};
use runyard_state::{Command, DecideGate, FailTask, State};
use runyard_support::truncate_with_ellipsis;
use runyard_text::escape_controls;
use runyard_transport::task::blocking;
use runyard_types::{Cause, Digest, TaskKey};
use tonic::Status;

use self::basis::verdict_basis;
use super::fairness::{ReviewedRecord, review};
use super::job::GateJobResult;
use super::next_anchors::{NextAnchors, next_anchors};
use super::prepare::ComparisonNotes;
use super::{setup, wear};
use crate::context::ControllerContext;

/// Maximum size of the summary stored in the state. The decision record has the full text.
const SUMMARY_BYTES_MAX: usize = 4 << 10;

pub(super) fn fail_command(task: &TaskKey, cause: Cause, reason: String) -> Command {
    Command::FailTask(FailTask { task: task.clone(), cause, reason })
}

pub(super) async fn decision_command(
    ctx: &ControllerContext,
    state: &State,
    (run, gate): (&Run, &Gate),
    key: &TaskKey,
    result: GateJobResult,
    mut notes: ComparisonNotes,
) -> Result<Command, Status> {
    let test_use = result.test_use;
    let (set_uses, wear_note) = wear::assess(state, (run, gate), key, test_use.as_ref());
    notes.remarks.extend(wear_note);
    let (served, questions) = notes.served.conclude(&result.record, &mut notes.remarks);
    let line = |remark: &Remark| {
        let level = if remark.is_warning() { "warning" } else { "note" };
        format!("\n{level}: {}", escape_controls(&remark.text))
    };
    let summary = result.summary + &notes.remarks.iter().map(line).collect::<String>();
    let ReviewedRecord { record: mut reviewed, changed_test, setup_questions } =
        review(ctx, state, (run, gate), key, &result.record, notes).await?;
    reviewed.set_uses = set_uses;
    // The state knows which other releases an answer covers, so they are no part of the basis. A setup is
    // part of it whether or not it has been accepted, so that accepting it leaves the basis as it is.
    let mut for_basis = reviewed.clone();
    for_basis.questions.extend(setup_questions.iter().map(|it| it.warning.clone()));
    let setups = setup::ask((state, run, gate), setup_questions, &mut reviewed);
    reviewed.questions.extend(questions);
    let (store, bytes) = (ctx.store.clone(), reviewed.to_bytes());
    let project = key.project.clone();
    let record = blocking(move || store.put_blob(&project, bytes))
        .await
        .map_err(grpc_status::task_failed("store the decision record"))?
        .map_err(grpc_status::shared_store_status)?;

    let promote = match gate_promotion(state, run, gate) {
        Ok(promote) => promote,
        Err(reason) => return Ok(fail_command(key, Cause::Failure, reason)),
    };

    let read_sources =
        || gate_sources(&*ctx.store, state, run, run.pipeline.promoting_gate(run.stage_of(key)?));
    let read_basis = || verdict_basis(&*ctx.store, (state, run), key, &for_basis, setups);
    let (sources, basis) = ctx
        .store
        .without_waiting(|| unless_unavailable(|| (read_sources(), read_basis())))
        .ok_or_else(store_unavailable)?;

    let decision = DecideGate {
        task: key.clone(),
        verdict: result.verdict,
        record,
        summary: truncate_with_ellipsis(&summary, SUMMARY_BYTES_MAX),
        inconclusive: match reviewed.spec.inconclusive {
            runyard_evaluation::gate::Inconclusive::Block => Inconclusive::Block,
            _ => gate.inconclusive,
        },
        promote,
        champion: state.champion_of(key),
        changed_test,
        sources,
        basis,
        served,
        test_use,
        evaluation: judged_evaluation(
            &reviewed,
            next_anchors(RunInState { state, run }, (gate, key), (&reviewed, record)),
        ),
        champion_evaluation: state.champion_evaluation_of(key),
        champion_drop: reviewed
            .approval_reason()
            .map(|reason| truncate_with_ellipsis(&reason, SUMMARY_BYTES_MAX)),
    };
    Ok(Command::DecideGate(Box::new(decision)))
}

fn judged_evaluation(
    record: &DecisionRecord,
    (anchor, check_anchors): NextAnchors,
) -> Option<JudgedEvaluation> {
    let key = Digest::parse(&record.candidate.evaluation_key).ok()?;
    let convert = |GatedMetric { check, metric, value, is_share }| ReleaseMetric {
        check,
        metric,
        value,
        is_share,
    };
    Some(JudgedEvaluation {
        key,
        metrics: record.gated_metrics().into_iter().map(convert).collect(),
        anchor,
        check_anchors,
    })
}
