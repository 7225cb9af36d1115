//! How this node's workers share large inputs: the method that the host allows, and the state that
//! their downloads have in common.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use runyard_blobs::BlobCache;
use runyard_blobs::cache::CacheTempDir;
use runyard_blobs::files::{PlaceholderLayer, reflink_file};
use runyard_proto::v1::HostCheck;
use runyard_runtime::container::ContainerEngine;
use runyard_runtime::{Isolation, UnixUser, WorkspaceOverlay};
use runyard_types::Digest;
use tokio::sync::OwnedMutexGuard;

use crate::open_watch::OpenWatch;
use crate::stage_users::StageUsers;

/// With the value `off`, every worker gets copies.
const SWITCH_VARIABLE: &str = "RUNYARD_INPUT_SHARING";
/// The sockets through which a stage could have a daemon mount its inputs into a container.
const ENGINE_SOCKETS: [&str; 3] =
    ["/var/run/docker.sock", "/run/podman/podman.sock", "/run/containerd/containerd.sock"];
/// Those of rootless daemons, below `/run/user/UID`.
const USER_ENGINE_SOCKETS: [&str; 2] = ["docker.sock", "podman/podman.sock"];
/// The variables that name another one.
const ENGINE_VARIABLES: [&str; 2] = ["DOCKER_HOST", "CONTAINER_HOST"];
/// A whole block, because Btrfs keeps a smaller file in its metadata.
const PROBE_CONTENT: [u8; 4096] = [1; 4096];

/// A way to give workers the cache's copy of a file, such that their writes do not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SharingMethod {
    Reflinks,
    /// Placeholder files, and an overlay mount on the workspace.
    Overlay,
}

/// The sharing of large inputs on this node.
#[derive(Debug)]
pub(crate) struct InputSharing {
    /// The method that the host allows, or why there is none.
    method: Result<SharingMethod, String>,
    /// The users that host processes run as, if the agent is root.
    users: Vec<UnixUser>,
    /// Whether the workspaces' file system records reads, by which the agent notices those from outside
    /// an overlay.
    records_reads: bool,
    /// Whether an [`OpenWatch`] notices a file that is opened through an overlay. Older kernels hide it.
    pub(crate) reports_overlay_opens: bool,
    /// The locks of the trees that workers are downloading.
    downloads: Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

impl InputSharing {
    /// Tries each method between `cache` and the directory `scratch`, which it creates and removes.
    /// Blocks.
    pub(crate) fn probe(
        cache: &BlobCache,
        scratch: &Path,
        isolation: &Isolation,
        stage_users: &StageUsers,
    ) -> Self {
        let mut reports_overlay_opens = false;
        let method = if std::env::var_os(SWITCH_VARIABLE).is_some_and(|value| value == "off") {
            Err(format!("{SWITCH_VARIABLE} is `off`"))
        } else {
            let _ = fs_err::remove_dir_all(scratch);
            let probed = probe_methods(cache, scratch, isolation, &mut reports_overlay_opens);
            let _ = fs_err::remove_dir_all(scratch);
            probed.map_err(|error| {
                format!(
                    "the file system has no reflinks, and overlay mounts are unavailable ({error}); \
                     put the agent's directory on XFS or Btrfs, or run the agent as root on a local disk"
                )
            })
        };

        let root = stage_users.default_user.is_none().then(UnixUser::default);
        let users = stage_users.accounts().map(|account| account.user.clone());
        let records_reads = scratch
            .parent()
            .and_then(|dir| rustix::fs::statvfs(dir).ok())
            .is_some_and(|disk| !disk.f_flag.contains(rustix::fs::StatVfsMountFlags::NOATIME));
        Self {
            method,
            users: users.chain(root).collect(),
            records_reads,
            reports_overlay_opens,
            downloads: Mutex::default(),
        }
    }

    pub(crate) fn needs_overlay(&self) -> bool {
        self.method == Ok(SharingMethod::Overlay)
    }

    pub(crate) fn method_for_processes(&self) -> Option<SharingMethod> {
        self.method_unless_overlay(|| !self.records_reads || self.usable_engine_socket().is_some())
    }

    pub(crate) fn method_for_containers(&self, engine: &ContainerEngine) -> Option<SharingMethod> {
        self.method_unless_overlay(|| !engine.can_mount_overlays())
    }

    fn method_unless_overlay(&self, excludes_overlay: impl Fn() -> bool) -> Option<SharingMethod> {
        let method = self.method.as_ref().ok().copied();
        method.filter(|method| *method == SharingMethod::Reflinks || !excludes_overlay())
    }

    /// Returns the socket of a daemon that stages may use. It runs outside their overlays, so `docker
    /// run -v` would give them inputs of zeros.
    fn usable_engine_socket(&self) -> Option<PathBuf> {
        self.users.iter().find_map(|user| {
            let named = ENGINE_VARIABLES.into_iter().filter_map(|name| {
                Some(PathBuf::from(std::env::var(name).ok()?.strip_prefix("unix://")?))
            });
            let rootless = USER_ENGINE_SOCKETS.map(|name| format!("/run/user/{}/{name}", user.uid));
            let known =
                ENGINE_SOCKETS.map(PathBuf::from).into_iter().chain(rootless.map(Into::into));
            known.chain(named).find(|path| may_write(user, path))
        })
    }

