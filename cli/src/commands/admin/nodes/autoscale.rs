//! `runyard nodes autoscale`: starts the nodes of a *pool* while work waits, and cleans up after them.
//!
//! The leader decides which jobs the waiting work needs. A *job* is the hosts that are requested
//! together from the *provider*, which is Slurm or the user's own commands.

mod credential;
mod host_commands;
mod phase;
mod provider;
mod record;
mod runner;
mod slurm;

use std::path::PathBuf;
use std::time::Duration;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_types::Name;

use self::host_commands::HostCommands;
use self::provider::Provider;
use self::record::PoolFolder;
use self::runner::Autoscaler;
use self::slurm::Slurm;
use crate::commands::value_parsers::parse_duration;

/// The longest name of a pool that leaves room for the rest of a node's name.
const NAME_BYTES_MAX: usize = 40;

/// Arguments of `runyard nodes autoscale`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The most nodes at once, including those that are only requested. With 0, start none, and exit
    /// once all have left
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=1_000))]
    max: u32,
    /// The pool's name, with which its nodes' names begin; each command that runs needs its own
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = parse_name)]
    name: Name,
    /// How long a node stays without work or uploads
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    idle: Duration,
    /// How long a host may take to join once it runs; time in Slurm's queue does not count
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    join_timeout: Duration,
    /// Further flags of `runyard agent`, separated by spaces, such as '--mount /data'
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true)]
    agent_flags: Option<String>,
    /// The directory for the credential and the jobs; Slurm's hosts must see it under the same path
    /// [default: $XDG_DATA_HOME/runyard/autoscale/NAME]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Instead of Slurm: a shell command that starts the host $RUNYARD_HOST, and on it `runyard agent
    /// $RUNYARD_AGENT_FLAGS` with the variable RUNYARD_JOIN
    #[arg(long, value_name = "COMMAND", requires = "stop", conflicts_with = "sbatch")]
    start: Option<String>,
    /// A shell command that removes the host $RUNYARD_HOST. It is repeated until it succeeds, which it
    /// must also do if there is no such host
    #[arg(long, value_name = "COMMAND", requires = "start", conflicts_with = "sbatch")]
    stop: Option<String>,
    /// `sbatch` with the flags for one node, and without a script
    #[arg(last = true, value_name = "SBATCH", required_unless_present = "start")]
    sbatch: Vec<String>,
}

fn parse_name(text: &str) -> Result<Name, String> {
    if text.len() > NAME_BYTES_MAX {
        return Err(format!("must have at most {NAME_BYTES_MAX} characters"));
    }
    Name::new(text).map_err(|error| error.to_string())
}

/// Runs `runyard nodes autoscale`.
pub(super) async fn run(args: &Args, env: &CommandContext) -> Result<ExitOutcome> {
    let name = args.name.as_str();
    let default_dir = || env.paths.data.join("autoscale").join(name);
    let folder = PoolFolder::lock(&args.dir.clone().unwrap_or_else(default_dir))?;
    let mut record = folder.load()?;

    let uses_slurm = args.start.is_none();
    if !record.jobs.is_empty() && record.uses_slurm != uses_slurm {
        let message = format!("pool {name} still has hosts that this command could not stop");
        return Err(CliError::new(CliErrorKind::Conflict, message)
            .help("use another --name, or first run the earlier command with `--max 0`"));
    }
    record.uses_slurm = uses_slurm;
    let settings = args.sbatch.iter().chain(&args.start).chain(&args.agent_flags);
    record.adopt_settings(settings.cloned().collect());

    let idle_s = args.idle.as_secs().max(1);
    let mut agent_flags = vec![format!("--leave-after={idle_s}s")];
    let user_flags = args.agent_flags.iter().flat_map(|flags| flags.split_whitespace());
    agent_flags.extend(user_flags.map(str::to_owned));
    let provider = match args.start.clone().zip(args.stop.clone()) {
        Some((start, stop)) => Provider::Commands(HostCommands::new(start, stop, &agent_flags)),
        None => Provider::Slurm(
            Box::pin(Slurm::new(&mut record, name, &args.sbatch, agent_flags)).await?,
        ),
    };
    Box::pin(record.credential.ensure(env, name)).await?;

    let mut autoscaler =
        Autoscaler::new(env, name, args.max, args.join_timeout, idle_s, (folder, record), provider);
    // Cancel-safe: every step is recorded before it is taken.
    let finished = tokio::select! {
        result = Box::pin(autoscaler.run()) => Some(result),
        _ = tokio::signal::ctrl_c() => None,
    };
    if autoscaler.has_jobs() {
        env.printer.warn(
            "hosts of this pool remain; run this command again, with `--max 0` to only clean up",
        );
    }
    match finished {
        Some(result) => result.map(|()| ExitOutcome::OK),
        None => Ok(ExitOutcome::of(CliErrorKind::Interrupted)),
    }
}
