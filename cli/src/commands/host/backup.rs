//! The `runyard backup` commands that read a backup file, and so depend on the server crate.

pub(crate) mod inspect;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod verify;

use std::path::{Path, PathBuf};

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{count, time};
use runyard_proto::v1;
use runyard_server::{BackupError, BackupSummary, InitError};
use serde_json::{Value, json};

/// What happens to the blobs of a backup that the cluster does not keep.
const COLLECTION_NOTICE: &str =
    "data that was removed or is past its retention (`runyard storage retention`) is collected";

/// Returns the backup folder of the directory or bucket `dir`, and the backups in it.
pub(crate) fn list_dir(dir: &Path) -> Result<(PathBuf, Vec<v1::BackupFile>)> {
    let folder = runyard_server::resolve_backup_dir(dir).map_err(backup_error)?;
    let backups = runyard_server::list(&folder).map_err(backup_error)?;
    let items = backups.into_iter().map(v1::BackupFile::from).collect();
    Ok((folder.path(), items))
}

/// Prints a backup's summary. The fields of `extra_fields` are added to structured output.
fn show_summary(summary: &BackupSummary, extra_fields: Value, env: &CommandContext) -> Result<()> {
    if env.printer.is_structured_format() {
        let mut value = json!(summary);
        if let (Some(fields), Value::Object(extra_fields)) = (value.as_object_mut(), extra_fields) {
            fields.extend(extra_fields);
        }
        return env.printer.show_if_structured(&value);
    }
    env.printer.write_stdout(summary_text(summary).as_bytes())
}

fn summary_text(summary: &BackupSummary) -> String {
    let BackupSummary { store, .. } = summary;
    let sharing = if store.shared { "shared by the cluster" } else { "local to the coordinator" };
    let lines = [
        ("cluster", format!("{}, generation {}", summary.cluster_id, summary.generation)),
        ("saved", format!("{} by coordinator {}", time(summary.saved_ms), summary.peer)),
        ("up to", format!("entry {}", summary.log_index)),
        (
            "holds",
            [
                count(summary.runs, "run"),
                count(summary.tasks, "task"),
                count(summary.nodes, "node"),
                count(summary.models, "model"),
                count(summary.deployments, "deployment"),
            ]
            .join(", "),
        ),
        (
            "needs",
            format!(
                "{} to blobs in {} ({sharing})",
                count(store.blob_references, "reference"),
                store.dir
            ),
        ),
        ("version", format!("{}, state version {}", summary.version, summary.state_version)),
        ("sealing key", summary.sealing_key_id.clone()),
    ];
    lines.iter().map(|(name, value)| format!("{name:<13}{value}\n")).collect()
}

/// Converts a backup, restore or recovery error into a CLI error, with a hint on what to do.
pub(super) fn backup_error(error: BackupError) -> CliError {
    let (kind, help) = match &error {
        BackupError::Init(InitError::Exists { .. }) => (
            CliErrorKind::Conflict,
            "the existing cluster was not modified; use --dir to choose another directory".to_owned(),
        ),
        BackupError::Init(InitError::Missing { .. }) => {
            (CliErrorKind::NotFound, "use --dir to specify the coordinator's directory".into())
        }
        BackupError::Damaged { .. } | BackupError::State { .. } | BackupError::Tampered { .. } => {
            (CliErrorKind::Failed, "nothing was changed; use an older backup".into())
        }
        BackupError::WrongKey { .. } | BackupError::NoKey { .. } | BackupError::Key { .. } => (
            CliErrorKind::Auth,
            "the key is the file sealing.key in the directory of any of that cluster's coordinators"
                .into(),
        ),
        BackupError::WrongUser { owner, .. } => {
            let args: Vec<String> = std::env::args().skip(1).collect();
            (CliErrorKind::Conflict, format!("sudo -u '{owner}' runyard {}", args.join(" ")))
        }
        BackupError::SoleMember { dir } => {
            (CliErrorKind::Conflict, format!("runyard server --dir {}", dir.display()))
        }
        BackupError::StoreInUse { .. } => (
            CliErrorKind::Conflict,
            "stop all coordinators of this cluster and of its copy first; nothing was changed".into(),
        ),
        BackupError::NoSharedStore { .. } | BackupError::Rehearsal { .. } => (
            CliErrorKind::Conflict,
            "run this for a coordinator of the cluster that lost the store, with the store mounted \
             or the AWS_* variables set"
                .into(),
        ),
        BackupError::Directory { .. } => {
            (CliErrorKind::Conflict, "stop the coordinator first; nothing was changed".into())
        }
        BackupError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            (CliErrorKind::NotFound, String::new())
        }
        _ => (CliErrorKind::Failed, String::new()),
    };

    let message = error.to_string();
    let cli_error = CliError::new(kind, message).because(error);
    if help.is_empty() { cli_error } else { cli_error.help(help) }
}
