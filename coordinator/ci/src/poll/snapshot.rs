//! Checks out and stores the code and the `file:` inputs of a commit, as `runyard run` would upload them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use runyard_blobs::files::{
    FileError, FileListing, FileOrigin, ScanLimits, checkout_filter, scan_checkout, scan_user_path,
};
use runyard_blobs::store::ImportError;
use runyard_blobs::{BlobStore, RelPath};
use runyard_git::{Checkout, Mirror};
use runyard_pipeline::needed_content::{input_files, test_files};
use runyard_pipeline::{Code, Diagnostic, Severity, Source, snapshot_warnings};
use runyard_support::{error_chain, truncate_with_ellipsis};
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};

use super::files::ValidFile;
use super::pass::Failure;
use crate::repositories::problem::Problem;

const IGNORE_FILE: &str = ".runyardignore";
/// Limits on a run's warnings, which are kept in the replicated state.
const WARNINGS_MAX: usize = 8;
const WARNING_BYTES_MAX: usize = 500;

/// The stored trees of a commit.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) code_root: Digest,
    /// The trees of the `file:` inputs, by path.
    pub(super) files: BTreeMap<String, Digest>,
    /// What `runyard run` would warn about these files.
    pub(super) warnings: Vec<String>,
}

/// Checks out what [`store`] reads for the pipeline file at `path`. Its imports are already part of
/// its text.
pub(super) async fn check_out(
    mirror: &Mirror,
    (commit, trusted_commit): (&str, Option<&str>),
    path: &str,
    file: &ValidFile,
) -> Result<Checkout, Failure> {
    let folder = folder_of(path);
    let mut paths: Vec<PathBuf> = folder.ancestors().map(|dir| dir.join(IGNORE_FILE)).collect();
    let ignore_files = mirror.checkout_paths(commit, trusted_commit, &paths).await?;
    let entries = mirror.list_directory(commit, folder).await?;

    let owned_folder = folder.to_owned();
    let code = blocking(move || code_paths(ignore_files.path(), owned_folder, &entries));
    paths.extend(code.await.map_err(Problem::transient)??);
    paths.extend(file_inputs(file).map(|name| folder.join(name)));
    Ok(mirror.checkout_paths(commit, trusted_commit, &paths).await?)
}

/// Returns `folder`, or if the ignore files in the checkout `root` exclude some of its `entries`, the
/// others.
fn code_paths(
    root: &Path,
    folder: PathBuf,
    entries: &[(PathBuf, bool)],
) -> Result<Vec<PathBuf>, Failure> {
    check_ignore_files(root)?;
    // Storing the snapshot reports a missing folder or an invalid ignore file.
    let Some(dir) = resolve_inside(root, &root.join(&folder)) else { return Ok(vec![folder]) };
    let Ok(includes) = checkout_filter(&dir) else { return Ok(vec![folder]) };

    let included = entries.iter().filter(|(name, is_dir)| includes(name, *is_dir));
    let included: Vec<PathBuf> = included.map(|(name, _)| folder.join(name)).collect();
    Ok(if included.len() == entries.len() { vec![folder] } else { included })
}

