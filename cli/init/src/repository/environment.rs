//! Detects the Python environment that a repository declares.

use std::path::Path;

use super::files::{RepositoryFiles, folder_of};

/// The value for `python:`, and what that environment provides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    /// The file that lists the dependencies. If `None`, stages use the host's Python.
    pub(crate) dependency_file: Option<String>,
    /// Repository directories on the stages' module search path. `""` is the root.
    sources: Vec<String>,
    /// Whether the dependencies include a GPU library.
    pub(crate) uses_gpu: bool,
    /// How to convert a dependency file that is not supported.
    pub(crate) conversion_advice: Option<String>,
}

const REQUIREMENTS_FILES: &[&str] = &[
    "requirements.txt",
    "requirements/base.txt",
    "requirements/main.txt",
    "requirements/prod.txt",
    "requirements/requirements.txt",
    "src/requirements.txt",
];
const GPU_PACKAGES: &[&str] = &[
    "torch",
    "pytorch",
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
        Self { dependency_file: Some(file.into()), sources, ..Self::default() }
    }

    pub(super) fn read(root: &Path, files: &RepositoryFiles) -> Self {
        let read_file = |name: &str| fs_err::read_to_string(root.join(name)).unwrap_or_default();
        let pyproject = read_file("pyproject.toml");
        let is_project = pyproject.lines().any(|line| line.trim() == "[project]");
        let requirements_file = REQUIREMENTS_FILES.iter().find(|name| files.has(name));
        let source_dir = if files.has_folder("src") { "src" } else { "" };

        if let Some(requirements_file) = requirements_file {
            let text = read_file(requirements_file);
            let installs_project =
                text.lines().any(|line| matches!(line.trim(), "-e ." | "." | "--editable ."));
            let sources = if installs_project { vec![source_dir.to_owned()] } else { Vec::new() };
            return Self {
                dependency_file: Some((*requirements_file).into()),
                sources,
                uses_gpu: has_gpu_package(&text),
                conversion_advice: None,
            };
        }

        let exists_with_pyproject = |name: &&str| files.has(name) && files.has("pyproject.toml");
        if let Some(lock) = ["uv.lock", "poetry.lock"].into_iter().find(exists_with_pyproject) {
            // Without a source directory, commands set `PYTHONPATH` themselves where they need it.
            return Self {
                dependency_file: Some(lock.into()),
                uses_gpu: has_gpu_package(&pyproject),
                ..Self::default()
            };
        }

        if let Some(conda) =
            ["environment.yml", "environment.yaml"].into_iter().find(|name| files.has(name))
        {
            return Self {
                dependency_file: Some(conda.into()),
                uses_gpu: has_gpu_package(&read_file(conda)),
                ..Self::default()
            };
        }

        if is_project {
            let file = Some("pyproject.toml".into());
            return Self {
                dependency_file: file,
                sources: vec![source_dir.into()],
                uses_gpu: has_gpu_package(&pyproject),
                conversion_advice: None,
            };
        }

        let (name, note) = if pyproject.contains("[tool.poetry") {
            ("pyproject.toml", "run `poetry lock`, then set `defaults: { python: poetry.lock }`")
        } else if files.has("Pipfile") {
            (
                "Pipfile",
                "run `pipenv requirements > requirements.txt`, then set `defaults: { python: \
                 requirements.txt }`",
            )
        } else {
            return Self::default();
        };
        let note = Some(format!("the dependencies in {name} cannot be installed from it: {note}"));
        Self {
            uses_gpu: has_gpu_package(&read_file(name)),
            conversion_advice: note,
            ..Self::default()
        }
    }

    /// Returns the interpreter's name. An environment has `python`, but a host may have only
    /// `python3`.
    pub(super) fn interpreter(&self) -> &'static str {
        if self.dependency_file.is_some() { "python" } else { "python3" }
    }

    pub(super) fn is_on_module_path(&self, source: &str) -> bool {
        self.sources.iter().any(|source_dir| source_dir == source)
    }

    /// Returns the suffix that a custom `PYTHONPATH` needs to keep the environment's source
    /// directories.
    pub(super) fn python_path_suffix(&self) -> &'static str {
        if self.sources.is_empty() { "" } else { ":\"$PYTHONPATH\"" }
    }
}

/// Returns the top-level directories that have their own dependencies, if the root has neither
/// dependencies nor Python files.
pub(super) fn separate_projects(files: &RepositoryFiles) -> Vec<&str> {
    let is_dependency_file = |path: &&str| {
        let name = path.rsplit('/').next().unwrap_or_default();
        ["requirements.txt", "pyproject.toml", "environment.yml", "environment.yaml"]
            .contains(&name)
    };
    let is_project_file =
        |path: &str| path.ends_with(".py") || path != "pyproject.toml" && is_dependency_file(&path);
    if files.paths().any(|path| !path.contains('/') && is_project_file(path)) {
        return Vec::new();
    }

    let folders = files.paths().filter(is_dependency_file).map(folder_of);
    let mut folders: Vec<&str> =
        folders.filter(|folder| !folder.is_empty() && !folder.contains('/')).collect();
    folders.dedup();
    folders
}

fn has_gpu_package(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let words = lower.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_');
    words.into_iter().any(|word| GPU_PACKAGES.contains(&word))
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
        assert_eq!(both.dependency_file.as_deref(), Some("requirements.txt"));
        assert!(both.is_on_module_path("src") && !both.uses_gpu);
        let alone = read(&[project]);
        assert!(
            alone.dependency_file.as_deref() == Some("pyproject.toml")
                && alone.uses_gpu
                && alone.is_on_module_path("")
        );
        let tools = read(&[("pyproject.toml", "[tool.ruff]\n")]);
        assert!(tools.dependency_file.is_none() && tools.conversion_advice.is_none());
        let poetry = read(&[("pyproject.toml", "[tool.poetry]\nname='x'\n")]);
        assert!(
            poetry.dependency_file.is_none()
                && poetry.conversion_advice.is_some_and(|note| note.contains("poetry lock"))
        );
        for file in ["poetry.lock", "uv.lock", "environment.yml", "environment.yaml"] {
            assert_eq!(read(&[project, (file, "")]).dependency_file.as_deref(), Some(file));
        }
        assert!(read(&[("environment.yml", "dependencies:\n  - pytorch=2.*\n")]).uses_gpu);
    }
}
