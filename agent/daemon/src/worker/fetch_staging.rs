//! Gives a fetch stage a directory that outlasts its worker, for the files of a failed attempt.
//!
//! The directory is an entry among the project's framework caches, so it counts towards the cache
//! limit and is evicted like them.

use runyard_pipeline::{Preparation, PreparationStep};
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::Account;
use runyard_runtime::container::BindMount;

use super::framework_caches::{FrameworkCaches, uses_framework_cache};
use super::library_setup::LibrarySetup;
use super::{WorkerContext, WorkerHandle};
use crate::built_in_stage::STAGING_VARIABLE;

/// Returns whether the worker is the built-in stage that fetches a remote input.
pub(super) fn is_fetch(spec: &WorkerSpec) -> bool {
    let preparation = serde_json::from_str::<Preparation>(&spec.preparation);
    preparation.is_ok_and(|preparation| preparation.step == PreparationStep::Fetch)
}

/// Adds the directory to the setup of a worker that runs as `user`, if it is a fetch. Blocks.
pub(super) fn with_fetch_staging(
    mut setup: LibrarySetup,
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    user: Option<&Account>,
) -> LibrarySetup {
    let spec = worker.spec();
    // Only a worker that uses the framework cache protects the project's entries from eviction.
    if !is_fetch(&spec) || !uses_framework_cache(&spec) {
        return setup;
    }

    // No user's name starts with a dot.
    let entry = format!("{}@.fetches", worker.key.attempt.task.project);
    match FrameworkCaches::new(&ctx.paths).open(&entry, user) {
        Ok(path) => {
            setup
                .variables
                .push((STAGING_VARIABLE.to_owned(), path.to_string_lossy().into_owned()));
            setup.mounts.push(BindMount { path, read_only: false });
        }
        Err(error) => tracing::warn!(%error, "failed to open the staging directory of a fetch"),
    }
    setup
}
