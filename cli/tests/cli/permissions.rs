//! A41: errors about inaccessible directories and keys name the path, its owner and the fix.
//!
//! The binary runs as a non-root user: as `nobody` if the tests run as root.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const NOBODY: u32 = 65_534;

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// A world-readable directory in which the binary runs as an unprivileged user.
struct Place {
    folder: tempfile::TempDir,
}

impl Place {
    /// Returns `None`, and reports the test as skipped, if the binary cannot run as an unprivileged
    /// user.
    fn new() -> Option<Self> {
        let folder = tempfile::tempdir().expect("a folder");
        set_mode(folder.path(), 0o755);
        let place = Self { folder };
        let version = place.run(&["version"]);
        if version.status.success() {
            return Some(place);
        }
        let why = String::from_utf8_lossy(&version.stderr);
        runyard_testkit::skip(format!("the binary cannot be run as another user: {why}"));
        None
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new("timeout");
        command.arg(
            runyard_testkit::scaled_timeout(std::time::Duration::from_secs(60))
                .as_secs()
                .to_string(),
        );
        if is_root() {
            let id = NOBODY.to_string();
            command.args(["setpriv", "--reuid", &id, "--regid", &id, "--clear-groups", "--"]);
        }
        command.arg(BINARY).args(arguments).current_dir(self.folder.path());
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", self.folder.path()).stdin(Stdio::null());
        command.output().expect("`timeout` is there")
    }

    /// Asserts that the command fails with a message containing all of `parts` and a fix.
    #[track_caller]
    fn refused(&self, arguments: &[&str], parts: &[&str]) {
        let output = self.run(arguments);
        let said = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(!output.status.success(), "it did not refuse {arguments:?}: {said}");
        assert_ne!(output.status.code(), Some(124), "it hung: {said}");
        for part in parts.iter().chain(&[if is_root() { "chown -R 65534" } else { "chmod" }]) {
            assert!(said.contains(part), "`{part}` is missing in: {said}");
        }
    }

    /// Initializes a cluster as the unprivileged user and returns its directory.
    fn group(&self) -> String {
        let open = self.path("open");
        std::fs::create_dir(&open).expect("made");
        give(&open);
        let dir = open.join("server").display().to_string();
        let made = self.run(&["server", "init", "--dir", &dir]);
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        dir
    }
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("ours");
}

/// Makes the unprivileged user the owner of `path`.
fn give(path: &Path) {
    if is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).expect("root may");
    }
}

/// Makes `path` inaccessible to the unprivileged user: root-only, or mode 000.
fn take(path: &Path) {
    if is_root() {
        chown(path, Some(0), Some(0)).expect("root may");
    }
    set_mode(path, if is_root() { 0o700 } else { 0o000 });
}

fn give_back(path: &Path, mode: u32) {
    set_mode(path, mode);
    give(path);
}

#[test]
fn a41_uncreatable_directory_error_names_owner() {
    let Some(place) = Place::new() else { return };
    let shut = place.path("shut");
    std::fs::create_dir(&shut).expect("made");
    set_mode(&shut, 0o555);
    let below = shut.join("new").display().to_string();
    let owner = format!("`{}` is owned by uid", shut.display());
    for arguments in
        [&["server", "init", "--dir", &below][..], &["agent", "--dir", &below, "--node", "n"]]
    {
        place.refused(arguments, &[&below, &owner, "--dir"]);
    }
    set_mode(&shut, 0o755);
}

#[test]
fn a41_cluster_directory_of_another_user_is_not_treated_as_missing() {
    let Some(place) = Place::new() else { return };
    let dir = place.group();
    let path = Path::new(&dir);
    take(path);
    let owner = format!("`{dir}` is owned by uid");
    place.refused(&["server", "--dir", &dir, "--listen", "127.0.0.1:0"], &[&owner]);
    give_back(path, 0o700);
}

#[test]
fn a41_inaccessible_cluster_keys_and_directories_are_named() {
    let Some(place) = Place::new() else { return };
    let dir = place.group();
    for (name, mode) in [("ca.key", 0o600), ("group.json", 0o600), ("raft", 0o700)] {
        let path = Path::new(&dir).join(name);
        take(&path);
        let owner = format!("`{}` is owned by uid", path.display());
        place.refused(&["server", "--dir", &dir, "--listen", "127.0.0.1:0"], &[&owner]);
        give_back(&path, mode);
    }
    // A world-readable key is rejected, because it may already have leaked.
    let key = Path::new(&dir).join("ca.key");
    set_mode(&key, 0o644);
    let output = place.run(&["server", "--dir", &dir, "--listen", "127.0.0.1:0"]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{said}");
    for part in ["ca.key", "0644", "chmod 600"] {
        assert!(said.contains(part), "`{part}` is missing in {said}");
    }
}

#[test]
fn a41_an_agents_identity_that_cannot_be_read_is_named() {
    let Some(place) = Place::new() else { return };
    let dir = place.path("agent");
    std::fs::create_dir(&dir).expect("made");
    give(&dir);
    let identity = dir.join("identity.pem");
    std::fs::write(&identity, "not looked at").expect("written");
    take(&identity);
    let owner = format!("`{}` is owned by uid", identity.display());
    let text = dir.display().to_string();
    place.refused(&["agent", "--dir", &text, "--node", "n"], &[&owner]);
}
