//! Finds the files of the test data.

use std::path::{Path, PathBuf};

use runyard_pipeline::Examples;

use crate::answer::AnswerKind;
use crate::error::ExamplesError;
use crate::example::Example;

/// Receives the examples in order. An error ends the read.
pub(crate) type Visitor<'a> = dyn FnMut(Example) -> Result<(), ExamplesError> + 'a;

/// Reads the examples of one evaluation.
#[derive(Debug, Clone, Copy)]
pub struct ExampleReader<'a> {
    pub examples: &'a Examples,
    /// The folders that together make the working directory. The first that has a path counts.
    pub roots: &'a [PathBuf],
    /// The folder for the files that a table embeds, as the command will name it: from the first
    /// root, or absolute. If `None`, they are not written.
    pub output: Option<&'a Path>,
}

impl ExampleReader<'_> {
    /// Returns where `path` is on this host, if it exists.
    pub fn find(&self, path: &str) -> Option<PathBuf> {
        self.roots.iter().map(|root| root.join(path)).find(|path| path.exists())
    }

    /// Returns the path from the working directory of the file that a cell names, starting at `folder`.
    /// Returns `None` if it leads outside.
    pub fn path_in(folder: &str, name: &str) -> Option<String> {
        if name.starts_with('/') {
            return None;
        }
        // A table from Windows has backslashes.
        runyard_text::resolve_path(folder, &name.replace('\\', "/")).inside_root()
    }

    pub(crate) fn require(&self, path: &str) -> Result<PathBuf, ExamplesError> {
        self.find(path).ok_or_else(|| {
            ExamplesError::new(
                format!("the test data `{path}` does not exist"),
                "check the path; a stage gets what git ignores only as an input, as in \
                 `inputs: { test: { from: \"file:PATH\", at: PATH } }`",
            )
        })
    }

    /// Returns the metric, if the gate computes it from labels.
    pub(crate) fn metric_with_labels(&self) -> Option<&str> {
        self.examples.metric.as_deref().filter(|metric| AnswerKind::of(metric).is_some())
    }
}
