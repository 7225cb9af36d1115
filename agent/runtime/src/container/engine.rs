//! Detects the host's container engine, podman or docker, and runs its commands.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::cdi;
use super::host_devices::HostDevices;
use crate::step::{self, StepError, StepOutcome};

/// Timeout for engine commands that only query something or remove a container.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for removing a directory. It may be large, but other removals wait for this one.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// Prefix for templated output, to distinguish it from warnings on the same stream.
pub(super) const OUTPUT_PREFIX: &str = "runyard:";
/// Prefix of container names.
const CONTAINER_PREFIX: &str = "runyard-";
/// The label on an agent's containers. Its value is the agent's name.
pub(super) const AGENT_LABEL: &str = "runyard.agent";
/// The environment variable that restricts the agent to `podman`, `docker` or `none`.
const ENGINE_VARIABLE: &str = "RUNYARD_CONTAINER_ENGINE";
/// Standard locations of podman's init binary, tried before searching `PATH`.
const INIT_PATHS: [&str; 3] = [
    "/usr/libexec/podman/catatonit",
    "/usr/lib/podman/catatonit",
    "/usr/local/libexec/podman/catatonit",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EngineKind {
    Podman,
    Docker,
}

/// The supported engines and their binary names, in order of preference.
const ENGINES: [(EngineKind, &str); 2] =
    [(EngineKind::Podman, "podman"), (EngineKind::Docker, "docker")];

/// A container engine installed on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEngine {
    pub(super) kind: EngineKind,
    pub(super) program: PathBuf,
    pub(super) version: String,
    /// The directories from which the engine reads CDI specifications. Empty for a Docker without
    /// CDI.
    pub(super) cdi_folders: Vec<PathBuf>,
    /// Whether root in a container maps to the invoking user rather than the host's root.
    pub(super) rootless: bool,
    /// The engine's cgroup manager: `cgroupfs` or `systemd`.
    cgroup_manager: String,
    /// Whether the engine can enforce memory and process limits.
    pub(super) can_limit: bool,
    /// The init binary that podman runs as PID 1, to forward signals and reap zombies.
    pub(super) init: Option<PathBuf>,
    /// The engine's image store. `None` if the engine has not been queried.
    store: Option<PathBuf>,
    /// The file that podman rewrites whenever a local image is created, tagged or removed.
    pub(super) image_index: Option<PathBuf>,
}

/// Why no container engine is available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineUnavailable {
    /// Neither podman nor docker is installed.
    #[error("neither podman nor docker is on the agent's PATH")]
    Absent,
    /// The operator has turned containers off.
    #[error("{ENGINE_VARIABLE} is `none`")]
    Disabled,
    /// An engine is installed but does not work.
    #[error("{program} is not working: {reason}")]
    Broken {
        /// The engine's name.
        program: String,
        /// The engine's error message.
        reason: String,
    },
    /// The engine failed [`ContainerEngine::check_without_image`], with this message.
    #[error("{}", runyard_types::NodeFault::ContainerEngine.reason(.0))]
    StartsNoContainer(String),
}

/// Why an engine command failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The command could not be run.
    #[error(transparent)]
    Step(#[from] StepError),
    /// The command exited with an error.
    #[error("`{command}` failed: {output}")]
    Failed {
        /// The command, shortened.
        command: String,
        /// The tail of its output.
        output: String,
    },
    /// The command was cancelled or timed out.
    #[error("`{command}` timed out")]
    TimedOut {
        /// The command, shortened.
        command: String,
    },
}

impl ContainerEngine {
    /// Looks for podman, then docker, and returns the first that works. Docker wins if only it can
    /// pass GPUs. Querying an engine takes a few tenths of a second.
    pub fn find() -> Result<Self, EngineUnavailable> {
        if is_disabled() {
            return Err(EngineUnavailable::Disabled);
        }

        let pinned = std::env::var(ENGINE_VARIABLE).unwrap_or_default();
        let allowed = ENGINES.into_iter().filter(|(_, name)| pinned.is_empty() || pinned == *name);
        let mut candidates = allowed.filter_map(|(kind, name)| {
            Some((name, Self::query_engine_info(kind, find_on_path(name)?)))
        });

        let mut unavailable = EngineUnavailable::Absent;
        while let Some((name, candidate)) = candidates.next() {
            match candidate {
                Ok(engine) => {
                    let next_engine = || candidates.next().and_then(|(_, queried)| queried.ok());
                    return Ok(engine.or_gpu_engine(next_engine, HostDevices::inspect));
                }
                // Keep podman's error: if both are installed, podman is the intended engine.
                Err(reason) if unavailable == EngineUnavailable::Absent => {
                    unavailable = EngineUnavailable::Broken { program: name.to_owned(), reason };
                }
                Err(_) => {}
            }
        }

        if unavailable == EngineUnavailable::Absent && !pinned.is_empty() {
            let reason =
                format!("{ENGINE_VARIABLE} must be `podman` or `docker`, and on the agent's PATH");
            unavailable = EngineUnavailable::Broken { program: format!("`{pinned}`"), reason };
        }
        Err(unavailable)
    }

