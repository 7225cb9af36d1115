//! `runyard artifacts`: lists and downloads the outputs of stages, their kept files, and a run's code.
//!
//! An output's `root` is the digest of its files. In the JSON of other lists, `index` is the Raft
//! index of the read; here it is always 0.

mod download;
mod kept;
mod kept_list;
mod outputs;
mod wait;

pub(crate) use kept_list::describe_kept_files;
pub(crate) use wait::{for_kept_files, suggest_partial_outputs};

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::unkept_notice::UNDECLARED_FILES;

use self::download::{create_run_dir, download, download_code};
use self::kept::{KeptEntry, KeptFlags, KeptKind};
use self::kept_list::KeptList;
use self::outputs::{ArtifactEntry, ArtifactList, expiry_message, list_outputs, select_outputs};

/// How long `ls` waits for the files of attempts that have just ended.
const LIST_WAIT: Duration = Duration::from_secs(10);

/// Arguments of `runyard artifacts`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ArtifactsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ArtifactsCommand {
    /// List outputs, and other files that were kept
    Ls {
        /// Run, stage or task; STAGE:OUTPUT selects a single output
        #[arg(value_name = "NAME")]
        target: String,
    },
    /// Download and verify outputs and undeclared files, or a shell's changed files; flags select other
    /// files instead
    Get {
        /// Run, stage or task; STAGE:OUTPUT selects a single output
        #[arg(value_name = "NAME")]
        target: String,
        /// Download only the outputs, checkpoints or models with these names
        #[arg(value_name = "OUTPUT")]
        outputs: Vec<String>,
        /// Destination directory; each output goes to STAGE/OUTPUT inside it, and the other files that a
        /// stage wrote to STAGE/_undeclared [default: artifacts/RUN]
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
        /// Overwrite existing files
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        kept: KeptFlags,
        /// Download the run's code snapshot, to `code` in the destination
        #[arg(long, conflicts_with_all = ["KeptFlags", "outputs"])]
        code: bool,
    },
}

/// Runs a `runyard artifacts` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    match args.verb {
        ArtifactsCommand::Ls { target } => list(&client, env, &target).await?,
        ArtifactsCommand::Get { target, outputs: mut names, into, force, kept, code } => {
            let (name, output) = split_output(&target);
            names.extend(output.map(str::to_owned));
            let target = client.resolve_target(name).await?;
            if code {
                download_code(&client, env, &target.run, into, force).await?;
                return Ok(ExitOutcome::OK);
            }

            let chosen = choose(&client, env, &target, &names, kept.kind()).await?;
            if let Some(message) = expiry_message(&chosen) {
                let help =
                    format!("`runyard artifacts ls {}` shows which outputs are kept", target.run);
                return Err(CliError::not_found(message).help(help));
            }

            let into = into.map_or_else(|| create_run_dir(Path::new(""), &target.run), Ok)?;
            download(&client, env, &chosen, &into, force).await?;
        }
    }
    Ok(ExitOutcome::OK)
}

async fn list(client: &Client, env: &CommandContext, target: &str) -> Result<()> {
    let (name, output) = split_output(target);
    let target = client.resolve_target(name).await?;
    let run = client.get_run(&target.run).await?;
    let run = wait::for_kept_files(client, env, run, &target, Some(LIST_WAIT)).await?;

    let (mut items, mut kept) = (list_outputs(&run, &target), kept::list(&run, &target));
    if let Some(output) = output {
        let names = [output.to_owned()];
        let hint = kept::hint(&kept, &target, &names);
        items = match output {
            UNDECLARED_FILES => Vec::new(),
            _ => select_outputs(items, &run, &target, &names, hint)?,
        };
        kept.retain(|entry| entry.files.name == output);
    }

    let expiry = expiry_message(&items);
    let kept = KeptList(kept);
    env.printer.show(&ArtifactList { items, kept: &kept })?;
    if !kept.0.is_empty() && !env.printer.is_machine_readable() {
        env.printer.write_stdout(b"\n")?;
        env.printer.show(&kept)?;
    }
    expiry.iter().for_each(|message| env.printer.warn(&escape_controls(message)));
    if wait::is_uploading(&run, &target) {
        env.printer.warn("more files are still being uploaded");
    }
    Ok(())
}

