//! Computes a stage's `code:` patterns, which select the files in its cache key. A file that is
//! missing from them causes stale cache hits, so they list the whole snapshot except what a stage
//! surely does not use: the scripts of other stages that nothing refers to, and the files of tools
//! such as git.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::data::is_within;
use super::files::{RepositoryFiles, folder_of};
use super::script::read_text;
use crate::python::{identifiers, strings};

/// Maximum number of source and configuration files that are searched for references.
const SOURCES_MAX: usize = 1000;
/// Maximum number of patterns in a list that is still worth reading.
const PATTERNS_MAX: usize = 16;
/// Names that let a program run files which it does not import by name.
const DYNAMIC_NAMES: &[&str] = &[
    "importlib",
    "__import__",
    "exec",
    "runpy",
    "pkgutil",
    "subprocess",
    "system",
    "popen",
    "hydra",
    "LightningCLI",
    "gin",
    "fromfile",
    "trust_remote_code",
];
/// Files and directories of tools, wherever they are.
const TOOL_NAMES: &[&str] = &[
    ".gitignore",
    ".gitattributes",
    ".gitkeep",
    ".github",
    ".gitlab-ci.yml",
    ".pre-commit-config.yaml",
    ".devcontainer",
    ".devcontainer.json",
    ".vscode",
    ".idea",
    ".venv",
    "venv",
    "__pycache__",
    ".runyardignore",
    "runyard.yaml",
    ".dvc",
    ".dvcignore",
    "dvc.yaml",
    "dvc.lock",
    "README.md",
    "LICENSE",
    "Makefile",
];

/// The files of the code snapshot, divided into those that any stage may use and the rest.
#[derive(Debug, Default)]
pub(crate) struct CodeIndex {
    /// Whether each file may be used by any stage.
    files: BTreeMap<String, bool>,
    /// The scripts that only their own stages use.
    standalone_scripts: BTreeSet<String>,
}

impl CodeIndex {
    /// Indexes the snapshot. `scripts` are the scripts of all stages. `input_paths` are the paths that
    /// stages get only as inputs.
    pub(crate) fn new(
        root: &Path,
        files: &RepositoryFiles,
        scripts: &BTreeSet<String>,
        input_paths: &[&str],
    ) -> Self {
        let Some(references) = References::read(root, files) else { return Self::default() };
        let standalone_scripts: BTreeSet<String> =
            scripts.iter().filter(|script| !references.mentions_script(script)).cloned().collect();

        let is_shared = |path: &str| {
            !standalone_scripts.contains(path)
                && !input_paths.iter().any(|outer| is_within(path, outer))
                && (!is_tool_file(path) || references.mentions_file(path))
        };
        let paths = files.paths().chain(files.symlink_copies.iter().map(String::as_str));
        let files = paths.map(|path| (path.to_owned(), is_shared(path))).collect();
        Self { files, standalone_scripts }
    }

    /// Returns the patterns for a stage that runs `command` and is known to use the `needed_paths` files
    /// and directories. Returns `None` if they would exclude no other stage's script, or if there
    /// would be too many.
    pub(crate) fn patterns(
        &self,
        needed_paths: &BTreeSet<String>,
        command: &str,
    ) -> Option<Vec<String>> {
        let is_needed = |path: &str| {
            needed_paths.iter().any(|outer| outer.is_empty() || is_within(path, outer))
                || is_tool_file(path) && command.contains(file_name(path))
        };
        let excluded_scripts: Vec<&String> =
            self.standalone_scripts.iter().filter(|path| !is_needed(path)).collect();
        if excluded_scripts.is_empty() {
            return None;
        }

        let mut patterns = BTreeSet::new();
        for (path, _) in self.files.iter().filter(|(path, shared)| **shared || is_needed(path)) {
            // A whole directory also covers the files that are added to it later.
            let mut folders = path.match_indices('/').map(|(slash, _)| &path[..slash]);
            let covering_folder =
                folders.find(|folder| !excluded_scripts.iter().any(|file| is_within(file, folder)));
            let name = covering_folder.unwrap_or(path);
            if name.contains(|c: char| c.is_control() || "*?[]{}\\!:~".contains(c)) {
                return None;
            }
            patterns
                .insert(format!("{name}{}", if covering_folder.is_some() { "/**" } else { "" }));
        }
        (1..=PATTERNS_MAX).contains(&patterns.len()).then(|| patterns.into_iter().collect())
    }
}

/// What the repository's sources and configuration files refer to.
#[derive(Debug, Default)]
struct References {
    /// The words of import statements.
    import_words: BTreeSet<String>,
    /// Each Python file's string literals, and each configuration file's text.
    texts: Vec<(String, String)>,
}

impl References {
    /// Returns `None` if a file cannot be read or may load code by a computed name.
    fn read(root: &Path, files: &RepositoryFiles) -> Option<Self> {
        let is_source = |path: &&str| {
            [".py", ".yaml", ".yml"].iter().any(|extension| path.ends_with(extension))
                && !is_tool_file(path)
        };

        let mut references = Self::default();
        for (index, path) in files.paths().filter(is_source).enumerate() {
            if index >= SOURCES_MAX {
                return None;
            }
            let text = read_text(root, path)?;
            if !path.ends_with(".py") {
                references.texts.push((path.to_owned(), text));
                continue;
            }

            if identifiers(&text).iter().any(|name| DYNAMIC_NAMES.contains(&name.as_str())) {
                return None;
            }

            let mut import_continues = false;
            for line in text.lines() {
                if import_continues || line.contains("import") {
                    let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
                    references.import_words.extend(words.map(str::to_owned));
                    let code = line.split('#').next().unwrap_or_default();
                    let is_open = (import_continues || code.contains('(')) && !code.contains(')');
                    import_continues = is_open || code.ends_with('\\');
                }
            }
            references.texts.push((path.to_owned(), strings(&text).join("\n")));
        }
        Some(references)
    }

    /// Returns whether another file imports or names the script.
    fn mentions_script(&self, path: &str) -> bool {
        let stem = file_name(path).trim_end_matches(".py");
        let module = format!("{}.{stem}", file_name(folder_of(path)));
        stem.starts_with("__")
            || self.import_words.contains(stem)
            || self.mentions_file(path)
            || path.contains('/') && self.texts.iter().any(|(_, text)| text.contains(&module))
    }

    fn mentions_file(&self, path: &str) -> bool {
        self.texts
            .iter()
            .any(|(source_path, text)| source_path != path && text.contains(file_name(path)))
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn is_tool_file(path: &str) -> bool {
    path.split('/').any(|part| TOOL_NAMES.contains(&part))
        || [".dvc", ".ipynb", ".runyard.yaml"].iter().any(|extension| path.ends_with(extension))
}
