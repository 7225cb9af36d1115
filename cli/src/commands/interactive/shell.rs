//! `runyard shell`: opens a shell in a running stage, or in a new stage started for the purpose.

mod changes;
mod host_stage;
mod idle_script;
mod jupyter;
mod submission;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::Progress;
use runyard_types::{ByteSize, DurationMs};

use self::host_stage::HostStage;
use self::submission::{ShellOptions, ShellSetup};
use super::remote_command::{self, StdioOptions, WorkerTargetArgs};
use crate::commands::runs::run::{AdhocResourceArgs, IncludeArgs, RunSourceArgs};
use crate::commands::value_parsers::{parse_duration, parse_size};

/// Starts bash if it is installed, and sh otherwise.
const SHELL_SCRIPT: &str = "if command -v bash >/dev/null; then exec bash; else exec sh; fi";
const DEFAULT_IDLE: Duration = Duration::from_secs(30 * 60);
/// The arguments that describe a stage, and so conflict with those that name one.
const ADHOC_ARGUMENTS: [&str; 8] =
    ["gpus", "cpus", "memory", "python", "inputs", "image", "variables", "secrets"];

/// Arguments of `runyard shell`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Without NAME, starts a new stage with the code in the current directory. \
                  The stage ends when you exit the shell, and the files that you changed are kept.\n\n\
                  If NAME has ended without success, the new stage has its code, environment, \
                  inputs, checkpoint and partial outputs.")]
pub(crate) struct Args {
    /// Run, stage, task, attempt or worker; must match one running worker, or a task that has ended
    /// without success
    #[arg(value_name = "NAME", conflicts_with = "include", conflicts_with_all = ADHOC_ARGUMENTS)]
    target: Option<String>,
    /// Rank of the worker within a gang
    #[arg(long, value_name = "RANK", requires = "target", conflicts_with = "stage")]
    rank: Option<u32>,
    /// Give the new stage the environment, inputs and resources of this stage of the pipeline file
    #[arg(long, value_name = "STAGE", conflicts_with = "target", conflicts_with_all = ADHOC_ARGUMENTS)]
    stage: Option<String>,
    /// Pipeline file for --stage [default: runyard.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Set a pipeline parameter for --stage
    #[arg(short, long = "param", value_name = "KEY=VALUE")]
    params: Vec<String>,
    #[command(flatten)]
    resources: AdhocResourceArgs,
    #[command(flatten)]
    included: IncludeArgs,
    /// Start with the files that were changed in this earlier shell
    #[arg(long, value_name = "RUN")]
    resume_from: Option<String>,
    /// Keep at most this much of changed files, the smallest first [default: all]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_changes: Option<ByteSize>,
    /// Idle timeout: stop the stage once it has had no session and no busy CPU or GPU for this long
    /// [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    idle: Option<Duration>,
    /// Keep the stage running after the shell exits, until the idle timeout
    #[arg(long)]
    keep: bool,
    /// Start JupyterLab instead of a shell, forward its port and print its link
    #[arg(long)]
    jupyter: bool,
}

impl Args {
    /// Returns the first given flag that applies only to a new stage.
    fn flag_for_new_stage(&self) -> Option<&'static str> {
        let flags = [
            ("--idle", self.idle.is_some()),
            ("--keep", self.keep),
            ("--timeout", self.resources.timeout.is_some()),
            ("--resume-from", self.resume_from.is_some()),
            ("--max-changes", self.max_changes.is_some()),
        ];
        flags.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }

    /// Returns `--timeout` for a shell with the set-up of a stage, or else 0. An ad hoc stage has it
    /// in its pipeline.
    fn timeout_ms_of_named_stage(&self) -> Result<u64> {
        let names_stage = self.target.is_some() || self.stage.is_some();
        let Some(text) = self.resources.timeout.as_deref().filter(|_| names_stage) else {
            return Ok(0);
        };

        let timeout_ms = DurationMs::parse(text).ok().map(|timeout| timeout.0);
        timeout_ms.filter(|ms| *ms > 0).ok_or_else(|| {
            CliError::usage("--timeout must be a duration of more than 0")
                .help("for example, use --timeout 2h")
        })
    }
}

