//! `runyard exec`: runs a command inside a running stage.

use std::collections::BTreeMap;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};

use super::remote_command::{self, StdioOptions, WorkerTargetArgs};

/// Arguments of `runyard exec`.
#[derive(Debug, clap::Args)]
#[command(after_help = "The command runs with the stage's files, environment variables, user and \
                  limits, and ends when the stage ends or the connection breaks. Background \
                  processes run until the stage ends.\n\n\
                  Exits with the command's exit code, with 125 if the stage could not be \
                  reached, or with 127 if the command was not found.")]
pub(crate) struct Args {
    #[command(flatten)]
    selector: WorkerTargetArgs,
    /// Pass stdin to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal for the command
    #[arg(short, long)]
    tty: bool,
    /// Set an environment variable in addition to the stage's own
    #[arg(short, long = "env", value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Runs `runyard exec`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { selector, interactive, tty, env: assignments, command } = args;
    if interactive && tty && !remote_command::is_stdin_terminal() {
        return Err(CliError::usage("stdin is not a terminal")
            .help("omit -t, or run the command from a terminal"));
    }

    let client = env.client().await?;
    let streams = StdioOptions { forwards_stdin: interactive, has_terminal: tty };
    remote_command::run(&client, &selector, command, parse_variables(&assignments)?, streams).await
}

fn parse_variables(assignments: &[String]) -> Result<BTreeMap<String, String>> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(CliError::usage(format!("invalid --env `{text}`")).help("use --env NAME=VALUE")),
    };
    assignments.iter().map(pair).collect()
}
