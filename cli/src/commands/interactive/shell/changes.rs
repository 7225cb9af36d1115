//! Reports the changed files that were kept when a shell ended.

use std::time::Duration;

use runyard_client::Client;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{bytes, count, escape_controls};
use runyard_proto::v1;

use super::host_stage::HostStage;
use crate::commands::runs::run::shell_line;
use crate::commands::runs::watch::has_ended;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time after which the user is told what the command waits for.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Waits until the selected tasks of a run have ended and their kept files are stored. Returns the
/// run.
///
/// # Errors
/// Fails on Ctrl-C.
pub(super) async fn wait_until_stored(
    client: &Client,
    run: &str,
    is_selected: impl Fn(&v1::Task) -> bool,
) -> Result<v1::Run> {
    let poll = async {
        loop {
            let current = client.get_run(run).await?;
            let tasks = current.stages.iter().flat_map(|stage| &stage.tasks);
            let is_stored = |task: &v1::Task| has_ended(&task.state) && !task.is_uploading_kept;
            if tasks.filter(|task| is_selected(task)).all(is_stored) {
                return Ok(current);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        // Cancel-safe: it only reads.
        stored = poll => stored,
        _ = tokio::signal::ctrl_c() => Err(CliError::new(CliErrorKind::Interrupted, "interrupted")),
    }
}

/// Returns the record of the files that were changed in a shell's task.
pub(super) fn kept_changes(task: &v1::Task) -> Option<&v1::KeptFiles> {
    task.kept.iter().find(|kept| kept.kind == "changes")
}

/// Waits until the changed files of a shell that has been told to end are stored, and says what was
/// kept.
pub(super) async fn report(host: &HostStage<'_>) {
    let HostStage { client, env, run, .. } = host;
    let mut waiting = std::pin::pin!(wait_until_stored(client, run, |_| true));
    let stored = match tokio::time::timeout(QUIET_WAIT, &mut waiting).await {
        Ok(stored) => stored,
        Err(_) => {
            env.printer.note("● storing the changed files; after Ctrl-C, that goes on without you");
            waiting.await
        }
    };

    let stored = match stored {
        Ok(stored) => stored,
        Err(error) => {
            env.printer
                .warn(&format!("warning: it is not known yet which files were kept: {error}"));
            return env.printer.suggest_command(&format!("runyard artifacts ls {run}"));
        }
    };
    let Some(kept) = stored.stages.iter().flat_map(|stage| &stage.tasks).find_map(kept_changes)
    else {
        return env.printer.note("● no changed files were kept");
    };

    let has_files = !kept.root.is_empty() && kept.files > 0;
    if has_files {
        let (files, size) = (count(kept.files, "changed file"), bytes(kept.bytes));
        env.printer.note(&format!("● kept {files} ({size})"));
    } else {
        env.printer.note("● no changed files were kept");
    }
    if !kept.note.is_empty() {
        env.printer.warn(&format!("warning: {}", escape_controls(&kept.note)));
    }
    if has_files {
        let arguments = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        env.printer.suggest_command(&format!("runyard artifacts get {run}"));
        env.printer.suggest_command(&escape_controls(&resume_command(arguments, run)));
    }
}

/// Returns the command that opens the same shell as `arguments` did, with the changes of `run`.
fn resume_command(mut arguments: impl Iterator<Item = String>, run: &str) -> String {
    const FLAG: &str = "--resume-from";
    let mut words = vec!["runyard".to_owned()];
    while let Some(word) = arguments.next() {
        match word.strip_prefix(FLAG) {
            Some("") => drop(arguments.next()),
            Some(rest) if rest.starts_with('=') => {}
            _ => words.push(word),
        }
    }

    words.extend([FLAG.to_owned(), run.to_owned()]);
    shell_line(&words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_command_repeats_the_set_up_and_names_the_new_run() {
        for old in [&[][..], &["--resume-from", "shell-1"], &["--resume-from=shell-1"]] {
            let arguments = [&["shell"], old, &["--env", "A=b c"]].concat();
            let command = resume_command(arguments.into_iter().map(str::to_owned), "shell-2");
            assert_eq!(command, "runyard shell --env 'A=b c' --resume-from shell-2");
        }
    }
}
