//! Keeps a worker's mounts as they were when its task was resolved: hides the files that were added to an
//! in-place dataset version, and detects other changes before and after the command.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_proto::agent::Input;
use runyard_remote::ListedFiles;
use runyard_transport::task::blocking;
use runyard_types::ByteSize;

use super::large_inputs::TreePlacer;
use super::{WorkerContext, WorkerHandle};
use crate::fault::WorkerFailure;
use crate::mounts::{ScanTarget, fetch_listing, scan};
use crate::worker_layout;

enum MountChange {
    Content,
    /// Only files that the version does not list.
    Additions,
}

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

    /// Returns a directory with only the listed files of the version at `host_path`, unless the worker gets
    /// the mount itself. Unlike a mount that hides the others, it needs no privilege and also lacks later ones.
    ///
    /// It has copies unless the stage has asked for symlinks, which `find -type f` and `tar` would silently skip.
    pub(super) async fn listed_view(
        &self,
        host_path: &Path,
        placer: &TreePlacer<'_>,
        notices: &mut Vec<String>,
    ) -> Result<Option<PathBuf>, WorkerFailure> {
        let Input { name, version, mount, uses_symlinks, .. } = self.input;
        let Some(listed) = self.listed.clone() else { return Ok(None) };
        let (root, view) = (host_path.to_owned(), self.view_dir());

        let made = if *uses_symlinks {
            // A version of one file has nothing to hide.
            blocking(move || if root.is_file() { Ok(()) } else { listed.link_into(&root, &view) })
                .await?
        } else if self.has_added_files().await? {
            let (cause, size) = (
                format!("mount:{mount} has gained files since {version}"),
                ByteSize(listed.bytes()),
            );
            if placer.evict_for(size.0).await? < size.0 {
                return Err(WorkerFailure::user_failure(format!(
                    "input `{name}`: {cause}, and this node has no space for a copy of the listed {size}; give \
                     the input `symlinks: true`, or use a new version"
                )));
            }
            notices.push(format!("{cause}, so input `{name}` is a copy of the listed {size}; `symlinks: true` avoids that"));

            let user = self.ctx.stage_user(self.worker).cloned();
            let open = move |file: &Path| {
                let open = || fs_err::File::open(root.join(file)).map(|file| file.into_parts().0);
                user.as_ref().map_or_else(open, |user| user.with_fs_identity(open)?)
            };
            blocking(move || listed.copy_into(open, &view)).await?
        } else {
            Ok(())
        };
        made.map_err(|error| {
            WorkerFailure::system_error(format!(
                "input `{name}`: failed to provide the files of {version}: {error}"
            ))
        })?;
        Ok(Some(self.view_dir()).filter(|view| view.exists()))
    }

    /// Returns what the command may have read that the cache key does not describe.
    async fn find_change(&self) -> Result<Option<MountChange>, String> {
        if !self.has_fingerprint().await? {
            return Ok(Some(MountChange::Content));
        }
        // A command that got the mount itself has seen what was added while it ran.
        let has_additions = !self.view_dir().exists()
            && self.has_added_files().await.map_err(|failure| failure.reason)?;
        Ok(has_additions.then_some(MountChange::Additions))
    }

    async fn has_fingerprint(&self) -> Result<bool, String> {
        let target = ScanTarget {
            path: self.input.mount.clone().into(),
            hashes_content: self.input.mount_content,
            user: self.ctx.stage_user(self.worker).cloned(),
            listed: self.listed.clone(),
            is_host_data: false,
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
    /// How a mount differs from the dataset version that it should hold.
    pub(super) misread: Option<String>,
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

            // After one mismatch the result is not cached, so only a version can still matter.
            let is_version = !input.version.is_empty();
            if verification.misread.is_none() && (is_version || verification.reason.is_empty()) {
                let rescan = async {
                    WorkerMount::open(ctx, part, input)
                        .await
                        .map_err(|it| it.reason)?
                        .find_change()
                        .await
                };
                let change = tokio::select! {
                    // Cancel-safe: a token, and a scan that is abandoned when it has no waiters.
                    () = worker.skip_optional_steps.cancelled() => Err("the scan was cancelled by a stop request".to_owned()),
                    change = Box::pin(rescan) => change,
                };

                let subject = format!("input `{name}` (`mount:{}`)", input.mount);
                let version = &input.version;
                match change {
                    Ok(None) => continue,
                    Ok(Some(MountChange::Additions)) => {
                        verification.misread = Some(format!(
                            "{subject} gained files while the stage ran, so it may have read more than {version} \
                         lists; `symlinks: true` on the input hides such files"
                        ))
                    }
                    Ok(Some(MountChange::Content)) if is_version => {
                        verification.misread = Some(format!(
                            "{subject} changed while the stage ran, so it may have read other data than \
                         {version}; restore the files, or add a new version"
                        ))
                    }
                    Ok(Some(MountChange::Content)) => {
                        verification.reason = format!(
                            "{subject} differs from its contents at the cache lookup: it has changed since, or is a \
                         different directory on this node. The result is not cached for later runs"
                        )
                    }
                    Err(reason) => {
                        verification.reason = format!(
                            "failed to verify that {subject} is unchanged ({reason}). The result is not cached for later runs"
                        )
                    }
                }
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
