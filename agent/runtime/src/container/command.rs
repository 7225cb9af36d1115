//! Builds the command line that starts a container, and the hook that moves the container into its
//! worker's cgroups.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddrV4;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use runyard_text::shell_quote;
use runyard_types::{ImageRef, STABLE_WORKSPACE};

use super::engine::{AGENT_LABEL, ContainerEngine, EngineKind};
use super::host_devices::{HostDevices, HostProblem};
use crate::overlay::WorkspaceOverlay;
use crate::processes::WORKER_MARKER;
use crate::spec::UnixUser;

/// The capabilities of root in a container. They suffice for installing packages, changing file
/// ownership and running `sshd`, which chroots into an empty directory. They do not allow mounting,
/// tracing, loading modules, changing the network or opening devices.
const CAPABILITIES: [&str; 8] =
    ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SYS_CHROOT"];
/// The container's entry script. It reads the environment variables from the client's stdin
/// ([`crate::WorkerSpec::container_env`]), creates a file to signal that it has started, and executes the
/// command. If the variables cannot be read, it runs nothing.
const ENTRY_SCRIPT: &str = r#"eval "$(cat || echo exit 127)"; : >"$0"; exec "$@" </dev/null"#;
/// The signal with which the engine stops a container, as Docker does when it restarts. Runyard never
/// sends it and programs do not handle it, so the exit status shows who ended the container. After
/// SIGTERM, an unfinished training may exit with status 0.
pub const ENGINE_STOP_SIGNAL: Signal = Signal::SIGPWR;
/// The option that sets the user of a container's processes.
const USER_OPTION: &str = "--user=";
/// The option that publishes a container port on the host.
const PUBLISH_OPTION: &str = "--publish=";
/// The last engine option. The image and the stage's own arguments follow it.
const ENTRYPOINT_OPTION: &str = "--entrypoint=";
/// The file name of a worker's hook in its hook directory.
const HOOK_FILE: &str = "cgroups.json";

/// A host directory or file that is mounted into a container at the same path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindMount {
    /// The path, both on the host and in the container.
    pub path: PathBuf,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

/// The network configuration of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkMode {
    /// Use the host's network, so that gangs, trackers and servers find each other as they do
    /// without containers.
    Host,
    /// Use a private network with one published port.
    Private {
        /// The port on which the server listens inside the container.
        port: u16,
        /// The host address that forwards to that port.
        host_address: SocketAddrV4,
    },
}

/// A container port and the host port that forwards to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    /// The port in the container.
    pub container_port: u16,
    /// The port on the host.
    pub host_port: u16,
}

/// Describes the container of one worker.
#[derive(Debug, Clone)]
pub struct ContainerSpec<'a> {
    /// The worker's unique ID.
    pub worker_uid: &'a str,
    /// The agent's name, used as a label by which the agent finds its containers.
    pub agent: &'a str,
    /// The image, pinned by digest.
    pub image: &'a ImageRef,
    /// The command and its arguments.
    pub argv: Vec<OsString>,
    /// The command's working directory.
    pub cwd: &'a Path,
    /// A file that is created when the command starts. Until then, the exit status is the engine
    /// client's and not the command's.
    pub start_marker: &'a Path,
    /// Host paths to mount, in addition to [`Self::tmp`].
    pub binds: Vec<BindMount>,
    /// Replaces the entry of `binds` for its workspace. See [`ContainerEngine::can_mount_overlays`].
    pub overlay: Option<&'a WorkspaceOverlay>,
    /// A host directory to mount at [`STABLE_WORKSPACE`].
    pub stable_workspace: Option<&'a Path>,
    /// The host directory to mount as `/tmp` and `/var/tmp`.
    pub tmp: &'a Path,
    /// The container's network mode.
    pub network: NetworkMode,
    /// The UUIDs of the GPUs to expose.
    pub gpus: Vec<String>,
    /// The host user to run as. Defaults to the agent's user.
    pub user: Option<&'a UnixUser>,
    /// Memory limit in bytes, including page cache.
    pub memory_bytes: Option<u64>,
    /// CPU request in millicores, which sets the container's weight under contention.
    pub cpu_milli: u64,
    /// Limit on processes and threads.
    pub pids_max: u64,
    /// Size of `/dev/shm` in bytes.
    pub shm_bytes: u64,
    /// The cgroups that the container must enter, as (controller, path), and a dedicated directory
    /// for the hook that moves it there.
    pub cgroups: (&'a [(String, PathBuf)], &'a Path),
}

