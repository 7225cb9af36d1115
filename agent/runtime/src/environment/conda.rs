//! Creates conda environments with micromamba.

use std::path::Path;
use std::process::Command;

use super::activation::Activation;
use super::files::{io_error, quoted, read_text};
use super::step_runner::StepRunner;
use super::variables::BuildVariables;
use super::{CondaPackages, EnvironmentError, EnvironmentSpec};

/// What micromamba prints before and after the packages that it cannot find or combine.
const UNSOLVABLE: &str = "Could not solve for environment specs";
/// Maximum number of lines of the solver's error that are kept. The stage's log has all of them.
const SOLVER_LINES_MAX: usize = 6;

/// Installs the conda packages into the empty environment, and returns what activating it sets.
pub(super) fn create(
    runner: &mut StepRunner<'_>,
    micromamba: &Path,
    spec: &EnvironmentSpec,
    variables: &BuildVariables,
) -> Result<Activation, EnvironmentError> {
    let mut variables = variables.clone();
    // The root prefix holds the downloaded packages, which the next build reuses.
    let root = variables.in_home(".cache/runyard-conda");
    variables
        .set_default("MAMBA_ROOT_PREFIX", root.unwrap_or_else(|| runner.scratch.join("conda")));

    let mut create = Command::new(micromamba);
    // Copy instead of linking, or a stage could write through a link into the package cache.
    create.args(["create", "--yes", "--always-copy", "--prefix"]).arg(runner.environment_dir);
    create
        .arg("--file")
        .arg(runner.write_scratch_file("environment.yml", &environment_file(spec))?);
    runner.run(&mut create, &variables, "create -f environment.yml").map_err(explain_unsolvable)?;

    // Activation scripts are run once, here. They see no secret, because the result is stored.
    let mut before = BuildVariables::default();
    before.set("PATH", format!("{}:/usr/bin:/bin", variables.get("PATH").unwrap_or("/bin")));
    before.set("HOME", runner.scratch);
    before.set("MAMBA_ROOT_PREFIX", runner.scratch.join("conda"));

    let listing = runner.scratch.join("variables");
    let mut print_env = Command::new(micromamba);
    print_env.args(["run", "--prefix"]).arg(runner.environment_dir);
    print_env.args(["/bin/sh", "-c", "env -0 >\"$0\""]).arg(&listing);
    let tail = runner.run(&mut print_env, &before, "run env")?;

    let after = read_text(&listing).map_err(io_error("read", &listing))?;
    // micromamba runs the command, and succeeds, even if the activation fails.
    if !after.split('\0').any(|pair| pair.starts_with("CONDA_PREFIX=")) {
        let key = runner.key.to_owned();
        let step = format!("{} run env", micromamba.display());
        return Err(EnvironmentError::Step { key, step, status: "not activated".into(), tail });
    }
    Ok(Activation::from_difference(&before, &after, runner.scratch))
}

/// Reduces a failure of the solver to the packages that it names, and adds the usual remedy.
fn explain_unsolvable(mut error: EnvironmentError) -> EnvironmentError {
    let EnvironmentError::Step { tail, .. } = &mut error else { return error };
    // After a long list of packages, the tail has only the second marker.
    let Some(packages) = tail.rsplit(UNSOLVABLE).nth(1) else { return error };

    let lines = packages.lines().filter(|line| line.starts_with(' ')).map(str::trim);
    let kept: Vec<&str> = lines.take(SOLVER_LINES_MAX).collect();
    if !kept.is_empty() {
        *tail = kept.join("\n");
    }
    error.with_hint(|_| {
        Some(
            "a file that was exported on Windows or macOS names builds that Linux lacks; export it with \
             `conda env export --from-history`, and add its `pip:` section again"
                .to_owned(),
        )
    })
}

/// Returns the file for micromamba, which expands the `${NAME}` in it.
fn environment_file(spec: &EnvironmentSpec) -> String {
    let CondaPackages { channels, mut packages } = spec.conda.clone().unwrap_or_default();
    packages.extend(spec.python.iter().map(|version| format!("python={version}")));
    if !spec.requirements.is_empty() {
        packages.push("pip".into());
    }
    let list =
        |items: &[String]| items.iter().map(|item| quoted(item)).collect::<Vec<_>>().join(", ");
    format!("channels: [{}]\ndependencies: [{}]\n", list(&channels), list(&packages))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conda_file_gets_python_version_and_pip_but_no_channel() {
        let spec = EnvironmentSpec {
            conda: Some(CondaPackages {
                channels: vec![],
                packages: vec!["pytorch=*=cpu*".into()],
            }),
            python: Some("3.12".into()),
            requirements: "lightning\n".into(),
            ..EnvironmentSpec::default()
        };
        let expected =
            "channels: []\ndependencies: [\"pytorch=*=cpu*\", \"python=3.12\", \"pip\"]\n";
        assert_eq!(environment_file(&spec), expected);
    }
}
