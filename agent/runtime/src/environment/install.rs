//! Installs an environment's Python packages with uv or pip.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use runyard_requirements::{normalize_package_name, requirement_name};

use super::credentials::hide_git_login;
use super::files::quoted;
use super::indexes::{IndexSettings, split_index_options};
use super::pip_config::PipConfig;
use super::private_indexes::{lacks_credentials, missing_credentials};
use super::step_runner::StepRunner;
use super::variables::BuildVariables;
use super::{EnvironmentError, EnvironmentSpec, PackageIndex};

/// Prints those of its arguments' URLs that do not exist, because uv fails at such a page. PyTorch's
/// index answers 403 for them. uv reports any other error, and a missing page of `torch` itself.
const FIND_MISSING_PAGES: &str = "\
import sys, urllib.request
print('These packages are not on the index of PyTorch:')
for url in sys.argv[2:]:
    try:
        urllib.request.urlopen(urllib.request.Request(url, headers={'User-Agent': 'pip'}), timeout=30).close()
    except OSError as error:
        if getattr(error, 'code', 0) in (403, 404):
            print(url)
";

/// Installs the packages of a spec into an existing environment.
pub(super) struct PackageInstaller<'a> {
    spec: &'a EnvironmentSpec,
    /// `None` selects pip.
    uv: Option<&'a Path>,
    variables: BuildVariables,
    settings: IndexSettings,
    /// The normalized names of the packages that are built without isolation.
    deferred: Vec<String>,
}

/// The two rounds of an installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InstallRound {
    /// Everything but the packages that are built without isolation.
    Isolated,
    /// The remaining packages, whose builds can import those of the first round.
    Deferred,
}

/// The input of one call of the installer.
struct InstallCall<'a> {
    requirements: Vec<&'a str>,
    /// The requirements that have an entry in `[tool.uv.sources]`.
    sourced: Vec<&'a str>,
    flags: &'a [&'a str],
    round: InstallRound,
}

impl InstallCall<'_> {
    /// Returns whether every package has a hash, so that no other can take its place.
    fn is_hashed(&self) -> bool {
        !self.requirements.iter().chain(&self.sourced).any(|line| lacks_hash(line))
    }
}

impl<'a> PackageInstaller<'a> {
    pub(super) fn new(
        runner: &StepRunner<'_>,
        spec: &'a EnvironmentSpec,
        uv: Option<&'a Path>,
        mut variables: BuildVariables,
    ) -> Self {
        let pip = PipConfig::load(&variables, runner.host.account());
        let settings = IndexSettings::new(spec, &variables, &pip, uv.is_some());
        if uv.is_some() {
            pip.translate_for_uv(&mut variables);
        }

        let deferred =
            spec.no_build_isolation.iter().map(|name| normalize_package_name(name)).collect();
        Self { spec, uv, variables, settings, deferred }
    }

    /// Adds the interpreter's bundled pip to an environment that uv created, as `python -m venv`
    /// does. Without a bundled one it tries the index, and continues if that fails.
    pub(super) fn add_pip(&self, runner: &mut StepRunner<'_>) -> Result<(), EnvironmentError> {
        const FIND_WHEELS: &str = "\
import glob, sysconfig
for dir in sysconfig.get_config_var('WHEEL_PKG_DIR'), sysconfig.get_path('stdlib') + '/ensurepip/_bundled':
    if dir and glob.glob(dir + '/pip-*.whl'):
        print(dir)
        print(*['pip', 'setuptools'][:1 + (sysconfig.get_python_version() in ('3.8', '3.9', '3.10', '3.11'))])
        break
";
        let Some(uv) = self.uv else { return Ok(()) };

        let mut find_wheels = Command::new(runner.python());
        let bundled =
            runner.try_run(find_wheels.args(["-I", "-c", FIND_WHEELS]), &self.variables)?;
        if let Some((folder, names)) = bundled.as_deref().and_then(|text| text.split_once('\n')) {
            let mut install = uv_install(uv, runner);
            install
                .args(["--no-config", "--no-index", "--find-links", folder])
                .args(names.split(' '));
            let mut variables = self.variables.clone();
            variables.remove(&["UV_FIND_LINKS", "UV_CONSTRAINT", "UV_REQUIRE_HASHES"]);
            if runner.try_run(&mut install, &variables)?.is_some() {
                return Ok(());
            }
        }

        let mut variables = self.variables.clone();
        let flags = self.settings.configure_uv(&mut variables);
        runner.try_run(uv_install(uv, runner).args(flags).arg("pip"), &variables).map(drop)
    }

