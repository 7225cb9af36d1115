//! The podman or docker of this host: what it is, and what it is asked.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::vulnerabilities::{self, VulnerableRuntime};
use crate::step::{self, StepError, StepOutcome};

/// What only looks something up, or removes a container, answers within this; else it hangs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// What removes a folder: there may be much in it, but other folders wait until it has ended.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// Stands before what is asked for by a template: warnings come on the same way.
pub(super) const MARK: &str = "runyard:";
/// The name of a container begins with it.
const NAME: &str = "runyard-";
/// Containers of an agent bear it, with the agent's name.
pub(super) const LABEL: &str = "runyard.agent";
/// Where podman has the first process of containers, before it is looked for in the `PATH`.
const INITS: [&str; 3] = [
    "/usr/libexec/podman/catatonit",
    "/usr/lib/podman/catatonit",
    "/usr/local/libexec/podman/catatonit",
];

/// Which program it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EngineKind {
    Podman,
    Docker,
}

/// The programs, the preferred one first.
const NAMES: [(EngineKind, &str); 2] =
    [(EngineKind::Podman, "podman"), (EngineKind::Docker, "docker")];

/// What runs containers on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEngine {
    pub(super) kind: EngineKind,
    pub(super) program: PathBuf,
    version: String,
    /// Root in a container is the user who starts it, not the host's root.
    pub(super) rootless: bool,
    /// Who makes the containers' cgroups: `cgroupfs` or `systemd`.
    cgroups: String,
    /// It can hold limits of memory and processes.
    pub(super) limits: bool,
    /// What podman is to start first in a container, to hand signals on and to reap.
    pub(super) init: Option<PathBuf>,
    /// Where it keeps images; `None` of one that was not asked what it is.
    store: Option<PathBuf>,
    /// The file that podman writes anew whenever an image of this host is made, named or removed.
    pub(super) images: Option<PathBuf>,
    /// What starts the first process of its containers.
    runtime: Option<PathBuf>,
    vulnerable_runtimes: Vec<VulnerableRuntime>,
}

/// Why there is no engine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineUnavailable {
    /// Neither is installed.
    #[error("neither podman nor docker is on the agent's PATH")]
    Absent,
    /// It is there and does not work.
    #[error("{program} does not work here: {why}")]
    Broken {
        /// Which.
        program: String,
        /// What it said.
        why: String,
    },
}

/// Why the engine did not do what it was asked for.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// It could not be run.
    #[error(transparent)]
    Step(#[from] StepError),
    /// It refused.
    #[error("`{command}` failed: {said}")]
    Refused {
        /// The command, shortened.
        command: String,
        /// The end of what it printed.
        said: String,
    },
    /// It was called off, or took too long.
    #[error("`{command}` did not end in time")]
    Slow {
        /// The command, shortened.
        command: String,
    },
}

impl ContainerEngine {
    /// Looks for podman, then for docker; asks the first that is there what it is, which takes some tenths of a second.
    pub fn find() -> Result<Self, EngineUnavailable> {
        let mut missing = EngineUnavailable::Absent;
        for (kind, name) in NAMES {
            let Some(program) = on_path(name) else { continue };
            match Self::ask_what(kind, program) {
                Ok(engine) => return Ok(engine.looked_through()),
                // What is said of podman counts: where both are installed, it is the one that is meant.
                Err(why) if missing == EngineUnavailable::Absent => {
                    missing = EngineUnavailable::Broken { program: name.to_owned(), why };
                }
                Err(_) => {}
            }
        }
        Err(missing)
    }

    /// The same with what is known now of the programs that start its containers. It asks them for their versions.
    #[must_use]
    pub fn looked_through(self) -> Self {
        Self {
            vulnerable_runtimes: vulnerabilities::vulnerable_runtimes(self.runtime.as_deref()),
            ..self
        }
    }

    /// By what an image may get out of its container, as far as that is known.
    pub fn vulnerable_runtimes(&self) -> &[VulnerableRuntime] {
        &self.vulnerable_runtimes
    }

