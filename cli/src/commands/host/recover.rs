//! `runyard cluster recover`: makes one stopped coordinator the cluster's only member, or gets
//! back a blob store that another cluster took over.

use std::io::IsTerminal as _;
use std::path::Path;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{age, time};
use runyard_server::RecoveryReport;
use serde_json::json;

use super::backup::backup_error;
use super::server::ServerDirArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    dir: ServerDirArgs,
    /// Instead, get the blob store that another cluster took over, or was using when this restored
    /// one first started. The coordinators of both clusters must be stopped; none is removed
    #[arg(long)]
    reclaim_blobs: bool,
}

/// Runs `runyard cluster recover`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let dir = args.dir.resolve()?;
    if args.reclaim_blobs {
        return reclaim_blobs(&dir, env);
    }

    let recovery = runyard_server::prepare_recovery(&dir).map_err(backup_error)?;
    env.printer.warn(&data_loss_warning(&recovery.report, env.printer.render_options().now_ms));

    let (flags, _) = env.flags_and_config();
    let can_ask = std::io::stdin().is_terminal() && env.printer.stderr_tty;
    if !flags.yes && !can_ask {
        return Err(CliError::usage(
            "recovery permanently removes the other coordinators and must be confirmed; nothing was changed",
        )
        .help("pass --yes to confirm that they are lost and that you accept the possible data loss"));
    }
    env.confirm(
        "permanently remove the other coordinators and recover from this coordinator's data?",
    )?;

    let recovered = recovery.commit().map_err(backup_error)?;
    env.printer.show_if_structured(&json!({
        "group": recovered.cluster_id,
        "peer": recovered.peer,
        "generation": recovered.generation,
        "committed_index": recovered.commit_index,
        "last_index": recovered.last_index,
        "newest_ms": recovered.last_entry_ms,
        "given_up": recovered.removed_peers.iter().map(|(id, _)| id).collect::<Vec<_>>(),
        "dir": dir,
    }))?;

    let (cluster, peer) = (&recovered.cluster_id, &recovered.peer);
    env.printer.note(&format!("coordinator {peer} is now the only member of cluster {cluster}"));
    env.printer.suggest_command(&format!("runyard server --dir {}", dir.display()));
    Ok(ExitOutcome::OK)
}

fn reclaim_blobs(dir: &Path, env: &CommandContext) -> Result<ExitOutcome> {
    env.printer.note("checking that no coordinator uses the blob store; a bucket takes 75 s");
    let store = runyard_server::reclaim_store(dir).map_err(backup_error)?;

    env.printer.show_if_structured(&json!({ "dir": dir, "blobs": store }))?;
    env.printer.note(&format!(
        "this cluster can write to {store} again; start its coordinators, then look for data that \
         the other cluster deleted"
    ));
    env.printer.suggest_command("runyard storage check");
    Ok(ExitOutcome::OK)
}

/// Describes how far this coordinator's log goes, and therefore what recovery may lose.
fn data_loss_warning(report: &RecoveryReport, now_ms: u64) -> String {
    let RecoveryReport { commit_index: committed, last_index, last_entry_ms: newest_ms, .. } =
        report;
    let other_peers: String =
        report.removed_peers.iter().map(|(id, address)| format!("  {id}  {address}\n")).collect();
    format!(
        "Coordinator {} of cluster {} has log entries up to {last_index}; entries up to {committed} are \
         known to be committed.\nThe latest entry is from {}, {} ago. Any writes that the other \
         coordinators acknowledged after that will be lost.\nThese coordinators will be removed permanently \
         and must never run again:\n{}",
        report.peer,
        report.cluster_id,
        time(*newest_ms),
        age(now_ms, *newest_ms),
        other_peers.trim_end()
    )
}
