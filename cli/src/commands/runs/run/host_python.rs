//! Runs an ad hoc command in a virtual or conda environment of this host, and observes its packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_init::ObservedPython;
use runyard_output::escape_controls;

use super::RunSourceArgs;

const PROBE: &str = include_str!("host_python.py");
const REMEDY: &str = "list its packages in a file, as with `pip freeze` or `conda env export`, and pass \
                      `--python FILE`";

/// Returns the environment that `--python` names, or else the active one, and prints the choice.
/// Only the workstation can use one.
pub(super) fn select(
    env: &CommandContext,
    source: &RunSourceArgs,
    folder: &Path,
) -> Result<Option<ObservedPython>> {
    let warn = |text: String| env.printer.warn(&format!("warning: {}", escape_controls(&text)));
    let prefix = match &source.python {
        Some(path) => named_environment(&folder.join(path)),
        None if source.image.is_some() || source.is_builtin_script => None,
        None if uses_uv_project(&source.command.join(" "), folder) => None,
        None => active_environment(),
    };
    let Some(prefix) = prefix else { return Ok(None) };
    let prefix = fs_err::canonicalize(&prefix).unwrap_or(prefix);

    // Without a cluster, its error is the only useful message.
    env.connection()?;
    if !env.is_workstation() {
        let problem = format!(
            "the command cannot use the environment `{}`, because the cluster is not this host's \
             workstation",
            prefix.display()
        );
        if source.python.is_some() {
            return Err(CliError::usage(problem).help(REMEDY));
        }
        warn(format!("{problem}; {REMEDY}"));
        return Ok(None);
    }

    let python = observe(&prefix, folder).map_err(|cause| {
        CliError::usage(format!("failed to run `{}/bin/python`", prefix.display()))
            .because(escape_controls(&cause))
            .help(
                "activate a working environment with Python 3.6 or later, or name one or a \
                 requirements file with --python",
            )
    })?;
    let choice = format!("● using the environment {} (Python {})", python.prefix, python.version);
    env.printer.note(&escape_controls(&choice));
    for path in &python.live_paths {
        warn(format!(
            "the environment imports `{path}` in place, not from the code snapshot, so edits there \
             reach the run; start in a directory that contains it, or install it without `-e`"
        ));
    }
    if let Ok(inner) = prefix.strip_prefix(folder)
        && let Ok(code) = scan_code(folder, ScanLimits::default())
        && code.files.iter().any(|file| Path::new(file.path.as_str()).starts_with(inner))
    {
        warn(format!(
            "the environment is uploaded as code; add `/{}/` to .runyardignore",
            inner.display()
        ));
    }
    Ok(Some(python))
}

/// Returns whether uv gives `command` the project's environment, whichever one is active.
fn uses_uv_project(command: &str, folder: &Path) -> bool {
    command.contains("uv run ")
        && folder.join("pyproject.toml").exists()
        && !command.split(' ').any(|word| matches!(word, "--active" | "--no-project"))
}

/// Returns the environment if `path` is its directory or its interpreter, and not a file of packages.
fn named_environment(path: &Path) -> Option<PathBuf> {
    if path.is_dir() {
        return Some(path.to_owned());
    }
    let version = path.file_name()?.to_str()?.strip_prefix("python")?;
    let bin =
        path.parent().filter(|it| it.ends_with("bin") && !version.contains(char::is_alphabetic))?;
    bin.parent().map(Path::to_owned)
}

/// Returns the active environment. Of two, the first on `PATH` is the one whose `python` runs.
fn active_environment() -> Option<PathBuf> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let position = |prefix: &PathBuf| {
        std::env::split_paths(&search_path).take_while(|dir| *dir != prefix.join("bin")).count()
    };
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    // A conda environment need not have Python.
    let conda = variable("CONDA_PREFIX").filter(|prefix| prefix.join("bin/python").exists());
    variable("VIRTUAL_ENV").into_iter().chain(conda).min_by_key(position)
}