/// Why a container cannot be started as specified.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// A path cannot be expressed in the engine's mount options.
    #[error(
        "cannot mount {path:?} in a container: the path contains a comma, a quote or a control character"
    )]
    Path {
        /// The rejected path.
        path: PathBuf,
    },
    /// The engine cannot pass GPUs on this host.
    #[error("cannot give GPUs to a container on this node: {0}")]
    Gpus(HostProblem),
    /// A file system operation failed.
    #[error("failed to prepare the container")]
    Io(#[from] io::Error),
}

impl ContainerEngine {
    /// Returns the command that runs a worker's container and exits when the container does.
    ///
    /// After a normal exit, podman has already removed the container. Docker keeps it so that
    /// [`Self::ran_out_of_memory`] can be queried, and it must then be [removed](Self::remove_container).
    pub fn command(&self, container: &ContainerSpec<'_>) -> Result<Vec<OsString>, ContainerError> {
        self.command_on(&HostDevices::inspect(self), container)
    }

    fn command_on(
        &self,
        host: &HostDevices,
        container: &ContainerSpec<'_>,
    ) -> Result<Vec<OsString>, ContainerError> {
        let mut argv = ArgvBuilder(vec![self.program.clone().into()]);
        if self.kind == EngineKind::Podman {
            argv.add("--log-level=error");
            let (cgroups, hook_dir) = container.cgroups;
            if let Some(hooks) = write_hook(cgroups, hook_dir)? {
                argv.path("--hooks-dir=", &hooks);
            }
        }

        argv.add("run").add("--interactive").add("--pull=missing");
        if !self.has_daemon() {
            argv.add("--rm");
        }
        argv.add(format!("--name={}", Self::container_name(container.worker_uid)));
        argv.add(format!("--label={AGENT_LABEL}={}", container.agent));
        // The name and this variable identify the worker's processes, whatever happens to the rest.
        argv.add(format!("--env={WORKER_MARKER}={}", container.worker_uid));

        argv.add(format!("--stop-signal={ENGINE_STOP_SIGNAL}"));

        argv.add("--cap-drop=all");
        // Podman would give them to any user, who could then read every file of a mount.
        if container.user.is_none_or(|user| user.uid == 0) {
            for capability in CAPABILITIES {
                argv.add(format!("--cap-add={capability}"));
            }
        }
        // Disable SELinux labels, because a workspace cannot be relabelled for each stage. The rest
        // of the isolation still applies.
        argv.add("--security-opt=no-new-privileges").add("--security-opt=label=disable");
        self.add_network_options(&mut argv, container.network);
        argv.add("--no-healthcheck").add(format!("{USER_OPTION}{}", self.uid_gid(container.user)));
        for group in container.user.iter().flat_map(|user| &user.groups) {
            argv.add(format!("--group-add={group}"));
        }

        match (self.kind, &self.init) {
            (EngineKind::Podman, init) => {
                argv.add("--log-driver=passthrough").add("--http-proxy=false");
                // The cgroup of conmon is irrelevant, and creating one takes a tenth of the start
                // time.
                argv.add("--cgroups=no-conmon");
                if let Some(init) = init {
                    argv.add("--init").path("--init-path=", init);
                }
            }
            (EngineKind::Docker, _) => {
                argv.add("--log-driver=none").add("--init");
            }
        }

        if self.can_limit {
            argv.add(format!("--pids-limit={}", container.pids_max));
            if !self.rootless {
                // Many hosts do not delegate the CPU controller to users, so a rootless engine
                // would refuse to start.
                let shares = container.cpu_milli.saturating_mul(1_024) / 1_000;
                argv.add(format!("--cpu-shares={}", shares.clamp(2, 262_144)));
            }
            if let Some(bytes) = container.memory_bytes {
                argv.add(format!("--memory={bytes}")).add(format!("--memory-swap={bytes}"));
            }
        }
        argv.add(format!("--shm-size={}", container.shm_bytes));

        for target in ["/tmp", "/var/tmp"] {
            let read_only = false;
            argv.mount(container.tmp, Path::new(target), read_only)?;
        }
        if let Some(workspace) = container.stable_workspace {
            let read_only = false;
            argv.mount(workspace, Path::new(STABLE_WORKSPACE), read_only)?;
        }
        let mounts = fs_err::read_to_string("/proc/self/mountinfo")?;
        for BindMount { path, read_only } in &container.binds {
            match container.overlay.filter(|overlay| overlay.workspace == *path) {
                Some(overlay) => self.add_overlay(&mut argv, overlay)?,
                None => argv.mount(path, path, *read_only)?,
            }
            // The engine makes only the top-level mount read-only, so add each submount.
            if *read_only {
                for submount in mount_points_below(path, &mounts) {
                    argv.mount(&submount, &submount, *read_only)?;
                }
            }
        }

        let gpus = self.gpu_options(host, &container.gpus).map_err(ContainerError::Gpus)?;
        let has_host_network = container.network == NetworkMode::Host;
        let rdma = self.rdma_options(host, has_host_network, !container.gpus.is_empty());
        argv.0.extend(gpus.into_iter().chain(rdma).map(OsString::from));

        argv.path("--workdir=", container.cwd);
        argv.add(format!("{ENTRYPOINT_OPTION}/bin/sh")).add(container.image.to_string());
        argv.add("-c").add(ENTRY_SCRIPT).add(container.start_marker);
        argv.0.extend(container.argv.iter().cloned());
        Ok(argv.0)
    }