    /// The one that a command of [`Self::command`] calls, whatever was installed since: no other knows its container. It can
    /// enter and remove, and was not asked what it is.
    pub fn of_command(argv: &[OsString]) -> Option<Self> {
        let program = PathBuf::from(argv.first()?);
        let name = program.file_name()?;
        let (kind, _) = NAMES.into_iter().find(|(_, known)| name == *known)?;
        Some(Self::unasked(kind, program))
    }

    /// All that are there, as [`Self::of_command`] has them.
    pub fn all() -> Vec<Self> {
        let found = NAMES.into_iter().filter_map(|(kind, name)| Some((kind, on_path(name)?)));
        found.map(|(kind, program)| Self::unasked(kind, program)).collect()
    }

    fn unasked(kind: EngineKind, program: PathBuf) -> Self {
        Self {
            kind,
            program,
            version: String::new(),
            rootless: false,
            cgroups: String::new(),
            limits: true,
            init: None,
            store: None,
            images: None,
            runtime: None,
            vulnerable_runtimes: Vec::new(),
        }
    }

    fn ask_what(kind: EngineKind, program: PathBuf) -> Result<Self, String> {
        let mut engine = Self::unasked(kind, program);
        let template = match kind {
            EngineKind::Podman => {
                "{{.Version.Version}} {{.Host.CgroupManager}} {{.Host.CgroupsVersion}} {{.Store.GraphRoot}} {{.Host.Security.Rootless}}\
                 {{println}}images:{{.Store.GraphRoot}}/{{.Store.GraphDriverName}}-images/images.json\
                 {{println}}runtime:{{.Host.OCIRuntime.Path}}"
            }
            EngineKind::Docker => {
                "{{.ServerVersion}} {{.CgroupDriver}} v{{.CgroupVersion}} {{.DockerRootDir}} {{.SecurityOptions}}"
            }
        };
        let format = format!("{MARK}{template}");
        let lines = engine.ask(["info", "--format", &format]).map_err(|error| match error {
            EngineError::Refused { said, .. } => last_line(&said).to_owned(),
            other => other.to_string(),
        })?;
        let told = lines.iter().find_map(|line| line.strip_prefix(MARK)).unwrap_or_default();
        let mut words = told.splitn(5, ' ');
        let mut word = || words.next().unwrap_or_default().to_owned();
        let (version, cgroups, hierarchy, store, rootless) =
            (word(), word(), word(), word(), word());
        // Of a docker whose server is away it says the rest, and no version.
        if version.is_empty() {
            return Err(lines.last().cloned().unwrap_or_else(|| "it said nothing".to_owned()));
        }
        engine.rootless = rootless.contains("true") || rootless.contains("rootless");
        // Only systemd's v2 tree can be shared with users; else their limits are refused, or ignored with a warning.
        engine.limits = !engine.rootless || hierarchy == "v2" && cgroups == "systemd";
        (engine.version, engine.cgroups, engine.store) = (version, cgroups, Some(store.into()));
        if kind == EngineKind::Podman {
            let known = INITS.iter().map(PathBuf::from).find(|path| is_executable(path));
            let named = || ["catatonit", "tini", "dumb-init"].into_iter().find_map(on_path);
            engine.init = known.or_else(named);
            let told = |what| lines.iter().find_map(|line| line.strip_prefix(what));
            engine.images = told("images:").map(PathBuf::from);
            engine.runtime = told("runtime:").map(PathBuf::from);
        } else {
            engine.runtime = on_path("runc");
        }
        Ok(engine)
    }

    /// Its name and version, as `podman 4.3.1`.
    pub fn name(&self) -> String {
        format!("{} {}", self.word(), self.version)
    }

    /// The folder in which it keeps images, as far as that is known.
    pub fn store(&self) -> Option<&Path> {
        self.store.as_deref()
    }