fn observe(prefix: &Path, folder: &Path) -> Result<ObservedPython, String> {
    // A stage does not get the shell's `PYTHONPATH`, and the user's modules must not shadow the probe's.
    let mut probe = Command::new(prefix.join("bin/python"));
    probe.args(["-E", "-c", PROBE]).arg(folder).current_dir("/");
    let output = probe.output().map_err(|error| error.to_string())?;
    let last_line =
        |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().last().unwrap_or_default().to_owned();
    let python =
        serde_json::from_str(&last_line(&output.stdout)).map_err(|_| last_line(&output.stderr))?;
    Ok(ObservedPython { prefix: prefix.display().to_string(), ..python })
}

/// Returns the variables that point into the active conda environment, such as `CUDA_HOME` and
/// `LD_LIBRARY_PATH` from its activation scripts, if that environment is `python`.
pub(super) fn activation_variables(python: &ObservedPython) -> Vec<(String, String)> {
    let prefix = std::env::var("CONDA_PREFIX").unwrap_or_default();
    if !fs_err::canonicalize(&prefix).is_ok_and(|path| path == Path::new(&python.prefix)) {
        return Vec::new();
    }
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let is_activation = |(name, value): &(String, String)| {
        value.contains(&prefix)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !name.starts_with("RUNYARD_")
            && !["_", "PATH", "PYTHONPATH", "PS1", "PWD", "OLDPWD"].contains(&name.as_str())
    };
    variables.filter(is_activation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_pins_each_kind_of_package() {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = fs_err::canonicalize(dir.path()).expect("exists");
        let (folder, prefix) = (root.join("repo"), root.join("repo/.venv"));
        let created =
            Command::new("python3").args(["-m", "venv", "--without-pip"]).arg(&prefix).status();
        assert!(created.expect("python3 is installed").success());
        let version = observe(&prefix, &folder).expect("is observed").version;

        let site = format!("lib/python{version}/site-packages");
        let write = |path: &str, text: &str| {
            let path = prefix.join(path.replace("SITE", &site));
            fs_err::create_dir_all(path.parent().expect("has one")).expect("mkdir");
            let text = text.replace("ROOT", &root.to_string_lossy()).replace("SITE", &site);
            fs_err::write(path, text).expect("write");
        };
        for (name, origin) in [
            ("Plain_Name", ""),
            ("runyard", r#"{"url": "file:///r.whl"}"#),
            ("numpy", r#"{"url": "file:///build"}"#),
            ("own", r#"{"url": "file://ROOT/repo", "dir_info": {"editable": true}}"#),
            ("hooked", r#"{"url": "file://ROOT/other", "dir_info": {"editable": true}}"#),
            (
                "tool",
                r#"{"url": "https://me:pw@h/t", "vcs_info": {"vcs": "git", "commit_id": "c"}}"#,
            ),
        ] {
            write(
                &format!("SITE/{name}.dist-info/METADATA"),
                &format!("Name: {name}\nVersion: 1\n"),
            );
            write(&format!("SITE/{name}.dist-info/direct_url.json"), origin);
        }
        write("../src/own.py", "");
        write("SITE/own.pth", "ROOT/repo/src\n");
        write(
            "conda-meta/numpy.json",
            r#"{"name": "numpy", "version": "1", "build": "b", "files": ["SITE/numpy.dist-info/RECORD"],
                "url": "https://conda.example/t/token/lab/linux-64/numpy.conda"}"#,
        );

        let python = observe(&prefix, &folder).expect("is observed");
        assert_eq!(python.requirements, ["plain-name==1", "tool @ git+https://h/t@c"]);
        assert_eq!(python.private_packages, ["tool"]);
        assert_eq!(python.conda_packages, ["https://conda.example/lab::numpy=1=b"]);
        assert_eq!(python.source_dirs, ["src"]);
        assert_eq!(python.live_paths, [root.join("other").display().to_string()]);
        assert_eq!(named_environment(&prefix.join("bin/python3")), Some(prefix));
    }
}