    /// Waits until no other worker downloads the tree at `root`, so that it is downloaded once.
    pub(crate) async fn lock_download(&self, root: Digest) -> OwnedMutexGuard<()> {
        let lock = {
            let mut downloads = self.downloads.lock().unwrap_or_else(PoisonError::into_inner);
            downloads.retain(|_, lock| lock.strong_count() > 0);
            let lock = downloads.get(&root).and_then(Weak::upgrade).unwrap_or_default();
            downloads.insert(root, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Tells `runyard doctor` which method the node uses, and why. Copies work too, so it never warns.
    pub(crate) fn check(&self, engine: Option<&ContainerEngine>) -> HostCheck {
        let mut text = match &self.method {
            Ok(SharingMethod::Reflinks) => "tasks share one copy through reflinks".to_owned(),
            Ok(SharingMethod::Overlay) => {
                "tasks share one copy through overlay mounts, as the file system has no reflinks"
                    .to_owned()
            }
            Err(reason) => format!("each task gets its own copy, because {reason}"),
        };

        if self.needs_overlay() {
            if let Some(socket) = self.usable_engine_socket() {
                let socket = socket.display();
                text.push_str(&format!(
                    "; but each host process gets its own copy, because stages may use {socket}, whose \
                     daemon cannot see their mounts (use a `--stage-user` who may not)"
                ));
            } else if !self.records_reads {
                text.push_str(
                    "; but each host process gets its own copy, because the file system is mounted with \
                     `noatime`, which hides reads from outside a stage (use `relatime`)",
                );
            }
            if engine.is_some_and(|engine| !engine.can_mount_overlays()) {
                text.push_str(
                    "; each container gets its own copy, unless Docker or Podman 4.3 or newer runs as root",
                );
            }
        }
        HostCheck::ok("large inputs", text)
    }
}

/// Judges by the file's mode. An access control list counts as allowing it.
fn may_write(user: &UnixUser, path: &Path) -> bool {
    let Ok(metadata) = path.metadata() else { return false };
    let is_in_group = user.gid == metadata.gid() || user.groups.contains(&metadata.gid());
    let has_acl = rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
    [0, metadata.uid()].contains(&user.uid)
        || is_in_group
        || has_acl
        || metadata.mode() & 0o002 != 0
}

/// Returns the overlay that shows the placeholders of `layer` in `workspace`.
pub(crate) fn overlay_of(layer: &PlaceholderLayer, workspace: &Path) -> WorkspaceOverlay {
    let (lower, scratch) = (layer.lower_dir(), layer.scratch_dir());
    WorkspaceOverlay { workspace: workspace.to_owned(), lower, scratch }
}

/// Returns the best method. The error says why an overlay does not work.
fn probe_methods(
    cache: &BlobCache,
    scratch: &Path,
    isolation: &Isolation,
    reports_overlay_opens: &mut bool,
) -> io::Result<SharingMethod> {
    let in_cache = CacheTempDir::new(cache).map_err(io::Error::other)?;
    let content = in_cache.path().join("content");
    fs_err::write(&content, PROBE_CONTENT)?;
    let workspace = scratch.join("workspace");
    fs_err::create_dir_all(&workspace)?;
    let path = workspace.join("file");
    let file = File::create_new(&path)?;

    if reflink_file(&File::open(&content)?, &file).is_ok() {
        return Ok(SharingMethod::Reflinks);
    }

    // In a user namespace, overlayfs does not follow placeholders.
    if !isolation.agent_is_root {
        return Err(io::Error::other("the agent is not root"));
    }
    if !isolation.pid_namespace || isolation.user_namespace {
        return Err(io::Error::other("the agent's container is not privileged"));
    }

    let layer = PlaceholderLayer::create(scratch, &workspace)?;
    layer.attach(&file, &content, PROBE_CONTENT.len() as u64)?;
    let watch = OpenWatch::start([content]);
    if overlay_of(&layer, &workspace).read(&path)? != PROBE_CONTENT {
        return Err(io::Error::other("the kernel ignores `metacopy`"));
    }
    *reports_overlay_opens = watch.is_ok_and(|watch| watch.finish() == [true]);
    Ok(SharingMethod::Overlay)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn socket_is_usable_by_root_and_by_its_group() {
        let socket = tempfile::NamedTempFile::new().expect("a file");
        socket.as_file().set_permissions(std::fs::Permissions::from_mode(0o660)).expect("changed");
        let group = socket.as_file().metadata().expect("read").gid();
        let outsider = UnixUser { uid: 54_321, gid: 54_321, groups: Vec::new() };

        assert!(!may_write(&outsider, socket.path()));
        assert!(may_write(&UnixUser { groups: vec![group], ..outsider }, socket.path()));
        assert!(may_write(&UnixUser::default(), socket.path()));
        assert!(!may_write(&UnixUser::default(), &socket.path().with_extension("absent")));
    }
}