    /// Its containers may outlive a daemon that is started again. Their clients don't, and end with 125 then.
    pub fn has_daemon(&self) -> bool {
        self.kind == EngineKind::Docker
    }

    pub(super) fn program(&self) -> &std::path::Path {
        &self.program
    }

    pub(super) fn word(&self) -> &'static str {
        match self.kind {
            EngineKind::Podman => "podman",
            EngineKind::Docker => "docker",
        }
    }

    /// What it is, for people: version, whose root it has, who makes its cgroups, and what it lacks.
    pub fn describe(&self) -> String {
        let root = if self.rootless { "rootless" } else { "as root" };
        let mut text = format!("{}, {root}, cgroups by {}", self.name(), self.cgroups);
        for missing in self.missing() {
            text.push_str("; without ");
            text.push_str(missing);
        }
        for leak in &self.vulnerable_runtimes {
            text.push_str(&format!("; {leak}"));
        }
        text
    }

    /// What stages in containers do without here.
    fn missing(&self) -> impl Iterator<Item = &'static str> {
        let init = "an init (install catatonit): a stage that does not handle TERM is killed after its grace";
        let limits = "limits of memory and processes";
        let lacks_init = self.kind == EngineKind::Podman && self.init.is_none();
        [lacks_init.then_some(init), (!self.limits).then_some(limits)].into_iter().flatten()
    }

    /// What the container of a worker is called.
    pub(super) fn container(uid: &str) -> String {
        format!("{NAME}{uid}")
    }

    /// Removes the container of a worker with all that runs in it, and with the volumes that its image made for it. None of that
    /// name is no error. Blocks.
    pub fn remove(&self, uid: &str) -> Result<(), EngineError> {
        let name = Self::container(uid);
        let removed = match self.kind {
            EngineKind::Podman => {
                self.ask(["rm", "--force", "--volumes", "--ignore", "--time", "0", &name])
            }
            EngineKind::Docker => self.ask(["rm", "--force", "--volumes", &name]),
        };
        match removed {
            Err(EngineError::Refused { said, .. })
                if said.to_lowercase().contains("no such container") =>
            {
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Whether a process in the container of a worker, which has ended, was killed for want of memory. Only docker is asked: of
    /// podman's containers the worker's own cgroup tells it. Blocks.
    pub fn ran_out_of_memory(&self, uid: &str) -> Result<bool, EngineError> {
        let format = format!("{MARK}{{{{.State.OOMKilled}}}}");
        let lines = self.ask(["inspect", "--format", &format, &Self::container(uid)])?;
        Ok(lines.iter().any(|line| line.strip_prefix(MARK) == Some("true")))
    }

    /// Removes a folder that this user can't, since containers of his have given files in it to users of their own: to podman he
    /// is the root of them all. `None`: it can do no more than he can. Blocks.
    pub(crate) fn remove_folder(folder: &Path) -> Option<Result<(), EngineError>> {
        if nix::unistd::geteuid().is_root() {
            return None;
        }
        let podman = Self::all().into_iter().find(|one| one.kind == EngineKind::Podman)?;
        let words = ["unshare", "rm", "-rf", "--"].map(OsStr::new);
        let words = words.into_iter().chain([folder.as_os_str()]);
        Some(podman.ask_within(REMOVE_TIMEOUT, words).map(drop))
    }

    /// The workers of an agent that have a container, whether it runs or not.
    pub fn containers_of(&self, agent: &str) -> Result<Vec<String>, EngineError> {
        let filter = format!("label={LABEL}={agent}");
        let format = format!("{MARK}{{{{.Names}}}}");
        let lines = self.ask(["ps", "--all", "--filter", &filter, "--format", &format])?;
        let names = lines.iter().filter_map(|line| line.strip_prefix(MARK)?.strip_prefix(NAME));
        Ok(names.map(str::to_owned).collect())
    }

    /// Asks for something that is answered soon; its lines.
    pub(super) fn ask<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Vec<String>, EngineError> {
        self.ask_within(COMMAND_TIMEOUT, arguments)
    }

    /// The same, for whoever does not wait so long.
    pub(super) fn ask_within<A: AsRef<OsStr>>(
        &self,
        limit: Duration,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Vec<String>, EngineError> {
        let begun = Instant::now();
        let mut lines = Vec::new();
        let ended = self.run(arguments, |line| {
            if !line.is_empty() {
                lines.push(line.to_owned());
            }
            match begun.elapsed() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        ended.map(|()| lines)
    }

    /// Runs it with every line of its output given to `log`, and an empty one now and then while there is none; a
    /// `Break` from it ends the command. The inner result is the command's own.
    pub(super) fn run<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
        mut log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Result<(), EngineError>, StepError> {
        let arguments: Vec<OsString> =
            arguments.into_iter().map(|one| one.as_ref().to_owned()).collect();
        let nothing = File::open("/dev/null").map_err(|source| StepError {
            what: "open /dev/null for",
            program: self.program.clone(),
            source,
        })?;
        let ended = step::run(Command::new(&self.program).args(&arguments), &nothing, &mut log)?;
        let command = || {
            let first = arguments.iter().take(2).map(|one| one.to_string_lossy());
            let words: Vec<_> = std::iter::once(self.word().into()).chain(first).collect();
            words.join(" ")
        };
        Ok(match ended {
            StepOutcome::Status(status, _) if status.success() => Ok(()),
            StepOutcome::Status(_, said) => Err(EngineError::Refused { command: command(), said }),
            StepOutcome::Cancelled => Err(EngineError::Slow { command: command() }),
        })
    }
}

#[cfg(test)]
impl ContainerEngine {
    /// One that was not looked for.
    pub(super) fn of_test(kind: EngineKind) -> Self {
        Self {
            kind,
            program: "/usr/bin/engine".into(),
            version: "1".into(),
            rootless: false,
            cgroups: "cgroupfs".into(),
            limits: true,
            init: None,
            store: None,
            images: None,
            runtime: None,
            vulnerable_runtimes: Vec::new(),
        }
    }
}

/// What a program says last says most, as a rule.
pub(super) fn last_line(said: &str) -> &str {
    let lines = said.lines().rev().map(str::trim);
    lines.into_iter().find(|line| !line.is_empty()).unwrap_or("it said nothing")
}

pub(super) fn on_path(name: &str) -> Option<PathBuf> {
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
    fn a_container_is_removed_by_the_engine_that_has_started_it() {
        let kind = |program: &str| {
            let engine = ContainerEngine::of_command(&[program.into(), "run".into()])?;
            Some((engine.kind, engine.program))
        };
        assert_eq!(kind("/usr/bin/docker"), Some((EngineKind::Docker, "/usr/bin/docker".into())));
        assert_eq!(kind("/opt/podman"), Some((EngineKind::Podman, "/opt/podman".into())));
        assert_eq!(kind("/bin/sh"), None);
        assert_eq!(ContainerEngine::of_command(&[]), None);
    }

    #[test]
    fn docker_tells_whether_memory_had_run_out() {
        let dir = tempfile::tempdir().expect("a folder");
        let program = dir.path().join("docker");
        let script = r#"#!/bin/sh
            [ "$1 $3 $4" = "inspect runyard:{{.State.OOMKilled}} runyard-a-1" ] || exit 1
            echo WARNING: something else; echo runyard:$(cat "$0.answer")"#;
        std::fs::write(&program, script).expect("written");
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("set");
        let engine = ContainerEngine::unasked(EngineKind::Docker, program);
        let told = |answer: &str| {
            std::fs::write(dir.path().join("docker.answer"), answer).expect("written");
            engine.ran_out_of_memory("a-1").expect("it answers")
        };
        assert!(told("true") && !told("false"));
        assert!(engine.ran_out_of_memory("another").is_err(), "it knows no such container");
    }
}