    /// Returns whether containers can have a [`WorkspaceOverlay`], if the host allows one.
    pub fn can_mount_overlays(&self) -> bool {
        !self.rootless && (self.kind == EngineKind::Docker || self.has_min_version((4, 3)))
    }

    /// Adds the overlay as an anonymous volume, which the engine mounts only while the container runs,
    /// and removes with it.
    fn add_overlay(&self, argv: &mut ArgvBuilder, overlay: &WorkspaceOverlay) -> io::Result<()> {
        let (options, target) = (overlay.options()?, overlay.workspace.display());
        let no_copy = if self.kind == EngineKind::Docker { ",volume-nocopy" } else { "" };
        argv.add(format!(
            "--mount=type=volume,dst={target}{no_copy},volume-opt=type=overlay,\
             volume-opt=device=overlay,\"volume-opt=o={options}\""
        ));
        Ok(())
    }

    fn add_network_options(&self, argv: &mut ArgvBuilder, network: NetworkMode) {
        let NetworkMode::Private { port, host_address } = network else {
            argv.add("--network=host");
            return;
        };

        // Be explicit, because the host may be configured with a default mode that publishes no
        // ports.
        argv.add(match self.kind {
            EngineKind::Podman => "--network=private",
            EngineKind::Docker => "--network=bridge",
        });
        // In a private network, binding ports below 1024 affects no other process.
        argv.add(format!("{PUBLISH_OPTION}{host_address}:{port}"))
            .add("--cap-add=NET_BIND_SERVICE");
    }

