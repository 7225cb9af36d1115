//! The command line that starts a container, and the hook by which it enters its worker's cgroups.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddrV4;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use runyard_types::ImageRef;

use super::cdi::GPU_KIND;
use super::engine::{ContainerEngine, EngineKind, LABEL};
use crate::processes::MARK;
use crate::spec::UnixUser;

/// What root in a container may do beyond any user: what programs that install packages and give files away need, and an `sshd`,
/// which locks itself into an empty folder. It can't mount, trace, load modules, change the network or open devices.
const CAPABILITIES: [&str; 8] =
    ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SYS_CHROOT"];
/// Reads the variables that its client was given ([`crate::WorkerSpec::inner`]), says that it has begun by a file, and
/// becomes the command.
const BEGIN: &str = r#"eval "$(cat)"; : >"$0"; exec "$@" </dev/null"#;
/// The option that names who a container's processes are.
const USER: &str = "--user=";
/// The option that names the port of a host which leads into a container.
const PUBLISH: &str = "--publish=";
/// The option behind which the image comes, and what is the stage's own.
const ENTRYPOINT: &str = "--entrypoint=";
/// The name under which a worker's hook is found in its folder.
const HOOK: &str = "cgroups.json";

/// A folder or file of the host that is seen in a container, at the same path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindMount {
    /// Where it is, and is seen.
    pub path: PathBuf,
    /// It can't be written to.
    pub read_only: bool,
}

/// How a container reaches others, and is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkMode {
    /// By its host's: gangs, trackers and servers find each other the same way as without containers.
    Host,
    /// By one of its own. Others reach one port.
    Own {
        /// Where its server listens.
        port: u16,
        /// Where the host takes connections for it.
        at: SocketAddrV4,
    },
}

/// A port in a container, and the one of its host that leads there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    /// In the container.
    pub inside: u16,
    /// On the host.
    pub outside: u16,
}

/// A container for one worker.
#[derive(Debug, Clone)]
pub struct ContainerSpec<'a> {
    /// The worker.
    pub uid: &'a str,
    /// Its agent, which finds its containers by that.
    pub agent: &'a str,
    /// The image, by its digest.
    pub image: &'a ImageRef,
    /// The command and its arguments.
    pub argv: Vec<OsString>,
    /// Its working directory.
    pub cwd: &'a Path,
    /// The file that is made when the command begins: until then, what the client says of the end is its own.
    pub begun: &'a Path,
    /// What it sees of the host beside [`Self::tmp`].
    pub binds: Vec<BindMount>,
    /// The folder of the host that it sees as `/tmp` and `/var/tmp`.
    pub tmp: &'a Path,
    /// Its network.
    pub network: NetworkMode,
    /// UUIDs of GPUs, as its CDI specification names them.
    pub gpus: Vec<String>,
    /// Who it is, if not root: a user of the host.
    pub user: Option<&'a UnixUser>,
    /// Bytes of memory, page cache included.
    pub memory_bytes: Option<u64>,
    /// Thousandths of a core by which it counts where processors are short.
    pub cpu_milli: u64,
    /// Processes and threads.
    pub pids: u64,
    /// Bytes of `/dev/shm`.
    pub shm_bytes: u64,
    /// The worker's cgroups, which it is to enter, and a folder of its own for the hook that does it.
    pub cgroups: (&'a [(String, PathBuf)], &'a Path),
}

/// Why a container can't be started as wanted.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// The engine's options can't carry it.
    #[error(
        "{path:?} cannot be shown in a container: its name holds a comma, a quote or a control character"
    )]
    Path {
        /// The path.
        path: PathBuf,
    },
    /// The file system refused.
    #[error("cannot prepare its container")]
    Io(#[from] io::Error),
}

