//! Reads the test data of an evaluation with `examples:`, and installs the runner that asks about it.

use std::path::{Path, PathBuf};

use runyard_blobs::TreeListing;
use runyard_examples::{ExamplesJob, JobFolders};
use runyard_pipeline::{ExampleLayout, Examples};
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::Account;
use runyard_runtime::workspace::Workspace;
use runyard_text::escape_controls;
use runyard_transport::task::blocking;

use crate::fault::WorkerFailure;

/// Returns the worker's job, if it has one.
fn job_of(spec: &WorkerSpec) -> Result<Option<ExamplesJob>, WorkerFailure> {
    if spec.examples.is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&spec.examples).map(Some).map_err(|error| {
        let reason = format!("cannot read `examples` ({error}); run `runyard nodes upgrade`");
        WorkerFailure::system_error(reason)
    })
}

/// Returns the paths that the agent reads before the worker starts.
pub(super) fn read_paths(spec: &WorkerSpec, work: &Path) -> Vec<PathBuf> {
    let Ok(Some(job)) = job_of(spec) else { return Vec::new() };
    job.examples.paths().map(|path| work.join(path)).collect()
}

/// Returns whether the paths in the rows may lead into `place`.
pub(super) fn may_name(spec: &WorkerSpec, place: &str) -> bool {
    let Ok(Some(job)) = job_of(spec) else { return false };
    let ExampleLayout::Rows(columns) = &job.examples.layout else { return false };
    let mut folders = columns.files.values().map(Path::new);
    folders.any(|folder| folder.starts_with(place) || Path::new(place).starts_with(folder))
}

/// Returns the files of the code snapshot, if [`prepare`] needs them.
pub(super) fn snapshot_files(spec: &WorkerSpec, code: &TreeListing) -> Vec<String> {
    if spec.examples.is_empty() {
        return Vec::new();
    }
    code.files.iter().map(|file| file.path.to_string()).collect()
}

/// Fills `$RUNYARD_EXAMPLES`, and returns lines for the worker's log. The workspace must have its
/// inputs. `mount_user` reads the data instead of the agent.
pub(super) async fn prepare(
    spec: &WorkerSpec,
    workspace: &Workspace,
    snapshot: Vec<String>,
    mount_user: Option<Account>,
) -> Result<Vec<String>, WorkerFailure> {
    let Some(job) = job_of(spec)? else { return Ok(Vec::new()) };
    let (work, prepared) = (workspace.work_dir(), workspace.examples_dir());
    let host_error = |error: std::io::Error| WorkerFailure::system_error_from(&error);
    let is_shell = spec.shell_host.is_some();

    let notes = blocking(move || {
        let output = Path::new(Examples::OUTPUT_PATH);
        for folder in [&prepared, &work.join(output)] {
            fs_err::create_dir_all(folder).map_err(host_error)?;
            let owner = mount_user.as_ref().map(|account| account.user.uid);
            std::os::unix::fs::lchown(folder, owner, None).map_err(host_error)?;
        }
        let folders = JobFolders { work: &work, prepared: &prepared, output };
        let read = || job.prepare(folders, snapshot.iter().map(String::as_str));
        let result = match &mount_user {
            Some(account) => account.with_fs_identity(read).map_err(host_error)?,
            None => read(),
        };
        match result {
            // A shell is how the user looks at such data.
            Err(error) if is_shell => Ok(vec![error.to_string()]),
            result => result
                .map_err(|error| WorkerFailure::user_failure(escape_controls(&error.to_string()))),
        }
    });
    Ok(notes.await??.iter().map(|note| escape_controls(note)).collect())
}
