//! The stage that `runyard shell` has submitted: waits for it, introduces it and ends it.

use runyard_client::{Client, CommandContext, is_finished};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{Progress, bytes, escape_controls};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use tokio::io::empty;

use super::idle_script::is_idle_script;
use crate::commands::interactive::remote_command::{self, WorkerTargetArgs};
use crate::commands::runs::watch;

/// Prints the stage's own command.
const PROBE_SCRIPT: &str = r#"printf '%s' "${RUNYARD_STAGE_COMMAND-}""#;

/// A stage that hosts a shell.
pub(super) struct HostStage<'a> {
    pub(super) client: &'a Client,
    pub(super) env: &'a CommandContext,
    pub(super) run: String,
    /// The stage's name. The run may have others, which fetch its inputs.
    pub(super) stage: String,
}

impl HostStage<'_> {
    pub(super) fn selector(&self) -> WorkerTargetArgs {
        WorkerTargetArgs { target: format!("{}/{}", self.run, self.stage), rank: None }
    }

    /// Waits until the stage runs, and tells the user what it offers.
    pub(super) async fn wait_until_ready(
        &self,
        progress: &Progress,
        changes_bytes_max: u64,
    ) -> Result<()> {
        let ready = async {
            self.wait_until_running(progress).await?;
            progress.clear();
            self.introduce(changes_bytes_max).await
        };
        tokio::select! {
            // Cancel-safe: it only reads, and the caller cancels the run.
            ready = ready => ready,
            _ = tokio::signal::ctrl_c() => Err(CliError::new(CliErrorKind::Interrupted, "interrupted")),
        }
    }

    async fn wait_until_running(&self, progress: &Progress) -> Result<()> {
        let is_running = |current: &v1::Run| {
            let stages = current.stages.iter().filter(|stage| stage.name == self.stage);
            Ok(stages.flat_map(|stage| &stage.tasks).any(|task| task.state == TaskStatus::Running))
        };
        let run = &self.run;
        let current = watch::follow_progress(self.client, progress, run, is_running).await?;

        if is_finished(&current.state) {
            return Err(CliError::failed(format!(
                "{run} finished ({}) before the shell could be opened",
                escape_controls(&current.state)
            ))
            .help(format!("run `runyard why {run}` for details")));
        }
        Ok(())
    }

    async fn introduce(&self, changes_bytes_max: u64) -> Result<()> {
        let argv = ["/bin/sh", "-c", PROBE_SCRIPT].map(str::to_owned).to_vec();
        let mut stdout = Vec::new();
        remote_command::run_piped(self.client, &self.selector(), argv, empty(), &mut stdout)
            .await?
            .into_result()?;
        let command = String::from_utf8_lossy(&stdout);

        let printer = &self.env.printer;
        if !command.is_empty() && !is_idle_script(&command) {
            let lines = command.lines().map(|line| format!("    {}", escape_controls(line)));
            let lines: Vec<String> = lines.collect();
            printer.note(&format!(
                "● the stage's own command, which `bash -c \"$RUNYARD_STAGE_COMMAND\"` runs:\n{}",
                lines.join("\n")
            ));
        }

        let limit = match changes_bytes_max {
            0 => String::new(),
            limit => format!(", up to {} (--max-changes)", bytes(limit)),
        };
        printer.note(&format!("● files that you change in the working directory are kept{limit}"));
        Ok(())
    }

    /// Returns whether the stage is known to have ended.
    pub(super) async fn has_ended(&self) -> bool {
        self.client.get_run(&self.run).await.is_ok_and(|run| is_finished(&run.state))
    }

    /// Cancels the run, and returns whether it has been told to end. A failure is printed as a
    /// warning.
    pub(super) async fn cancel_or_warn(&self) -> bool {
        let cancelled = self.client.write(|client| {
            let request = v1::CancelRequest {
                project: client.project.clone(),
                run: self.run.clone(),
                reason: "the shell exited".to_owned(),
            };
            let mut runs = client.runs();
            async move { runs.cancel(request).await }
        });

        match cancelled.await {
            // A conflict means that the run has finished already.
            Err(error) if error.kind != CliErrorKind::Conflict => {
                let run = &self.run;
                self.env
                    .printer
                    .warn(&format!("failed to cancel {run}, which may still be running: {error}"));
                false
            }
            _ => true,
        }
    }
}
