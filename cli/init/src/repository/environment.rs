//! Detects the Python environment that a repository declares.

use std::path::Path;

use runyard_requirements::{EnvironmentSpec, ListedSnapshot, survey};

use super::{RepositoryFiles, read_text};

/// The value for `python:`, and what that environment provides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    /// The file that lists the dependencies. If `None`, stages use the host's Python.
    pub(crate) dependency_file: Option<String>,
    /// Whether the dependencies include a GPU library.
    pub(crate) uses_gpu: bool,
    /// The Python version that the project asks for, such as `3.11`.
    pub(crate) version: Option<String>,
    /// What a stage's environment would lack, and what to do about it.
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
    /// Describes the environment of the dependency file at `path`.
    fn from_file(root: &Path, files: &RepositoryFiles, path: &str) -> Self {
        let read_file = |name: &str| read_text(root, name).unwrap_or_default();
        let is_lock = path.ends_with(".lock");
        let text = read_file(if is_lock { "pyproject.toml" } else { path });

        let chooses_by_extra = text.split_once("[tool.uv.sources]").is_some_and(|(_, sources)| {
            sources.split("\n[").next().is_some_and(|table| table.contains("extra ="))
        });
        let extra_advice = chooses_by_extra.then(|| {
            "pyproject.toml chooses a package's index by an extra, but a stage installs no extras: to use one, \
             set `python:` to a requirements file with the line `-e .[EXTRA]`"
                .into()
        });

        let (spec, conversion_advice) = match packages(root, files, path) {
            Ok(spec) => (spec, extra_advice),
            Err(reason) => {
                let advice = format!("a stage could not install {path}, so correct it: {reason}");
                (EnvironmentSpec::default(), Some(advice))
            }
        };
        let environment = Self {
            dependency_file: Some(path.to_owned()),
            uses_gpu: spec.package_names().any(|name| GPU_PACKAGES.contains(&name.as_str())),
            version: None,
            conversion_advice,
        };

        // A conda file names its own version.
        if environment.key() == "conda" {
            environment
        } else {
            environment.with_version(&read_file(".python-version"))
        }
    }

    /// Takes the version from the first line of `text` that is not a comment. Anything but a plain
    /// version of Python 3, such as `pypy3.10` or a virtual environment of pyenv, is a gap.
    fn with_version(mut self, text: &str) -> Self {
        let text = text.replace(['"', '\''], "");
        let mut lines = text
            .split(['\n', '\r'])
            .filter_map(|line| line.split('#').next()?.split_whitespace().next());
        let Some(written) = lines.next().filter(|written| *written != "system") else {
            return self;
        };
        let version = written.trim_start_matches("cpython").trim_start_matches("python");
        let version =
            version.trim_start_matches(['-', '@']).split(['-', '/']).next().unwrap_or_default();

        if version.starts_with('3') && version.split('.').all(|number| number.parse::<u8>().is_ok())
        {
            self.version = Some(version.to_owned());
        } else {
            let other = self.conversion_advice.map(|other| other + "; ").unwrap_or_default();
            self.conversion_advice = Some(format!(
                "{other}the project asks for Python `{written}`, which was not converted, so stages use the \
                 node's `python3`: set a `version:` such as \"3.12\" under `python:`, or use an `image:`"
            ));
        }
        self
    }

    /// Returns the key under `python:` for the dependency file.
    pub(crate) fn key(&self) -> &'static str {
        match self.dependency_file.as_deref().and_then(|file| file.rsplit('.').next()) {
            Some("lock") => "lock",
            Some("toml") => "project",
            Some("yml" | "yaml") => "conda",
            _ => "requirements",
        }
    }

    pub(super) fn read(root: &Path, files: &RepositoryFiles) -> Self {
        let read_file = |name: &str| read_text(root, name).unwrap_or_default();
        let pyproject = read_file("pyproject.toml");
        let is_project = pyproject.lines().any(|line| line.trim() == "[project]");

        let locks = ["uv.lock", "poetry.lock"].into_iter().filter(|_| files.has("pyproject.toml"));
        let mut names = (REQUIREMENTS_FILES.iter().copied())
            .chain(locks)
            .chain(["environment.yml", "environment.yaml", "conda.yaml", "conda.yml"])
            .chain(is_project.then_some("pyproject.toml"));
        if let Some(name) = names.find(|name| files.has(name)) {
            return Self::from_file(root, files, name);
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
        Self { conversion_advice: note, ..Self::default() }
    }
}

/// Returns the packages that a stage would get from the dependency file at `path`, or why it would fail.
fn packages(root: &Path, files: &RepositoryFiles, path: &str) -> Result<EnvironmentSpec, String> {
    let paths: Vec<&str> = files.paths().collect();
    let mut read = |path: &str| read_text(root, path);
    let snapshot = &mut ListedSnapshot::new(&paths, &mut read);
    match path {
        // Only uv can export its lock file.
        "uv.lock" => Ok(survey(snapshot, path).spec),
        // This one may be too large to read here, which is no error for a stage.
        "poetry.lock" => Ok(runyard_requirements::read(snapshot, path).unwrap_or_default().spec),
        _ => runyard_requirements::read(snapshot, path).map(|requirements| requirements.spec),
    }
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
    fn file_that_a_stage_could_not_install_is_reported() {
        let advice = read(&[("requirements.txt", "-r ../base.txt\n")]).conversion_advice;
        assert!(advice.is_some_and(|advice| advice.contains("`../base.txt` is outside")));
    }

    #[test]
    fn installable_dependency_file_is_chosen() {
        let project = ("pyproject.toml", "[project]\nname='x'\ndependencies = [\"torch>=2\"]\n");
        let both = read(&[project, ("requirements.txt", "-e .\n"), ("src/x/a.py", "")]);
        assert_eq!(both.dependency_file.as_deref(), Some("requirements.txt"));
        assert!(both.uses_gpu, "the project that it installs needs torch");
        assert!(!read(&[("requirements.txt", "numpy # not torch\n")]).uses_gpu);
        let alone = read(&[project]);
        assert!(alone.dependency_file.as_deref() == Some("pyproject.toml") && alone.uses_gpu);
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