impl ContainerEngine {
    /// The command that runs a worker's container and ends as it does. When it ends by itself podman's container is gone;
    /// docker's waits until it was asked for [`Self::ran_out_of_memory`], and is to be [removed](Self::remove).
    pub fn command(&self, container: &ContainerSpec<'_>) -> Result<Vec<OsString>, ContainerError> {
        let mut line = ArgvBuilder(vec![self.program.clone().into()]);
        if self.kind == EngineKind::Podman {
            line.add("--log-level=error");
            if let Some(hooks) = write_hook(container.cgroups)? {
                line.path("--hooks-dir=", &hooks);
            }
        }
        line.add("run").add("--interactive").add("--pull=missing");
        if !self.has_daemon() {
            line.add("--rm");
        }
        line.add(format!("--name={}", Self::container(container.uid)));
        line.add(format!("--label={LABEL}={}", container.agent));
        // By these two the worker's processes are known, whatever became of the rest.
        line.add(format!("--env={MARK}={}", container.uid));
        line.add("--cap-drop=all");
        for one in CAPABILITIES {
            line.add(format!("--cap-add={one}"));
        }
        // A workspace can't be given another label for each stage; the rest of the isolation holds.
        line.add("--security-opt=no-new-privileges").add("--security-opt=label=disable");
        self.network(&mut line, container.network);
        line.add("--no-healthcheck").add(format!("{USER}{}", self.user(container.user)));
        for group in container.user.iter().flat_map(|user| &user.groups) {
            line.add(format!("--group-add={group}"));
        }
        match (self.kind, &self.init) {
            (EngineKind::Podman, init) => {
                line.add("--log-driver=passthrough").add("--http-proxy=false");
                // Where its monitor runs matters to nobody, and a group for that takes a tenth of the start.
                line.add("--cgroups=no-conmon");
                if let Some(init) = init {
                    line.add("--init").path("--init-path=", init);
                }
            }
            (EngineKind::Docker, _) => {
                line.add("--log-driver=none").add("--init");
            }
        }
        if self.limits {
            line.add(format!("--pids-limit={}", container.pids));
            if !self.rootless {
                // Many hosts give their users no say in it, and the engine would refuse to start.
                let shares = container.cpu_milli.saturating_mul(1_024) / 1_000;
                line.add(format!("--cpu-shares={}", shares.clamp(2, 262_144)));
            }
            if let Some(bytes) = container.memory_bytes {
                line.add(format!("--memory={bytes}")).add(format!("--memory-swap={bytes}"));
            }
        }
        line.add(format!("--shm-size={}", container.shm_bytes));
        for place in ["/tmp", "/var/tmp"] {
            line.mount(container.tmp, Path::new(place), false)?;
        }
        let mounts = fs_err::read_to_string("/proc/self/mountinfo")?;
        for BindMount { path, read_only } in &container.binds {
            line.mount(path, path, *read_only)?;
            // An engine protects the topmost file system only.
            for inside in mounted_below(path, &mounts).into_iter().filter(|_| *read_only) {
                line.mount(&inside, &inside, true)?;
            }
        }
        for gpu in &container.gpus {
            line.add(format!("--device={GPU_KIND}={gpu}"));
        }
        line.path("--workdir=", container.cwd);
        line.add(format!("{ENTRYPOINT}/bin/sh")).add(container.image.to_string());
        line.add("-c").add(BEGIN).add(container.begun);
        line.0.extend(container.argv.iter().cloned());
        Ok(line.0)
    }

    fn network(&self, line: &mut ArgvBuilder, network: NetworkMode) {
        let NetworkMode::Own { port, at } = network else {
            line.add("--network=host");
            return;
        };
        // Said, because a host's settings may have another default, with which nothing is published.
        line.add(match self.kind {
            EngineKind::Podman => "--network=private",
            EngineKind::Docker => "--network=bridge",
        });
        // Ports below 1024 are nobody else's there.
        line.add(format!("{PUBLISH}{at}:{port}")).add("--cap-add=NET_BIND_SERVICE");
    }

    /// Who the container's processes are: whoever is the agent's user outside, so that what they leave is the agent's, unless
    /// another is named.
    fn user(&self, other: Option<&UnixUser>) -> String {
        let own = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let (uid, gid) = match other {
            _ if self.rootless => (0, 0),
            Some(user) => (user.uid, user.gid),
            None => own,
        };
        format!("{uid}:{gid}")
    }
}

/// The user and the group of the container's processes that this command starts, as the container has them.
pub fn user(argv: &[OsString]) -> Option<(u32, u32)> {
    let (uid, gid) = option(argv, USER)?.split_once(':')?;
    Some((uid.parse().ok()?, gid.parse().ok()?))
}

