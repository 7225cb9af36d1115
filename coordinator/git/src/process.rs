//! Runs one git process in a cleared environment, with limits on its output and disk use.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use crate::diagnosis::{diagnose, redact};
use crate::disk::{bytes_below, disk_io};
use crate::error::{GitError, GitErrorKind};

const STDOUT_BYTES_MAX: u64 = 64 << 20;
const STDERR_BYTES_MAX: u64 = 64 << 10;
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The only variables that git inherits from the coordinator.
const INHERITED_VARIABLES: [&str; 12] = [
    "PATH",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
];

const ENVIRONMENT: [(&str, &str); 11] = [
    // Without HOME, curl would find the user's .netrc through the password database.
    ("HOME", "/dev/null"),
    ("LC_ALL", "C"),
    // Stops git from searching for a repository. Commands on a mirror replace it.
    ("GIT_DIR", "/dev/null"),
    // Allows no protocol. Commands that contact a server replace it.
    ("GIT_ALLOW_PROTOCOL", "none"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_CONFIG_GLOBAL", "/dev/null"),
    ("GIT_ATTR_NOSYSTEM", "1"),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_LITERAL_PATHSPECS", "1"),
    ("GIT_NO_REPLACE_OBJECTS", "1"),
    ("GIT_NO_LAZY_FETCH", "1"),
];

/// A git command. It has no `Debug`, because its environment may hold a token.
pub(crate) struct GitCommand {
    /// Completes "failed to …".
    operation: String,
    command: Command,
    config_count: usize,
    stdin: Vec<u8>,
    stdout_bytes_max: u64,
    growth_limit: Option<(PathBuf, u64)>,
    /// Set for a command that contacts a server: the text to redact from its errors.
    pub(crate) secrets_to_redact: Option<Vec<String>>,
    /// Keeps the SSH key on disk until the command ends.
    pub(crate) ssh_key_file: Option<NamedTempFile>,
}

/// Kills git and its helpers when dropped, unless git has been awaited.
struct ProcessGroup(Child);

impl GitCommand {
    pub(crate) fn new(operation: impl Into<String>) -> Self {
        let mut command = Command::new("git");
        command.env_clear().envs(ENVIRONMENT).current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        // Git ignores OpenSSL's variables if it was built with GnuTLS.
        let aliases = [("SSL_CERT_FILE", "GIT_SSL_CAINFO"), ("SSL_CERT_DIR", "GIT_SSL_CAPATH")];
        for (source_name, git_name) in
            aliases.into_iter().chain(INHERITED_VARIABLES.map(|name| (name, name)))
        {
            command.envs(std::env::var_os(source_name).map(|value| (git_name, value)));
        }

        Self {
            operation: operation.into(),
            command,
            config_count: 0,
            stdin: Vec::new(),
            stdout_bytes_max: STDOUT_BYTES_MAX,
            growth_limit: None,
            secrets_to_redact: None,
            ssh_key_file: None,
        }
        .config("core.hooksPath", "/dev/null")
    }

    pub(crate) fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    pub(crate) fn env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.command.env(name, value.into());
        self
    }

    /// Sets configuration through the environment, which other users cannot read.
    pub(crate) fn config(mut self, key: &str, value: &str) -> Self {
        let index = self.config_count;
        self.config_count += 1;
        self.env(&format!("GIT_CONFIG_KEY_{index}"), key)
            .env(&format!("GIT_CONFIG_VALUE_{index}"), value)
            .env("GIT_CONFIG_COUNT", (index + 1).to_string())
    }

    pub(crate) fn stdin(self, bytes: impl Into<Vec<u8>>) -> Self {
        Self { stdin: bytes.into(), ..self }
    }

    pub(crate) fn limit_stdout(self, stdout_bytes_max: u64) -> Self {
        Self { stdout_bytes_max, ..self }
    }

    /// Stops the command when it has added more than `bytes_max` to `dir`.
    pub(crate) fn limit_dir_growth(self, dir: &Path, bytes_max: u64) -> Self {
        Self { growth_limit: Some((dir.to_owned(), bytes_max)), ..self }
    }

    /// Runs the command and returns its output.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future kills git's process group.
    pub(crate) fn run(self) -> impl Future<Output = Result<Vec<u8>, GitError>> + Send {
        // Boxed, so that the futures of callers stay small.
        Box::pin(self.run_with_growth_limit())
    }

    async fn run_with_growth_limit(mut self) -> Result<Vec<u8>, GitError> {
        let Some((dir, bytes_max)) = self.growth_limit.take() else { return self.output().await };

        let dir_bytes = || {
            let dir = dir.clone();
            disk_io(move || Ok(bytes_below(&dir)))
        };
        let total_max = dir_bytes().await?.saturating_add(bytes_max);
        let cause = format!("it is larger than the limit of {bytes_max} bytes");
        let too_large = GitError::new(GitErrorKind::TooLarge, &self.operation, cause);

        let limit_exceeded = async {
            loop {
                tokio::time::sleep(GROWTH_CHECK_INTERVAL).await;
                if dir_bytes().await.is_ok_and(|total| total > total_max) {
                    break;
                }
            }
        };

        // Cancelling the first arm kills git, and the second only reads.
        let output = tokio::select! {
            output = self.output() => output?,
            () = limit_exceeded => return Err(too_large),
        };
        if dir_bytes().await? > total_max { Err(too_large) } else { Ok(output) }
    }

    async fn output(&mut self) -> Result<Vec<u8>, GitError> {
        let operation = &self.operation;
        let io_error = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => {
                GitError::new(GitErrorKind::GitMissing, operation, "git is not installed")
            }
            _ => GitError::new(GitErrorKind::Disk, operation, format!("cannot run git: {error}")),
        };

        let mut processes = ProcessGroup(self.command.spawn().map_err(io_error)?);
        let pipes =
            (processes.0.stdin.take(), processes.0.stdout.take(), processes.0.stderr.take());
        let (Some(mut stdin), Some(stdout), Some(stderr)) = pipes else {
            return Err(io_error(io::ErrorKind::BrokenPipe.into()));
        };

        let input = &self.stdin;
        let bytes_max = self.stdout_bytes_max;
        let write_input = async move {
            // If git exits without reading, its status says why.
            let _ = stdin.write_all(input).await;
            Ok(())
        };
        let read_output = async {
            let mut bytes = Vec::new();
            let mut limited_stdout = stdout.take(bytes_max.saturating_add(1));
            limited_stdout.read_to_end(&mut bytes).await.map_err(io_error)?;
            if limited_stdout.limit() == 0 {
                let cause = format!("git's output is larger than the limit of {bytes_max} bytes");
                return Err(GitError::new(GitErrorKind::TooLarge, operation, cause));
            }
            Ok(bytes)
        };
        let read_errors = async { read_stderr(stderr).await.map_err(io_error) };
        let ((), stdout, stderr) = tokio::try_join!(write_input, read_output, read_errors)?;

        let status = processes.0.wait().await.map_err(io_error)?;
        match status.code() {
            Some(0) => Ok(stdout),
            Some(1) if stderr.is_empty() => {
                Err(GitError::new(GitErrorKind::NoResult, operation, "git gave no result"))
            }
            _ => {
                let stderr = if stderr.is_empty() { status.to_string() } else { stderr };
                let stderr = redact(&stderr, self.secrets_to_redact.as_deref().unwrap_or_default());
                let is_remote = self.secrets_to_redact.is_some();
                Err(diagnose(operation, &stderr, is_remote))
            }
        }
    }
}

/// Reads the first [`STDERR_BYTES_MAX`] bytes and discards the rest.
async fn read_stderr(mut pipe: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut bytes = Vec::new();
    (&mut pipe).take(STDERR_BYTES_MAX).read_to_end(&mut bytes).await?;
    if tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await? > 0 {
        // The cut may split a token, which redaction would then miss.
        bytes.truncate(bytes.iter().rposition(|&byte| byte == b'\n').unwrap_or(0));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The child has an ID only until it is reaped, so the ID cannot have been reused.
        if let Some(id) = self.0.id().and_then(|id| i32::try_from(id).ok()) {
            let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
        }
    }
}
