//! What a sweep's decisions read from outside the replicated state.

use std::collections::BTreeMap;

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, RunName};

use super::replay::RememberedTrial;

/// Computes a sweep's cache key from the digests of its files, by path.
pub type KeyWithFiles<'a> = &'a dyn Fn(&BTreeMap<String, String>) -> Digest;

/// The archive and the stage cache of a sweep's project.
pub trait SweepStore {
    /// Returns a state that includes the archived `run`, or why it cannot be read. While this is
    /// `None`, a sweep that starts with that run waits.
    fn archived(&self, run: &RunName) -> Option<Result<&State, String>>;

    /// Returns the cache key of the sweep whose trials this one may repeat, or else its own.
    /// Returns `None` if the code cannot be read.
    fn cache_key(
        &self,
        run: &Run,
        stage: &Stage,
        server_values: &[String],
        key_with: KeyWithFiles<'_>,
    ) -> Option<Digest>;

    /// Returns the trials of the sweep with this cache key, by number. Empty if none has run.
    fn remembered(&self, key: &Digest) -> Vec<RememberedTrial>;
}

/// A store without an archive or a cache.
pub(super) struct EmptyStore;

impl SweepStore for EmptyStore {
    fn archived(&self, _: &RunName) -> Option<Result<&State, String>> {
        Some(Err("the archive is not available".to_owned()))
    }

    fn cache_key(&self, _: &Run, _: &Stage, _: &[String], _: KeyWithFiles<'_>) -> Option<Digest> {
        None
    }

    fn remembered(&self, _: &Digest) -> Vec<RememberedTrial> {
        Vec::new()
    }
}