/// By which port the container is reached that this command runs; `None`: by all that it listens on, or it runs none.
pub fn published(argv: &[OsString]) -> Option<PublishedPort> {
    let mut parts = option(argv, PUBLISH)?.rsplit(':');
    let mut port = || parts.next()?.parse().ok();
    Some(PublishedPort { inside: port()?, outside: port()? })
}

/// What a command of [`ContainerEngine::command`] says behind an option of its own, not of the stage.
fn option<'a>(argv: &'a [OsString], name: &str) -> Option<&'a str> {
    ContainerEngine::of_command(argv)?;
    let options = argv.iter().filter_map(|word| word.to_str());
    let mut options = options.take_while(|word| !word.starts_with(ENTRYPOINT));
    options.find_map(|word| word.strip_prefix(name))
}

/// A command line in the making.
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

/// Where file systems are mounted below a path, by `/proc/self/mountinfo`.
fn mounted_below(path: &Path, mounts: &str) -> Vec<PathBuf> {
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(unescaped);
    points.filter(|point| point != path && point.starts_with(path)).collect()
}

/// Blanks and their like are written as `\040` there.
fn unescaped(text: &str) -> PathBuf {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let code = after.get(..3).and_then(|code| std::str::from_utf8(code).ok());
        match code.filter(|_| first == b'\\').and_then(|code| u8::from_str_radix(code, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(first);
                rest = after;
            }
        }
    }
    OsString::from_vec(bytes).into()
}