/// Returns what `get` downloads: the kept files of `kind`, or else a shell's changes, or else the outputs
/// and the undeclared files.
async fn choose(
    client: &Client,
    env: &CommandContext,
    target: &RunTarget,
    names: &[String],
    kind: Option<KeptKind>,
) -> Result<Vec<ArtifactEntry>> {
    let mut run = client.get_run(&target.run).await?;
    let wants_undeclared = names.is_empty() || names.iter().any(|name| name == UNDECLARED_FILES);
    if kind.is_some() || wants_undeclared || list_outputs(&run, target).is_empty() {
        run = wait::for_kept_files(client, env, run, target, None).await?;
    }

    let (mut items, mut kept) = (list_outputs(&run, target), kept::list(&run, target));
    // A shell's run may also have the outputs of the stages that it needs.
    let has_changes = kept.iter().any(|entry| entry.is(KeptKind::Changes));
    if let Some(kind) = kind.or((has_changes && names.is_empty()).then_some(KeptKind::Changes)) {
        return choose_kept(env, kept, kind, target, names);
    }

    let hint = kept::hint(&kept, target, names);
    kept.retain(|entry| wants_undeclared && entry.is(KeptKind::Undeclared));
    // A version keeps its outputs beyond the other files.
    let is_stored = |it: &KeptEntry| !it.files.root.is_empty() && it.files.expired.is_none();
    if !items.is_empty() {
        kept.retain(is_stored);
    }
    if !kept.is_empty() {
        items.extend(choose_kept(env, kept, KeptKind::Undeclared, target, &[])?);
    }

    let selected = select_outputs(items, &run, target, names, hint)?;
    if let Some(hint) = kept::unsuccessful_hint(&run, target).filter(|_| names.is_empty()) {
        env.printer.note(&escape_controls(&hint));
    }
    Ok(selected)
}

fn choose_kept(
    env: &CommandContext,
    kept: Vec<KeptEntry>,
    kind: KeptKind,
    target: &RunTarget,
    names: &[String],
) -> Result<Vec<ArtifactEntry>> {
    let selected = kept::select(kept, kind, target, names)?;
    for (entry, _) in selected.iter().filter(|(entry, _)| !entry.files.note.is_empty()) {
        env.printer.warn(&escape_controls(&format!("warning: {}", entry.describe_note())));
    }
    let stored = selected.into_iter().filter(|(entry, _)| !entry.files.root.is_empty());
    Ok(stored.map(|(entry, directory)| ArtifactEntry::for_kept(entry, directory)).collect())
}

/// Splits `digits-42/train:model` into `digits-42/train` and `model`. A worker's rank uses the same
/// syntax, but there is no conflict because an individual worker has no outputs.
fn split_output(text: &str) -> (&str, Option<&str>) {
    // A task's label may contain a colon.
    let label_end = text.rfind(']').map_or(0, |at| at + 1);
    match text[label_end..].split_once(':') {
        Some((head, output)) if text.contains('/') && !output.is_empty() => {
            (&text[..label_end + head.len()], Some(output))
        }
        _ => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn artifact_target_parses_stage_colon_output() {
        for (text, name, output) in [
            ("d-1/train:model", "d-1/train", Some("model")),
            ("d-1/train", "d-1/train", None),
            ("d-1", "d-1", None),
            ("d-1/eval[3]:rows", "d-1/eval[3]", Some("rows")),
            ("d-1/eval[suite=a:b]:rows", "d-1/eval[suite=a:b]", Some("rows")),
            ("d-1/eval[suite=a:b]", "d-1/eval[suite=a:b]", None),
            ("@last/train:", "@last/train:", None),
        ] {
            assert_eq!(split_output(text), (name, output), "{text}");
        }
    }
}
