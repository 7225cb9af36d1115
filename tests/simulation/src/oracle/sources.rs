//! What the workload has made a model or a server from.

use std::collections::BTreeMap;

use runyard_state::entity::RevisionSpec;

use crate::releases::repository::{FileVersions, SERVER_FILES, SimRepository};

/// The value of each source, by name.
pub(super) type Sources = BTreeMap<&'static str, String>;

/// The name of the one source that changes without a commit.
pub(super) const DATA: &str = "data";

pub(super) fn of_files(files: &FileVersions, paths: &[&'static str]) -> Sources {
    paths.iter().map(|path| (*path, files[path].to_string())).collect()
}

pub(super) fn of_server(spec: &RevisionSpec, repository: &SimRepository) -> Sources {
    let files = spec.code_root.and_then(|root| repository.snapshot(root));
    let mut sources = files.map(|files| of_files(files, &SERVER_FILES)).unwrap_or_default();
    sources.extend((spec.replicas > 1).then(|| ("size", "large".to_owned())));
    sources.extend(spec.secrets.values().map(|revision| ("secret", revision.to_string())));
    sources
}

/// Returns whether `candidate` changes a source in which `bad` differs from `good`.
pub(super) fn changes_suspect(bad: &Sources, good: &Sources, candidate: &Sources) -> bool {
    let mut names = bad.keys().chain(good.keys());
    names.any(|name| bad.get(name) != good.get(name) && bad.get(name) != candidate.get(name))
}
