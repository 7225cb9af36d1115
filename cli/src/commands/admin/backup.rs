//! `runyard backup`: saves, schedules, verifies and restores backups of the cluster state.

mod ls;
mod save;

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{bytes, count, time};
use runyard_proto::v1::ScheduleBackupsRequest;
use runyard_server::{BackupError, BackupSummary, InitError, RestoreCa, VerifiedBackup};
use runyard_types::DurationMs;
use serde_json::{Value, json};

use crate::commands::host::server::{ExternalCaArgs, ServerDirArgs};

/// Arguments of `runyard backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: BackupCommand,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Save the cluster state to a file while the cluster keeps running
    Save {
        /// Destination file; an existing file is replaced only once the new backup is complete
        file: PathBuf,
    },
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
    Inspect {
        /// Backup file, or its s3:// URL
        file: PathBuf,
    },
    /// Check that a backup is complete and that its state loads and is consistent
    Verify {
        /// Backup file, or its s3:// URL
        file: PathBuf,
        /// The cluster's encryption key (a copy of a coordinator's sealing.key); also checks that
        /// the key matches the backup and that the backup was not tampered with
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Blob directory or s3://BUCKET/PREFIX (it may be in use), or a copy of it; also checks
        /// that every blob referenced by the state exists
        #[arg(long, value_name = "DIR")]
        blobs: Option<PathBuf>,
    },
    /// Restore a backup into the data directory of a new first coordinator, ready to be started
    Restore {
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
        #[command(flatten)]
        external_ca: ExternalCaArgs,
    },
}

/// What happens to the blobs of a backup that the cluster does not keep.
const COLLECTION_NOTICE: &str =
    "data that was removed or is past its retention (`runyard storage retention`) is collected";

fn parse_interval(text: &str) -> std::result::Result<DurationMs, String> {
    DurationMs::parse(text).map_err(|error| error.to_string())
}

/// Runs a `runyard backup` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        BackupCommand::Save { file } => {
            let (summary, blobs_kept_until) = save::save(&file, env).await?;
            let size = fs_err::metadata(&file).map_or(0, |meta| meta.len());
            let age = match summary.age_ms {
                0 => String::new(),
                ms => format!("; its contents may be {} s out of date", ms.div_ceil(1_000)),
            };

            env.printer.note(&format!("saved {} to {}{age}", bytes(size), file.display()));
            match &blobs_kept_until {
                Ok(until) => env.printer.note(&format!(
                    "the blobs that it names are kept until {}; after that, {COLLECTION_NOTICE}",
                    time(*until)
                )),
                Err(reason) => env.printer.warn(&format!(
                    "the blobs that it names are not kept for it ({reason}): {COLLECTION_NOTICE}"
                )),
            }

            let extra_fields = json!({ "file": file, "bytes": size, "blobs_kept_until_ms": blobs_kept_until.ok() });
            show(&summary, extra_fields, env)?;
        }
        BackupCommand::Ls { dir } => ls::list(dir.as_deref(), env).await?,
        BackupCommand::Schedule { every, keep, off } => {
            let every_ms = every.map(DurationMs::get);
            ls::schedule(ScheduleBackupsRequest { every_ms, keep, off }, env).await?;
        }
        BackupCommand::Inspect { file } => {
            let summary = runyard_server::inspect(&file).map_err(backup_error)?;
            let size = runyard_server::backup_size(&file).unwrap_or(0);
            show(&summary, json!({ "file": file, "bytes": size }), env)?;
        }
        BackupCommand::Verify { file, key, blobs } => {
            let verified = runyard_server::verify(&file, key.as_deref(), blobs.as_deref());
            return show_verification(&verified.map_err(backup_error)?, env);
        }
        BackupCommand::Restore { file, dir, key, external_ca, new_authority } => {
            let dir = dir.resolve()?;
            let external_ca = external_ca.into_external_ca();
            let authority = match key.as_deref() {
                Some(key) if !new_authority && external_ca.is_none() => RestoreCa::Original(key),
                key => RestoreCa::New { key, external: external_ca.as_ref() },
            };
            let keeps_ca = matches!(authority, RestoreCa::Original(_));
            let has_key = key.is_some();
            let restored = runyard_server::restore(&file, &dir, authority).map_err(backup_error)?;
            let (cluster, summary) = (&restored.init, &restored.summary);
            let dir_display = dir.display();

            let value = json!({
                "group": cluster.cluster_id,
                "generation": restored.generation,
                "pin": cluster.pin,
                "admin_token_file": cluster.admin_file,
                "dir": dir,
                "ca_pem": cluster.ca_pem,
                "from": summary,
            });
            env.printer.show_if_structured(&value)?;
            let as_of = time(summary.saved_ms.saturating_sub(summary.age_ms));
            if !env.printer.is_structured_format() {
                let text = format!(
                    "cluster      {}\ngeneration   {}\nas of        {}\ndirectory    {dir_display}\npin          \
                     {}\nadmin token  {} (mode 0600; keep it safe)\n",
                    cluster.cluster_id,
                    restored.generation,
                    as_of,
                    cluster.pin,
                    cluster.admin_file.display()
                );
                env.printer.write_stdout(text.as_bytes())?;
            }

            env.printer.warn(&reverted_changes_warning(&as_of));
            if !keeps_ca {
                env.printer.warn(&new_ca_warning(&cluster.pin, has_key));
            }

            let store = &summary.store;
            match &restored.blobs {
                Some(blobs) => env.printer.suggest_command(&format!(
                    "runyard server --dir {dir_display} --blobs {blobs}"
                )),
                None => {
                    env.printer.note(&format!(
                        "backups do not include blobs: restore {} to {dir_display}/blobs first",
                        store.dir
                    ));
                    env.printer.suggest_command(&format!("runyard server --dir {dir_display}"));
                }
            }
        }
    }
    Ok(ExitOutcome::OK)
}

