//! Turns flags and answers into the settings of the evaluation, the gate and the deployment.

use std::io::{BufRead, Write};
use std::path::Path;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_examples::AnswerKind;
use runyard_init::{
    GateMetric, InitError, LabelCounts, METRIC_NAMES, ReleaseOptions, Scoring, TestData,
};
use runyard_output::escape_controls;
use runyard_pipeline::{ExampleColumns, ExampleId, ExampleLayout, Goal};

use super::from_run::Observation;
use super::test_data::{ColumnChoices, TableSurvey, TestSource};
use super::{DEFAULT_NAME, ask};

/// The answer for test data without labels.
const NO_LABEL: &str = "-";

/// The flags of `init --from-run` for the stages after the training.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Evaluation and deployment, with --from-run")]
#[command(group = clap::ArgGroup::new("judged").multiple(true))]
pub(super) struct ReleaseArgs {
    /// Judge the model through this server, and deploy it. Use single quotes, and listen on $HOST and $PORT
    #[arg(long, value_name = "COMMAND", requires = "from_run", conflicts_with_all = ["command", "from_wandb"], group = "judged")]
    serve: Option<String>,
    /// Give the server no GPU [default: one, if the training had any]
    #[arg(long, requires = "serve")]
    serve_on_cpu: bool,
    /// Judge the model on these examples: a folder whose subfolders are the classes, a table (CSV, JSON Lines,
    /// Parquet or Arrow), or `dataset://NAME[/PATH]`
    #[arg(long, value_name = "PATH", requires = "from_run", conflicts_with_all = ["command", "from_wandb"], group = "judged")]
    test_data: Option<String>,
    /// Other examples in the same form, for a second test that only releases take
    #[arg(long, value_name = "PATH", requires = "judged")]
    holdout_data: Option<String>,
    /// The table's column with the right answer, or a second folder with a file of the same name for each
    /// example, such as its mask or transcript [default: the subfolders, or ask]
    #[arg(long, value_name = "COLUMN|FOLDER", requires = "judged")]
    label: Option<String>,
    /// The table's column with each example's ID [default: a column of paths, or a hash of today's columns]
    #[arg(long, value_name = "COLUMN", requires = "judged")]
    id: Option<String>,
    /// The table's column that groups correlated examples, such as a speaker or a patient
    #[arg(long, value_name = "COLUMN", requires = "judged")]
    cluster: Option<String>,
    /// A column that names files, and the folder at which its paths start; repeatable [default: where the files are]
    #[arg(long, value_name = "COLUMN=FOLDER", requires = "judged")]
    files: Vec<String>,
    /// Take only the table's rows with this value, as in split=test; repeatable
    #[arg(long = "where", value_name = "COLUMN=VALUE", requires = "judged")]
    filter: Vec<String>,
    /// Take the table's rows although a column such as `split` or `fold` has several values
    #[arg(long, requires = "judged")]
    all_rows: bool,
    /// Read the test data with your own function, as for a pickle or a split that your code makes
    #[arg(long, requires = "judged", conflicts_with_all = ["id", "cluster", "files", "filter"])]
    read_by_script: bool,
    /// A further file or folder that the evaluation script reads, such as annotations; repeatable
    #[arg(long, value_name = "PATH", requires = "judged")]
    test_file: Vec<String>,
    /// The gate's metric, such as accuracy, f1_macro, roc_auc or mae. For any other name, such as dice or mAP,
    /// you write a function that scores it [default: ask]
    #[arg(long, value_name = "NAME", requires = "judged")]
    metric: Option<String>,
    /// Whether higher or lower values of your own metric are better [default: ask]
    #[arg(long, value_name = "DIRECTION", requires = "judged", value_parser = ["max", "min"])]
    goal: Option<String>,
    /// The worst acceptable value of the metric, such as 0.8 [default: ask]
    #[arg(long, value_name = "VALUE", requires = "judged", allow_negative_numbers = true)]
    bound: Option<String>,
    /// How much worse than the champion a model may be: 2pt, or for an error a number in its unit [default: ask]
    #[arg(long, value_name = "VALUE", requires = "judged")]
    margin: Option<String>,
    /// A file or directory that the run wrote, which is the model or a part of it; repeatable [default:
    /// the one folder with model files]
    #[arg(long, value_name = "PATH", requires = "from_run", conflicts_with_all = ["command", "from_wandb"])]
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
        serves_on_cpu: args.serve_on_cpu,
        ..ReleaseOptions::default()
    };
    if args.serve.is_none() && args.test_data.is_none() {
        return Ok(options);
    }
    let is_interactive = ask::is_interactive(env);
    if !is_interactive && args.test_data.is_none() {
        args.require_all(None)?;
    }

    let question = "Which folder, table or dataset:// has the test examples?";
    let text = Dialogue::on_terminal()
        .value(args.test_data.as_deref(), question, None, |it| Ok(it.to_owned()))?;
    let source = TestSource::open(env, root, observation, &text).await?;
    let mut dialogue = Dialogue { is_silent: !is_interactive, ..Dialogue::on_terminal() };
    let source = select_test(args, source, &mut dialogue)?;
    if !is_interactive {
        args.require_all(Some(&source))?;
    }

    // No answer is wasted on a pipeline that cannot be written.
    options.test_data = Some(TestData::at(&source.from));
    runyard_init::check_release_options(&observation.run, &options).map_err(usage_error)?;

    let (test_data, scoring) = judge(args, &source, root, &mut dialogue)?;
    if let Some(text) = &args.holdout_data {
        let holdout = TestSource::open(env, root, observation, text).await?;
        let holdout = select_test(args, holdout, &mut dialogue)?;
        options.holdout_data = Some(holdout_data(args, (&test_data, &scoring), &holdout, root)?);
    }
    Ok(ReleaseOptions { test_data: Some(test_data), scoring, ..options })
}

