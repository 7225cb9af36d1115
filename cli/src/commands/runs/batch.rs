//! Applies a command to several whole runs in turn.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use serde_json::{Value, json};

/// Calls `action` on each named run and prints the results as structured output. `verb` names the
/// command in hints. A failure does not stop the remaining runs: every error is printed, and the
/// last one determines the exit code.
pub(super) async fn for_each_run(
    env: &CommandContext,
    client: &Client,
    names: &[String],
    verb: &str,
    action: impl AsyncFn(&str) -> Result<Value>,
) -> Result<ExitOutcome> {
    let mut last_error = None;
    let mut results = Vec::new();
    for name in names {
        let attempt = async {
            let target = client.resolve_target(name).await?;
            if !target.subpath.is_empty() {
                return Err(CliError::usage(format!("`{name}` is only part of a run")).help(
                    format!("this command applies to whole runs: `runyard {verb} {}`", target.run),
                ));
            }
            action(&target.run).await
        };
        match attempt.await {
            Ok(item) => results.push(item),
            Err(error) => {
                if let Some(earlier) = last_error.replace(error) {
                    env.printer.warn(earlier.render().trim_end());
                }
            }
        }
    }

    if last_error.is_none() || !results.is_empty() {
        env.printer.show_if_structured(&json!({ "index": 0, "items": results }))?;
    }
    last_error.map_or(Ok(ExitOutcome::OK), Err)
}
