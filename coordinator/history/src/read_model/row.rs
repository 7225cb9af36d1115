//! The read model's row for a run.

use std::borrow::Cow;
use std::sync::Arc;

use prost::Message as _;
use runyard_proto::v1;
use runyard_state::entity::{Run, Task};
use serde::{Deserialize, Serialize};

use crate::run_summary;
use crate::run_values::RunValues;
use crate::search::SearchRow;

/// The fields by which run listings are filtered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunRow {
    pub name: String,
    pub uid: String,
    pub pipeline: String,
    pub state: String,
    pub created_ms: u64,
    /// Set if the run is archived.
    pub(super) archived: Option<ArchivedRunSummary>,
}

/// The data that listings show for an archived run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ArchivedRunSummary {
    /// The run's offset in the archive log.
    pub(super) offset: u64,
    /// An encoded `runyard.v1.Run` without its tasks.
    summary: Vec<u8>,
    values: RunValues,
}

impl RunRow {
    pub(super) fn for_live_run(run: &Run) -> Self {
        Self {
            name: run.name.to_string(),
            uid: run.uid.to_string(),
            pipeline: run.name.pipeline.to_string(),
            state: run.state.as_str().to_owned(),
            created_ms: run.created_at.0,
            archived: None,
        }
    }

    pub(super) fn for_archived_run(run: &Run, tasks: &[Arc<Task>], offset: u64) -> Self {
        let summary = run_summary::archived_run_summary(run, tasks).encode_to_vec();
        let tasks = tasks.iter().map(|task| &**task);
        let values = RunValues::of_run(run, tasks, |task| Cow::Borrowed(&task.result.metrics));
        Self {
            archived: Some(ArchivedRunSummary { offset, summary, values }),
            ..Self::for_live_run(run)
        }
    }

    /// Returns what a search sees of the run, if it is archived.
    pub(super) fn into_search_row(self) -> Option<SearchRow> {
        Some(SearchRow::of_run(self.summary()?, self.archived?.values))
    }

    /// Returns the summary that listings show, if the run is archived.
    pub fn summary(&self) -> Option<v1::Run> {
        v1::Run::decode(self.archived.as_ref()?.summary.as_slice()).ok()
    }
}