/// Narrows a folder with several splits to its test. Asks for it, unless it is plain.
fn select_test(
    args: &ReleaseArgs,
    source: TestSource,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<TestSource> {
    if args.read_by_script {
        return Ok(source);
    }
    source.select_test((args.label.as_deref(), &args.filter), &mut |from, parts| {
        let problem = escape_controls(&format!("`{from}` has several splits"));
        let list = escape_controls(&runyard_examples::column_list(parts));
        let refusal =
            || CliError::usage(problem.clone()).help(format!("name the test in it: {list}"));
        if dialogue.is_silent {
            return Err(refusal());
        }
        dialogue.value(None, &format!("{problem}: {list}\nWhich one is the test?"), None, |text| {
            parts.contains(&text).then(|| text.to_owned()).ok_or_else(refusal)
        })
    })
}

/// Reads the holdout's examples with the flags and answers that settled the `first` test.
fn holdout_data(
    args: &ReleaseArgs,
    (first, Scoring { metric, bound, margin }): (&TestData, &Scoring),
    source: &TestSource,
    root: &Path,
) -> Result<TestData> {
    let (ExampleLayout::Rows(ExampleColumns { label, .. })
    | ExampleLayout::Script { label }
    | ExampleLayout::Files { label_folder: label }) = &first.examples.layout;
    let args = ReleaseArgs {
        label: args.label.clone().or_else(|| label.clone()),
        metric: Some(metric.name().to_owned()),
        goal: Some(if metric.lower_is_better() { "min" } else { "max" }.to_owned()),
        bound: Some(bound.clone()),
        margin: Some(margin.clone()),
        ..args.clone()
    };
    let mut dialogue =
        Dialogue { keyboard: std::io::empty(), terminal: std::io::sink(), is_silent: true };
    let (data, _) = judge(&args, source, root, &mut dialogue)?;

    let [own, other] = [&data, first].map(|it| Path::new(&it.examples.from));
    if data.dataset == first.dataset && (own.starts_with(other) || other.starts_with(own)) {
        return Err(CliError::usage("--holdout-data and --test-data overlap; nothing was written")
            .help("put the holdout's examples into a folder, table or dataset of their own"));
    }
    Ok(data)
}

impl ReleaseArgs {
    fn require_all(&self, source: Option<&TestSource>) -> Result<()> {
        let survey = source.map(|it| self.survey(it)).transpose()?.flatten();
        let is_scored = self.metric.as_ref().is_some_and(|name| AnswerKind::of(name).is_none());
        let flags = [
            (self.test_data.is_some(), "--test-data", "data/val"),
            (self.label.is_some() || is_scored || survey.is_none(), "--label", "COLUMN"),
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
        let columns = survey.filter(|_| names.contains(&"--label")).map(|it| it.column_list());
        Err(CliError::usage(format!("the gate needs {}; nothing was written", names.join(", ")))
            .help(format!(
                "add flags such as `{}`, or answer the questions on a terminal{}",
                example.join(" "),
                columns.map(|columns| format!("; the columns are {columns}")).unwrap_or_default()
            )))
    }

    /// Returns `None` unless the test data is a table that Runyard reads.
    fn survey(&self, source: &TestSource) -> Result<Option<TableSurvey>> {
        let is_table = !self.read_by_script && source.is_table(self.label.as_deref())?;
        is_table.then(|| source.survey()).transpose()
    }
}

/// Settles what the examples are and how they are scored, for the pipeline in `root`.
fn judge(
    args: &ReleaseArgs,
    source: &TestSource,
    root: &Path,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<(TestData, Scoring)> {
    let survey = args.survey(source)?;
    let (layout, labels) = match &survey {
        Some(survey) => table_labels(args, (source, survey), root, dialogue)?,
        None if args.read_by_script => {
            (ExampleLayout::Script { label: args.label.clone() }, LabelCounts::new())
        }
        None => folder_labels(args, source, dialogue)?,
    };
    if !args.all_rows {
        source.require_one_split(&layout)?;
    }

    let question = format!("Metrics: {METRIC_NAMES}, or a name of your own\nWhich one decides?");
    let further = args
        .test_file
        .iter()
        .map(|path| source.further_path(root, path))
        .collect::<Result<Vec<_>>>()?;
    let flagged_goal = args.goal.as_deref().map(parse_goal).transpose()?;
    let (name, data) = dialogue.value(args.metric.as_deref(), &question, None, |name| {
        let data = source.describe(root, (layout.clone(), name), survey.as_ref(), &further)?;
        if !GateMetric::needs_goal(name) {
            GateMetric::parse(name, flagged_goal, &labels).map_err(usage_error)?;
        }
        Ok((name.to_owned(), data))
    })?;
    let mut goal = flagged_goal;
    if goal.is_none() && GateMetric::needs_goal(&name) && !dialogue.is_silent {
        let question = format!(
            "You will write the function that scores {}. Is its goal max or min?",
            escape_controls(&name)
        );
        goal = Some(dialogue.value(None, &question, None, parse_goal)?);
    }
    let metric = GateMetric::parse(&name, goal, &labels).map_err(usage_error)?;

    let mut notes = data.notes.clone();
    notes.extend(metric.classes_notes(&labels));
    Ok((TestData { notes, ..data }, limits(args, metric, dialogue)?))
}

fn parse_goal(text: &str) -> Result<Goal> {
    match text {
        "max" => Ok(Goal::Max),
        "min" => Ok(Goal::Min),
        _ => Err(CliError::usage("answer `max` if higher is better, and otherwise `min`")),
    }
}

fn table_labels(
    args: &ReleaseArgs,
    (source, survey): (&TestSource, &TableSurvey),
    root: &Path,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<(ExampleLayout, LabelCounts)> {
    let mut choices = ColumnChoices {
        id: args.id.as_deref(),
        cluster: args.cluster.as_deref(),
        files: &args.files,
        filter: &args.filter,
        earlier_id: earlier_id(root, &source.from),
        label: None,
    };
    // A mistake in these flags must not be taken for a wrong answer.
    if args.label.is_none() && !dialogue.is_silent {
        source.labels(&source.table_layout(survey, &choices)?)?;
    }
    choices.label = args.label.as_deref();

    let columns = survey.column_list();
    let question = format!("Columns: {columns}\nWhich one is the label ({NO_LABEL} for none)?");
    let given = choices.label.or(dialogue.is_silent.then_some(NO_LABEL));
    dialogue.value(given, &question, None, |name| {
        let label = Some(name).filter(|name| *name != NO_LABEL);
        let layout = source.table_layout(survey, &ColumnChoices { label, ..choices.clone() })?;
        Ok((layout.clone(), source.labels(&layout)?))
    })
}

fn folder_labels(
    args: &ReleaseArgs,
    source: &TestSource,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<(ExampleLayout, LabelCounts)> {
    if args.id.is_some()
        || args.cluster.is_some()
        || !args.files.is_empty()
        || !args.filter.is_empty()
    {
        let problem = format!(
            "--id, --cluster, --files and --where are for a table, but each file in `{}` is an example",
            source.from
        );
        return Err(
            CliError::usage(escape_controls(&problem)).help("leave them out, or name the table")
        );
    }

    let question = format!("Which folder has a label for each file ({NO_LABEL} for none)?");
    let needs_no_folder = dialogue.is_silent || source.has_subfolders()?;
    dialogue.value(
        args.label.as_deref().or(needs_no_folder.then_some(NO_LABEL)),
        &question,
        None,
        |text| {
            let folder = Some(text).filter(|text| *text != NO_LABEL);
            let folder = folder.map(|it| source.label_folder(it)).transpose()?;
            let layout =
                ExampleLayout::Files { label_folder: folder.map(|it| source.selected_part(it)) };
            Ok((layout.clone(), source.labels(&layout)?))
        },
    )
}

/// Returns what identifies the examples at `from` in the existing pipeline file, so that they keep their IDs.
fn earlier_id(root: &Path, from: &str) -> Option<ExampleId> {
    let text = fs_err::read_to_string(root.join(DEFAULT_NAME)).ok()?;
    let stages = runyard_pipeline::parse(DEFAULT_NAME, &text).ok()?.pipeline.stages;
    let examples =
        stages.into_iter().filter_map(|stage| stage.examples).find(|it| it.from == from)?;
    let ExampleLayout::Rows(columns) = examples.layout else { return None };
    Some(columns.id)
}

fn limits(
    args: &ReleaseArgs,
    metric: GateMetric,
    dialogue: &mut Dialogue<impl BufRead, impl Write>,
) -> Result<Scoring> {
    let name = escape_controls(metric.name());
    let extreme = if metric.lower_is_better() { "highest" } else { "lowest" };
    let question = format!("What is the {extreme} acceptable {name}?");
    let bound = dialogue.value(args.bound.as_deref(), &question, None, |text| {
        metric.parse_bound(text).map_err(usage_error)
    })?;

    let (unit, suggestion) =
        if metric.has_points(&bound) { ("points", Some("2pt")) } else { ("its own unit", None) };
    let question =
        format!("How much worse than the champion's may a model's {name} be, in {unit}?");
    let margin = dialogue.value(args.margin.as_deref(), &question, suggestion, |text| {
        metric.parse_margin(text, &bound).map_err(usage_error)
    })?;
    Ok(Scoring { metric, bound, margin })
}

struct Dialogue<R, W> {
    keyboard: R,
    terminal: W,
    /// Whether there is no terminal to ask, so that an optional question is left out.
    is_silent: bool,
}

impl Dialogue<std::io::StdinLock<'static>, std::io::Stderr> {
    fn on_terminal() -> Self {
        Self { keyboard: std::io::stdin().lock(), terminal: std::io::stderr(), is_silent: false }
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
mod tests;
