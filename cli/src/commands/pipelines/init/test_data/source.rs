//! Makes the test data readable on this host: from the pipeline's directory, the run or a dataset.

use std::path::{Component, Path, PathBuf};

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_examples::ExampleReader;
use runyard_init::DATASET_PATH;
use runyard_output::escape_controls;
use runyard_text::shell_quote_if_needed;
use tempfile::TempDir;

use super::super::from_run::Observation;
use crate::commands::data::datasets;

const DATASET_SCHEME: &str = "dataset://";

/// Where the test data is.
pub(in super::super) struct TestSource {
    /// Its path in the evaluation's working directory.
    pub(in super::super) from: String,
    /// The input that has it, such as `dataset://pets@3`.
    pub(super) dataset: Option<String>,
    /// The folders that stand for that directory. The last is the pipeline's, or else the only one.
    pub(super) roots: Vec<PathBuf>,
    /// The end of `from` that the user has not named, such as `/test`.
    pub(super) part: String,
    /// The split that `where` selects by the files' names.
    pub(super) split: Option<String>,
    _downloads: Option<TempDir>,
}

impl TestSource {
    /// Opens a path from the current directory, or `dataset://NAME[@VERSION][/PATH]`.
    pub(in super::super) async fn open(
        env: &CommandContext,
        root: &Path,
        observation: &Observation,
        text: &str,
    ) -> Result<Self> {
        let downloads = tempfile::tempdir()
            .context(CliErrorKind::Failed, || "failed to create a temporary folder".into())?;
        let mut roots = vec![downloads.path().to_owned()];
        let (from, dataset) = match split_dataset(text)? {
            Some((reference, from)) => {
                datasets::download(env, reference, &downloads.path().join(DATASET_PATH)).await?;
                (from, Some(format!("{DATASET_SCHEME}{reference}")))
            }
            None => {
                let from = locate(root, Path::new(text))?;
                observation.fetch_test_data(env, &from, downloads.path()).await?;
                roots.push(root.to_owned());
                (from, None)
            }
        };

        if !roots.iter().any(|root| root.join(&from).exists()) {
            let problem =
                format!("`{text}` is not here, nor did {} leave it", observation.run.name);
            return Err(CliError::not_found(escape_controls(&problem))
                .help("check the path; if the command writes it, start from a run without --out"));
        }
        Ok(Self {
            from,
            dataset,
            roots,
            part: String::new(),
            split: None,
            _downloads: Some(downloads),
        })
    }

    #[cfg(test)]
    pub(in super::super) fn local(root: &Path, from: &str) -> Self {
        Self {
            from: from.into(),
            dataset: None,
            roots: vec![root.into()],
            part: String::new(),
            split: None,
            _downloads: None,
        }
    }

    /// Returns the path in the working directory of a `--test-file`.
    pub(in super::super) fn further_path(&self, root: &Path, text: &str) -> Result<String> {
        let path = locate(root, Path::new(text))?;
        if root.join(&path).exists() || self.roots.iter().any(|it| it.join(&path).exists()) {
            return Ok(path);
        }
        Err(CliError::not_found(escape_controls(&format!("`{text}` does not exist")))
            .help("check the path"))
    }

    /// Returns the path in the working directory of a further folder, which the user names like the
    /// test data or, for a dataset, by its path in there.
    pub(in super::super) fn label_folder(&self, text: &str) -> Result<String> {
        let path = match (&self.dataset, split_dataset(text)?, self.roots.last()) {
            (Some(dataset), Some((reference, path)), _)
                if dataset.ends_with(&format!("/{reference}")) =>
            {
                Some(path)
            }
            (Some(_), None, _) => ExampleReader::path_in(DATASET_PATH, text),
            (None, None, Some(root)) => Some(locate(root, Path::new(text))?),
            _ => None,
        };
        path.filter(|path| self.roots.iter().any(|root| root.join(path).is_dir())).ok_or_else(
            || {
                CliError::usage(escape_controls(&format!(
                    "`{text}` is not a folder beside the test data"
                )))
                .help("name a folder; that of a dataset must be in the same dataset")
            },
        )
    }
}

/// Returns the `NAME[@VERSION]` of a dataset's URL, and the path in the working directory that it names.
fn split_dataset(text: &str) -> Result<Option<(&str, String)>> {
    let Some(rest) = text.strip_prefix(DATASET_SCHEME) else {
        if !text.contains("://") {
            return Ok(None);
        }
        return Err(CliError::usage(escape_controls(&format!("`init` cannot read `{text}`")))
            .help("register it with `runyard datasets add`, and name it as `dataset://NAME`"));
    };
    let (reference, inner) = rest.split_once('/').unwrap_or((rest, ""));
    let path = ExampleReader::path_in(DATASET_PATH, inner)
        .filter(|it| Path::new(it).starts_with(DATASET_PATH));
    let path = path.ok_or_else(|| {
        CliError::usage(escape_controls(&format!("`{text}` leads outside the dataset")))
    })?;
    Ok(Some((reference, path)))
}

/// Returns `path`, which is relative to the current directory, relative to `root`.
///
/// # Errors
/// Fails unless it is inside `root`.
fn locate(root: &Path, path: &Path) -> Result<String> {
    let shown = escape_controls(&path.display().to_string());
    let absolute = without_dots(&std::env::current_dir().unwrap_or_default().join(path));
    let name = absolute.file_name().unwrap_or_default();
    // Links are followed last, because one in the repository may lead to data elsewhere.
    let resolved = absolute.parent().and_then(|dir| fs_err::canonicalize(dir).ok());
    let mut spellings = [absolute.clone()].into_iter().chain(resolved.map(|it| it.join(name)));

    match spellings.find_map(|it| Some(it.strip_prefix(root).ok()?.to_str()?.to_owned())) {
        Some(inner) if inner.is_empty() => {
            Err(CliError::usage(format!("`{shown}` is the pipeline's whole directory"))
                .help("move the test data into a folder of its own, and name that"))
        }
        Some(inner) => Ok(inner),
        None => {
            let [target, link] =
                [absolute.clone(), root.join(name)].map(|it| it.display().to_string());
            Err(CliError::usage(format!(
                "the test data `{shown}` is outside the pipeline's directory"
            ))
            .help(escape_controls(&format!(
                "copy it there, or link it with `ln -s {} {}`, and name that path",
                shell_quote_if_needed(&target),
                shell_quote_if_needed(&link)
            ))))
        }
    }
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_data_is_inside_the_directory_or_the_dataset() {
        let locate = |path: &str| locate(Path::new("/repo"), Path::new(path)).ok();
        assert_eq!(locate("/repo/src/../data/./val/").as_deref(), Some("data/val"));
        assert_eq!((locate("/repo/../test.csv"), locate("/repo")), (None, None));

        let split = split_dataset("dataset://pets@3/val/").expect("is valid");
        assert_eq!(split, Some(("pets@3", "inputs/test/val".to_owned())));
        assert!(
            split_dataset("dataset://pets/../model").is_err() && split_dataset("s3://b/k").is_err()
        );
    }
}
