//! Remembers this user's ad hoc submissions for `init --from-run`, in one file per run.
//!
//! They stay on this host, like a shell's history: they have its paths, and may have credentials.

use std::path::PathBuf;

use runyard_client::{CommandContext, files};
use runyard_init::AdhocSubmission;
use ulid::Ulid;

const SUBMISSIONS_MAX: usize = 1_000;

fn path_of(env: &CommandContext, run_uid: &str) -> Option<PathBuf> {
    Some(env.paths.data.join(format!("adhoc/{}.json", Ulid::from_string(run_uid).ok()?)))
}

/// Stores a submission and forgets the oldest ones. A failure must not affect the run.
pub(super) fn save(
    env: &CommandContext,
    run_uid: &str,
    submission: &AdhocSubmission,
) -> Option<()> {
    let path = path_of(env, run_uid)?;
    fs_err::create_dir_all(path.parent()?).ok()?;
    files::write_file_atomically(&path, &serde_json::to_string(submission).ok()?, 0o600).ok()?;

    // A ULID starts with its time.
    let mut paths =
        Vec::from_iter(fs_err::read_dir(path.parent()?).ok()?.flatten().map(|it| it.path()));
    paths.retain(|path| path.extension().is_some_and(|it| it == "json"));
    paths.sort();
    paths.iter().rev().skip(SUBMISSIONS_MAX).try_for_each(fs_err::remove_file).ok()
}

pub(crate) fn load(env: &CommandContext, run_uid: &str) -> Option<AdhocSubmission> {
    serde_json::from_slice(&fs_err::read(path_of(env, run_uid)?).ok()?).ok()
}
