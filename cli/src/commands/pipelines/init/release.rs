//! Turns flags and answers into the settings of the evaluation, the gate and the deployment.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_init::{GateMetric, InitError, METRIC_NAMES, ReleaseOptions, Scoring};
use runyard_output::escape_controls;

use super::ask;
use super::from_run::Observation;
use super::test_data::{self, TestData};

/// The flags of `init --from-run` for the stages after the training.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Evaluation and deployment, with --from-run")]
#[command(group = clap::ArgGroup::new("judged").multiple(true))]
pub(super) struct ReleaseArgs {
    /// Judge the model through this server, and deploy it. Use single quotes, and listen on $HOST and $PORT
    #[arg(long, value_name = "COMMAND", requires = "from_run", group = "judged")]
    serve: Option<String>,
    /// Judge the model on the examples in this CSV, TSV or JSON Lines file
    #[arg(long, value_name = "FILE", requires = "from_run", group = "judged")]
    test_data: Option<PathBuf>,
    /// The column of the test data that has the right answer [default: ask]
    #[arg(long, value_name = "COLUMN", requires = "judged")]
    label: Option<String>,
    /// The gate's metric, such as accuracy, f1, f1_macro, roc_auc, mae or rmse [default: ask]
    #[arg(long, value_name = "NAME", requires = "judged")]
    metric: Option<String>,
    /// The worst acceptable value of the metric, such as 0.8 [default: ask]
    #[arg(long, value_name = "VALUE", requires = "judged", allow_negative_numbers = true)]
    bound: Option<String>,
    /// How much worse than the champion a model may be: 2pt, or for an error a number in its unit [default: ask]
    #[arg(long, value_name = "VALUE", requires = "judged")]
    margin: Option<String>,
    /// A file or directory that the run wrote, which is the model or a part of it; repeatable [default:
    /// the one folder with model files]
    #[arg(long, value_name = "PATH", requires = "from_run")]
    model: Vec<String>,
}

/// Converts a refusal of the generator.
pub(super) fn usage_error(error: InitError) -> CliError {
    CliError::usage(escape_controls(&error.problem)).help(escape_controls(&error.remedy))
}

/// Returns the options. Asks for those that are missing, if `--serve` or `--test-data` is given.
pub(super) async fn options(
    env: &CommandContext,
    args: &ReleaseArgs,
    root: &Path,
    observation: &Observation,
) -> Result<ReleaseOptions> {
    let mut options = ReleaseOptions {
        model_paths: args.model.clone(),
        serve: args.serve.clone(),
        ..ReleaseOptions::default()
    };
    if args.serve.is_none() && args.test_data.is_none() {
        return Ok(options);
    }
    if !ask::is_interactive(env) {
        args.require_all()?;
    }

    let given = args.test_data.as_ref().map(|path| path.to_string_lossy());
    let question = "Which file has the test examples (CSV or JSON Lines)?";
    let path = Dialogue::on_terminal()
        .value(given.as_deref(), question, None, |it| test_data::locate(root, Path::new(it)))?;
    let data = TestData::parse(&path, observation.read_file(env, root, &path).await?)?;
    options.test_data = Some(path);

    // No answer is wasted on a pipeline that cannot be written.
    runyard_init::check_release_options(&observation.run, &options).map_err(usage_error)?;
    options.scoring = scoring(args, &data, &mut Dialogue::on_terminal())?;
    Ok(options)
}

impl ReleaseArgs {
    fn require_all(&self) -> Result<()> {
        let flags = [
            (self.test_data.is_some(), "--test-data", "data/test.csv"),
            (self.label.is_some(), "--label", "COLUMN"),
            (self.metric.is_some(), "--metric", "accuracy"),
            (self.bound.is_some(), "--bound", "0.8"),
            (self.margin.is_some(), "--margin", "2pt"),
        ];
        let missing = flags.iter().filter(|(is_given, ..)| !is_given);
        let names = Vec::from_iter(missing.clone().map(|(_, flag, _)| *flag));
        if names.is_empty() {
            return Ok(());
        }

        let example = Vec::from_iter(missing.map(|(_, flag, value)| format!("{flag} {value}")));
        Err(CliError::usage(format!("the gate needs {}; nothing was written", names.join(", ")))
            .help(format!(
                "add flags such as `{}`, or answer the questions on a terminal",
                example.join(" ")
            )))
    }
}

