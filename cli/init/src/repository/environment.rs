//! Detects the Python environment that a repository declares.

use std::path::Path;

use super::files::RepositoryFiles;

/// The value for `python:`, and what that environment provides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    /// The requirements file or `pyproject.toml`. If `None`, stages use the host's Python.
    pub(crate) file: Option<String>,
    /// Repository directories on the stages' module search path. `""` is the root.
    sources: Vec<String>,
    /// Whether the dependencies include a GPU library.
    pub(crate) gpu: bool,
    /// A note for the user about an unsupported dependency file and how to convert it.
    pub(crate) note: Option<String>,
}

const LISTS: &[&str] = &[
    "requirements.txt",
    "requirements/base.txt",
    "requirements/main.txt",
    "requirements/prod.txt",
    "requirements/requirements.txt",
];
const GPU: &[&str] = &[
    "torch",
    "tensorflow",
    "jax",
    "cupy",
    "transformers",
    "vllm",
    "lightning",
    "pytorch-lightning",
];

impl Environment {
    #[cfg(test)]
    pub(super) fn new(file: &str, sources: &[&str]) -> Self {
        let sources = sources.iter().map(|source| (*source).to_owned()).collect();
        Self { file: Some(file.into()), sources, ..Self::default() }
    }

    pub(super) fn read(root: &Path, files: &RepositoryFiles) -> Self {
        let text = |name: &str| fs_err::read_to_string(root.join(name)).unwrap_or_default();
        let project = text("pyproject.toml");
        let is_project = project.lines().any(|line| line.trim() == "[project]");
        let list = LISTS.iter().find(|name| files.has(name));
        let own = if files.has_folder("src") { "src" } else { "" };
        if let Some(list) = list {
            let text = text(list);
            let with_project =
                text.lines().any(|line| matches!(line.trim(), "-e ." | "." | "--editable ."));
            let sources = if with_project { vec![own.to_owned()] } else { Vec::new() };
            return Self { file: Some((*list).into()), sources, gpu: has_gpu(&text), note: None };
        }
        if is_project {
            let file = Some("pyproject.toml".into());
            return Self { file, sources: vec![own.into()], gpu: has_gpu(&project), note: None };
        }
        let others = [
            ("pyproject.toml", "run `poetry export -o requirements.txt`"),
            (
                "environment.yml",
                "run `pip list --format freeze > requirements.txt` in that environment",
            ),
            (
                "environment.yaml",
                "run `pip list --format freeze > requirements.txt` in that environment",
            ),
            ("Pipfile", "run `pipenv requirements > requirements.txt`"),
        ];
        let other = others.iter().find(|(name, _)| files.has(name));
        let other =
            other.filter(|(name, _)| *name != "pyproject.toml" || project.contains("[tool.poetry"));
        let note = other.map(|(name, remedy)| {
            format!("{name} is not supported: stages need a requirements file; {remedy}, then reference it in \
                 `defaults: {{ python: … }}`")
        });
        Self { gpu: other.is_some_and(|(name, _)| has_gpu(&text(name))), note, ..Self::default() }
    }

    /// Returns the interpreter's name. An environment has `python`, but a host may have only
    /// `python3`.
    pub(super) fn interpreter(&self) -> &'static str {
        if self.file.is_some() { "python" } else { "python3" }
    }

    pub(super) fn finds(&self, source: &str) -> bool {
        self.sources.iter().any(|known| known == source)
    }

    /// Returns the suffix that a custom `PYTHONPATH` needs to keep the environment's source
    /// directories.
    pub(super) fn python_path_suffix(&self) -> &'static str {
        if self.sources.is_empty() { "" } else { ":\"$PYTHONPATH\"" }
    }
}

fn has_gpu(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let words = lower.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_');
    words.into_iter().any(|word| GPU.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(written: &[(&str, &str)]) -> Environment {
        let dir = tempfile::tempdir().expect("tempdir");
        for (name, text) in written {
            let path = dir.path().join(name);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("mkdir");
            fs_err::write(path, text).expect("write");
        }
        Environment::read(dir.path(), &RepositoryFiles::read(dir.path()))
    }

    #[test]
    fn installable_dependency_file_is_chosen() {
        let project = ("pyproject.toml", "[project]\nname='x'\ndependencies = [\"torch>=2\"]\n");
        let both = read(&[project, ("requirements.txt", "-e .\n"), ("src/x/a.py", "")]);
        assert_eq!(both.file.as_deref(), Some("requirements.txt"));
        assert!(both.finds("src") && !both.gpu);
        let alone = read(&[project]);
        assert!(alone.file.as_deref() == Some("pyproject.toml") && alone.gpu && alone.finds(""));
        let tools = read(&[("pyproject.toml", "[tool.ruff]\n")]);
        assert!(tools.file.is_none() && tools.note.is_none());
        let poetry = read(&[("pyproject.toml", "[tool.poetry]\nname='x'\n")]);
        assert!(
            poetry.file.is_none() && poetry.note.is_some_and(|note| note.contains("poetry export"))
        );
    }
}
