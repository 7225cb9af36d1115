//! `runyard backup`: saves, schedules, verifies and restores backups of the cluster state.

mod ls;

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_proto::v1::ScheduleBackupsRequest;
use runyard_types::DurationMs;

use crate::commands::host::backup::{inspect, restore, save, verify};

/// Arguments of `runyard backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: BackupCommand,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Save the cluster state to a file while the cluster keeps running
    Save(save::Args),
    /// List the scheduled backups in the cluster's blob store
    Ls {
        /// List the backups in this blob directory, backup directory or s3://BUCKET/PREFIX instead;
        /// needs no running coordinator
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Show or change the interval and retention of automatic backups
    Schedule {
        /// Interval between backups, such as 6h; at least 1s
        #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
        every: Option<DurationMs>,
        /// Keep the newest N backups
        #[arg(long, value_name = "N")]
        keep: Option<u32>,
        /// Turn off scheduled backups; existing backups are kept
        #[arg(long, conflicts_with = "every")]
        off: bool,
    },
    /// Show a summary of a backup; needs no key or coordinator
    Inspect(inspect::Args),
    /// Check that a backup is complete and that its state loads and is consistent
    Verify(verify::Args),
    /// Restore a backup into the data directory of a new first coordinator, ready to be started
    Restore(restore::Args),
}

fn parse_interval(text: &str) -> std::result::Result<DurationMs, String> {
    DurationMs::parse(text).map_err(|error| error.to_string())
}

/// Runs a `runyard backup` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        BackupCommand::Save(args) => return save::run(args, env).await,
        BackupCommand::Ls { dir } => ls::list(dir.as_deref(), env).await?,
        BackupCommand::Schedule { every, keep, off } => {
            let every_ms = every.map(DurationMs::get);
            ls::schedule(ScheduleBackupsRequest { every_ms, keep, off }, env).await?;
        }
        BackupCommand::Inspect(args) => return inspect::run(args, env).await,
        BackupCommand::Verify(args) => return verify::run(args, env).await,
        BackupCommand::Restore(args) => return restore::run(args, env).await,
    }
    Ok(ExitOutcome::OK)
}
