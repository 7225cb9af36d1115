//! The built-in stages that prepare an input before the stages that use it start.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Digest, Name, StageName};
use serde::{Deserialize, Serialize};

use crate::model::{Input, OverlapCheck, PinnedCapture, Pipeline, ReferenceSlot, Stage};

/// What a built-in stage does with its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PreparationStep {
    /// Lists the current contents of a remote source in a manifest.
    Pin,
    /// Compares the data of a dataset version that was registered in place, without a copy in the
    /// blob store, with its manifest.
    Verify,
    /// Copies the files of a manifest into the blob store.
    Fetch,
    /// Runs the input's `checks:`.
    Check,
    /// Runs a stage's `overlap:`. Its two inputs are in [`Stage::inputs`](crate::Stage::inputs).
    Overlap,
    /// Writes the rows of a captured dataset that the input's `rows:` selects.
    Select,
}

impl PreparationStep {
    /// Returns the word that ends the stage's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pin => "pin",
            Self::Verify => "verify",
            Self::Fetch => "fetch",
            Self::Check => "check",
            Self::Overlap => "overlap",
            Self::Select => "select",
        }
    }
}

/// The definition of a built-in stage. Pipeline files cannot contain one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Preparation {
    pub step: PreparationStep,
    /// The input without its workspace path (`at`). It has its checks only in a
    /// [`PreparationStep::Check`].
    pub input: Input,
    /// The comparison of a [`PreparationStep::Overlap`], whose `input` is the test data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<OverlapCheck>,
    /// Whether the stage serves only stages that the user left out of the run, and so may take its
    /// last result instead of contacting the source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reuses_result: bool,
    /// The result to restore, in a run that reproduces another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded: Option<RecordedPreparation>,
    /// Set if the input's `rows:` depends on the settings of its capture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<PinnedCapture>,
}

/// The result of a built-in stage in an earlier run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedPreparation {
    /// The stage's output, if it has one.
    pub output: Option<RecordedOutput>,
    /// The `KEY=VALUE` results of the stage, such as [`Preparation::PIN_VALUE`].
    pub values: BTreeMap<String, String>,
}

/// The tree that a built-in stage stored in an earlier run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedOutput {
    pub root: Digest,
    pub bytes: u64,
    pub files: u64,
}

impl Preparation {
    /// The name and path of a pin stage's output, and of the input that passes a manifest on.
    pub const MANIFEST: &str = "manifest";
    /// The name and path of a fetch or select stage's output, and of a check or select stage's input.
    pub const FILES: &str = "files";
    /// The input of a fetch stage that holds the manifest of the last fetch from the same source.
    pub const PREVIOUS_MANIFEST: &str = "previous_manifest";
    /// The input that holds the files of that fetch.
    pub const PREVIOUS_FILES: &str = "previous_files";
    /// The key under which a pin stage reports what it found, such as a commit or an ETag.
    pub const PIN_VALUE: &str = "pin";
    /// The key under which a pin or verify stage reports the size of the selected files, in bytes.
    pub const BYTES_VALUE: &str = "bytes";
    /// The key under which a check stage that has passed says what it did. Releases up to 0.2.0, whose
    /// checks skipped files, report none.
    pub const CHECKED_VALUE: &str = "checked";
    /// The key under which a check stage reports the distributions that it compared, as JSON.
    pub const DRIFT_VALUE: &str = "drift";
    /// The key under which a select stage reports the number of its rows, unless it has none.
    pub const ROWS_VALUE: &str = "rows";
    /// The key under which it reports the time of its oldest row, in milliseconds since 1970.
    pub const OLDEST_VALUE: &str = "oldest_ms";
    /// The key under which it reports the time of its newest row.
    pub const NEWEST_VALUE: &str = "newest_ms";

    /// Returns whether a name in a stage's `needs` is that of a built-in stage. The stage names in
    /// a pipeline file contain no `.`.
    pub fn is_stage_name(name: &StageName) -> bool {
        name.as_str().contains('.')
    }

    /// Returns whether `input` of the stage `stage` holds a part of an earlier fetch.
    pub fn is_previous_fetch(stage: &StageName, input: &str) -> bool {
        Self::is_stage_name(stage)
            && [Self::PREVIOUS_MANIFEST, Self::PREVIOUS_FILES].contains(&input)
    }

    /// Returns whether `input` of the stage `stage` holds the reference of a `drift` check.
    pub fn is_drift_reference(stage: &StageName, input: &str) -> bool {
        Self::is_stage_name(stage) && ReferenceSlot::is_input(input)
    }

    /// Returns the name of the stage's output, if it has one.
    pub fn output(&self) -> Option<&'static str> {
        match self.step {
            PreparationStep::Pin => Some(Self::MANIFEST),
            PreparationStep::Verify if self.input.streamed => Some(Self::MANIFEST),
            PreparationStep::Fetch | PreparationStep::Select => Some(Self::FILES),
            PreparationStep::Verify | PreparationStep::Check | PreparationStep::Overlap => None,
        }
    }

    /// Returns whether the stage prepares `input`.
    pub fn serves(&self, input: &Input) -> bool {
        self.step != PreparationStep::Overlap
            && self.input.source == input.source
            && self.input.include == input.include
            && self.input.connection == input.connection
            && self.input.streamed == input.streamed
            && (self.input.rows, self.input.optional) == (input.rows, input.optional)
            && (self.step != PreparationStep::Check || self.input.checks == input.checks)
    }
}

impl Pipeline {
    /// Returns the built-in stage that does `step` for an input of `stage`, if there is one.
    pub fn preparing_stage(
        &self,
        stage: &StageName,
        input: &Name,
        step: PreparationStep,
    ) -> Option<&Stage> {
        let stage = self.stage(stage.as_str())?;
        self.preparing_need(stage, stage.inputs.get(input)?, step)
    }

    /// Returns the built-in stage in `stage.needs` that does `step` for `input`, if there is one.
    pub fn preparing_need(
        &self,
        stage: &Stage,
        input: &Input,
        step: PreparationStep,
    ) -> Option<&Stage> {
        let built_in = stage.needs.iter().filter(|need| Preparation::is_stage_name(need));
        built_in.filter_map(|need| self.stage(need.as_str())).find(|need| {
            need.preparation
                .as_ref()
                .is_some_and(|preparation| preparation.step == step && preparation.serves(input))
        })
    }

    /// Returns the built-in stages that `stages` need.
    pub fn preparations_of(&self, stages: &BTreeSet<StageName>) -> BTreeSet<StageName> {
        let consumers = self.stages.iter().filter(|stage| stages.contains(&stage.name));
        let needs = consumers.flat_map(|stage| &stage.needs);
        needs.filter(|need| Preparation::is_stage_name(need)).cloned().collect()
    }
}
