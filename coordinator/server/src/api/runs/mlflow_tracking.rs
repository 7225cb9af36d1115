//! Gives ad hoc commands and shells a tracking URI, although their pipeline may have version 1.

use runyard_pipeline::Pipeline;
use runyard_state::State;

/// Makes the stages of `pipeline` track MLflow calls. Returns a warning if the cluster cannot do so.
pub(super) fn track_on_request(state: &State, pipeline: &mut Pipeline) -> Option<String> {
    if state.version_resumes_runs() {
        pipeline.stages.iter_mut().for_each(|stage| stage.tracks_mlflow = true);
        return None;
    }

    (pipeline.version < 2).then(|| {
        "what the command logs through MLflow is not tracked, because the cluster's upgrade is not \
         finalized; to track it, pass `--pipeline-version 2`"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn cluster_that_is_not_finalized_warns_that_it_tracks_nothing() {
        let file = "version: 1\nname: t\nstages: { a: { run: x } }\n";
        let mut pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
        let mut state = StateFixture::finalized().state;
        assert_eq!(track_on_request(&state, &mut pipeline.clone()), None);

        state.version = 4;
        let warning = track_on_request(&state, &mut pipeline).expect("a warning");
        assert!(warning.contains("--pipeline-version 2") && !pipeline.stages[0].tracks_mlflow);
    }
}