/// Writes a hook that brings the container into these cgroups before anything of the image runs, so that they hold it,
/// count it and know why it ended. Answers the folder to name; `None`: there are no cgroups.
fn write_hook((cgroups, folder): (&[(String, PathBuf)], &Path)) -> io::Result<Option<PathBuf>> {
    if cgroups.is_empty() {
        return Ok(None);
    }
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let entrances = cgroups.iter().map(|(_, path)| quoted(&path.join("cgroup.procs")));
    let entrances = entrances.collect::<Vec<_>>().join(" ");
    // The runtime tells the container's state as JSON. What can't be entered is told by what the cgroups count.
    let script = format!(
        r#"s=$(cat); p=${{s#*\"pid\":}}; p=${{p# }}; p=${{p%%[!0-9]*}}; for f in {entrances}; do echo "$p" >"$f"; done 2>/dev/null; exit 0"#
    );
    let script = script.replace('\\', r"\\").replace('"', "\\\"");
    let hook = format!(
        r#"{{"version":"1.0.0","hook":{{"path":"/bin/sh","args":["sh","-c","{script}"]}},"when":{{"always":true}},"stages":["createRuntime"]}}"#
    );
    match fs_err::create_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    fs_err::write(folder.join(HOOK), hook)?;
    Ok(Some(folder.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    fn engine(kind: EngineKind) -> ContainerEngine {
        ContainerEngine::of_test(kind)
    }

    fn words(
        kind: EngineKind,
        change: impl FnOnce(&mut ContainerSpec<'_>),
    ) -> Result<Vec<String>, String> {
        let image = ImageRef::parse("busybox").expect("an image");
        let mut container = ContainerSpec {
            uid: "a-1-b",
            agent: "me",
            image: &image,
            argv: vec!["/bin/sh".into(), "-c".into(), "echo $A".into()],
            cwd: Path::new("/s/work"),
            begun: Path::new("/s/run/begun"),
            binds: vec![BindMount { path: "/s".into(), read_only: false }],
            tmp: Path::new("/s/tmp"),
            network: NetworkMode::Host,
            gpus: vec!["GPU-1".into()],
            user: None,
            cpu_milli: 2_500,
            memory_bytes: Some(1 << 20),
            pids: 99,
            shm_bytes: 1 << 30,
            cgroups: (&[], Path::new("/nowhere")),
        };
        change(&mut container);
        let line = engine(kind).command(&container).map_err(|error| error.to_string())?;
        Ok(line.iter().map(|word| word.to_string_lossy().into_owned()).collect())
    }

    #[test]
    fn a30_a_container_gets_nothing_of_the_host_but_what_is_named() {
        for kind in [EngineKind::Podman, EngineKind::Docker] {
            let all = words(kind, |_| {}).expect("a command");
            let at = all.iter().position(|word| word.contains("busybox")).expect("the image");
            let options = &all[..at];
            let of = |option: &str| {
                options.iter().filter(|word| word.starts_with(option)).cloned().collect::<Vec<_>>()
            };
            assert_eq!(
                of("--mount"),
                [
                    "--mount=type=bind,src=/s/tmp,dst=/tmp",
                    "--mount=type=bind,src=/s/tmp,dst=/var/tmp",
                    "--mount=type=bind,src=/s,dst=/s"
                ]
            );
            assert_eq!(of("--device"), ["--device=nvidia.com/gpu=GPU-1"]);
            assert_eq!(of("--cap-drop"), ["--cap-drop=all"]);
            let mut more = of("--cap-add").into_iter().filter(|one| !one.ends_with("=SYS_CHROOT"));
            assert!(!more.any(|one| one.contains("SYS") || one.contains("NET")));
            assert!(of("--security-opt").contains(&"--security-opt=no-new-privileges".to_owned()));
            for never in ["--privileged", "--volume", "-v", "--pid=", "--ipc=", "--userns="] {
                assert_eq!(of(never), [""; 0], "{never}");
            }
            assert_eq!(all[at + 1..][3..], ["/bin/sh", "-c", "echo $A"]);
        }
    }

    #[test]
    fn a_server_with_a_port_of_its_own_is_reached_by_one_of_the_host() {
        let at = "127.0.0.1:40123".parse().expect("an address");
        for (kind, name) in [(EngineKind::Podman, "private"), (EngineKind::Docker, "bridge")] {
            let own = words(kind, |container| {
                container.network = NetworkMode::Own { port: 80, at };
                container.argv = vec!["serve".into(), "--publish=1:2".into()];
            });
            let own = own.expect("a command");
            assert!(own.contains(&format!("--network={name}")), "{own:?}");
            assert!(own.contains(&"--publish=127.0.0.1:40123:80".to_owned()), "{own:?}");
            let found = |mut words: Vec<String>, program: &str| {
                words[0] = format!("/usr/bin/{program}");
                published(&words.into_iter().map(OsString::from).collect::<Vec<_>>())
            };
            assert_eq!(
                found(own.clone(), "podman"),
                Some(PublishedPort { inside: 80, outside: 40123 })
            );
            assert_eq!(found(own, "sh"), None, "no engine of ours");
            let shared = words(kind, |container| container.argv.push("--publish=1:2".into()));
            let shared = shared.expect("a command");
            assert!(shared.contains(&"--network=host".to_owned()), "{shared:?}");
            assert_eq!(found(shared, "podman"), None, "the last words are the stage's");
        }
    }

    #[test]
    fn a_container_is_who_its_stage_is_and_shares_the_processors_as_others_do() {
        static STAGES: LazyLock<UnixUser> =
            LazyLock::new(|| UnixUser { uid: 998, gid: 996, groups: vec![996, 44] });
        let of = |user: Option<&'static UnixUser>| {
            let said = words(EngineKind::Podman, |container| container.user = user);
            let mut said = said.expect("a command");
            said[0] = "/usr/bin/podman".into();
            said
        };
        let named = of(Some(&STAGES));
        for word in ["--user=998:996", "--group-add=996", "--group-add=44", "--cpu-shares=2560"] {
            assert!(named.contains(&word.to_owned()), "{word} is missing: {named:?}");
        }
        let argv = |said: Vec<String>| said.into_iter().map(OsString::from).collect::<Vec<_>>();
        assert_eq!(user(&argv(named)), Some((998, 996)));
        let own = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        assert_eq!(user(&argv(of(None))), Some(own));
    }

    #[test]
    fn what_is_mounted_in_a_folder_is_found_with_blanks_in_its_name() {
        let mounts = "22 1 0:1 / / rw - ext4 a rw\n23 22 0:2 / /data rw - nfs b rw\n\
                      24 23 0:3 / /data/a\\040b rw - nfs c rw\n25 22 0:4 / /data2 rw - nfs d rw\n";
        assert_eq!(mounted_below(Path::new("/data"), mounts), [PathBuf::from("/data/a b")]);
    }

    #[test]
    fn a30_a_path_can_not_become_an_option() {
        let said = words(EngineKind::Podman, |container| {
            let path = "/data,dst=/etc".into();
            container.binds.push(BindMount { path, read_only: true });
        });
        assert!(said.expect_err("refused").contains("comma"));
    }
}
