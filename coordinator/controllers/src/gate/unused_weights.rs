//! Notices an evaluation that may have scored a committed copy of the model, and not the candidate.

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{DecisionRecord, Remark, Standing};
use runyard_leader::model_places::committed_copy;
use runyard_pipeline::{Risk, Stage};
use runyard_state::entity::Run;
use runyard_types::Digest;

use super::setup::SetupQuestion;

/// Asks if other weights got the champion's scores, and the code has a file that is named like one of the
/// model's. Either alone is common, and harmless. Blocks.
pub(super) fn find(
    store: &BlobStore,
    run: &Run,
    evaluation: &Stage,
    record: &DecisionRecord,
) -> Option<SetupQuestion> {
    if record.standing() != Some(Standing::Equal)
        || record.champion.as_ref()?.model == record.candidate.model
    {
        return None;
    }

    let model = Digest::parse(&record.candidate.model).ok()?;
    let loader = &evaluation.definitions().last()?.name;
    let copy = committed_copy(store, run, evaluation, model)?;

    let folder = copy.rsplit_once('/').map_or(".", |(folder, _)| folder);
    let text = format!(
        "Other weights got the champion's scores, and the code has `{copy}`, which is named like a file of \
         the model. If stage {loader} loads that copy, give it `model-dir: {folder}`; otherwise remove the file."
    );
    let warning = Remark::warning("the new weights may be unused", text);
    Some(SetupQuestion::new(Risk::UnusedModel, warning, &copy))
}