fn scoring(
    args: &ReleaseArgs,
    data: &TestData,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<Scoring> {
    let question =
        format!("Columns: {}\nWhich one is the label?", escape_controls(&data.column_list()));
    let with_labels = |name: &str| -> Result<(String, BTreeSet<String>)> {
        Ok((name.to_owned(), data.labels(name)?))
    };
    let (label, labels) = dialogue.value(args.label.as_deref(), &question, None, with_labels)?;

    let question = format!("Metrics: {METRIC_NAMES}\nWhich one decides?");
    let metric = dialogue.value(args.metric.as_deref(), &question, None, |name| {
        GateMetric::parse(name, &labels).map_err(usage_error)
    })?;

    let name = escape_controls(metric.name());
    let extreme = if metric.lower_is_better() { "highest" } else { "lowest" };
    let question = format!("What is the {extreme} acceptable {name}?");
    let bound = dialogue.value(args.bound.as_deref(), &question, None, |text| {
        metric.parse_bound(text).map_err(usage_error)
    })?;

    let (unit, suggestion) =
        if metric.has_points() { ("points", Some("2pt")) } else { ("its own unit", None) };
    let question =
        format!("How much worse than the champion's may a model's {name} be, in {unit}?");
    let margin = dialogue.value(args.margin.as_deref(), &question, suggestion, |text| {
        metric.parse_margin(text).map_err(usage_error)
    })?;
    Ok(Scoring { label, metric, bound, margin })
}

struct Dialogue<R, W> {
    keyboard: R,
    terminal: W,
}

impl Dialogue<std::io::StdinLock<'static>, std::io::Stderr> {
    fn on_terminal() -> Self {
        Self { keyboard: std::io::stdin().lock(), terminal: std::io::stderr() }
    }
}

impl<R: BufRead, W: Write> Dialogue<R, W> {
    /// Parses the value of a flag. Without one, asks until the answer can be parsed.
    fn value<T>(
        &mut self,
        flag: Option<&str>,
        question: &str,
        suggestion: Option<&str>,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<T> {
        if let Some(text) = flag {
            return parse(text.trim());
        }

        let default = suggestion.map(|text| format!(" [{text}]")).unwrap_or_default();
        loop {
            // Write errors are ignored: without a prompt, no answer arrives.
            let _ =
                write!(self.terminal, "{question}{default} ").and_then(|()| self.terminal.flush());
            let mut answer = String::new();
            let bytes = self.keyboard.read_line(&mut answer).map_err(|error| {
                CliError::failed("failed to read the answer from stdin").because(error)
            })?;
            if bytes == 0 {
                return Err(CliError::new(
                    CliErrorKind::Cancelled,
                    "cancelled; nothing was written",
                )
                .help("`runyard init --help` lists the flags that answer these questions"));
            }

            let typed = Some(answer.trim()).filter(|text| !text.is_empty());
            match typed.or(suggestion).map(&parse) {
                Some(Ok(value)) => return Ok(value),
                Some(Err(error)) => {
                    let _ = write!(self.terminal, "{}", error.render());
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(args: &ReleaseArgs, typed: &str) -> (Result<Scoring>, String) {
        let data = TestData::parse("test.csv", "age,left\n30,yes\n40,no\n".into()).expect("parses");
        let mut dialogue = Dialogue { keyboard: typed.as_bytes(), terminal: Vec::new() };
        let scoring = scoring(args, &data, &mut dialogue);
        (scoring, String::from_utf8_lossy(&dialogue.terminal).into_owned())
    }

    #[test]
    fn wrong_answer_is_explained_and_asked_again() {
        let (scoring, shown) =
            answered(&ReleaseArgs::default(), "\nLeft\nleft\nf1\nf1:yes\n80\n80%\n\n");
        let Scoring { label, metric, bound, margin } = scoring.expect("is complete");
        assert_eq!(
            [label.as_str(), metric.name(), &bound, &margin],
            ["left", "f1:yes", "80%", "2pt"]
        );
        assert!(shown.contains("no column `Left`") && shown.contains("such as 0.8"), "{shown}");
        assert!(
            answered(&ReleaseArgs::default(), "left\n").0.is_err(),
            "the end of the input cancels"
        );
    }

    #[test]
    fn flags_are_not_asked_for_and_missing_ones_are_named() {
        let (label, metric) = (Some("age".into()), Some("mae".into()));
        let args =
            ReleaseArgs { label, metric, test_data: Some("a.csv".into()), ..Default::default() };
        let (scoring, shown) = answered(&args, "5\n\n0.5\n");
        assert_eq!(scoring.expect("is complete").margin, "0.5");
        assert!(shown.starts_with("What is the highest acceptable mae?") && !shown.contains("2pt"));

        let error = args.require_all().expect_err("two are missing");
        assert!(error.message().contains("needs --bound, --margin;"), "{error}");
    }
}
