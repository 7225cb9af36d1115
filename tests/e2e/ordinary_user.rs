//! Tests the workstation of a user without root, who may not create namespaces, as on a stock Ubuntu
//! 24.04, and whose home has a long path.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid};
use runyard_harness::{
    CONTAINER_ENGINE, CliOutput, ProcessSweeper, exclusive_host, skip, wait_for, write_files,
};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);
const NOBODY: u32 = 65_534;
const HOME: &str =
    "home/department-of-computer-science.example.org/machine-learning/a-long-user-name";

/// Runs its arguments as `nobody`, with a umask of its own. In this mount namespace only, a directory
/// that is closed to that user is replaced by one with nothing but the files that the test needs.
/// `$NEEDED` has a line for each, with the closed directory and the program's.
const AS_NOBODY: &str = r#"
mount -t tmpfs -o mode=755 none "$0"
umask 022
printf %s "$NEEDED" | while IFS=: read -r closed dir; do
  mkdir -p "$0$dir" && mount --rbind "$dir" "$0$dir" || exit
done
printf %s "$NEEDED" | cut -d: -f1 | sort -u | while read -r closed; do
  mount --rbind "$0$closed" "$closed" || exit
done
umask 002
exec setpriv --reuid=65534 --regid=65534 --clear-groups "$@"
"#;
/// Runs its arguments without capabilities, in the last user namespace that may be created.
const WITHOUT_NAMESPACES: &str = r#"
echo 1 >/proc/sys/user/max_user_namespaces
exec unshare --map-user=65534 --map-group=65534 "$@"
"#;

/// Makes the sockets of a DataLoader's workers and of vLLM, and prints what a stage has from its user.
const SHOW: &str = r#"
import multiprocessing.connection, os, socket, tempfile, uuid
multiprocessing.connection.Listener().close()
socket.socket(socket.AF_UNIX).bind(f"{tempfile.gettempdir()}/{uuid.uuid4()}")
print(os.getuid(), oct(os.umask(0)), os.environ["XDG_CACHE_HOME"], os.environ["CPATH"])
"#;

pub(crate) struct OrdinaryUser {
    _sweeper: ProcessSweeper,
    dir: tempfile::TempDir,
    python_bin: PathBuf,
    /// The value of `$NEEDED` for [`AS_NOBODY`].
    needed: String,
}

impl OrdinaryUser {
    /// Returns a user who can run `python`, or skips the test.
    pub(crate) fn new(python: &Path) -> Option<Self> {
        if !Uid::effective().is_root() {
            skip("only root can be somebody else");
            return None;
        }
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(dir.path().join(HOME).join("toy")).expect("created");
        fs_err::create_dir(dir.path().join("view")).expect("created");
        for path in dir.path().join(HOME).join("toy").ancestors() {
            if path.starts_with(dir.path()) {
                chown(path, Some(NOBODY), Some(NOBODY)).expect("root may");
            }
        }

        let ask = ["-c", "import sys; print(sys.prefix); print(sys.base_prefix)"];
        let prefixes = Command::new(python).args(ask).output().expect("Python starts").stdout;
        let prefixes = String::from_utf8(prefixes).expect("UTF-8");
        let is_closed =
            |dir: &&Path| dir.metadata().is_ok_and(|it| it.permissions().mode() & 0o001 == 0);
        let line = |dir: &Path| {
            let closed = dir.ancestors().filter(is_closed).last()?;
            Some(format!("{}:{}\n", closed.display(), dir.display()))
        };
        let test_data = crate::target_tmpdir();
        let needed = prefixes.lines().map(Path::new).chain(Path::new(BINARY).parent());
        let needed = needed.chain([test_data.as_path()]);
        let user = Self {
            _sweeper: ProcessSweeper::of(dir.path()),
            python_bin: python.parent().expect("a directory").to_owned(),
            needed: needed.filter_map(line).collect(),
            dir,
        };

        let denied = user.command("sh").args(["-c", "! unshare --user true"]).output();
        if !denied.as_ref().is_ok_and(|output| output.status.success()) {
            skip(format!("it needs mount and user namespaces to deny them: {denied:?}"));
            return None;
        }
        Some(user)
    }

    fn home(&self) -> PathBuf {
        self.dir.path().join(HOME)
    }

    pub(crate) fn code(&self) -> PathBuf {
        self.home().join("toy")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", AS_NOBODY]).arg(self.dir.path().join("view"));
        command.args(["unshare", "--map-root-user", "sh", "-ec", WITHOUT_NAMESPACES, "-", program]);
        command.env_clear().env("NEEDED", &self.needed).env("HOME", self.home());
        command.env("PATH", format!("{}:/usr/bin:/bin", self.python_bin.display()));
        command.env("XDG_CACHE_HOME", self.home().join("scratch")).env("CPATH", "/opt/include");
        command.env(CONTAINER_ENGINE, "none").env("NO_COLOR", "1");
        command.current_dir(self.code()).stdin(Stdio::null());
        command
    }

