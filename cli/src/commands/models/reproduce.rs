//! `runyard reproduce`: runs the stages that made a version again, and compares their outputs.

use std::fmt::Write as _;
use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, Progress, RenderOptions, Table, escape_controls, json_of,
};
use runyard_proto::v1;
use runyard_types::states::ReproductionVerdict;
use serde_json::Value;

use crate::commands::runs::run::{AttachOutcome, follow_until_detached};
use crate::commands::runs::watch::follow_progress;
use crate::commands::value_parsers::parse_duration;

/// The number of an output's changed files that a table names.
const FILES_SHOWN: usize = 20;

/// Arguments of `runyard reproduce`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NAME@VERSION or NAME@ALIAS of a model or dataset; or a run that this command started, to see
    /// its comparison
    #[arg(value_name = "REF")]
    reference: String,
    /// Print the name of the new run and exit without waiting
    #[arg(short, long, conflicts_with = "timeout")]
    detach: bool,
    /// Stop waiting after this long (exit code 8)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
}

/// Runs `runyard reproduce`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let is_version = args.reference.find('@').is_some_and(|at| at > 0);
    let run = if is_version {
        start(&client, env, &args).await?
    } else {
        let run = client.resolve_target(&args.reference).await?.run;
        // The comparison fails for a run that `reproduce` did not start. Find that out now, instead
        // of after waiting for the run.
        compare(&client, &run).await?;
        run
    };

    if args.detach {
        env.printer.suggest_command(&format!("runyard reproduce {run}"));
        return Ok(ExitOutcome::OK);
    }

    let progress = Progress::new(&env.printer);
    let never_stop_early = |_: &v1::Run| Ok(false);
    let watching = follow_progress(&client, &progress, &run, never_stop_early);
    if let AttachOutcome::Detached(exit) =
        follow_until_detached(env, &progress, &run, args.timeout, watching).await?
    {
        env.printer.suggest_command(&format!("runyard reproduce {run}"));
        return Ok(exit);
    }

    let report = compare(&client, &run).await?;
    env.printer.show(&ReportView(&report))?;
    let version = &report.version;
    let usual_causes = "start with the first output that differs; usual causes are unseeded random \
        numbers, timestamps in files, nondeterministic GPU kernels and requirements without a fixed \
        version";
    match ReproductionVerdict::parse(&report.verdict) {
        Some(ReproductionVerdict::Same) => {
            env.printer.note(&format!("{run} reproduced {version} byte for byte"));
            Ok(ExitOutcome::OK)
        }
        Some(ReproductionVerdict::Different) => {
            Err(CliError::failed(format!("the output of {run} differs from {version}"))
                .help(usual_causes))
        }
        Some(ReproductionVerdict::Missing) | None => {
            Err(CliError::failed(format!("{run} ended without making {version} again"))
                .help(format!("run `runyard why {run}` for details")))
        }
    }
}

/// Starts the run and returns its name.
async fn start(client: &Client, env: &CommandContext, args: &Args) -> Result<String> {
    let started = client.write_slow(|client| {
        let mut provenance = client.provenance();
        let request =
            v1::ReproduceRequest { project: client.project, reference: args.reference.clone() };
        async move { provenance.reproduce(request).await }
    });
    let started = started.await?;

    let v1::ReproduceResponse { run, version, original_run, stages } = &started;
    env.printer.note(&escape_controls(&format!(
        "{run} repeats {} of {original_run}, which made {version}",
        stages.join(", ")
    )));
    if args.detach && env.printer.is_structured_format() {
        env.printer.show_if_structured(&json_of("ReproduceResponse", &started)?)?;
    } else if args.detach {
        env.printer.write_stdout(format!("{}\n", escape_controls(run)).as_bytes())?;
    }
    Ok(started.run)
}

async fn compare(client: &Client, run: &str) -> Result<v1::ReproductionReport> {
    let compared = client.read(|client| {
        let mut provenance = client.provenance();
        let request =
            v1::CompareReproductionRequest { project: client.project, run: run.to_owned() };
        async move { provenance.compare_reproduction(request).await }
    });
    compared.await
}

struct ReportView<'a>(&'a v1::ReproductionReport);

impl Printable for ReportView<'_> {
    fn json(&self) -> Result<Value> {
        json_of("ReproductionReport", self.0)
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut table =
            Table::new(["OUTPUT", "RESULT", "VERSION", "CHANGED FILES"].map(Column::new), "");
        for output in &self.0.outputs {
            let files = |limit: usize| {
                let mut names = Vec::from_iter(output.changed_files.iter().take(limit).cloned());
                let omitted = output.changed_files_total.saturating_sub(names.len() as u64);
                names.extend((omitted > 0).then(|| format!("and {omitted} more")));
                names.join(", ")
            };
            // `is_version` marks the output that was registered as the version.
            let version = if output.is_version { self.0.version.as_str() } else { "" };
            table.row([
                Cell::new(&output.name),
                Cell::new(&output.verdict),
                Cell::new(version),
                Cell::with_csv(files(FILES_SHOWN), files(usize::MAX)),
            ]);
        }
        table
    }

    fn names(&self) -> Vec<String> {
        vec![self.0.run.clone()]
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut text = self.table(options).render(options);
        for metric in &self.0.metrics {
            // All digits, because the values may differ only in the last.
            let [before, after] = [metric.original, metric.value]
                .map(|value| value.map_or("none".to_owned(), |value| value.to_string()));
            let _ = writeln!(
                text,
                "metric {} was {before} and is {after}",
                escape_controls(&metric.name)
            );
        }
        for change in &self.0.changed_inputs {
            let _ = writeln!(text, "{}", escape_controls(change));
        }
        Some(text)
    }
}