/// Runs `runyard shell`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    // Not clap's `requires`, which it waives beside any argument that conflicts with `--stage`.
    if args.stage.is_none() && (args.file.is_some() || !args.params.is_empty()) {
        return Err(CliError::usage("--file and --param need --stage")
            .help("name the stage whose set-up the shell gets, as in `--stage train`"));
    }
    let flag_for_new_stage = args.flag_for_new_stage();
    let script = idle_script::idle_script(args.idle.unwrap_or(DEFAULT_IDLE))?;
    let timeout_ms = args.timeout_ms_of_named_stage()?;
    let options =
        ShellOptions::new(script.clone(), args.resume_from, args.max_changes, timeout_ms)?;

    let (client, setup) = if let Some(target) = args.target {
        let client = env.client().await?;
        let selector = WorkerTargetArgs { target, rank: args.rank };
        let Some(setup) = ShellSetup::of_ended_task(&client, env, &selector).await? else {
            if let Some(flag) = flag_for_new_stage {
                let target = &selector.target;
                return Err(CliError::usage(format!("{flag} applies only to a new stage"))
                    .help(format!("omit it, because {target} has not ended without success")));
            }
            return open_session(&client, env, &selector, args.jupyter).await;
        };
        (client, setup)
    } else {
        let mut source = match &args.stage {
            Some(stage) => RunSourceArgs::for_stage(args.file, stage.clone(), args.params),
            None => RunSourceArgs::for_adhoc_script("shell", args.resources, script),
        };
        source.included = args.included;
        let setup = ShellSetup::of_local_code(env, source, args.stage)?;
        (env.client().await?, setup)
    };

    let progress = Progress::new(&env.printer);
    let host = submission::submit(&client, env, &progress, setup, &options).await?;
    let started = host.wait_until_ready(&progress, options.changes_bytes_max()).await;
    progress.clear();
    match started {
        Ok(()) => use_and_end(&host, args.keep, args.jupyter).await,
        Err(error) => {
            host.cancel_or_warn().await;
            Err(error)
        }
    }
}

/// Opens a session in a new stage, and afterwards ends the stage unless it is to stay.
async fn use_and_end(
    host: &HostStage<'_>,
    keeps_stage: bool,
    is_jupyter: bool,
) -> Result<ExitOutcome> {
    let HostStage { client, env, run, .. } = host;
    let selector = host.selector();
    let exit = if is_jupyter {
        match jupyter::start(client, &selector).await {
            Ok(server) => server.forward(client, env, &selector).await,
            Err(error) => {
                // Nothing has been done in the stage yet.
                host.cancel_or_warn().await;
                return Err(error);
            }
        }
    } else {
        open_shell(client, &selector).await
    };

    // Keep the stage after a broken connection, such as from a suspended laptop, so that the user's
    // processes go on.
    if exit.is_err() || keeps_stage && !host.has_ended().await {
        let flag = if is_jupyter { " --jupyter" } else { "" };
        env.printer.suggest_command(&format!("runyard shell {run}{flag}"));
    } else if host.cancel_or_warn().await {
        changes::report(host).await;
    }
    exit
}

async fn open_session(
    client: &Client,
    env: &CommandContext,
    selector: &WorkerTargetArgs,
    is_jupyter: bool,
) -> Result<ExitOutcome> {
    if is_jupyter {
        jupyter::start(client, selector).await?.forward(client, env, selector).await
    } else {
        open_shell(client, selector).await
    }
}

async fn open_shell(client: &Client, selector: &WorkerTargetArgs) -> Result<ExitOutcome> {
    let streams =
        StdioOptions { forwards_stdin: true, has_terminal: remote_command::is_stdin_terminal() };
    let shell = ["/bin/sh", "-c", SHELL_SCRIPT].map(str::to_owned).to_vec();
    remote_command::run(client, selector, shell, BTreeMap::new(), streams).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct ShellParser {
        #[command(flatten)]
        shell: Args,
    }

    #[test]
    fn shell_for_a_stage_or_a_task_takes_a_timeout() {
        let timeout_ms = |line: &str| {
            let parsed = ShellParser::try_parse_from(line.split(' ')).expect("parses");
            parsed.shell.timeout_ms_of_named_stage().ok()
        };
        assert_eq!(timeout_ms("shell --stage train --timeout 2h"), Some(7_200_000));
        assert_eq!(timeout_ms("shell a-1/train --timeout 1s"), Some(1_000));
        assert_eq!(timeout_ms("shell a-1/train --timeout soon"), None);
        assert_eq!(timeout_ms("shell --timeout 2h"), Some(0));
    }
}
