//! `runyard explain`: prints the explanation of a diagnostic code.

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use serde_json::{Value, json};

/// Arguments of `runyard explain`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Diagnostic code, such as RY0101; lists all codes if omitted
    code: Option<String>,
}

/// Runs `runyard explain`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Some(code) = args.code else {
        if env.printer.is_structured_format() {
            let pages = runyard_pipeline::codes();
            let items: Vec<Value> =
                pages.iter().filter_map(|code| page_json(code.as_str())).collect();
            env.printer.show_if_structured(&json!({ "index": 0, "items": items }))?;
            return Ok(ExitOutcome::OK);
        }

        let list: String = runyard_pipeline::codes()
            .iter()
            .filter_map(|code| runyard_pipeline::explain(code.as_str()))
            .filter_map(|page| Some(format!("{}\n", page.lines().next()?.trim_start_matches("# "))))
            .collect();
        env.printer.write_stdout(list.as_bytes())?;
        return Ok(ExitOutcome::OK);
    };

    match runyard_pipeline::explain(&code) {
        Some(_) if env.printer.is_structured_format() => {
            env.printer.show_if_structured(&page_json(&code).unwrap_or_default())?;
            Ok(ExitOutcome::OK)
        }
        Some(page) => {
            env.printer.write_stdout(format!("{}\n", page.trim_end()).as_bytes())?;
            Ok(ExitOutcome::OK)
        }
        None => Err(CliError::not_found(format!("unknown diagnostic code `{code}`"))
            .help("`runyard explain` lists all codes")),
    }
}

/// Returns a diagnostic's code, title and text as JSON.
fn page_json(code: &str) -> Option<Value> {
    let text = runyard_pipeline::explain(code)?;
    let title = text.lines().next().unwrap_or_default().trim_start_matches("# ");
    Some(json!({ "code": code.to_ascii_uppercase(), "title": title, "text": text.trim_end() }))
}
