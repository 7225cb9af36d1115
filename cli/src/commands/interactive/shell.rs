//! `runyard shell`: opens a shell in a running stage, or in a new stage started for the purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_client::{Client, CommandContext, is_finished};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{Progress, escape_controls};
use runyard_proto::v1;

use super::remote_command::{self, StdioOptions, WorkerTargetArgs};
use crate::commands::runs::run::{AdhocResourceArgs, RunSourceArgs, prepare_submission};
use crate::commands::runs::watch;
use crate::commands::value_parsers::parse_duration;

/// Starts bash if it is installed, and sh otherwise.
const SHELL_SCRIPT: &str = "if command -v bash >/dev/null; then exec bash; else exec sh; fi";

/// Script of a stage that exists only to host shells. It checks every `STEP` seconds, and exits once
/// no session has been open for `IDLE` seconds. `idle_script` fills in both.
///
/// In a PID namespace, a process that entered from outside has parent PID 0, which is otherwise
/// true only of PID 1. Without a PID namespace the shim is not PID 1, and the helper process that
/// opens a session is visible: its command line names the worker's directory. (The brackets stop
/// `grep` from matching itself.)
const IDLE_SCRIPT: &str = r#"left=IDLE
if [ "$PPID" = 1 ]; then
  somebody() { grep -lsx 'PPid:	0' /proc/[0-9]*/status | grep -qvx /proc/1/status; }
else
  somebody() { grep -qs "[/]workers/$RUNYARD_WORKER" /proc/[0-9]*/cmdline; }
fi
while [ "$left" -gt 0 ]; do
  sleep STEP
  if somebody; then left=IDLE; else left=$((left - STEP)); fi
done
echo 'no shell connected for IDLE s'"#;

/// Arguments of `runyard shell`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Without NAME, starts a new stage with the code in the current directory. \
                  The stage ends when you exit the shell.")]
pub(crate) struct Args {
    /// Run, stage, task, attempt or worker; must match one running worker
    #[arg(value_name = "NAME", conflicts_with_all = ["gpus", "cpus", "memory", "python", "timeout", "idle", "keep", "pipeline_version"])]
    target: Option<String>,
    /// Rank of the worker within a gang
    #[arg(long, value_name = "RANK", requires = "target")]
    rank: Option<u32>,
    #[command(flatten)]
    resources: AdhocResourceArgs,
    /// Idle timeout: stop the stage once no session has been open for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30m")]
    idle: Duration,
    /// Keep the stage running after the shell exits, until the idle timeout
    #[arg(long)]
    keep: bool,
}

/// Runs `runyard shell`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    if let Some(target) = args.target {
        let client = env.client().await?;
        return open_shell(&client, &WorkerTargetArgs { target, rank: args.rank }).await;
    }

    let source = RunSourceArgs::for_adhoc_script("shell", args.resources, idle_script(args.idle)?);
    let file = source.load_pipeline(env)?;
    let client = env.client().await?;
    let progress = Progress::new(&env.printer);
    let request = prepare_submission(&client, env, &progress, &file, &source).await?;
    let run = client.submit(request).await?.run;
    progress.print_line(&format!("● {} submitted", escape_controls(&run)));

    let waited = wait_until_running(&client, &progress, &run).await;
    progress.clear();
    let exit = match waited {
        Ok(()) => open_shell(&client, &WorkerTargetArgs { target: run.clone(), rank: None }).await,
        Err(error) => {
            cancel_or_warn(&client, env, &run).await;
            return Err(error);
        }
    };

    // Keep the stage after a broken connection, such as from a suspended laptop, so that the user's
    // work is not lost.
    if args.keep || exit.is_err() {
        env.printer.suggest_command(&format!("runyard shell {run}"));
    } else {
        cancel_or_warn(&client, env, &run).await;
    }
    exit
}

/// Waits until the stage is running.
async fn wait_until_running(client: &Client, progress: &Progress, run: &str) -> Result<()> {
    let is_running = |current: &v1::Run| {
        let mut tasks = current.stages.iter().flat_map(|stage| &stage.tasks);
        Ok(tasks.any(|task| task.state == "running"))
    };
    let current = tokio::select! {
        // Cancel-safe: watching is read-only, and the caller cancels the run.
        current = watch::follow_progress(client, progress, run, is_running) => current?,
        _ = tokio::signal::ctrl_c() => return Err(CliError::new(CliErrorKind::Interrupted, "interrupted")),
    };

    if is_finished(&current.state) {
        return Err(CliError::failed(format!(
            "{run} finished ({}) before the shell could be opened",
            escape_controls(&current.state)
        ))
        .help(format!("run `runyard why {run}` for details")));
    }
    Ok(())
}

async fn open_shell(client: &Client, selector: &WorkerTargetArgs) -> Result<ExitOutcome> {
    let streams =
        StdioOptions { forwards_stdin: true, has_terminal: remote_command::is_stdin_terminal() };
    let shell = ["/bin/sh", "-c", SHELL_SCRIPT].map(str::to_owned).to_vec();
    remote_command::run(client, selector, shell, BTreeMap::new(), streams).await
}

/// Cancels the shell's run. A failure is printed as a warning.
async fn cancel_or_warn(client: &Client, env: &CommandContext, run: &str) {
    if let Err(error) = cancel(client, run).await
        // The run may have finished already.
        && error.kind != CliErrorKind::Conflict
    {
        env.printer.warn(&format!("failed to cancel {run}, which may still be running: {error}"));
    }
}

async fn cancel(client: &Client, run: &str) -> Result<()> {
    let cancelled = client.write(|client| {
        let request = v1::CancelRequest {
            project: client.project.clone(),
            run: run.to_owned(),
            reason: "the shell exited".to_owned(),
        };
        let mut runs = client.runs();
        async move { runs.cancel(request).await }
    });
    cancelled.await.map(drop)
}

/// Returns the script of a stage that exits after `idle` without a session.
fn idle_script(idle: Duration) -> Result<String> {
    let idle = idle.as_secs();
    if idle == 0 {
        return Err(CliError::usage("--idle must be at least one second")
            .help("for example, use --idle 30m"));
    }

    // Polling is cheap, and the timeout need not be more precise than this.
    let step = (idle / 20).clamp(1, 15);
    Ok(IDLE_SCRIPT.replace("IDLE", &idle.to_string()).replace("STEP", &step.to_string()))
}