    /// Returns the engine that a command built by [`Self::command`] invokes. Only that engine knows
    /// the container, even if another has been installed since. The engine is not queried, so it is
    /// suitable only for exec and removal.
    pub fn from_command(argv: &[OsString]) -> Option<Self> {
        let program = PathBuf::from(argv.first()?);
        let name = program.file_name()?;
        let (kind, _) = ENGINES.into_iter().find(|(_, binary)| name == *binary)?;
        Some(Self::without_info(kind, program))
    }

    /// Returns all installed engines without querying them, like [`Self::from_command`], or none if
    /// containers are turned off.
    pub fn installed() -> Vec<Self> {
        if is_disabled() {
            return Vec::new();
        }

        let installed =
            ENGINES.into_iter().filter_map(|(kind, name)| Some((kind, find_on_path(name)?)));
        installed.map(|(kind, program)| Self::without_info(kind, program)).collect()
    }

    fn without_info(kind: EngineKind, program: PathBuf) -> Self {
        Self {
            kind,
            program,
            version: String::new(),
            cdi_folders: Vec::new(),
            rootless: false,
            cgroup_manager: String::new(),
            can_limit: true,
            init: None,
            store: None,
            image_index: None,
        }
    }

    pub(super) fn query_engine_info(kind: EngineKind, program: PathBuf) -> Result<Self, String> {
        let mut engine = Self::without_info(kind, program);
        let template = match kind {
            EngineKind::Podman => {
                "{{.Version.Version}} {{.Host.CgroupManager}} {{.Host.CgroupsVersion}} {{.Store.GraphRoot}} {{.Host.Security.Rootless}}\
                 {{println}}images:{{.Store.GraphRoot}}/{{.Store.GraphDriverName}}-images/images.json"
            }
            EngineKind::Docker => {
                "{{.ServerVersion}} {{.CgroupDriver}} v{{.CgroupVersion}} {{.DockerRootDir}} {{.SecurityOptions}}"
            }
        };
        let format = format!("{OUTPUT_PREFIX}{template}");
        let lines = engine.query(["info", "--format", &format]).map_err(|error| match error {
            EngineError::Failed { output, .. } => last_line(&output).to_owned(),
            other => other.to_string(),
        })?;

        let summary =
            lines.iter().find_map(|line| line.strip_prefix(OUTPUT_PREFIX)).unwrap_or_default();
        let mut words = summary.splitn(5, ' ');
        let mut next_word = || words.next().unwrap_or_default().to_owned();
        let (version, cgroup_manager, hierarchy, store, rootless) =
            (next_word(), next_word(), next_word(), next_word(), next_word());
        // If the docker daemon is unreachable, the client prints the other fields but no version.
        if version.is_empty() {
            return Err(lines.last().cloned().unwrap_or_else(|| "no output".to_owned()));
        }

        engine.rootless = rootless.contains("true") || rootless.contains("rootless");
        // Only systemd's v2 tree can be delegated to users. Otherwise rootless limits are rejected,
        // or ignored with a warning.
        engine.can_limit = !engine.rootless || hierarchy == "v2" && cgroup_manager == "systemd";
        (engine.version, engine.cgroup_manager, engine.store) =
            (version, cgroup_manager, Some(store.into()));

        if kind == EngineKind::Podman {
            let standard_init =
                INIT_PATHS.iter().map(PathBuf::from).find(|path| is_executable(path));
            let init_on_path =
                || ["catatonit", "tini", "dumb-init"].into_iter().find_map(find_on_path);
            engine.init = standard_init.or_else(init_on_path);
            engine.image_index =
                lines.iter().find_map(|line| line.strip_prefix("images:")).map(PathBuf::from);
            engine.cdi_folders = cdi::FOLDERS.map(PathBuf::from).into();
        } else {
            engine.cdi_folders = engine.docker_cdi_folders();
        }
        Ok(engine)
    }

    /// Returns Docker's CDI directories, which it lists only if CDI is enabled. This is a separate
    /// query because a client before version 25 rejects the field.
    fn docker_cdi_folders(&self) -> Vec<PathBuf> {
        if !self.has_min_version((25, 0)) {
            return Vec::new();
        }
        let format =
            format!("{{{{range .CDISpecDirs}}}}{OUTPUT_PREFIX}{{{{println .}}}}{{{{end}}}}");
        let lines = self.query(["info", "--format", &format]).unwrap_or_default();
        lines
            .iter()
            .filter_map(|line| line.strip_prefix(OUTPUT_PREFIX))
            .map(PathBuf::from)
            .collect()
    }

