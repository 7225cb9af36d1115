//! `runyard backup restore`: creates a coordinator's directory from a backup.

mod lost_changes;

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::time;
use runyard_server::{RestoreCa, RestoreMode, RestoreReport, SurvivingAudit};
use serde_json::json;

use super::backup_error;
use crate::commands::external_ca::ExternalCaArgs;
use crate::commands::host::server::{OTHER_RESTORES_HELP, ServerDirArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Backup file, or its s3:// URL
    file: PathBuf,
    #[command(flatten)]
    dir: ServerDirArgs,
    /// The cluster's encryption key (a copy of a coordinator's sealing.key)
    #[arg(long, value_name = "FILE", required_unless_present = "new_authority")]
    key: Option<PathBuf>,
    /// Create a new certificate authority (CA). Agents must rejoin and users must log in again.
    /// Required if the encryption key is lost, in which case projects must also set their
    /// secrets again
    #[arg(long)]
    new_authority: bool,
    /// Make a read-only copy that is safe beside the live cluster: it writes nothing to the blob
    /// store, accepts no agents, and starts no runs, triggers, notifications or deployments
    #[arg(long, conflicts_with = "take_over")]
    rehearse: bool,
    /// Take the blob store over once, even if a cluster is using it, which can then
    /// store nothing and loses the data that it added after the backup
    #[arg(long)]
    take_over: bool,
    /// Also look for changes after the backup in this `audit` directory of a lost coordinator
    /// (repeatable). The copies in a shared blob store are always read
    #[arg(long, value_name = "DIR")]
    audit: Vec<PathBuf>,
    #[command(flatten)]
    external_ca: ExternalCaArgs,
}

/// Runs `runyard backup restore`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { file, dir, key, external_ca, new_authority, rehearse, take_over, audit } = args;
    let mode = match (rehearse, take_over) {
        (true, _) => RestoreMode::Rehearse,
        (_, true) => RestoreMode::TakeOver,
        _ => RestoreMode::Replace,
    };
    let dir = dir.resolve()?;
    let external_ca = external_ca.into_external_ca();
    let authority = match key.as_deref() {
        Some(key) if !new_authority && external_ca.is_none() => RestoreCa::Original(key),
        key => RestoreCa::New { key, external: external_ca.as_ref() },
    };
    let keeps_ca = matches!(authority, RestoreCa::Original(_));
    let has_key = key.is_some();
    let restored =
        runyard_server::restore_as(&file, &dir, authority, mode).map_err(backup_error)?;
    let store_use =
        (mode == RestoreMode::Replace).then(|| runyard_server::restored_store_use(&dir)).flatten();
    let (cluster, summary) = (&restored.init, &restored.summary);
    let dir_display = dir.display();
    let as_of_ms = summary.saved_ms.saturating_sub(summary.staleness_ms);
    let since_ms = as_of_ms.saturating_sub(lost_changes::MARGIN_MS);
    let audit = SurvivingAudit::read(restored.shared_blob_store.as_deref(), &audit, since_ms);
    let recorded_ms = runyard_server::credentials_recorded_ms(&dir);

    let value = json!({
        "group": cluster.cluster_id,
        "generation": restored.generation,
        "pin": cluster.ca_pin,
        "admin_token_file": cluster.admin_token_file,
        "dir": dir,
        "ca_pem": cluster.ca_pem,
        "from": summary,
        "rehearsal": rehearse,
        "store_in_use": store_use.is_some(),
        "audit": audit,
        "credentials_recorded_ms": recorded_ms,
    });
    env.printer.show_if_structured(&value)?;
    let as_of = time(as_of_ms);
    if !env.printer.is_structured_format() {
        let text = format!(
            "cluster      {}\ngeneration   {}\nas of        {}\ndirectory    {dir_display}\npin          \
             {}\nadmin token  {} (mode 0600; keep it safe)\n",
            cluster.cluster_id,
            restored.generation,
            as_of,
            cluster.ca_pin,
            cluster.admin_token_file.display()
        );
        env.printer.write_stdout(text.as_bytes())?;
    }

    if rehearse {
        env.printer.note(&lost_changes::describe(&audit, as_of_ms));
        env.printer.note(REHEARSAL_NOTE);
    } else {
        env.printer.warn(&lost_changes::describe(&audit, as_of_ms));
        env.printer.warn(&triggers_warning(&restored));
    }
    match recorded_ms {
        Some(at_ms) => env.printer.note(&format!(
            "revoked tokens, API keys and users stay revoked, as the blob store last recorded them at {}; \
             if the store is an older copy, those that were revoked later may be valid again",
            time(at_ms)
        )),
        None => env.printer.warn(NO_RECORD_WARNING),
    }
    if !keeps_ca {
        env.printer.warn(&new_ca_warning(&cluster.ca_pin, has_key));
    }

    let store = &summary.store;
    match &restored.shared_blob_store {
        // A rehearsal can read the blobs where the live coordinator keeps them.
        shared if rehearse => env.printer.suggest_command(&format!(
            "runyard server --dir {dir_display} --listen 127.0.0.1:7543 --blobs {}",
            shared.as_ref().unwrap_or(&store.dir)
        )),
        Some(blobs) if store_use.is_some() => env.printer.warn(&format!(
            "The blob store {blobs} is in use by a running cluster, so this copy will refuse to \
             start: stop all coordinators of that cluster first; or {OTHER_RESTORES_HELP}."
        )),
        Some(blobs) => env
            .printer
            .suggest_command(&format!("runyard server --dir {dir_display} --blobs {blobs}")),
        None => {
            env.printer.note(&format!(
                "backups do not include blobs: restore {} to {dir_display}/blobs first",
                store.dir
            ));
            env.printer.suggest_command(&format!("runyard server --dir {dir_display}"));
        }
    }
    Ok(ExitOutcome::OK)
}

