//! Adds what the cluster knows about datasets to the warning that only captured labels test a model.

use runyard_pipeline::{
    Input, Pipeline, Source, Stage, untrusted_label_warning, untrusted_label_warnings,
};
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::ProjectName;

use crate::captured_inputs::datasets_with_traffic;

/// Returns the warnings for a submission that may promote.
pub fn submission_warnings(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
) -> Vec<String> {
    untrusted_label_warnings(pipeline, &datasets_with_traffic(state, project))
}

/// Returns the warning for the verdict of `gate`. By then it is known which selections are empty.
pub fn verdict_warning(state: &State, run: &Run, gate: &Stage) -> Option<String> {
    if run.policy.no_promote.is_some() {
        return None;
    }

    let captured = datasets_with_traffic(state, &run.project);
    untrusted_label_warning(&run.pipeline, gate, |stage: &Stage, input: &Input| {
        match &input.source {
            _ if input.rows.is_some() => state.selection(run, stage, input).is_some(),
            Source::Dataset(dataset) => captured.contains(&dataset.name),
            _ => false,
        }
    })
}
