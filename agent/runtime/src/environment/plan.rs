//! Chooses the tools and variables of a build on this host, which also determine its key.

use std::path::PathBuf;

use runyard_requirements::uv_toml_indexes;

use super::credentials::without_logins;
use super::indexes::{IndexSettings, with_named_login};
use super::install::lacks_hash;
use super::key::BuildConditions;
use super::pip_config::{PipConfig, read_config};
use super::private_indexes::{IndexCredentials, missing_credentials};
use super::tool::{PythonInterpreter, find_program, find_python_for_user};
use super::variables::BuildVariables;
use super::{BuildSecrets, CacheScope, EnvironmentError, EnvironmentSpec};
use crate::account::Account;

/// The host's variables, and the user and scope that builds run in.
#[derive(Debug, Clone)]
pub(super) struct BuildHost {
    pub(super) variables: BuildVariables,
    /// The build user and its home, if it is not this process's user.
    pub(super) build_user: Option<(Account, PathBuf)>,
    /// Set for untrusted code, whose environments are kept apart from all others.
    pub(super) scope: Option<CacheScope>,
    pub(super) secrets: Option<BuildSecrets>,
}

/// Where an environment's interpreter comes from.
#[derive(Debug)]
pub(super) enum InterpreterSource {
    Host(PythonInterpreter),
    /// uv downloads this version into the environment.
    Download {
        uv: PathBuf,
        version: String,
    },
    /// It is one of the conda packages, if there is one at all.
    Conda {
        micromamba: PathBuf,
    },
}

/// How an environment is built on this host.
#[derive(Debug)]
pub(super) struct BuildPlan {
    /// The key under which the environment is cached.
    pub(super) key: String,
    pub(super) interpreter: InterpreterSource,
    /// The uv that installs the requirements. `None` selects pip.
    pub(super) uv: Option<PathBuf>,
    /// The variables of the build, including the secrets.
    pub(super) variables: BuildVariables,
}

impl BuildHost {
    pub(super) fn account(&self) -> Option<&Account> {
        self.build_user.as_ref().map(|(account, _)| account)
    }

    pub(super) fn find_program(&self, name: &str) -> Option<PathBuf> {
        find_program(name, &self.variables, self.account())
    }

    /// Returns the plan for `spec`. Fails if the host lacks a tool.
    pub(super) fn plan(&self, spec: &EnvironmentSpec) -> Result<BuildPlan, EnvironmentError> {
        // conda's own tools install the `pip:` section with pip, which recognizes conda's packages.
        let uv = if spec.conda.is_none() { self.find_program("uv") } else { None };
        if spec.uv.is_some() && uv.is_none() {
            return Err(match spec.conda {
                Some(_) => EnvironmentError::UvSourcesWithConda,
                None => EnvironmentError::NoUv {
                    needed_by: "a `pyproject.toml` with uv's indexes or sources",
                },
            });
        }

        let interpreter = self.interpreter(spec, uv.clone())?;
        let mut variables = self.user_variables();
        if let Some(scope) = &self.scope {
            self.refuse_private_configuration(spec, &variables, uv.is_some())?;
            scope.confine(&mut variables, self.account());
        }
        add_stage_variables(&mut variables, spec);
        let secret_names = |secrets: &BuildSecrets| {
            let mut names: Vec<_> = secrets.values.iter().map(|(name, _)| name.clone()).collect();
            names.sort();
            (secrets.project.clone(), names)
        };
        let conditions = BuildConditions {
            interpreter: match &interpreter {
                InterpreterSource::Host(python) => {
                    format!("{} {}", python.version, python.path.display())
                }
                _ => String::new(),
            },
            uses_uv: uv.is_some(),
            host_settings: self.settings(spec, &variables, uv.is_some()),
            builder: self.account().map(|account| account.user.uid),
            scope: self.scope.as_ref().map(|scope| scope.name.clone()),
            secrets: self.secrets.as_ref().map(secret_names),
        };

        for (name, value) in self.secrets.iter().flat_map(|secrets| &secrets.values) {
            variables.set(name, value);
        }
        Ok(BuildPlan { key: conditions.key(spec), interpreter, uv, variables })
    }

    fn interpreter(
        &self,
        spec: &EnvironmentSpec,
        uv: Option<PathBuf>,
    ) -> Result<InterpreterSource, EnvironmentError> {
        if spec.conda.is_some() {
            let micromamba =
                self.find_program("micromamba").ok_or(EnvironmentError::NoMicromamba)?;
            return Ok(InterpreterSource::Conda { micromamba });
        }

        let requested = spec.python.as_deref();
        let user = self.account().map(|account| &account.user);
        let host_python = find_python_for_user(requested, self.variables.get("PATH"), user);

        // uv would also accept a path or the name of another implementation.
        let version = requested.unwrap_or("3");
        let is_number = version.chars().all(|c| c.is_ascii_digit() || c == '.');
        if host_python.is_err()
            && is_number
            && let Some(uv) = uv
        {
            return Ok(InterpreterSource::Download { uv, version: version.into() });
        }
        host_python.map(InterpreterSource::Host)
    }