    /// Returns whether the engine has at least this major and minor version.
    pub(super) fn has_min_version(&self, version: (u32, u32)) -> bool {
        major_minor(&self.version) >= version
    }

    /// Returns the engine's name and version, such as `podman 4.3.1`.
    pub fn name_and_version(&self) -> String {
        format!("{} {}", self.binary_name(), self.version)
    }

    /// Returns the directory in which the engine stores images, if known.
    pub fn image_store(&self) -> Option<&Path> {
        self.store.as_deref()
    }

    /// Returns whether the engine uses a daemon. Its containers may survive a daemon restart, but
    /// their clients do not and exit with status 125.
    pub fn has_daemon(&self) -> bool {
        self.kind == EngineKind::Docker
    }

    pub(super) fn program(&self) -> &std::path::Path {
        &self.program
    }

    pub(super) fn binary_name(&self) -> &'static str {
        match self.kind {
            EngineKind::Podman => "podman",
            EngineKind::Docker => "docker",
        }
    }

    /// Returns a human-readable description: version, rootless or not, cgroup manager and missing
    /// features.
    pub fn describe(&self) -> String {
        let root = if self.rootless { "rootless" } else { "as root" };
        let mut text =
            format!("{}, {root}, cgroup manager {}", self.name_and_version(), self.cgroup_manager);
        for feature in self.missing_features() {
            text.push_str("; without ");
            text.push_str(feature);
        }
        if let Some(rdma) = self.rdma_problem(&HostDevices::inspect(self)) {
            text.push_str(&format!("; {}", rdma.problem));
        }
        text
    }

    /// Lists the features that containerized stages lack on this host.
    fn missing_features(&self) -> impl Iterator<Item = &'static str> {
        let init = "an init (install catatonit): a stage that does not handle SIGTERM is killed after its grace period";
        let limits = "memory and process limits";
        let lacks_init = self.kind == EngineKind::Podman && self.init.is_none();
        [lacks_init.then_some(init), (!self.can_limit).then_some(limits)].into_iter().flatten()
    }

    /// Returns the name of a worker's container.
    pub(super) fn container_name(worker_uid: &str) -> String {
        format!("{CONTAINER_PREFIX}{worker_uid}")
    }

    /// Removes a worker's container, including its processes and anonymous volumes. A missing
    /// container is not an error. Blocks.
    pub fn remove_container(&self, worker_uid: &str) -> Result<(), EngineError> {
        let name = Self::container_name(worker_uid);
        let removed = match self.kind {
            EngineKind::Podman => {
                self.query(["rm", "--force", "--volumes", "--ignore", "--time", "0", &name])
            }
            EngineKind::Docker => self.query(["rm", "--force", "--volumes", &name]),
        };

        match removed {
            Err(EngineError::Failed { output, .. })
                if output.to_lowercase().contains("no such container") =>
            {
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Returns whether a process in a worker's exited container was OOM-killed. This is needed only
    /// for docker; with podman, the worker's own cgroup shows it. Blocks.
    pub fn ran_out_of_memory(&self, worker_uid: &str) -> Result<bool, EngineError> {
        let format = format!("{OUTPUT_PREFIX}{{{{.State.OOMKilled}}}}");
        let lines =
            self.query(["inspect", "--format", &format, &Self::container_name(worker_uid)])?;
        Ok(lines.iter().any(|line| line.strip_prefix(OUTPUT_PREFIX) == Some("true")))
    }

    /// Removes a directory that the current user cannot remove because rootless containers gave
    /// files in it to subordinate UIDs. Uses `podman unshare`, in which the user is root for all of
    /// them. Returns `None` if that would not help: as root, or without podman. Blocks.
    pub(crate) fn remove_folder(folder: &Path) -> Option<Result<(), EngineError>> {
        if nix::unistd::geteuid().is_root() {
            return None;
        }

        let podman =
            Self::installed().into_iter().find(|engine| engine.kind == EngineKind::Podman)?;
        let words = ["unshare", "rm", "-rf", "--"].map(OsStr::new);
        let words = words.into_iter().chain([folder.as_os_str()]);
        Some(podman.run_engine_command(REMOVE_TIMEOUT, words).map(drop))
    }

    /// Returns the unique IDs of an agent's workers that have a container, running or not.
    pub fn workers_with_containers(&self, agent: &str) -> Result<Vec<String>, EngineError> {
        let filter = format!("label={AGENT_LABEL}={agent}");
        let format = format!("{OUTPUT_PREFIX}{{{{.Names}}}}");
        let lines = self.query(["ps", "--all", "--filter", &filter, "--format", &format])?;
        let names = lines
            .iter()
            .filter_map(|line| line.strip_prefix(OUTPUT_PREFIX)?.strip_prefix(CONTAINER_PREFIX));
        Ok(names.map(str::to_owned).collect())
    }

    /// Runs a quick engine command and returns its output lines.
    pub(super) fn query<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Vec<String>, EngineError> {
        self.run_engine_command(COMMAND_TIMEOUT, arguments)
    }

    /// Runs an engine command with the timeout `timeout` and returns its output lines.
    pub(super) fn run_engine_command<A: AsRef<OsStr>>(
        &self,
        timeout: Duration,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Vec<String>, EngineError> {
        let started = Instant::now();
        let mut lines = Vec::new();
        let outcome = self.run(arguments, |line| {
            if !line.is_empty() {
                lines.push(line.to_owned());
            }
            if started.elapsed() < timeout {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        outcome.map(|()| lines)
    }

    /// Runs an engine command and passes each output line to `log`, or periodically an empty line
    /// while there is no output. Returning `Break` from `log` cancels the command. The inner result
    /// is the command's own outcome.
    pub(super) fn run<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
        mut log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Result<(), EngineError>, StepError> {
        let arguments: Vec<OsString> =
            arguments.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        let dev_null = File::open("/dev/null").map_err(|source| StepError {
            operation: "open /dev/null for",
            program: self.program.clone(),
            source,
        })?;
        let mut client = Command::new(&self.program);
        if arguments.first().is_some_and(|verb| verb == "info") {
            // `podman info` spends most of its time searching dpkg's database for package names,
            // which the agent does not use. Without a database, it reports them as unknown.
            client.env("DPKG_ADMINDIR", "/dev/null");
        }
        let outcome = step::run(client.args(&arguments), &dev_null, &mut log)?;

        let command = || {
            let first = arguments.iter().take(2).map(|argument| argument.to_string_lossy());
            let words: Vec<_> = std::iter::once(self.binary_name().into()).chain(first).collect();
            words.join(" ")
        };
        Ok(match outcome {
            StepOutcome::Exited(status, _) if status.success() => Ok(()),
            StepOutcome::Exited(_, output) => {
                Err(EngineError::Failed { command: command(), output })
            }
            StepOutcome::Cancelled => Err(EngineError::TimedOut { command: command() }),
        })
    }
}

#[cfg(test)]
impl ContainerEngine {
    /// Returns a fake engine for tests.
    pub(super) fn fake_engine(kind: EngineKind) -> Self {
        Self {
            kind,
            program: "/usr/bin/engine".into(),
            version: "28.3.0".into(),
            cdi_folders: vec!["/etc/cdi".into()],
            rootless: false,
            cgroup_manager: "cgroupfs".into(),
            can_limit: true,
            init: None,
            store: None,
            image_index: None,
        }
    }
}

fn is_disabled() -> bool {
    std::env::var_os(ENGINE_VARIABLE).is_some_and(|value| value == "none")
}

/// Returns the first two numbers of a version such as `20.10.24+dfsg1`. A version without them,
/// such as `dev`, counts as the newest.
pub(super) fn major_minor(version: &str) -> (u32, u32) {
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten()).unwrap_or((u32::MAX, 0))
}

/// Returns the last non-empty line of a command's output, which is usually the most informative.
pub(super) fn last_line(output: &str) -> &str {
    let lines = output.lines().rev().map(str::trim);
    lines.into_iter().find(|line| !line.is_empty()).unwrap_or("no output")
}

pub(super) fn find_on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_engine_is_identified_from_start_command() {
        let kind = |program: &str| {
            let engine = ContainerEngine::from_command(&[program.into(), "run".into()])?;
            Some((engine.kind, engine.program))
        };
        assert_eq!(kind("/usr/bin/docker"), Some((EngineKind::Docker, "/usr/bin/docker".into())));
        assert_eq!(kind("/opt/podman"), Some((EngineKind::Podman, "/opt/podman".into())));
        assert_eq!(kind("/bin/sh"), None);
        assert_eq!(ContainerEngine::from_command(&[]), None);
    }

    #[test]
    fn oom_kill_is_read_from_docker_inspect() {
        let dir = tempfile::tempdir().expect("a folder");
        let program = dir.path().join("docker");
        let script = r#"#!/bin/sh
            [ "$1 $3 $4" = "inspect runyard:{{.State.OOMKilled}} runyard-a-1" ] || exit 1
            echo WARNING: something else; echo runyard:$(cat "$0.answer")"#;
        runyard_testkit::write_script(&program, script);
        let engine = ContainerEngine::without_info(EngineKind::Docker, program);
        let engine_from = |answer: &str| {
            std::fs::write(dir.path().join("docker.answer"), answer).expect("written");
            engine.ran_out_of_memory("a-1").expect("it answers")
        };
        assert!(engine_from("true") && !engine_from("false"));
        assert!(engine.ran_out_of_memory("another").is_err(), "it knows no such container");
    }
}
