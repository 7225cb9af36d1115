//! What the preparation of a worker hands to its start.

use std::net::TcpListener;
use std::path::PathBuf;

use runyard_blobs::RelPath;
use runyard_runtime::WorkspaceOverlay;
use runyard_runtime::container::ImageConfig;
use runyard_runtime::environment::BuiltEnvironment;
use runyard_types::Digest;

use super::snapshot::SnapshotChanges;

/// The results of preparation that a worker is started with.
#[derive(Debug, Default)]
pub(crate) struct PreparedWorker {
    pub(super) snapshot_changes: SnapshotChanges,
    /// The files in the working directory that an earlier shell had changed.
    pub(super) earlier_changes: Vec<RelPath>,
    /// Each input's name and absolute path.
    pub(super) inputs: Vec<(String, PathBuf)>,
    /// Read-only host mounts, as (host path, path that the stage sees).
    pub(super) mounts: Vec<(PathBuf, PathBuf)>,
    /// The mount without which the shared inputs have no content.
    pub(super) overlay: Option<WorkspaceOverlay>,
    pub(super) venv: Option<PathBuf>,
    /// Protects a built environment from eviction while the worker exists.
    pub(super) built_environment: Option<BuiltEnvironment>,
    /// Code directories from which the stage imports packages as if they were installed.
    pub(super) source_dirs: Vec<PathBuf>,
    /// The image's settings, if the stage has no command or has `entrypoint: true`.
    pub(super) image_config: Option<ImageConfig>,
    /// The path of the served model.
    pub(super) model: Option<PathBuf>,
    /// The port that others connect to: that of a server, or else of a gang's rendezvous.
    pub(super) port: u16,
    /// The `MASTER_PORT` of a worker that is alone. A server's is not its `port`.
    pub(super) master_port: u16,
    /// Listeners that reserve the ports until the start.
    pub(super) port_reservations: Vec<TcpListener>,
    /// The port of the worker's evaluation server.
    pub(super) server_port: Option<u16>,
    /// For an evaluation's server, the files of its model and its inputs.
    pub(super) placed_files: Vec<PlacedFiles>,
}

/// The files of one tree in a workspace.
#[derive(Debug)]
pub(super) struct PlacedFiles {
    pub(super) root: Digest,
    pub(super) folder: PathBuf,
    pub(super) paths: Vec<RelPath>,
}

impl PreparedWorker {
    /// Returns the worker's built Python environment, if any.
    pub(crate) fn environment(&self) -> Option<&BuiltEnvironment> {
        self.built_environment.as_ref()
    }
}