    /// Returns the `uid:gid` of the container's processes. Unless `stage_user` is given, it maps to the
    /// agent's user on the host, so that the agent owns the files that they leave.
    fn uid_gid(&self, stage_user: Option<&UnixUser>) -> String {
        let agent_ids = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let (uid, gid) = match stage_user {
            _ if self.rootless => (0, 0),
            Some(user) => (user.uid, user.gid),
            None => agent_ids,
        };
        format!("{uid}:{gid}")
    }
}

/// Extracts the UID and GID of the container's processes, as seen inside the container, from an
/// engine command line.
pub fn container_user(argv: &[OsString]) -> Option<(u32, u32)> {
    let (uid, gid) = option_value(argv, USER_OPTION)?.split_once(':')?;
    Some((uid.parse().ok()?, gid.parse().ok()?))
}

/// Extracts the published port from an engine command line. Returns `None` if the container uses
/// the host's network, or if the command does not run a container.
pub fn published_port(argv: &[OsString]) -> Option<PublishedPort> {
    let mut parts = option_value(argv, PUBLISH_OPTION)?.rsplit(':');
    let mut port = || parts.next()?.parse().ok();
    Some(PublishedPort { container_port: port()?, host_port: port()? })
}

/// Returns the value of an engine option in a command built by [`ContainerEngine::command`],
/// ignoring the stage's own arguments.
fn option_value<'a>(argv: &'a [OsString], name: &str) -> Option<&'a str> {
    ContainerEngine::from_command(argv)?;
    let options = argv.iter().filter_map(|word| word.to_str());
    let mut options = options.take_while(|word| !word.starts_with(ENTRYPOINT_OPTION));
    options.find_map(|word| word.strip_prefix(name))
}

/// Builds a command line.
struct ArgvBuilder(Vec<OsString>);

impl ArgvBuilder {
    fn add(&mut self, word: impl Into<OsString>) -> &mut Self {
        self.0.push(word.into());
        self
    }

    fn path(&mut self, option: &str, path: &Path) -> &mut Self {
        let mut word = OsString::from(option);
        word.push(path);
        self.add(word)
    }

    fn mount(&mut self, from: &Path, to: &Path, read_only: bool) -> Result<(), ContainerError> {
        for path in [from, to] {
            let bytes = path.as_os_str().as_bytes();
            if bytes.iter().any(|b| matches!(b, b',' | b'"') || b.is_ascii_control()) {
                return Err(ContainerError::Path { path: path.to_owned() });
            }
        }

        let mut word = OsString::from("--mount=type=bind,src=");
        word.push(from);
        word.push(",dst=");
        word.push(to);
        if read_only {
            word.push(",readonly");
        }
        self.add(word);
        Ok(())
    }
}

/// Returns the mount points strictly below `path`, given the contents of `/proc/self/mountinfo`.
fn mount_points_below(path: &Path, mounts: &str) -> Vec<PathBuf> {
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape_path);
    points.filter(|point| point != path && point.starts_with(path)).collect()
}

/// Decodes mountinfo's octal escapes, such as `\040` for a space.
fn unescape_path(text: &str) -> PathBuf {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if first == b'\\'
            && let Some(digits) = after.get(..3)
            && let Ok(digits) = std::str::from_utf8(digits)
            && let Ok(byte) = u8::from_str_radix(digits, 8)
        {
            bytes.push(byte);
            rest = &after[3..];
        } else {
            bytes.push(first);
            rest = after;
        }
    }
    OsString::from_vec(bytes).into()
}

