//! `runyard storage`: retention, and the usage, collection and verification of the blob store.

mod check;
mod collect;
mod explain;
mod long_request;
pub(crate) mod removal;
mod retention;
mod usage;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

/// Arguments of `runyard storage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: StorageCommand,
}

#[derive(Debug, clap::Subcommand)]
enum StorageCommand {
    /// Show stored bytes by project and kind, and the ten largest runs and versions; covers all
    /// projects unless --project is given
    ///
    /// Sizes are after deduplication. Shared bytes count for the first of these kinds: models,
    /// datasets, deployments, provenance (what versions were made from), code, outputs,
    /// checkpoints, partial, logs, tracking, history (the archive and gate decisions), binaries,
    /// cache and backups. The rest is unreferenced: it awaits collection or is being uploaded.
    Du,
    /// Show what keeps some data in the store, and until when
    Why {
        /// Run, stage or task; STAGE:OUTPUT; a model's or a dataset's NAME@VERSION; or a digest
        #[arg(value_name = "REF")]
        target: String,
    },
    /// Show or set how long a project keeps the data of finished runs
    Retention(retention::Args),
    /// Delete unreferenced data now; covers all projects unless --project is given
    Gc(collect::Args),
    /// Read all packs, and report missing or corrupt data; covers all projects unless --project is
    /// given
    Check,
}

/// Runs a `runyard storage` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    // Only `--project` filters: a configured default project must not hide the rest of the store.
    let (flags, ..) = env.flags_and_config();
    let project_filter = flags.project.clone().unwrap_or_default();
    match args.verb {
        StorageCommand::Du => usage::run(project_filter, env).await,
        StorageCommand::Why { target } => explain::run(target, env).await,
        StorageCommand::Retention(args) => retention::run(args, env).await,
        StorageCommand::Gc(args) => collect::run(args, project_filter, env).await,
        StorageCommand::Check => check::run(project_filter, env).await,
    }
}
