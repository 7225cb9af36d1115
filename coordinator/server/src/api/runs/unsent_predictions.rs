//! Says at submission that a run which may not promote stores no predictions.

use runyard_pipeline::Pipeline;
use runyard_state::entity::RunPolicy;

/// Returns a note rather than a warning, because the check of a pull request is meant to store none.
pub(crate) fn note(pipeline: &Pipeline, policy: &RunPolicy) -> Option<String> {
    let reason = policy.no_promote.as_ref()?;
    let mut outputs = pipeline.stages.iter().flat_map(|stage| stage.outputs.values());
    (policy.shell.is_none() && outputs.any(|it| it.predictions.is_some()))
        .then(|| format!("no predictions will be stored: {reason}"))
}

#[cfg(test)]
mod tests {
    use runyard_pipeline::parse_with_params;

    use super::*;

    #[test]
    fn only_predictions_that_are_left_out_get_a_note() {
        let held = RunPolicy { no_promote: Some("asked for".into()), ..RunPolicy::default() };
        for (output, expected) in [("{ path: s.csv, predictions: churn }", true), ("s.csv", false)]
        {
            let file = format!(
                "version: 3\nname: t\nstages: {{ a: {{ run: x, outputs: {{ s: {output} }} }} }}\n"
            );
            let parsed = parse_with_params("t.yaml", &file, &Default::default()).expect("valid");
            assert_eq!(note(&parsed.pipeline, &held).is_some(), expected);
            assert_eq!(note(&parsed.pipeline, &RunPolicy::default()), None);
        }
    }
}
