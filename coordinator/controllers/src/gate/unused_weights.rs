//! Notices an evaluation that may have scored a committed copy of the model, and not the candidate.

use runyard_evaluation::gate::{DecisionRecord, Remark, Standing};
use runyard_leader::model_places::committed_copy;
use runyard_pipeline::Gate;
use runyard_state::entity::Run;
use runyard_transport::task::blocking;
use runyard_types::Digest;

use crate::context::ControllerContext;

/// Returns a warning if other weights got the champion's scores, and the code has a file that is named
/// like one of the model's. Either alone is common, and harmless.
pub(super) async fn unused_weights_warning(
    ctx: &ControllerContext,
    run: &Run,
    gate: &Gate,
    record: &str,
) -> Option<Remark> {
    let record = DecisionRecord::from_bytes(record.as_bytes()).ok()?;
    if record.standing() != Some(Standing::Equal)
        || record.champion.as_ref()?.model == record.candidate.model
    {
        return None;
    }

    let model = Digest::parse(&record.candidate.model).ok()?;
    let evaluation = run.pipeline.stage(gate.results.as_str())?.clone();
    let loader = evaluation.definitions().last()?.name.clone();
    let (store, run) = (ctx.store.clone(), run.clone());
    let copy = blocking(move || committed_copy(&*store, &run, &evaluation, model)).await.ok()??;

    let folder = copy.rsplit_once('/').map_or(".", |(folder, _)| folder);
    let text = format!(
        "Other weights got the champion's scores, and the code has `{copy}`, which is named like a file of \
         the model. If stage {loader} loads that copy, give it `model-dir: {folder}`; otherwise remove the file."
    );
    Some(Remark::warning("the new weights may be unused", text))
}