    pub(crate) fn cli(&self, args: &[&str]) -> CliOutput {
        let output = self.command(BINARY).args(args).output().expect("unshare starts");
        CliOutput::new(args.join(" "), output)
    }
}

#[test]
fn stage_without_namespaces_has_the_users_settings_and_a_short_tmpdir_until_it_ends() {
    let Some(user) = OrdinaryUser::new(runyard_testkit::python3()) else { return };
    user.cli(&["dev", "--workstation"]).exits(0);
    let shown = user.cli(&["run", "--", "python3", "-c", SHOW]).exits(0);
    let expected = format!("{NOBODY} 0o2 {}/scratch /opt/include", user.home().display());
    assert!(shown.stdout.contains(&expected), "{shown}");

    let missing = user.cli(&["run", "--", "python0"]);
    assert!(missing.stderr.contains("`--python DIR`"), "{missing}");
    assert!(!user.cli(&["run", "--", "false"]).stderr.contains("--python"));

    let run = user.cli(&["run", "-d", "--", "echo $TMPDIR; exec sleep 600"]).exits(0).stdout;
    let tmpdir = wait_for("the stage's output", TIMEOUT, || {
        let log = user.cli(&["logs", run.trim(), "--no-follow"]);
        let line = log.stdout.lines().find(|line| line.starts_with("/tmp/"));
        line.map(PathBuf::from).ok_or_else(|| log.to_string())
    });
    let mut other_user = Command::new("setpriv");
    other_user.args(["--reuid=65533", "--regid=65533", "--clear-groups", "ls"]);
    assert!(!other_user.arg(tmpdir.join(".")).output().expect("it starts").status.success());

    // The next agent adopts the worker, and removes the link with it.
    let pid_file = user.home().join(".local/share/runyard/workstation/pids/workstation.json");
    let agent: serde_json::Value =
        serde_json::from_slice(&fs_err::read(pid_file).expect("a PID file")).expect("JSON");
    let agent = serde_json::from_value(agent["pid"].clone()).expect("a PID");
    kill(Pid::from_raw(agent), Signal::SIGKILL).expect("the agent runs");
    wait_for("a command in the stage", TIMEOUT, || {
        let output = user.cli(&["exec", run.trim(), "--", "sh", "-c", "touch $TMPDIR/file"]);
        if output.code == Some(0) { Ok(()) } else { Err(output.to_string()) }
    });
    assert!(tmpdir.join("file").exists());
    user.cli(&["cancel", run.trim()]).exits(0);
    wait_for("the link's removal", TIMEOUT, || match tmpdir.is_symlink() {
        true => Err(tmpdir.display().to_string()),
        false => Ok(()),
    });
    user.cli(&["dev", "--workstation", "--stop", "--yes"]).exits(0);
}

#[test]
#[ignore = "long: compiles a model with PyTorch"]
fn three_commands_train_with_pytorch_and_deploy_without_namespaces() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON names no environment with torch and datasets");
    };
    let _host = exclusive_host();
    let Some(user) = OrdinaryUser::new(Path::new(&python)) else { return };
    let in_environment = |args: &[&str]| {
        let mut command = user.command(BINARY);
        command.args(args).env("VIRTUAL_ENV", python.trim_end_matches("/bin/python"));
        CliOutput::new(args.join(" "), command.output().expect("unshare starts")).exits(0)
    };
    let edit = |file: &str, change: &dyn Fn(&str) -> String| {
        let path = user.code().join(file);
        let text = fs_err::read_to_string(&path).expect("`init` wrote it");
        fs_err::write(path, change(&text)).expect("written");
    };
    let rows: String = (0..50).map(|x| format!("{x},{}\n", u8::from(x >= 25))).collect();
    write_files(
        &user.code(),
        &[
            ("train.py", include_str!("ordinary_user/train.py")),
            ("serve.py", include_str!("ordinary_user/serve.py")),
            ("test.csv", &format!("x,large\n{rows}")),
        ],
    );

    // On a terminal, the first command offers this.
    in_environment(&["dev", "--workstation"]);
    in_environment(&["run", "--", "python", "train.py"]);
    let init = ["init", "--from-run=toy-1", "--serve=python serve.py", "--test-data=test.csv"];
    let scoring = ["--label=large", "--metric=accuracy", "--bound=0.8", "--margin=2pt"];
    in_environment(&[init, scoring].concat());
    let answer = "return post_json('/predict', example)['large']  #";
    edit("runyard_eval.py", &|script| script.replace("raise SystemExit", answer));
    // Take the alternative that the file offers, which spares a download of all those packages.
    edit("runyard.yaml", &|file| {
        let lines = file.split_inclusive('\n').filter(|line| !line.starts_with("  python: "));
        lines.collect::<String>().replace("  # python: ", "  python: ")
    });
    in_environment(&["run"]);

    let deployments = in_environment(&["deploy", "ls", "-o", "json"]).json();
    assert_eq!(deployments["items"][0]["name"], "toy", "{deployments}");
    in_environment(&["dev", "--workstation", "--stop", "--yes"]);
}
