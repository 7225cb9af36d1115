//! What the user says about judging and serving the model of a run, which the run cannot show.

use crate::metric::GateMetric;

/// The name of the generated evaluation script, which belongs beside the pipeline file.
pub const EVALUATION_SCRIPT_NAME: &str = "runyard_eval.py";
/// Its text. The settings are arguments in the pipeline file, so a filled-in script never goes out of date.
pub const EVALUATION_SCRIPT: &str = include_str!("runyard_eval.py");

/// The settings of the stages after the training. Paths are relative to the pipeline file.
#[derive(Debug, Clone, Default)]
pub struct ReleaseOptions {
    /// The parts of the model. If empty, the run must show which output is the model.
    pub model_paths: Vec<String>,
    /// Without it, the evaluation and the gate are comments.
    pub test_data: Option<String>,
    /// The server's shell code. Without it, the deployment is a comment.
    pub serve: Option<String>,
    pub scoring: Scoring,
}

/// How the gate judges the answers. The default is an example, for comments.
#[derive(Debug, Clone)]
pub struct Scoring {
    /// The column of the test data that has the right answer.
    pub label: String,
    pub metric: GateMetric,
    /// As [`GateMetric::parse_bound`] returns it.
    pub bound: String,
    /// As [`GateMetric::parse_margin`] returns it.
    pub margin: String,
}

impl Default for Scoring {
    fn default() -> Self {
        let (label, metric) = ("label".into(), GateMetric::accuracy());
        Self { label, metric, bound: "0.8".into(), margin: "2pt".into() }
    }
}

/// Formats a gate's `against` and `inconclusive`. The anchor allows one and a half times the `margin` of a check.
pub(crate) fn comparison_lines(alias: &str, margin: &str) -> String {
    let (digits, unit) = margin.strip_suffix("pt").map_or((margin, ""), |digits| (digits, "pt"));
    let mut text = format!("      against:\n        model: {alias}\n        if-none: absolute\n");
    // With a margin of 0, every release is better than the last.
    if let Some(total) = digits.parse::<f64>().ok().map(|it| it * 1.5).filter(|it| *it > 0.0) {
        let total = format!("{total:.5e}").parse().unwrap_or(total);
        text += &format!(
            "        anchor: {{ margin: {total}{unit} }}    # the most that several releases may lose together\n"
        );
    }
    text + "      inconclusive: ask    # an operator decides if the test cannot\n"
}
