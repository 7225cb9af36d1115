//! A Podman instance with images and containers private to one test.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use runyard_harness::{Cluster, ClusterBuilder, skip};
use tempfile::TempDir;

use super::BINARY;

/// An image that contains only BusyBox.
pub(crate) const IMAGE: &str = "localhost/busy:latest";

/// A Podman instance that shares nothing with the host's.
pub(crate) struct Podman {
    dir: TempDir,
}

impl Podman {
    /// Sets up the instance. Reports a skip and returns `None` if a required tool is missing or the
    /// test is not root.
    pub(crate) fn here() -> Option<Self> {
        let lacks = if !nix::unistd::geteuid().is_root() {
            "it needs root"
        } else if !has("podman") || !has("runc") {
            "no podman with runc"
        } else if !has("busybox") {
            "no busybox for an image"
        } else {
            let dir = tempfile::Builder::new().prefix("runyard-podman-").tempdir_in("/var/tmp");
            let podman = Self { dir: dir.expect("a folder") };
            podman.configure();
            podman.import(IMAGE, "first");
            return Some(podman);
        };
        skip(lacks);
        None
    }

    fn configure(&self) {
        let dir = self.dir.path().display();
        let conf = format!(
            "[containers]\ndefault_ulimits = []\n[engine]\nruntime = \"runc\"\ncgroup_manager = \"cgroupfs\"\n\
             events_logger = \"none\"\ntmp_dir = \"{dir}/tmp\"\n"
        );
        let storage = format!(
            "[storage]\ndriver = \"overlay\"\ngraphroot = \"{dir}/graph\"\nrunroot = \"{dir}/run\"\n"
        );
        fs_err::write(self.conf(), conf).expect("written");
        fs_err::write(self.storage(), storage).expect("written");
        fs_err::write(self.registries(), "").expect("written");
    }

    fn conf(&self) -> PathBuf {
        self.dir.path().join("containers.conf")
    }

    /// Returns the path of this instance's `registries.conf`.
    pub(crate) fn registries(&self) -> PathBuf {
        self.dir.path().join("registries.conf")
    }

    /// Returns the directory that holds all of this instance's files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn storage(&self) -> PathBuf {
        self.dir.path().join("storage.conf")
    }

    /// Creates `image`, with a file `/which` that contains `which`.
    pub(crate) fn import(&self, image: &str, which: &str) {
        self.import_with(image, which, &[]);
    }

    /// Like `import`, but also applies the Dockerfile instructions in `changes`.
    pub(crate) fn import_with(&self, image: &str, which: &str, changes: &[&str]) {
        let root = self.dir.path().join("root");
        let _ = fs_err::remove_dir_all(&root);
        for folder in ["bin", "tmp", "root", "etc"] {
            fs_err::create_dir_all(root.join(folder)).expect("made");
        }
        fs_err::write(root.join("which"), which).expect("written");
        fs_err::copy(found("busybox").expect("it is there"), root.join("bin/busybox"))
            .expect("copied");
        // BusyBox may be dynamically linked.
        let libraries =
            Command::new("ldd").arg(root.join("bin/busybox")).output().expect("it runs").stdout;
        let libraries = String::from_utf8_lossy(&libraries).into_owned();
        for library in libraries.split_whitespace().filter(|word| word.starts_with("/lib")) {
            let place = root.join(library.trim_start_matches('/'));
            fs_err::create_dir_all(place.parent().expect("a folder")).expect("made");
            fs_err::copy(library, place).expect("copied");
        }
        let applets = Command::new("busybox").arg("--list").output().expect("it runs").stdout;
        for applet in String::from_utf8_lossy(&applets).lines().filter(|name| *name != "busybox") {
            std::os::unix::fs::symlink("busybox", root.join("bin").join(applet)).expect("linked");
        }
        let tar = self.dir.path().join("root.tar");
        let packed =
            Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(&tar).arg(".").status();
        assert!(packed.expect("tar runs").success());
        let changes = changes.iter().flat_map(|change| ["--change", change]);
        let args = ["import"].into_iter().chain(changes);
        self.run(&args.chain([tar.to_str().expect("text"), image]).collect::<Vec<_>>());
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = self.told(Command::new("podman"));
        command.stdin(Stdio::null());
        command
    }

    /// Points `command` at this instance's configuration.
    pub(crate) fn told(&self, mut command: Command) -> Command {
        command.env("CONTAINERS_CONF", self.conf());
        command.env("CONTAINERS_STORAGE_CONF", self.storage());
        command.env("CONTAINERS_REGISTRIES_CONF", self.registries()).stdin(Stdio::null());
        command
    }

    /// Runs a `podman` command that must succeed, and returns its stdout.
    #[track_caller]
    pub(crate) fn run(&self, args: &[&str]) -> String {
        let Output { status, stdout, stderr } =
            self.command().args(args).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "podman {args:?}: {stderr}");
        String::from_utf8_lossy(&stdout).into_owned()
    }

    /// Returns the names of all containers.
    pub(crate) fn containers(&self) -> Vec<String> {
        let said = self.run(&["ps", "--all", "--format", "{{.Names}}"]);
        said.lines().map(str::to_owned).collect()
    }

    /// Starts a cluster whose agents use this instance.
    pub(crate) fn cluster(&self, agents: u32) -> Cluster {
        self.builder(agents).start()
    }

    /// Returns a builder for a cluster whose agents use this instance.
    pub(crate) fn builder(&self, agents: u32) -> ClusterBuilder {
        self.builder_for(Path::new(BINARY), agents)
    }

    /// Like [`Self::builder`], for another binary or a wrapper script.
    pub(crate) fn builder_for(&self, binary: &Path, agents: u32) -> ClusterBuilder {
        let text = |path: PathBuf| path.to_str().expect("text").to_owned();
        Cluster::builder(binary)
            .agents(agents)
            .env(runyard_harness::CONTAINER_ENGINE, "")
            .env("CONTAINERS_CONF", text(self.conf()))
            .env("CONTAINERS_STORAGE_CONF", text(self.storage()))
            .env("CONTAINERS_REGISTRIES_CONF", text(self.registries()))
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        // The storage contains mounts, which would prevent removing the directory.
        let _ = self.command().args(["rm", "--all", "--force", "--time", "0"]).output();
        let _ = self.command().args(["system", "reset", "--force"]).output();
        for mounted in ["graph/overlay", "graph", "docker/exec/netns/default"] {
            let _ = Command::new("umount").arg("-l").arg(self.dir.path().join(mounted)).output();
        }
    }
}

fn has(program: &str) -> bool {
    found(program).is_some()
}

/// Finds a binary on `PATH`.
pub(crate) fn found(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|path: &PathBuf| Path::exists(path))
}
