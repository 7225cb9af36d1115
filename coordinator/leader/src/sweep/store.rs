//! What a sweep's decisions read from outside the replicated state.

use std::collections::BTreeMap;

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, RunName};

use super::replay::RememberedTrial;

/// The archive and the stage cache of a sweep's project.
pub trait SweepStore {
    /// Returns a state that includes the archived `run`, or why it cannot be read. While this is
    /// `None`, a sweep that starts with that run waits.
    fn archived(&self, run: &RunName) -> Option<Result<&State, String>>;

    /// Returns the digests of the code files that count in the stage's cache key, if known.
    fn code_files(
        &self,
        run: &Run,
        stage: &Stage,
        server_values: &[String],
    ) -> Option<BTreeMap<String, String>>;

    /// Returns the trials of the sweep with this cache key, by number. Empty if none has run.
    fn remembered(&self, key: &Digest) -> Vec<RememberedTrial>;
}

/// A store without an archive or a cache.
pub(super) struct EmptyStore;

impl SweepStore for EmptyStore {
    fn archived(&self, _: &RunName) -> Option<Result<&State, String>> {
        Some(Err("the archive is not available".to_owned()))
    }

    fn code_files(&self, _: &Run, _: &Stage, _: &[String]) -> Option<BTreeMap<String, String>> {
        None
    }

    fn remembered(&self, _: &Digest) -> Vec<RememberedTrial> {
        Vec::new()
    }
}
