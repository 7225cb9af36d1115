//! Computes `code:` patterns. A file that is missing from them causes stale cache hits, so they list
//! the whole snapshot except what a stage surely does not use: the scripts of other stages that
//! nothing refers to, and the files of tools such as git.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::data::within;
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
    standalone: BTreeSet<String>,
}

impl CodeIndex {
    /// Indexes the snapshot. `scripts` are the scripts of all stages. `provided` are the paths that
    /// stages get only as inputs.
    pub(crate) fn new(
        root: &Path,
        files: &RepositoryFiles,
        scripts: &BTreeSet<String>,
        provided: &[&str],
    ) -> Self {
        let Some(references) = References::read(root, files) else { return Self::default() };
        let standalone: BTreeSet<String> =
            scripts.iter().filter(|script| !references.has_script(script)).cloned().collect();
        let is_shared = |path: &str| {
            !standalone.contains(path)
                && !provided.iter().any(|outer| within(path, outer))
                && (!is_tool_file(path) || references.has_file(path))
        };
        let paths = files.paths().chain(files.copies.iter().map(String::as_str));
        let files = paths.map(|path| (path.to_owned(), is_shared(path))).collect();
        Self { files, standalone }
    }

    /// Returns the patterns for a stage that runs `command` and is known to use the `needed` files
    /// and directories. Returns `None` if they would exclude no other stage's script, or if there
    /// would be too many.
    pub(crate) fn patterns(&self, needed: &BTreeSet<String>, command: &str) -> Option<Vec<String>> {
        let is_needed = |path: &str| {
            needed.iter().any(|outer| outer.is_empty() || within(path, outer))
                || is_tool_file(path) && command.contains(file_name(path))
        };
        let excluded: Vec<&String> = self.standalone.iter().filter(|p| !is_needed(p)).collect();
        if excluded.is_empty() {
            return None;
        }
        let mut patterns = BTreeSet::new();
        for (path, _) in self.files.iter().filter(|(path, shared)| **shared || is_needed(path)) {
            // A whole directory also covers the files that are added to it later.
            let mut folders = path.match_indices('/').map(|(at, _)| &path[..at]);
            let whole = folders.find(|folder| !excluded.iter().any(|file| within(file, folder)));
            let name = whole.unwrap_or(path);
            if name.contains(|c: char| c.is_control() || "*?[]{}\\!:~".contains(c)) {
                return None;
            }
            patterns.insert(format!("{name}{}", if whole.is_some() { "/**" } else { "" }));
        }
        (1..=PATTERNS_MAX).contains(&patterns.len()).then(|| patterns.into_iter().collect())
    }
}

/// What the repository's sources and configuration files refer to.
#[derive(Debug, Default)]
struct References {
    /// The words of import statements.
    imported: BTreeSet<String>,
    /// Each Python file's string literals, and each configuration file's text.
    texts: Vec<(String, String)>,
}

impl References {
    /// Returns `None` if a file cannot be read or may load code by a computed name.
    fn read(root: &Path, files: &RepositoryFiles) -> Option<Self> {
        let is_source = |path: &&str| {
            [".py", ".yaml", ".yml"].iter().any(|end| path.ends_with(end)) && !is_tool_file(path)
        };
        let mut found = Self::default();
        for (index, path) in files.paths().filter(is_source).enumerate() {
            let text = read_text(root, path).filter(|_| index < SOURCES_MAX)?;
            if !path.ends_with(".py") {
                found.texts.push((path.to_owned(), text));
                continue;
            }
            if identifiers(&text).iter().any(|name| DYNAMIC_NAMES.contains(&name.as_str())) {
                return None;
            }
            let mut continues = false;
            for line in text.lines() {
                if continues || line.contains("import") {
                    let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
                    found.imported.extend(words.map(str::to_owned));
                    let code = line.split('#').next().unwrap_or_default();
                    let is_open = (continues || code.contains('(')) && !code.contains(')');
                    continues = is_open || code.ends_with('\\');
                }
            }
            found.texts.push((path.to_owned(), strings(&text).join("\n")));
        }
        Some(found)
    }

    /// Returns whether another file imports or names the script.
    fn has_script(&self, path: &str) -> bool {
        let stem = file_name(path).trim_end_matches(".py");
        let module = format!("{}.{stem}", file_name(folder_of(path)));
        stem.starts_with("__")
            || self.imported.contains(stem)
            || self.has_file(path)
            || path.contains('/') && self.texts.iter().any(|(_, text)| text.contains(&module))
    }

    fn has_file(&self, path: &str) -> bool {
        self.texts.iter().any(|(other, text)| other != path && text.contains(file_name(path)))
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn is_tool_file(path: &str) -> bool {
    path.split('/').any(|part| TOOL_NAMES.contains(&part))
        || [".dvc", ".ipynb", ".runyard.yaml"].iter().any(|end| path.ends_with(end))
}
