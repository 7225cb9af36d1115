//! The top-level type of a parsed pipeline, and its canonical JSON form.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, PipelineName, StageName};
use serde::{Deserialize, Serialize};

use crate::model::{Concurrency, IgnoredWarnings, Notify, Param, Stage, StageWarning, Triggers};

/// A pipeline whose references, names and graph have been validated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pipeline {
    /// The file format version, from 1 to [`Self::LATEST_VERSION`].
    pub version: u32,
    pub name: PipelineName,
    #[serde(default)]
    pub params: BTreeMap<Name, Param>,
    /// The stages in topological order: each follows its dependencies, with ties in file order.
    pub stages: Vec<Stage>,
    /// The events that start a run.
    #[serde(default, skip_serializing_if = "Triggers::is_empty")]
    pub triggers: Triggers,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notify: Vec<Notify>,
    /// A pull request's run has the list of its base branch.
    #[serde(default, skip_serializing_if = "IgnoredWarnings::is_empty")]
    pub ignored_warnings: IgnoredWarnings,
    /// The needs that the file does not write, each as a stage and a gate that judges its model. A
    /// condition that skips such a gate does not skip the stage. Empty if no stage has a condition.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub implied_needs: BTreeSet<(StageName, StageName)>,
    /// The warnings about the gates and their evaluations, silenced or not. The submission adds them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verdict_warnings: Vec<StageWarning>,
    /// The gates and checks whose margin has only an assumed direction. Only stored runs have any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub assumed_goals: Vec<(StageName, Name)>,
    /// The parameter that holds a run's date, because a schedule or a range of days sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date_param: Option<Name>,
    /// Counts only as the release ref of a connected repository has it.
    #[serde(default, skip_serializing_if = "Experiments::is_default")]
    pub experiments: Experiments,
}

/// What becomes of a run by hand whose code is not that of a release ref.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Experiments {
    /// It promotes and deploys, after a warning.
    #[default]
    Release,
    /// Its gates judge, but it releases nothing unless the user asks for that.
    Judge,
}

impl Experiments {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Pipeline {
    /// The newest file format version that this release reads.
    pub const LATEST_VERSION: u32 = 3;

    /// Returns the version whose rules run the stages, 1 or 2, for cache keys, release sources and
    /// agents. The parser turns what later versions change into explicit settings.
    pub fn execution_version(&self) -> u32 {
        self.version.min(2)
    }

    /// Returns the stage with the given name.
    pub fn stage(&self, name: &str) -> Option<&Stage> {
        self.stages.iter().find(|stage| stage.name.as_str() == name)
    }

    /// Returns the text of each warning that is not silenced, for the stages in `selected_stages`, or for
    /// all if it is empty.
    pub fn shown_warnings(
        &self,
        warnings: &[StageWarning],
        selected_stages: &[String],
    ) -> Vec<String> {
        let is_shown = |warning: &&StageWarning| {
            let is_selected = selected_stages.is_empty()
                || selected_stages.iter().any(|name| name == warning.stage.as_str());
            is_selected && !self.ignored_warnings.contains(&warning.code)
        };
        warnings.iter().filter(is_shown).map(ToString::to_string).collect()
    }

    /// Returns the parameters that chose a version, files or resources. Other values for them need the
    /// file to be parsed again.
    pub fn choosing_params(&self) -> BTreeSet<&Name> {
        self.stages.iter().flat_map(|stage| stage.chosen_by.names()).collect()
    }

    /// Serializes the pipeline as JSON with sorted keys and no whitespace, so that equal pipelines
    /// give equal bytes.
    pub fn to_canonical_json(&self) -> String {
        let value = serde_json::to_value(self).expect("all keys are strings and all floats finite");
        let mut out = String::new();
        write_canonical(&value, &mut out);
        out
    }
}

/// Writes `value` with object keys sorted, regardless of the JSON library's own order.
fn write_canonical(value: &serde_json::Value, out: &mut String) {
    use serde_json::Value;
    match value {
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_canonical(item, out);
            }
            out.push(']');
        }
        Value::Object(fields) => {
            let sorted: BTreeMap<_, _> = fields.iter().collect();
            out.push('{');
            for (index, (key, item)) in sorted.into_iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                out.push_str(&Value::String(key.clone()).to_string());
                out.push(':');
                write_canonical(item, out);
            }
            out.push('}');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            out.push_str(&value.to_string());
        }
    }
}