/// The kinds of change that a restore undoes, each with the commands that reapply it.
const REVERTED_CHANGES: [(&str, &str); 7] = [
    ("revoked tokens are valid again", "runyard token revoke ID"),
    (
        "removed or disabled users are back, with their old roles",
        "runyard user rm NAME, runyard user set NAME --disable",
    ),
    (
        "replaced secrets have their old values, and removed secrets are back",
        "runyard secrets set NAME, runyard secrets rm NAME",
    ),
    ("quotas have their old values", "runyard quota set PROJECT"),
    (
        "removed nodes are back, and newly joined nodes are unknown",
        "runyard nodes rm NODE, runyard token create agent",
    ),
    ("cancelled runs resume", "runyard cancel RUN"),
    ("aliases and deployments are reverted", "runyard models ls, runyard deploy ls"),
];

fn reverted_changes_warning(as_of: &str) -> String {
    let lines = REVERTED_CHANGES.iter().map(|(effect, command)| format!("  {effect}: {command}\n"));
    format!(
        "The cluster was restored to its state at {as_of}. Once it is running, reapply any later \
         changes:\n{}See docs/guide/recover.md for details.",
        lines.collect::<String>()
    )
}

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

/// Prints a backup's summary. The fields of `extra_fields` are added to structured output.
fn show(summary: &BackupSummary, extra_fields: Value, env: &CommandContext) -> Result<()> {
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
        ("cluster", format!("{}, generation {}", summary.group, summary.generation)),
        ("saved", format!("{} by coordinator {}", time(summary.saved_ms), summary.peer)),
        ("up to", format!("entry {}", summary.index)),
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
                count(store.references, "reference"),
                store.dir
            ),
        ),
        ("version", format!("{}, state version {}", summary.version, summary.state_version)),
        ("sealing key", summary.key.clone()),
    ];
    lines.iter().map(|(name, value)| format!("{name:<13}{value}\n")).collect()
}

/// Prints the result of `backup verify`. The exit code is 1 if blobs are missing.
fn show_verification(verified: &VerifiedBackup, env: &CommandContext) -> Result<ExitOutcome> {
    let missing = verified.blobs.as_ref().map_or(0, |blobs| blobs.missing);
    if env.printer.is_structured_format() {
        env.printer.show_if_structured(&json!(verified))?;
    } else {
        env.printer.write_stdout(summary_text(&verified.summary).as_bytes())?;

        let key_note = if verified.opened {
            "it has not been tampered with, and the sealing key decrypts it"
        } else {
            "use --key FILE to check for tampering"
        };
        env.printer.note(&format!(
            "the backup is intact and its state ({}) loads; {key_note}",
            bytes(verified.state_bytes)
        ));

        if let Some(blobs) = &verified.blobs {
            let verb = if missing == 1 { "is" } else { "are" };
            env.printer
                .note(&format!("{missing} of {} {verb} missing", count(blobs.needed, "blob")));
            blobs.examples.iter().for_each(|example| env.printer.note(&format!("  {example}")));
            if missing > 0 {
                env.printer.note(&format!(
                    "a backup's blobs are kept while it is in `runyard backup ls`, or for 7 days after \
                     `backup save`; after that, {COLLECTION_NOTICE}"
                ));
            }
        }
    }

    Ok(if missing == 0 { ExitOutcome::OK } else { ExitOutcome::of(CliErrorKind::Failed) })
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
