//! Runs `runyard dev` as a user does: one process in a directory, with CLI commands run alongside
//! it.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::CliOutput;

/// The last message that `dev` prints when it is ready.
const READY: &str = "Press Ctrl-C to stop the cluster";

/// A `runyard dev` process that is ready. It is stopped gracefully on drop.
#[derive(Debug)]
pub struct DevProcess {
    child: Child,
    home: UserHome,
    said: String,
}

/// A directory from which the binary is run, with its own user configuration and cache.
#[derive(Debug, Clone)]
pub struct UserHome {
    binary: PathBuf,
    folder: PathBuf,
    cache: PathBuf,
}

impl UserHome {
    /// Creates a home that runs `binary` in `folder`, with configuration in `folder` and caches
    /// under `cache`.
    pub fn new(
        binary: impl Into<PathBuf>,
        folder: impl Into<PathBuf>,
        cache: impl Into<PathBuf>,
    ) -> Self {
        Self { binary: binary.into(), folder: folder.into(), cache: cache.into() }
    }

    /// Returns the working directory.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns a command for the binary, isolated from the settings of the user running the tests.
    pub fn command(&self) -> Command {
        let mut command = crate::cli::isolated_command(&self.binary);
        command
            .current_dir(&self.folder)
            .env("XDG_CONFIG_HOME", self.folder.join(".config"))
            .env("XDG_CACHE_HOME", &self.cache)
            .env("XDG_DATA_HOME", self.cache.join("data"))
            .env_remove("VIRTUAL_ENV")
            .env_remove("CONDA_PREFIX")
            .env(crate::CONTAINER_ENGINE, "none")
            .stdin(Stdio::null());
        command
    }

    /// Runs a CLI command to completion.
    ///
    /// # Panics
    /// Panics if the binary does not start.
    pub fn cli(&self, args: &[&str]) -> CliOutput {
        let output = self.command().args(args).output().expect("the binary starts");
        CliOutput::new(format!("runyard {}", args.join(" ")), output)
    }

    /// Starts `dev` on free ports with extra `flags`, and waits until it is ready.
    ///
    /// # Panics
    /// Panics if it exits instead, with its output in the message.
    #[track_caller]
    pub fn dev(&self, flags: &[&str]) -> DevProcess {
        let mut child = self
            .command()
            .args(["dev", "--port", "0", "--gateway-port", "0"])
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let mut lines = BufReader::new(child.stderr.take().expect("piped"));
        let mut said = String::new();
        while !said.contains(READY) {
            let read = lines.read_line(&mut said).expect("text");
            assert!(read > 0, "dev ended: {said}");
        }
        // Drain later output so that the pipes do not fill up. Its stdout data was written before
        // it became ready.
        let mut data = child.stdout.take().expect("piped");
        std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        let mut first = [0; 8 << 10];
        let read = data.read(&mut first).unwrap_or_default();
        said.push_str(&String::from_utf8_lossy(&first[..read]));
        std::thread::spawn(move || std::io::copy(&mut data, &mut std::io::sink()));
        DevProcess { child, home: self.clone(), said }
    }
}

impl DevProcess {
    /// Returns all of its output up to the point where it was ready.
    pub fn said(&self) -> &str {
        &self.said
    }

    /// Returns the value printed after `label`, such as `gateway`.
    ///
    /// # Panics
    /// Panics if the label was not printed.
    #[track_caller]
    pub fn told(&self, label: &str) -> &str {
        let lines = self.said.lines();
        let mut found = lines.filter_map(|line| line.strip_prefix(label));
        found.next().unwrap_or_else(|| panic!("no `{label}` in {}", self.said)).trim()
    }

    /// Returns the PID that `dev` recorded for one of its processes.
    ///
    /// # Panics
    /// Panics if there is none.
    #[track_caller]
    pub fn pid_of(&self, name: &str) -> i32 {
        let path = self.home.folder.join(format!(".runyard/dev/pids/{name}.json"));
        let text = std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let value: serde_json::Value = serde_json::from_str(&text).expect("json");
        value["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).expect("a number")
    }

    /// Kills `dev` with SIGKILL, leaving its processes running.
    ///
    /// # Panics
    /// Panics if it cannot be killed or waited for.
    pub fn kill(mut self) {
        self.child.kill().expect("it lives");
        self.child.wait().expect("it ends");
    }

    /// Stops `dev` as Ctrl-C does.
    ///
    /// # Panics
    /// Panics if waiting for it fails.
    pub fn stop(mut self) -> ExitStatus {
        self.interrupt();
        self.child.wait().expect("it ends")
    }

    fn interrupt(&self) {
        let _ = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGINT);
    }
}

impl Drop for DevProcess {
    /// Stops `dev`, so that a failed test leaves nothing behind.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.interrupt();
            let _ = self.child.wait();
        }
    }
}
