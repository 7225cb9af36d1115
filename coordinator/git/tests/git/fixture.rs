//! Builds repositories with git, and compares checkouts with real clones.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_blobs::files::{ScanLimits, scan_checkout};
use runyard_git::{Checkout, GitError, Limits, Mirror, Remote};

pub(crate) const MAIN: &str = "refs/heads/main";
pub(crate) const TOKEN: &str = "s3cret-t0ken";

/// A temporary directory with repositories in `repos` and one mirror in `mirror`.
pub(crate) struct TestDir(tempfile::TempDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates `repos/NAME.git`, which has a work tree.
    pub(crate) fn repo(&self, name: &str) -> TestRepo {
        self.repo_with_format(name, "sha1")
    }

    pub(crate) fn repo_with_format(&self, name: &str, format: &str) -> TestRepo {
        let repo = TestRepo(self.path(&format!("repos/{name}.git")));
        fs_err::create_dir_all(&repo.0).expect("creates");
        repo.git(&["init", "-b", "main", "--template=", "--object-format", format]);
        repo
    }

    pub(crate) fn mirror(&self, url: &str, token: Option<&str>) -> Mirror {
        let remote = Remote { url: url.into(), token: token.map(Into::into), ssh_key: None };
        self.mirror_with(remote, Limits::default())
    }

    pub(crate) fn limited_mirror(&self, url: &str, limits: Limits) -> Mirror {
        self.mirror_with(Remote { url: url.into(), token: None, ssh_key: None }, limits)
    }

    pub(crate) fn mirror_with(&self, remote: Remote, limits: Limits) -> Mirror {
        Mirror::new(self.path("mirror"), self.path("it's 100%/known_hosts"), remote, limits)
    }

    /// Asserts that `checkout` has the files of a clone of `repo`, and the same code snapshot.
    pub(crate) fn assert_equals_clone(&self, checkout: &Checkout, repo: &TestRepo, flags: &[&str]) {
        let laptop = tempfile::tempdir().expect("a directory");
        let (clone, target) = (laptop.path(), laptop.path().to_string_lossy());
        repo.git(&[flags, &["clone", "--recurse-submodules", &repo.url(), &target]].concat());
        assert_eq!(contents(checkout.path()), contents(clone));
        assert_eq!(snapshot(checkout.path()), snapshot(clone));
    }
}

pub(crate) struct TestRepo(pub(crate) PathBuf);

impl TestRepo {
    pub(crate) fn url(&self) -> String {
        self.0.to_string_lossy().into_owned()
    }

    pub(crate) fn git(&self, args: &[&str]) -> String {
        self.git_with_input(args, b"")
    }

    pub(crate) fn git_with_input(&self, args: &[&str], input: &[u8]) -> String {
        let mut stdin = tempfile::tempfile().expect("a file");
        stdin.write_all(input).and_then(|()| stdin.rewind()).expect("writes");
        let output = clean_command("git")
            .args(["-c", "user.name=Test", "-c", "user.email=test@example.invalid"])
            .args(["-c", "protocol.file.allow=always", "-c", "gc.auto=0"])
            .args(args)
            .current_dir(&self.0)
            .stdin(stdin)
            .output()
            .expect("git starts");
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.0.join(name);
        fs_err::create_dir_all(path.parent().expect("a parent")).expect("creates");
        fs_err::write(path, content).expect("writes");
    }

    /// Writes `files`, commits the whole work tree and returns the commit.
    pub(crate) fn commit(&self, files: &[(&str, &str)]) -> String {
        files.iter().for_each(|(name, text)| self.write(name, text));
        self.git(&["add", "--all", "--force"]);
        self.git(&["commit", "--allow-empty", "-m", "subject\n\nbody"]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Commits a submodule without cloning it.
    pub(crate) fn commit_submodule(&self, path: &str, url: &str, commit: &str) -> String {
        fs_err::create_dir_all(self.0.join(path)).expect("creates");
        for (key, value) in [("path", path), ("url", url)] {
            self.git(&["config", "-f", ".gitmodules", &format!("submodule.{path}.{key}"), value]);
        }
        self.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{commit},{path}")]);
        self.commit(&[])
    }

    /// Points `main` at a new commit of `tree`.
    pub(crate) fn commit_tree(&self, tree: &str) -> String {
        let commit = self.git(&["commit-tree", "-m", "tree", tree]);
        self.git(&["update-ref", MAIN, &commit]);
        commit
    }
}

/// Returns a command that reads none of the user's settings.
pub(crate) fn clean_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("GIT_CONFIG_NOSYSTEM", "1").env("HOME", "/dev/null");
    command
}

pub(crate) async fn fetch(mirror: &Mirror, commit: &str) -> Result<(), GitError> {
    mirror.fetch(&[(MAIN.into(), commit.into())]).await
}

pub(crate) async fn check_out(mirror: &Mirror, commit: &str) -> Result<Checkout, GitError> {
    fetch(mirror, commit).await?;
    mirror.checkout(commit, None).await
}

pub(crate) fn read(checkout: &Checkout, name: &str) -> String {
    fs_err::read_to_string(checkout.path().join(name)).expect("reads")
}

#[track_caller]
pub(crate) fn assert_permanent<T: Debug>(result: Result<T, GitError>, text: &str) {
    let error = result.expect_err("fails");
    assert!(error.is_permanent() && error.to_string().contains(text), "{error:?}");
}

#[track_caller]
pub(crate) fn assert_transient<T: Debug>(result: Result<T, GitError>, text: &str, remedy: &str) {
    let error = result.expect_err("fails");
    assert!(!error.is_permanent() && error.to_string().contains(text), "{error:?}");
    assert!(error.remedy().contains(remedy), "{error:?}: {}", error.remedy());
    assert!(!format!("{error:?}").contains(TOKEN), "{error:?}");
}

/// Describes everything below `root` except `.git`.
pub(crate) fn contents(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(dir) = pending.pop() {
        let paths = fs_err::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path());
        for path in paths.filter(|path| !path.ends_with(".git")) {
            let metadata = fs_err::symlink_metadata(&path).expect("exists");
            let description = if metadata.is_dir() {
                pending.push(path.clone());
                "directory".to_owned()
            } else if metadata.is_symlink() {
                format!("link to {:?}", fs_err::read_link(&path).expect("reads"))
            } else {
                let bytes = fs_err::read(&path).expect("reads");
                format!("{:o} {}", metadata.permissions().mode(), bytes.escape_ascii())
            };
            found.insert(path.strip_prefix(root).expect("is below").to_owned(), description);
        }
    }
    found
}

pub(crate) fn snapshot(dir: &Path) -> Vec<String> {
    let listing = scan_checkout(dir, ScanLimits::default()).expect("scans");
    listing.files.iter().map(|file| file.path.to_string()).collect()
}