const NO_RECORD_WARNING: &str = "Tokens, API keys and users that were revoked after the backup may be \
     valid again. They stay revoked only if the coordinator first starts with the cluster's latest blobs, \
     including their `credentials` directory. Otherwise its log says so, and you must revoke them again.";
const REHEARSAL_NOTE: &str = "this is a rehearsal, and stays one: it only reads the blob store, and \
     accepts no agents; start it at an address that the live cluster does not use";

/// Says what keeps triggers from releasing, and how to end that.
fn triggers_warning(restored: &RestoreReport) -> String {
    if restored.is_pinned {
        return PINNED_NOTE.to_owned();
    }

    let mut text = UNPINNED_WARNING.to_owned();
    if !restored.paused_repositories.is_empty() {
        text +=
            "\nThe repositories were paused. Once you have repeated the rollbacks, resume them:";
    }
    for (project, name) in &restored.paused_repositories {
        text += &format!("\n  runyard repos resume {name} --project {project}");
    }
    text
}

const PINNED_NOTE: &str = "Runs that triggers start will release nothing, and wait for approval. Once \
     you have pinned what was rolled back since the backup, end that with: runyard unpin --restore";
const UNPINNED_WARNING: &str = "The backup has a state version before 6, so it cannot be \
     pinned. Unfinished runs, and triggers on datasets and models, can still release: check `runyard ps` \
     and `runyard triggers ls` right after the start.";

/// Returns the steps that users and nodes must take after a restore with a new CA. If the
/// encryption key was not given (`has_key` is false), projects must also set their secrets again.
fn new_ca_warning(pin: &str, has_key: bool) -> String {
    let secrets = if has_key {
        ""
    } else {
        "\n  projects must set their secrets again: runyard secrets set NAME"
    };
    format!(
        "The cluster has a new CA, which no client or node trusts yet. Once it is running:\n  users must \
         log in again: runyard login HOST:7443 --pin {pin}\n  nodes must rejoin: runyard nodes rm NODE \
         --force, runyard token create agent{secrets}\nSee `Restore without the sealing key` in \
         docs/guide/recover.md."
    )
}
