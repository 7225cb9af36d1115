//! Works out how to start a script so that its imports resolve.

use std::borrow::Cow;

use super::environment::Environment;
use super::files::{RepositoryFiles, folder_of, join_path};

/// The parts of a command such as `PYTHONPATH=src python -m churn.train`.
pub(super) struct ScriptLaunch {
    /// The interpreter, with any `PYTHONPATH=` prefix.
    pub(super) python: String,
    /// The interpreter's argument: a file, or `-m MODULE`.
    script: String,
    /// The script's import name, such as `churn.train`.
    pub(super) module: String,
}

impl ScriptLaunch {
    pub(super) fn command(&self) -> String {
        format!("{} {}", self.python, self.script)
    }

    /// Returns whether the module name is valid in an `import` statement.
    pub(super) fn is_importable(&self) -> bool {
        let is_plain = |c: char| c.is_alphanumeric() || c == '_';
        self.module.split('.').all(|part| !part.is_empty() && part.chars().all(is_plain))
    }
}

/// Chooses between `python train.py` and `python -m churn.train`, and adds a `PYTHONPATH` if the
/// imports need one.
pub(super) fn launch(
    path: &str,
    text: &str,
    files: &RepositoryFiles,
    environment: &Environment,
) -> ScriptLaunch {
    let folder = folder_of(path);
    let python = environment.interpreter();

    // A module inside a package must run with `-m`, or relative imports such as `from .x import y`
    // fail.
    let in_package = !folder.is_empty() && files.has(&join_path(folder, "__init__.py"));
    let is_module = in_package || text.contains("\nfrom .");
    let (import_root, script, module) = if is_module {
        let import_root = package_import_root(folder, files);
        let module = path.strip_prefix(import_root).unwrap_or(path).trim_start_matches('/');
        let module = module.trim_end_matches(".py").trim_end_matches("/__main__").replace('/', ".");
        (Some(import_root.to_owned()), format!("-m {}", quote_path_for_shell(&module)), module)
    } else {
        let import_dirs =
            imports(text).filter_map(|module| files.module_source_dir(module, folder));
        let module = path.trim_end_matches(".py").replace('/', ".");
        (
            import_dirs.into_iter().find(|import_root| import_root != folder),
            quote_path_for_shell(path).into_owned(),
            module,
        )
    };

    // `-m` already searches the working directory.
    let is_on_path = match &import_root {
        None => true,
        Some(import_root) => {
            import_root.is_empty() && is_module || environment.is_on_module_path(import_root)
        }
    };
    let python = match import_root {
        Some(import_root) if !is_on_path => {
            let import_root = if import_root.is_empty() { "." } else { &import_root };
            format!(
                "PYTHONPATH={}{} {python}",
                quote_path_for_shell(import_root),
                environment.python_path_suffix()
            )
        }
        _ => python.to_owned(),
    };
    ScriptLaunch { python, script, module }
}

/// Quotes a path as a single shell word, if necessary. Unlike `shell_quote_if_needed`, it quotes `%`
/// and leaves an empty path empty.
pub(crate) fn quote_path_for_shell(path: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@,=:".contains(c);
    if path.chars().all(is_plain) { path.into() } else { runyard_text::shell_quote(path).into() }
}

/// Returns the directory that contains the outermost package around `folder`.
fn package_import_root<'f>(folder: &'f str, files: &RepositoryFiles) -> &'f str {
    let mut import_root = folder;
    while !import_root.is_empty() && files.has(&join_path(import_root, "__init__.py")) {
        import_root = folder_of(import_root);
    }

    // A package may lack `__init__.py`. `src` itself is not a package.
    if import_root == folder && !import_root.is_empty() {
        return if import_root == "src" || import_root.starts_with("src/") { "src" } else { "" };
    }
    import_root
}

/// Returns the top-level modules that `text` imports.
pub(super) fn imports(text: &str) -> impl Iterator<Item = &str> {
    let names = text.lines().filter_map(|line| {
        let line = line.trim_start();
        line.strip_prefix("import ")
            .or_else(|| line.strip_prefix("from "))
            .filter(|rest| !rest.starts_with('.'))
    });
    names
        .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next())
        .filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launch_command_matches_repository_layout() {
        let files = RepositoryFiles::from_paths([
            "train.py",
            "src/churn/__init__.py",
            "src/churn/train.py",
            "lab/__init__.py",
            "lab/models/__init__.py",
            "lab/models/train.py",
            "scripts/fit.py",
            "scripts/near.py",
        ]);
        let (none, project) =
            (Environment::default(), Environment::new("pyproject.toml", &["src"]));
        let requirements = Environment::new("requirements.txt", &[]);
        for (path, text, environment, expected) in [
            ("train.py", "import churn\n", &project, "python train.py"),
            ("train.py", "import lab\n", &none, "python3 train.py"),
            ("train.py", "import churn\n", &requirements, "PYTHONPATH=src python train.py"),
            ("src/churn/train.py", "", &project, "python -m churn.train"),
            ("src/churn/train.py", "", &requirements, "PYTHONPATH=src python -m churn.train"),
            (
                "lab/models/train.py",
                "from lab import x\n",
                &requirements,
                "python -m lab.models.train",
            ),
            ("scripts/fit.py", "import near, numpy\n", &requirements, "python scripts/fit.py"),
            ("my work;/fit.py", "", &requirements, "python 'my work;/fit.py'"),
            (
                "scripts/fit.py",
                "from lab.models import x\n",
                &requirements,
                "PYTHONPATH=. python scripts/fit.py",
            ),
            (
                "scripts/fit.py",
                "from lab.models import x\n",
                &project,
                "PYTHONPATH=.:\"$PYTHONPATH\" python scripts/fit.py",
            ),
        ] {
            assert_eq!(
                launch(path, text, &files, environment).command(),
                expected,
                "{path}: {text}"
            );
        }
    }
}