/// Stores what the pipeline file at `path` in `checkout` needs. Blocks.
pub(super) fn store(
    store: &BlobStore,
    project: &ProjectName,
    checkout: &Path,
    path: &str,
    file: &ValidFile,
) -> Result<Snapshot, Failure> {
    let root = fs_err::canonicalize(checkout).map_err(Problem::transient)?;
    let folder = root.join(folder_of(path));
    check_ignore_files(&root)?;

    let import = |listing: Result<FileListing, FileError>| {
        let stored = listing
            .map_err(ImportError::from)
            .and_then(|listing| Ok((store.import(project, &listing)?, listing)));
        stored.map_err(|error| {
            let text = error_chain(&error).replace(&*root.to_string_lossy(), ".");
            let text = format!("failed to store the commit's files: {text}");
            match error {
                ImportError::Store(_) | ImportError::File(FileError::Io { .. }) => {
                    Problem::transient(text).into()
                }
                ImportError::File(_) | ImportError::Tree(_) => Failure::invalid(text),
            }
        })
    };

    let (pipeline, origin, no_stage_filter) = (&file.parsed.pipeline, FileOrigin::Commit, &[]);
    let mut files = BTreeMap::new();
    for name in file_inputs(file) {
        if files.contains_key(name) {
            continue;
        }
        let input_path = folder.join(name);
        if resolve_inside(&root, &input_path).is_none() {
            return Err(Failure::invalid(missing_input(path, file, name)));
        }

        let (tree, listing) = import(scan_user_path(&input_path, ScanLimits::default()))?;
        let (subject, is_taken) =
            (format!("`file:{name}`"), input_files(pipeline, no_stage_filter, name));
        listing.check_input(&subject, origin, is_taken).map_err(Failure::invalid)?;
        files.insert(name.clone(), tree);
    }

    let (code_root, code) = import(scan_checkout(&folder, ScanLimits::default()))?;
    let (subject, is_test) = ("the code snapshot", test_files(pipeline, no_stage_filter));
    let mut warnings = code.missing_content_warnings(subject, origin);
    warnings.extend(code.check_lfs_pointers(subject, origin, is_test).map_err(Failure::invalid)?);
    let paths = code.tree_paths();
    let paths: Vec<&str> = paths.iter().map(RelPath::as_str).collect();
    warnings.extend(snapshot_warnings(pipeline, no_stage_filter, &paths));

    Ok(Snapshot { code_root, files, warnings: limit_warnings(&warnings) })
}

fn folder_of(path: &str) -> &Path {
    Path::new(path).parent().unwrap_or(Path::new(""))
}

fn file_inputs(file: &ValidFile) -> impl Iterator<Item = &String> {
    let inputs = file.parsed.pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
    inputs
        .filter_map(|input| if let Source::File(name) = &input.source { Some(name) } else { None })
}

fn limit_warnings(warnings: &[String]) -> Vec<String> {
    let first = warnings.iter().take(WARNINGS_MAX);
    let mut shown: Vec<String> =
        first.map(|text| truncate_with_ellipsis(text, WARNING_BYTES_MAX)).collect();
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.len() - WARNINGS_MAX;
        shown.push(format!("{more} more; `runyard plan` in a clone shows all"));
    }
    shown
}

/// Follows symlinks, and returns the result if it is one of the commit's files or directories.
fn resolve_inside(root: &Path, path: &Path) -> Option<PathBuf> {
    let resolved = fs_err::canonicalize(path).ok()?;
    let mut names = resolved.strip_prefix(root).ok()?.components();
    names.all(|name| name.as_os_str() != ".git").then(|| resolved.clone())
}

/// Refuses a `.runyardignore` that links out of the checkout, because the scan would read its
/// target on the coordinator's disk.
fn check_ignore_files(root: &Path) -> Result<(), Failure> {
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs_err::read_dir(dir).map_err(Problem::transient)? {
            let entry = entry.map_err(Problem::transient)?;
            let kind = entry.file_type().map_err(Problem::transient)?;
            let name = entry.file_name();
            let path = entry.path();
            if kind.is_dir() && name != ".git" {
                dirs.push(path);
            } else if kind.is_symlink()
                && name == IGNORE_FILE
                && resolve_inside(root, &path).is_none()
            {
                return Err(Failure::invalid(format!(
                    "{} is a symlink to something outside the repository; commit it as a file",
                    path.strip_prefix(root).unwrap_or(&path).display()
                )));
            }
        }
    }
    Ok(())
}

/// Renders the error for a `file:` input that the commit lacks, with its line.
fn missing_input(path: &str, file: &ValidFile, name: &str) -> String {
    let help = "a triggered run has only the files in git; commit the input, with Git LFS if it is \
                large, or read it from shared storage with `mount:`";
    let diagnostic = Diagnostic {
        code: Code::MissingFile,
        severity: Severity::Error,
        message: format!("the input `file:{name}` is not in the repository"),
        labels: file.parsed.files.get(name).cloned().into_iter().collect(),
        help: Some(help.to_owned()),
        file: path.to_owned(),
    };
    diagnostic.render(&file.text)
}
