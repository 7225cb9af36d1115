//! Runs commands in running workers, connected to this process's standard streams.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::os::fd::AsFd;

use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use runyard_client::{Client, ExecControlSender, ExecStream};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1::{Exec, TerminalSize, errand::What, worker_input::Part};
use rustix::termios::tcgetwinsize;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncWrite, empty};
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};

/// SIGINT, the signal sent by Ctrl-C.
const SIGINT: u32 = 2;
/// Terminal size to use when no local terminal reports one.
const DEFAULT_TERMINAL_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

/// Arguments that select a running worker.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct WorkerTargetArgs {
    /// Run, stage, task, attempt or worker; must match one running worker
    #[arg(value_name = "NAME")]
    pub(crate) target: String,
    /// Rank of the worker within a gang
    #[arg(long, value_name = "RANK")]
    pub(crate) rank: Option<u32>,
}

/// How a remote command is connected to this process's standard streams.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StdioOptions {
    /// Whether stdin is forwarded to the command.
    pub(crate) forwards_stdin: bool,
    /// Whether the command gets a pseudo-terminal that mirrors the local terminal.
    pub(crate) has_terminal: bool,
}

/// Runs a command in a worker and returns the command's exit code.
pub(crate) async fn run(
    client: &Client,
    selector: &WorkerTargetArgs,
    argv: Vec<String>,
    mut env: BTreeMap<String, String>,
    streams: StdioOptions,
) -> Result<ExitOutcome> {
    let terminal = streams.has_terminal.then(terminal_size);
    if streams.has_terminal
        && let Ok(kind) = std::env::var("TERM")
    {
        env.entry("TERM".to_owned()).or_insert(kind);
    }

    let exec = Exec { argv, env, terminal, is_passive: false };
    let stream = client.open_exec_stream(&selector.target, selector.rank, What::Exec(exec)).await?;
    let control = stream.control_sender();
    let _raw_mode = if streams.has_terminal && streams.forwards_stdin {
        Some(RawModeGuard::set()?)
    } else {
        None
    };

    let code = tokio::select! {
        // Dropping this future terminates the command.
        code = connect_stdio(stream, streams.forwards_stdin) => code?,
        () = forward_signals(&control, streams.has_terminal) => return Ok(ExitOutcome::of(CliErrorKind::Interrupted)),
    };
    Ok(ExitOutcome(u8::try_from(code).unwrap_or(u8::MAX)))
}

/// The result of a command that ran in a worker.
#[derive(Debug)]
pub(crate) struct ExecOutcome {
    pub(crate) code: u32,
    /// The command's stderr output.
    pub(crate) stderr: String,
    /// Names the command and its worker, for error messages.
    pub(crate) description: String,
}

impl ExecOutcome {
    /// Converts a non-zero exit code into an error, with the command's stderr as its cause.
    pub(crate) fn into_result(self) -> Result<()> {
        let Self { code, stderr, description } = self;
        match code {
            0 => Ok(()),
            _ => {
                Err(CliError::failed(format!("{description} exited with code {code}"))
                    .because(stderr))
            }
        }
    }
}

/// Runs a command in a worker with the given stdin and stdout, and captures its stderr.
pub(crate) async fn run_piped(
    client: &Client,
    selector: &WorkerTargetArgs,
    argv: Vec<String>,
    input: impl AsyncRead + Unpin,
    output: impl AsyncWrite + Unpin,
) -> Result<ExecOutcome> {
    let program = argv.first().cloned().unwrap_or_default();
    let exec = Exec { argv, ..Exec::default() };
    let stream = client.open_exec_stream(&selector.target, selector.rank, What::Exec(exec)).await?;

    let description = format!("{program} in {}", stream.worker);
    let mut stderr = Vec::new();
    let code = stream.copy_until_exit(input, output, &mut stderr).await?;
    Ok(ExecOutcome {
        code,
        stderr: escape_controls(String::from_utf8_lossy(&stderr).trim()),
        description,
    })
}

async fn connect_stdio(stream: ExecStream, has_input: bool) -> Result<u32> {
    let input: Box<dyn AsyncRead + Unpin> =
        if has_input { Box::new(duplicate(std::io::stdin())?) } else { Box::new(empty()) };
    stream
        .copy_until_exit(input, duplicate(std::io::stdout())?, duplicate(std::io::stderr())?)
        .await
}

/// Duplicates one of this process's standard streams, bypassing the shared buffers of `std::io`.
fn duplicate(stream: impl AsFd) -> Result<File> {
    let fd = stream.as_fd().try_clone_to_owned();
    let fd = fd.context(CliErrorKind::Failed, || "a standard stream is closed".to_owned())?;
    Ok(File::from_std(fd.into()))
}

/// Forwards terminal resizes and the first Ctrl-C to the command. Returns on the second Ctrl-C,
/// however the command handled the first.
async fn forward_signals(control: &ExecControlSender, has_terminal: bool) {
    let mut resized = signal(SignalKind::window_change()).ok();
    let mut was_interrupted = false;
    loop {
        let changed = async {
            match &mut resized {
                Some(resized) if has_terminal => resized.recv().await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            // Cancel-safe: both branches only wait for a signal.
            _ = changed => control.send(Part::Size(terminal_size())).await,
            _ = ctrl_c() => {
                if was_interrupted {
                    return;
                }
                control.send(Part::Signal(SIGINT)).await;
                was_interrupted = true;
            }
        }
    }
}

fn terminal_size() -> TerminalSize {
    let sizes = [
        tcgetwinsize(std::io::stdin()),
        tcgetwinsize(std::io::stdout()),
        tcgetwinsize(std::io::stderr()),
    ];
    let reported = sizes.into_iter().flatten().find(|size| size.ws_row > 0 && size.ws_col > 0);
    reported.map_or(DEFAULT_TERMINAL_SIZE, |size| TerminalSize {
        rows: size.ws_row.into(),
        columns: size.ws_col.into(),
    })
}

/// Returns `true` if stdin is a terminal.
pub(crate) fn is_stdin_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// Keeps the terminal on stdin in raw mode, and restores its settings on drop.
struct RawModeGuard(Termios);

impl RawModeGuard {
    fn set() -> Result<Self> {
        let error_message = || "failed to put the terminal in raw mode".to_owned();
        let original = tcgetattr(std::io::stdin()).context(CliErrorKind::Failed, error_message)?;
        let mut raw = original.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, &raw)
            .context(CliErrorKind::Failed, error_message)?;
        Ok(Self(original))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, &self.0);
    }
}