    /// Installs everything. A failure gets a hint if its cause is a common one.
    pub(super) fn install(&self, runner: &mut StepRunner<'_>) -> Result<(), EnvironmentError> {
        for round in [InstallRound::Isolated, InstallRound::Deferred] {
            let result = self
                .install_locked(runner, round)
                .and_then(|()| self.install_unlocked(runner, round));
            result.map_err(|error| error.with_hint(|output| missing_module_hint(output, round)))?;
        }
        Ok(())
    }

    fn round_of(&self, requirement: &str) -> InstallRound {
        if requirement_name(requirement).is_some_and(|name| self.deferred.contains(&name)) {
            InstallRound::Deferred
        } else {
            InstallRound::Isolated
        }
    }

    /// Installs the locked packages of a round, with one call per index.
    fn install_locked(
        &self,
        runner: &mut StepRunner<'_>,
        round: InstallRound,
    ) -> Result<(), EnvironmentError> {
        // pip demands hashes for all requirements of a call or for none.
        let mut groups: BTreeMap<(Option<&PackageIndex>, bool), Vec<&str>> = BTreeMap::new();
        for package in
            self.spec.locked.iter().filter(|package| self.round_of(&package.requirement) == round)
        {
            let group = (package.index.as_ref(), package.requirement.contains("--hash="));
            groups.entry(group).or_default().push(&package.requirement);
        }

        for ((index, has_hashes), requirements) in groups {
            let flags: &[&str] =
                if has_hashes { &["--no-deps", "--require-hashes"] } else { &["--no-deps"] };
            let call = InstallCall { requirements, sourced: Vec::new(), flags, round };
            let Some(index) = index else {
                self.run_installer(runner, &call, &self.settings)?;
                continue;
            };

            let keep_other_indexes = has_hashes && self.uv.is_some();
            let locked_settings =
                self.settings.for_locked(index, &self.variables, keep_other_indexes);
            match self.run_installer(runner, &call, &locked_settings) {
                // The lock may name a mirror that only its author can reach. The hashes guarantee
                // that another index supplies the same files.
                Err(error @ EnvironmentError::Step { .. }) if has_hashes => {
                    self.run_installer(runner, &call, &self.settings).map_err(|retry_error| {
                        match retry_error {
                            EnvironmentError::Step { .. } => error,
                            other => other,
                        }
                    })?;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Resolves and installs the requirements. The second round repeats those of the first, so that
    /// the resolver still respects them.
    fn install_unlocked(
        &self,
        runner: &mut StepRunner<'_>,
        round: InstallRound,
    ) -> Result<(), EnvironmentError> {
        let is_in_round =
            |line: &&str| round == InstallRound::Deferred || self.round_of(line) == round;
        let sourced = self.spec.uv.iter().flat_map(|uv| &uv.requirements).map(String::as_str);
        let all_lines = || self.spec.requirements.lines().chain(sourced.clone());
        if !all_lines().any(|line| is_package(line) && self.round_of(line) == round) {
            return Ok(());
        }

        // A list with hashes is complete, and its packages may depend on the deferred ones.
        let is_partial = !all_lines().all(|line| is_in_round(&line))
            && self.spec.requirements.contains("--hash=");
        let call = InstallCall {
            requirements: self.spec.requirements.lines().filter(is_in_round).collect(),
            sourced: sourced.clone().filter(is_in_round).collect(),
            flags: if is_partial { &["--no-deps"] } else { &[] },
            round,
        };
        // The installer's call refuses an unreadable index, which is the first thing to fix.
        if call.is_hashed() || self.settings.find_url(lacks_credentials).is_some() {
            return self.run_installer(runner, &call, &self.settings);
        }

        let uses_uv = self.uv.is_some();
        let mut settings =
            runner.host.unlocked_settings(self.spec, &self.variables, &self.settings, uses_uv)?;
        let pages = settings.added_pages(&self.settings);
        if !pages.is_empty() {
            let mut probe = Command::new(runner.python());
            probe.args(["-I", "-c", FIND_MISSING_PAGES]).args(pages);
            settings
                .remove_pages(&runner.try_run(&mut probe, &self.variables)?.unwrap_or_default());
        }
        self.run_installer(runner, &call, &settings)
    }

    fn run_installer(
        &self,
        runner: &mut StepRunner<'_>,
        call: &InstallCall<'_>,
        settings: &IndexSettings,
    ) -> Result<(), EnvironmentError> {
        let refusal = settings.find_url(lacks_credentials).map(missing_credentials);
        let hint = match refusal {
            Some(refusal) if !call.is_hashed() => return Err(refusal),
            refusal => refusal.map(|refusal| refusal.to_string()),
        };
        let settings = settings.without_unreadable_extras();

        let mut variables = self.variables.clone();
        let (mut command, header) = match self.uv {
            Some(uv) => {
                let mut command = uv_install(uv, runner);
                command.args(settings.configure_uv(&mut variables));
                (command, String::new())
            }
            None => {
                let mut command = Command::new(runner.python());
                command.args(["-m", "pip", "install", "--disable-pip-version-check", "--no-input"]);
                command.args(["--no-color", "--progress-bar", "off", "--compile"]);
                (command, settings.configure_pip(&mut variables))
            }
        };

        if call.round == InstallRound::Deferred {
            // The installers' caches would return a wheel that was built against another torch.
            command.arg("--no-cache-dir");
            match self.uv {
                Some(_) => command.args(
                    self.deferred.iter().map(|name| format!("--no-build-isolation-package={name}")),
                ),
                None => command.arg("--no-build-isolation"),
            };
            let path = variables.get("PATH").unwrap_or_default();
            variables
                .set("PATH", format!("{}:{path}", runner.environment_dir.join("bin").display()));
        }

        let secrets = runner.host.secrets.as_ref();
        let mut prepare = |line: &str| {
            let (_, line) = split_index_options(line);
            secrets.map(|secrets| hide_git_login(&line, secrets, &mut variables)).unwrap_or(line)
        };
        if !self.spec.constraints.is_empty() {
            let lines: String =
                self.spec.constraints.lines().map(|line| prepare(line) + "\n").collect();
            command.arg("-c").arg(runner.write_scratch_file("constraints.txt", &lines)?);
        }
        let lines: String = call.requirements.iter().map(|line| prepare(line) + "\n").collect();
        command.arg("-r").arg(runner.write_scratch_file("requirements.txt", &(header + &lines))?);

        if let Some(uv) = &self.spec.uv
            && !call.sourced.is_empty()
        {
            let list: Vec<String> = call.sourced.iter().map(|line| quoted(line)).collect();
            // The empty workspace keeps uv from looking for one in the parent directories.
            let project = format!(
                "[project]\nname = \"runyard-environment\"\nversion = \"0\"\ndependencies = [{}]\n{}\n[tool.uv.workspace]\n",
                list.join(", "),
                uv.tables
            );
            command.arg("-r").arg(runner.write_scratch_file("pyproject.toml", &project)?);
        }

        let result =
            runner.run(command.args(call.flags), &variables, "install -r requirements.txt");
        result.map(drop).map_err(|error| error.with_hint(|_| hint))
    }
}

/// Returns whether a line of the requirements installs a package that no hash identifies.
pub(super) fn lacks_hash(line: &str) -> bool {
    is_package(line) && !line.contains("--hash=")
}

/// Returns whether a line of the requirements installs something.
fn is_package(line: &str) -> bool {
    let is_option = line.starts_with(['-', '#']);
    !line.trim().is_empty()
        && (!is_option || line.contains("-r ") || line.starts_with("--requirement"))
}

fn uv_install(uv: &Path, runner: &StepRunner<'_>) -> Command {
    let mut command = Command::new(uv);
    // Copy instead of linking, or a stage could write through a link into uv's own cache.
    command.args(["pip", "install", "--link-mode", "copy", "--python"]).arg(runner.python());
    command
}

/// Returns advice if a package's build failed to import a module.
fn missing_module_hint(output: &str, round: InstallRound) -> Option<String> {
    let (_, rest) = output.rsplit_once("No module named ")?;
    let module = rest.trim_start_matches(['\'', '"']).split(['\'', '"', '.', '\n']).next()?;
    Some(match round {
        InstallRound::Isolated => format!(
            "a package imports `{module}` while it is built. List both in the requirements, and name \
             the package, and any that depends on it, in the stage's `python: {{ no-build-isolation: [NAME] }}`"
        ),
        InstallRound::Deferred => format!(
            "a package in `no-build-isolation` imports `{module}` while it is built; add that to the requirements"
        ),
    })
}