    /// Returns the host's variables as they apply to the build user.
    fn user_variables(&self) -> BuildVariables {
        let mut variables = self.variables.clone();
        variables.remove(&["PYTHONDONTWRITEBYTECODE", "PYTHONHOME", "PYTHONPATH", "VIRTUAL_ENV"]);
        variables.remove(&["CONDA_PREFIX", "CONDA_DEFAULT_ENV", "CONDA_SHLVL"]);

        if let Some((account, home)) = &self.build_user {
            variables.remove(&["XDG_CACHE_HOME", "MAMBA_ROOT_PREFIX"]);
            variables.set("HOME", home);
            variables.set("USER", &account.name);
        }
        variables
    }

    /// Refuses a fork's build if uv's files or conda's settings name a private index, or if an index's
    /// login is on the node. Unlike pip's options, they cannot be passed on without the credentials.
    fn refuse_private_configuration(
        &self,
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        uses_uv: bool,
    ) -> Result<(), EnvironmentError> {
        let mut texts = self.config_texts(spec, variables, uses_uv);
        let files: Vec<_> = texts.iter().flatten().map(|text| uv_toml_indexes(text)).collect();
        let named = files.iter().flat_map(|file| file.indexes.iter().chain(&file.default_index));
        texts.extend(named.map(|index| with_named_login(&index.name, &index.url, variables)));
        if spec.conda.is_some() {
            let names = ["CONDA_CHANNELS", "MAMBA_CHANNELS", "CONDA_CHANNEL_ALIAS"];
            texts.extend(names.map(|name| variables.get(name).map(str::to_owned)));
        }

        let credentials =
            IndexCredentials::load(variables, self.account(), None).with_uv_files(&texts);
        let lines = texts.iter().flatten().flat_map(|text| text.lines());
        let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
        let mut words = lines.flat_map(|line| line.split([' ', '"', '\'']));
        let private = words.find(|word| word.contains("://") && credentials.is_private(word));
        let pip = PipConfig::load(variables, self.account());
        let indexes = IndexSettings::new(spec, variables, &pip, uses_uv);
        let stored = indexes.find_url(|url| credentials.has_stored_login(url));
        let url = private.or(stored.filter(|_| is_unlocked(spec)));
        url.map_or(Ok(()), |url| Err(missing_credentials(url)))
    }

    /// Returns the index settings for requirements that are not locked.
    pub(super) fn unlocked_settings(
        &self,
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        settings: &IndexSettings,
        uses_uv: bool,
    ) -> Result<IndexSettings, EnvironmentError> {
        let credentials = IndexCredentials::load(variables, self.account(), self.secrets.as_ref());
        let files = if uses_uv { self.config_texts(spec, variables, uses_uv) } else { Vec::new() };
        let credentials = credentials.with_uv_files(&files);
        let configured: Vec<_> = files.iter().flatten().map(|text| uv_toml_indexes(text)).collect();
        settings.for_unlocked(spec, variables, &configured, &credentials, uses_uv)
    }

    /// Describes the host's settings that select the packages of `spec`, without credentials.
    fn settings(
        &self,
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        uses_uv: bool,
    ) -> String {
        let pip = PipConfig::load(variables, self.account());
        let mut indexes = IndexSettings::new(spec, variables, &pip, uses_uv);
        if is_unlocked(spec) {
            // A refusal is left to the installation.
            indexes = self.unlocked_settings(spec, variables, &indexes, uses_uv).unwrap_or(indexes);
        }
        let files = self.config_texts(spec, variables, uses_uv);

        let other_settings =
            ["UV_CONSTRAINT", "UV_EXCLUDE_NEWER", "UV_TORCH_BACKEND", "CONDA_CHANNELS"];
        let other_settings =
            (other_settings.map(|name| variables.get(name)), pip.get("constraint"));
        without_logins(
            &variables.expand(&format!("{spec:?} {indexes:?} {files:?} {other_settings:?}")),
        )
    }

    /// Reads the configuration files of uv or micromamba, whichever builds `spec`.
    fn config_texts(
        &self,
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        uses_uv: bool,
    ) -> Vec<Option<String>> {
        let mut files: Vec<Option<PathBuf>> = Vec::new();
        if uses_uv {
            files.push(Some("/etc/uv/uv.toml".into()));
            files.push(variables.config_home().map(|dir| dir.join("uv/uv.toml")));
            files.push(variables.get("UV_CONFIG_FILE").map(PathBuf::from));
        }
        if spec.conda.is_some() {
            files.push(Some("/etc/conda/.condarc".into()));
            files.extend([".condarc", ".mambarc"].map(|name| variables.in_home(name)));
            files.push(variables.get("CONDARC").map(PathBuf::from));
        }
        files.iter().flatten().map(|path| read_config(path, self.account())).collect()
    }
}

/// Returns whether `spec` has a package that neither a lock file nor a hash identifies.
fn is_unlocked(spec: &EnvironmentSpec) -> bool {
    let sourced = spec.uv.iter().flat_map(|uv| &uv.requirements).map(String::as_str);
    spec.requirements.lines().chain(sourced).any(lacks_hash)
}

fn add_stage_variables(variables: &mut BuildVariables, spec: &EnvironmentSpec) {
    for (name, value) in &spec.variables {
        variables.set(name, value);
    }
    for name in ["PYTHONUNBUFFERED", "PYTHONNOUSERSITE", "UV_NO_WRAP"] {
        variables.set(name, "1");
    }
    variables.set("GIT_TERMINAL_PROMPT", "0");
}
