//! Keeps a worker's mounts as they were when its task was resolved: hides the files that were added to an
//! in-place dataset version, and detects other changes before and after the command.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_proto::agent::Input;
use runyard_remote::ListedFiles;
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle};
use crate::fault::WorkerFailure;
use crate::mounts::{ScanTarget, fetch_listing, scan};
use crate::worker_layout;

/// One `mount` input of a worker.
pub(super) struct WorkerMount<'a> {
    ctx: &'a WorkerContext,
    worker: &'a WorkerHandle,
    input: &'a Input,
    /// The files of the dataset version that the mount holds, if the leader has named them.
    listed: Option<Arc<ListedFiles>>,
}

impl<'a> WorkerMount<'a> {
    pub(super) async fn open(
        ctx: &'a WorkerContext,
        worker: &'a WorkerHandle,
        input: &'a Input,
    ) -> Result<Self, WorkerFailure> {
        let downloader = ctx.blobs(worker).downloader(&input.version);
        let listed = fetch_listing(downloader, &input.listing, worker.folder(&ctx.paths)).await?;
        Ok(Self { ctx, worker, input, listed })
    }

    /// Fails if the mount holds an in-place dataset version, and has changed while the task was queued.
    pub(super) async fn check_version_unchanged(&self) -> Result<(), WorkerFailure> {
        let Input { version, mount, mount_digest, .. } = self.input;
        if version.is_empty()
            || mount_digest.is_empty()
            || self.has_fingerprint().await != Ok(false)
        {
            return Ok(());
        }
        Err(WorkerFailure::user_failure(format!(
            "the data of {version} in mount:{mount} has changed since this run verified it, or is a different \
             directory on this node; start a new run, which names any changed file"
        )))
    }

    /// If files were added to the version at `host_path`, returns a directory of symlinks to the listed
    /// ones. Unlike a mount that hides them, it needs no privilege and also hides later additions.
    pub(super) async fn hide_added_files(
        &self,
        host_path: &Path,
    ) -> Result<Option<PathBuf>, WorkerFailure> {
        let Some(listed) = self.listed.clone() else { return Ok(None) };
        if !self.has_added_files().await? {
            return Ok(None);
        }

        let (root, view) = (host_path.to_owned(), self.view_dir());
        let linked = blocking(move || listed.link_into(&root, &view)).await?;
        linked.map_err(|error| {
            let Input { name, version, .. } = self.input;
            WorkerFailure::system_error(format!(
                "input `{name}`: failed to link the files of {version}: {error}"
            ))
        })?;
        Ok(Some(self.view_dir()))
    }

    /// Returns whether the command can have read only what the cache key describes.
    async fn is_unchanged(&self) -> Result<bool, String> {
        if !self.has_fingerprint().await? {
            return Ok(false);
        }
        // A command that got the mount itself has seen what was added while it ran.
        Ok(self.view_dir().exists()
            || !self.has_added_files().await.map_err(|failure| failure.reason)?)
    }

    async fn has_fingerprint(&self) -> Result<bool, String> {
        let target = ScanTarget {
            path: self.input.mount.clone().into(),
            hashes_content: self.input.mount_content,
            user: self.ctx.stage_user(self.worker).cloned(),
            listed: self.listed.clone(),
        };
        Ok(scan(&self.ctx.mount_scanner, &target).await?.digest.to_string()
            == self.input.mount_digest)
    }

    async fn has_added_files(&self) -> Result<bool, WorkerFailure> {
        let Some(listed) = self.listed.clone() else { return Ok(false) };
        let root = PathBuf::from(&self.input.mount);
        let search = move || listed.first_addition(&root).is_some();
        // A file server may deny root but allow the stage user.
        let user = self.ctx.stage_user(self.worker).cloned();
        let found = blocking(move || match &user {
            Some(user) => user.with_fs_identity(search),
            None => Ok(search()),
        });
        found.await?.map_err(|error| WorkerFailure::system_error_from(&error))
    }

    fn view_dir(&self) -> PathBuf {
        self.worker
            .folder(&self.ctx.paths)
            .join(worker_layout::LISTED_FILES_DIR)
            .join(&self.input.name)
    }
}

/// The result of rescanning a stage's mounts after the stage has ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MountVerification {
    /// Whether every mount still has the fingerprint that was used for the cache lookup.
    pub(super) all_unchanged: bool,
    /// Inputs for which it is unknown what the stage read: the mount changed, or was not rescanned.
    pub(super) unverified_inputs: Vec<String>,
    /// A message for the user on why the result is not cached. Mounts without an earlier
    /// fingerprint do not set it.
    pub(super) reason: String,
}

/// Rescans the mounts of a finished stage and of its server. Gives up when other work is waiting for the
/// worker's resources.
pub(super) async fn verify_unchanged(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
) -> MountVerification {
    let mut verification =
        MountVerification { all_unchanged: true, ..MountVerification::default() };
    for part in worker.with_server() {
        let spec = part.spec();
        for input in spec.inputs.iter().filter(|input| !input.mount.is_empty()) {
            // The mount had no fingerprint when the stage was placed.
            if input.mount_digest.is_empty() {
                verification.all_unchanged = false;
                continue;
            }
            let name = name_in_task(worker, part, input);

            // One mismatch is enough; scanning the rest would only hold the resources longer.
            if verification.reason.is_empty() {
                let rescan = async {
                    WorkerMount::open(ctx, part, input)
                        .await
                        .map_err(|it| it.reason)?
                        .is_unchanged()
                        .await
                };
                let is_unchanged = tokio::select! {
                    // Cancel-safe: a token, and a scan that is abandoned when it has no waiters.
                    () = worker.skip_optional_steps.cancelled() => Err("the scan was cancelled by a stop request".to_owned()),
                    is_unchanged = Box::pin(rescan) => is_unchanged,
                };

                let subject = format!("input `{name}` (`mount:{}`)", input.mount);
                verification.reason = match is_unchanged {
                    Ok(true) => continue,
                    Ok(false) => format!(
                        "{subject} differs from its contents at the cache lookup: it has changed since, or is a \
                         different directory on this node. The result is not cached for later runs"
                    ),
                    Err(reason) => format!(
                        "failed to verify that {subject} is unchanged ({reason}). The result is not cached for later runs"
                    ),
                };
            }

            verification.all_unchanged = false;
            verification.unverified_inputs.push(name);
        }
    }
    verification
}

/// Returns the name that the leader has for an input of `part`, which is `worker` or its server.
fn name_in_task(worker: &WorkerHandle, part: &WorkerHandle, input: &Input) -> String {
    let is_shared = || worker.spec().inputs.contains(input);
    if part.is_private_server() && !is_shared() {
        format!("server.{}", input.name)
    } else {
        input.name.clone()
    }
}