/// Writes an OCI hook that moves the container into `cgroups` before any code of the image runs, so
/// that they limit it, account for it and show why it ended. Returns the hook directory, or `None`
/// if there are no cgroups.
///
/// `--cgroup-parent` would not work: cgroup v1 counts an OOM kill only in the container's own
/// cgroup, which is removed before it can be read.
fn write_hook(cgroups: &[(String, PathBuf)], folder: &Path) -> io::Result<Option<PathBuf>> {
    if cgroups.is_empty() {
        return Ok(None);
    }

    let quoted = |path: &Path| shell_quote(&path.to_string_lossy());
    let procs_files = cgroups.iter().map(|(_, path)| quoted(&path.join("cgroup.procs")));
    let procs_files = procs_files.collect::<Vec<_>>().join(" ");
    // The runtime passes the container's state as JSON on stdin. A failure to enter a cgroup is
    // ignored here, and shows in that cgroup's counters.
    let script = format!(
        r#"s=$(cat); p=${{s#*\"pid\":}}; p=${{p# }}; p=${{p%%[!0-9]*}}; for f in {procs_files}; do echo "$p" >"$f"; done 2>/dev/null; exit 0"#
    );
    let script = script.replace('\\', r"\\").replace('"', "\\\"");
    let hook = format!(
        r#"{{"version":"1.0.0","hook":{{"path":"/bin/sh","args":["sh","-c","{script}"]}},"when":{{"always":true}},"stages":["createRuntime"]}}"#
    );

    match fs_err::create_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    fs_err::write(folder.join(HOOK_FILE), hook)?;
    Ok(Some(folder.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    fn engine(kind: EngineKind) -> ContainerEngine {
        ContainerEngine::fake_engine(kind)
    }

    fn words(
        kind: EngineKind,
        change: impl FnOnce(&mut ContainerSpec<'_>),
    ) -> Result<Vec<String>, String> {
        let image = ImageRef::parse("busybox").expect("an image");
        let mut container = ContainerSpec {
            worker_uid: "a-1-b",
            agent: "me",
            image: &image,
            argv: vec!["/bin/sh".into(), "-c".into(), "echo $A".into()],
            cwd: Path::new("/s/work"),
            start_marker: Path::new("/s/run/begun"),
            binds: vec![BindMount { path: "/s".into(), read_only: false }],
            overlay: None,
            stable_workspace: None,
            tmp: Path::new("/s/tmp"),
            network: NetworkMode::Host,
            gpus: vec!["GPU-1".into()],
            user: None,
            cpu_milli: 2_500,
            memory_bytes: Some(1 << 20),
            pids_max: 99,
            shm_bytes: 1 << 30,
            cgroups: (&[], Path::new("/nowhere")),
        };
        change(&mut container);
        let line = engine(kind).command_on(&HostDevices::default(), &container);
        let line = line.map_err(|error| error.to_string())?;
        Ok(line.iter().map(|word| word.to_string_lossy().into_owned()).collect())
    }

    #[test]
    fn a30_container_gets_only_listed_host_mounts_and_devices() {
        for kind in [EngineKind::Podman, EngineKind::Docker] {
            let all = words(kind, |_| {}).expect("a command");
            let at = all.iter().position(|word| word.contains("busybox")).expect("the image");
            let options = &all[..at];
            let with_prefix = |option: &str| {
                options.iter().filter(|word| word.starts_with(option)).cloned().collect::<Vec<_>>()
            };
            assert_eq!(
                with_prefix("--mount"),
                [
                    "--mount=type=bind,src=/s/tmp,dst=/tmp",
                    "--mount=type=bind,src=/s/tmp,dst=/var/tmp",
                    "--mount=type=bind,src=/s,dst=/s"
                ]
            );
            assert_eq!(with_prefix("--device"), ["--device=nvidia.com/gpu=GPU-1"]);
            assert_eq!(with_prefix("--cap-drop"), ["--cap-drop=all"]);
            let mut more = with_prefix("--cap-add")
                .into_iter()
                .filter(|capability| !capability.ends_with("=SYS_CHROOT"));
            assert!(
                !more.any(|capability| capability.contains("SYS") || capability.contains("NET"))
            );
            assert!(
                with_prefix("--security-opt")
                    .contains(&"--security-opt=no-new-privileges".to_owned())
            );
            for never in ["--privileged", "--volume", "-v", "--pid=", "--ipc=", "--userns="] {
                assert_eq!(with_prefix(never), [""; 0], "{never}");
            }
            assert_eq!(all[at + 1..][3..], ["/bin/sh", "-c", "echo $A"]);
        }
    }

    #[test]
    fn container_server_port_is_published_on_host_port() {
        let at = "127.0.0.1:40123".parse().expect("an address");
        for (kind, name) in [(EngineKind::Podman, "private"), (EngineKind::Docker, "bridge")] {
            let private = words(kind, |container| {
                container.network = NetworkMode::Private { port: 80, host_address: at };
                container.argv = vec!["serve".into(), "--publish=1:2".into()];
            });
            let private = private.expect("a command");
            assert!(private.contains(&format!("--network={name}")), "{private:?}");
            assert!(private.contains(&"--publish=127.0.0.1:40123:80".to_owned()), "{private:?}");
            let found = |mut words: Vec<String>, program: &str| {
                words[0] = format!("/usr/bin/{program}");
                published_port(&words.into_iter().map(OsString::from).collect::<Vec<_>>())
            };
            assert_eq!(
                found(private.clone(), "podman"),
                Some(PublishedPort { container_port: 80, host_port: 40123 })
            );
            assert_eq!(found(private, "sh"), None, "no engine of ours");
            let shared = words(kind, |container| container.argv.push("--publish=1:2".into()));
            let shared = shared.expect("a command");
            assert!(shared.contains(&"--network=host".to_owned()), "{shared:?}");
            assert_eq!(found(shared, "podman"), None, "the last words are the stage's");
        }
    }

    #[test]
    fn container_runs_as_stage_user_with_cpu_shares() {
        static STAGES: LazyLock<UnixUser> =
            LazyLock::new(|| UnixUser { uid: 998, gid: 996, groups: vec![996, 44] });
        let of = |user: Option<&'static UnixUser>| {
            let arguments = words(EngineKind::Podman, |container| container.user = user);
            let mut arguments = arguments.expect("a command");
            arguments[0] = "/usr/bin/podman".into();
            arguments
        };
        let named = of(Some(&STAGES));
        assert!(!named.iter().any(|word| word.starts_with("--cap-add")), "{named:?}");
        for word in ["--user=998:996", "--group-add=996", "--group-add=44", "--cpu-shares=2560"] {
            assert!(named.contains(&word.to_owned()), "{word} is missing: {named:?}");
        }
        let argv =
            |arguments: Vec<String>| arguments.into_iter().map(OsString::from).collect::<Vec<_>>();
        assert_eq!(container_user(&argv(named)), Some((998, 996)));
        let agent_ids = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        assert_eq!(container_user(&argv(of(None))), Some(agent_ids));
    }

    #[test]
    fn nested_mounts_with_spaces_in_path_are_found() {
        let mounts = "22 1 0:1 / / rw - ext4 a rw\n23 22 0:2 / /data rw - nfs b rw\n\
                      24 23 0:3 / /data/a\\040b rw - nfs c rw\n25 22 0:4 / /data2 rw - nfs d rw\n";
        assert_eq!(mount_points_below(Path::new("/data"), mounts), [PathBuf::from("/data/a b")]);
    }

    #[test]
    fn a30_bind_mount_path_cannot_inject_options() {
        let arguments = words(EngineKind::Podman, |container| {
            let path = "/data,dst=/etc".into();
            container.binds.push(BindMount { path, read_only: true });
        });
        assert!(arguments.expect_err("refused").contains("comma"));
    }

    #[test]
    fn image_without_cat_does_not_run_the_stage_without_its_variables() {
        let dir = tempfile::tempdir().expect("a directory");
        let start_marker = dir.path().join("begun");
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", ENTRY_SCRIPT]).arg(&start_marker).args(["/bin/sh", "-c", ":"]);
        let output = shell.env("PATH", dir.path()).output().expect("the shell runs");
        assert_eq!((output.status.code(), start_marker.exists()), (Some(127), false));
    }
}
