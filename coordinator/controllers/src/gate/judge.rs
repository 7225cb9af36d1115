//! Runs a gate's jobs, and falls back if a record shows that a baseline's results are of no use.

use std::sync::atomic::AtomicBool;

use runyard_evaluation::gate::{BaselineEvaluation, DecisionRecord, Remark};
use runyard_pipeline::Gate;
use runyard_state::Command;
use runyard_state::entity::Run;
use runyard_types::ProjectName;

use super::added_columns::replace_failed_baselines;
use super::child_process::evaluate_in_child;
use super::job::{GateJob, GateJobResult, JobBaseline};
use super::prepare::{ComparisonNotes, Fallbacks};
use super::rows::child_input;
use crate::context::ControllerContext;

pub(super) enum Judgement {
    Decided(GateJobResult),
    /// A baseline's stored results have other examples, and this command evaluates it.
    NeedsReference(Box<Command>),
}

/// Judges `job`, and compares its candidate with the other releases in production, which `notes` gets.
/// `awaits_store` is set after a failure that the blob store caused.
pub(super) async fn judge(
    ctx: &ControllerContext,
    (run, gate): (&Run, &Gate),
    job: Box<GateJob>,
    mut fallbacks: Fallbacks,
    notes: &mut ComparisonNotes,
    awaits_store: &AtomicBool,
) -> Result<Judgement, String> {
    let (subject, remarks) = ((&run.project, gate), &mut notes.remarks);
    for served in std::mem::take(&mut fallbacks.served) {
        let (release, job, fallbacks) = served.into_job(&job);
        match judge_one(ctx, subject, job, fallbacks, remarks, awaits_store).await? {
            Judgement::Decided(result) => notes.served.add(&release, &record_of(&result)?),
            needs_reference @ Judgement::NeedsReference(_) => return Ok(needs_reference),
        }
    }
    judge_one(ctx, subject, job, fallbacks, remarks, awaits_store).await
}

fn record_of(result: &GateJobResult) -> Result<DecisionRecord, String> {
    DecisionRecord::from_bytes(result.record.as_bytes()).map_err(|it| it.to_string())
}

/// `remarks` gets the notes on a fallback.
async fn judge_one(
    ctx: &ControllerContext,
    (project, gate): (&ProjectName, &Gate),
    mut job: Box<GateJob>,
    Fallbacks { mut champion, mut anchors, .. }: Fallbacks,
    remarks: &mut Vec<Remark>,
    awaits_store: &AtomicBool,
) -> Result<Judgement, String> {
    let evaluate = |job: &GateJob| {
        evaluate_in_child(
            &ctx.identity.executable,
            child_input(&ctx.store, project, job, awaits_store),
        )
    };
    let mut result = evaluate(&job).await?;
    let mut record = record_of(&result)?;
    let Some(examples) = &record.candidate.set_digest else {
        return Ok(Judgement::Decided(result));
    };

    let anchor_sides = record.by_anchor().into_iter().map(|part| part.anchor);
    let of_champion = (&mut *champion, record.champion.clone());
    for (fallbacks, side) in [of_champion].into_iter().chain(anchors.iter_mut().zip(anchor_sides)) {
        if let (Some(command), Some(side)) = (fallbacks.evaluation.take(), side)
            && side.set_digest.as_ref() != Some(examples)
        {
            return Ok(Judgement::NeedsReference(command));
        }
    }

    let narrower = anchors.iter_mut().map(|it| it.narrower_results.take());
    let notes = replace_failed_baselines(&mut job, &record, champion.narrower_results, narrower);
    if !notes.is_empty() {
        remarks.extend(notes);
        result = evaluate(&job).await?;
        record = record_of(&result)?;
    }

    let is_automatic = gate.against.as_ref().is_some_and(|against| against.has_automatic_anchor());
    let parts = record.by_anchor();
    if !is_automatic
        || matches!(job.champion, JobBaseline::Nothing)
        || !parts.iter().any(DecisionRecord::lacks_anchor_results)
    {
        return Ok(Judgement::Decided(result));
    }
    for ((anchor, fallbacks), part) in job.anchors.iter_mut().zip(anchors).zip(parts) {
        if part.lacks_anchor_results() {
            anchor.evaluation = BaselineEvaluation::Earlier;
            if let Some(results) = fallbacks.last_results {
                anchor.model = JobBaseline::Model(results);
            }
        }
    }
    evaluate(&job).await.map(Judgement::Decided)
}
