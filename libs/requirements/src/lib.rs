//! Reads the files of a code snapshot that describe a Python environment: pip's requirements,
//! `pyproject.toml`, conda's environment files, and the lock files of uv and Poetry.
//!
//! The agent installs what [`read`] returns. The leader builds cache keys from a [`survey`], which the
//! same reader makes.
//!
//! Invariant: this crate does no I/O, and reads only through a [`Snapshot`].

mod conda_file;
mod poetry_graph;
mod poetry_lock;
mod pyproject;
mod reader;
mod requirement_lines;
mod snapshot;
mod snapshot_reader;
mod spec;
#[cfg(test)]
mod tests;
mod uv_lock;
mod uv_settings;

use std::collections::BTreeSet;

pub use reader::{Requirements, SetupProject};
pub use requirement_lines::resolve_path;
pub use snapshot::{BYTES_MAX, ListedSnapshot, Snapshot};
pub use spec::{
    CondaPackages, EnvironmentSpec, LockedPackage, PackageIndex, UvSources, normalize_package_name,
    requirement_name, variable_references,
};
pub use uv_settings::{uv_toml_authenticated_urls, uv_toml_indexes};

use reader::{Purpose, RequirementsReader};
use requirement_lines::folder_of;

/// Reads the file at `path` in the format that its name selects. A `uv.lock` needs [`read_uv_lock`].
///
/// # Errors
/// Fails, with a message for the user, if the environment cannot be installed from the files.
pub fn read(snapshot: &mut dyn Snapshot, path: &str) -> Result<Requirements, String> {
    let mut reader = RequirementsReader::new(snapshot, Purpose::Install);
    let path = resolve_path(".", path)?;
    match file_name(&path) {
        "poetry.lock" => poetry_lock::read(&mut reader, &path)?,
        _ => add_unlocked(&mut reader, &path)?,
    }
    reader.finish()
}

/// Reads the `uv.lock` at `path`, given its `uv export` output.
///
/// # Errors
/// As for [`read`].
pub fn read_uv_lock(
    snapshot: &mut dyn Snapshot,
    path: &str,
    exported: &str,
) -> Result<Requirements, String> {
    let mut reader = RequirementsReader::new(snapshot, Purpose::Install);
    uv_lock::read(&mut reader, &resolve_path(".", path)?, exported)?;
    reader.finish()
}

/// Parses requirements that are in no file. The files that they include are in the snapshot.
///
/// # Errors
/// As for [`read`].
pub fn read_inline(snapshot: &mut dyn Snapshot, text: &str) -> Result<Requirements, String> {
    let mut reader = RequirementsReader::new(snapshot, Purpose::Install);
    reader.add_lines(text, ".")?;
    reader.finish()
}

/// What an environment may depend on.
#[derive(Debug)]
pub struct Survey {
    /// The files that were asked for, some of which may not exist.
    pub files: BTreeSet<String>,
    /// The directories of the snapshot's projects that are installed. `.` is its root.
    pub projects: BTreeSet<String>,
    /// For a lock file, these are the requirements of its project.
    pub spec: EnvironmentSpec,
}

/// Follows the file at `path` as [`read`] does, but skips what is missing or invalid, which the
/// installation reports.
pub fn survey(snapshot: &mut dyn Snapshot, path: &str) -> Survey {
    let mut reader = RequirementsReader::new(snapshot, Purpose::Survey);
    _ = resolve_path(".", path).and_then(|path| match file_name(&path) {
        // The project selects which of the locked packages are installed.
        "uv.lock" | "poetry.lock" => {
            reader.files.requested.insert(path.clone());
            reader.add_main_project(folder_of(&path))
        }
        _ => add_unlocked(&mut reader, &path),
    });

    let files = std::mem::take(&mut reader.files.requested);
    let projects = std::mem::take(&mut reader.projects);
    Survey { files, projects, spec: reader.finish().unwrap_or_default().spec }
}

fn add_unlocked(reader: &mut RequirementsReader<'_>, path: &str) -> Result<(), String> {
    match file_name(path) {
        "pyproject.toml" => reader.add_main_project(folder_of(path)),
        name if name.ends_with(".yml") || name.ends_with(".yaml") => conda_file::read(reader, path),
        _ => reader.add_requirements_file(path),
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
