//! The layout of the agent's per-worker directory, which contains:
//!
//! * `worker`: the desired spec.
//! * `report`: the collected result, if collecting it again would be costly.
//! * `uses`: the device usage.
//! * `device-record`: the final usage and faults of its devices.
//! * `baseline`: the files that the stage started with, where they could be taken for its own.
//! * `start-paths`: all paths that the stage started with, to find the files that nothing keeps.
//! * `space/`: the workspace.
//! * `tmp-link`: a symlink to the stage's `TMPDIR` in `/tmp`, if it has no private `/tmp`.
//! * `shared-files`: the cached files that the workspace shares, if it has large inputs.
//! * `overlay/`: the other directories of the workspace's overlay mount, if it has one.
//! * `mlflow-points`, `merged-points`, `merged-progress`, `series-positions`: the metrics that are
//!   not from `$RUNYARD_METRICS`, and how far they are merged and sealed.
//! * `doors/`: files that the stage can read but not write: the environment of exec sessions in a
//!   container, the marker of a checkpoint request, and the log and state of an evaluation's server.
//! * `over-share`: why the agent stops the worker, if it exceeded its share of GPU memory.
//! * `ready`: present if the replica has passed its readiness check.
//! * `oom`: present if the container ran out of memory (containers only).

/// Appended to a worker's unique name, it names the directories of its evaluation server.
pub(crate) const SERVER_SUFFIX: &str = "-server";
pub(crate) const SPEC_FILE: &str = "worker";
pub(crate) const WORKSPACE_DIR: &str = "space";
/// The paths that the worker started with and their stamps, each followed by a NUL.
pub(crate) const START_PATHS_FILE: &str = "start-paths";
pub(crate) const TMP_LINK_RECORD: &str = "tmp-link";
pub(crate) const SHARED_FILES_LIST: &str = "shared-files";
/// The directory that passes environment variables to exec sessions in a container.
pub(crate) const EXEC_ENV_DIR: &str = "doors";
/// A marker file: the stage was asked to save a checkpoint. Its directory exists only for workers
/// that read it.
pub(crate) const SAVE_REQUESTED_MARKER: &str = "doors/save-requested";
/// A marker file: the container engine reported an OOM kill.
pub(crate) const OOM_MARKER: &str = "oom";
/// A marker file: the container engine's daemon was down after the container's end.
pub(crate) const DAEMON_DOWN_MARKER: &str = "daemon-down";
/// The model that a replica serves, inside [`WORKSPACE_DIR`].
pub(crate) const MODEL_DIR: &str = "space/model";
/// A directory for each in-place input whose mount is hidden, with copies of the listed files or symlinks.
pub(crate) const LISTED_FILES_DIR: &str = "space/listed";
/// The worker's usage and faults of its devices. It exists once the worker has left them.
pub(crate) const DEVICE_RECORD_FILE: &str = "device-record";
