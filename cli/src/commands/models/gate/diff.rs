//! `runyard gate diff`: compares the stored results behind a gate's decision, example by example.
//!
//! The baseline is the champion, or the anchor: a fixed version that the gate also compares with.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_evaluation::gate::{
    CheckSpec, DecisionRecord, Diff, Goal, ResultsSource, SideRecord, find_column,
};
use runyard_evaluation::results::{Results, ResultsOptions, ResultsPart, Table, parse_recorded};
use runyard_output::{escape_controls, join_lines};
use runyard_proto::v1;

use super::diff_view::DiffView;

/// The default number of examples in each list of a table.
const EXAMPLES_SHOWN: usize = 10;
/// Limit on the size of one model's results in bytes, because they are held in memory.
const BYTES_MAX: u64 = 4 << 30;

/// Arguments of `runyard gate diff`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// RUN or RUN/STAGE
    name: String,
    /// Check whose metric is compared [default: the one with the most severe verdict]
    #[arg(long, value_name = "NAME")]
    check: Option<String>,
    /// Compare this column instead, such as a score per image if the check is on mAP
    #[arg(long, value_name = "COLUMN", conflicts_with = "check")]
    score: Option<String>,
    /// Whether lower or higher values of that column are better [default: min for known losses, else max]
    #[arg(long, value_parser = ["min", "max"], requires = "score")]
    goal: Option<String>,
    /// Compare with the check's anchor instead of the champion
    #[arg(long)]
    anchor: bool,
    /// Show only these columns [default: all; in Markdown, those of the gate's `show`]
    #[arg(long, value_name = "COLUMN,…", value_delimiter = ',')]
    columns: Vec<String>,
    /// Show at most N entries in each list; 0 shows all [default: 10 in a table or Markdown, otherwise all]
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<usize>,
}

/// Runs `runyard gate diff`.
pub(super) async fn run(args: Args, client: &Client, env: &CommandContext) -> Result<ExitOutcome> {
    let gate = client.get_gate(&client.resolve_target(&args.name).await?.key()).await?;
    let mut record = decision_record(&gate)?;
    if args.anchor {
        // An unknown name must be reported with all the gate's checks.
        select_checks(&record, args.check.as_deref())?;
        record = record.for_anchor_of(args.check.as_deref());
    }
    if record.spec.is_holdout {
        return Err(CliError::usage(format!(
            "{} is a holdout, which shows no examples",
            gate.task
        ))
        .help("compare the models at the gate that pull requests take"));
    }

    let goal = args.goal.as_deref().map(|goal| if goal == "min" { Goal::Min } else { Goal::Max });
    let score = args.score.as_deref().map(|score| CheckSpec::for_score(score, goal));
    let checks = match &score {
        Some(score) => vec![score],
        None => select_checks(&record, args.check.as_deref())?,
    };
    let (role, baseline) = select_baseline(&gate.task, &record, args.anchor)?;
    let sources = record.sources.as_ref().ok_or_else(|| {
        CliError::not_found(format!("the decision of {} does not name its results", gate.task))
            .help("an earlier version decided this gate; run the pipeline again")
    })?;

    let baseline_sources = if args.anchor { &sources.anchor } else { &sources.champion };
    let candidate_rows =
        read_results(client, env, &record.candidate, &sources.candidate, &sources.options).await?;
    let baseline_rows = match baseline {
        Some(side) => {
            Some(read_results(client, env, side, baseline_sources, &sources.options).await?)
        }
        None => None,
    };
    let baseline_rows = baseline_rows.as_ref().unwrap_or(&candidate_rows);

    let (check, diff) =
        Diff::first_of(&candidate_rows, baseline_rows, &checks).map_err(|problem| {
            let scores = Diff::changed_scores(&candidate_rows, baseline_rows);
            let help = if scores.is_empty() {
                format!("`runyard gate show {}` has the details", gate.task)
            } else {
                format!("`--score` can compare {}", escape_controls(&scores.join(", ")))
            };
            let label = &record.candidate.label;
            CliError::failed(match baseline {
                Some(_) => format!("cannot compare {label} with the {role}: {problem}"),
                None => format!("cannot rank the examples of {label}: {problem}; use `--score`"),
            })
            .help(help)
        })?;
    let diff = if baseline.is_some() { diff } else { diff.without_baseline() };

    let available = diff.columns();
    let columns = chosen_columns(&available, &args.columns)?;
    let limit = args.limit.or(env.printer.default_limit(EXAMPLES_SHOWN));
    let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let has_explicit_columns = !args.columns.is_empty();
    let mut slices = diff.slices(usize::MAX);
    slices.retain(|slice| columns.contains(&slice.column));

    // Markdown is often posted publicly, so by default it has only the columns that the gate names.
    // A slice is the examples that share a column's value. `by` is what the check slices by.
    let slice_columns = record.spec.show.iter().chain(&check.by);
    let slice_columns: Vec<&str> =
        slice_columns.filter_map(|name| find_column(&available, name)).collect();
    let example_columns: Vec<&str> =
        record.spec.show.iter().filter_map(|name| find_column(&available, name)).collect();
    let publishable = |names: &[&str]| -> Vec<String> {
        columns
            .iter()
            .filter(|column| has_explicit_columns || names.contains(&column.as_str()))
            .cloned()
            .collect()
    };

    env.printer.show(&DiffView {
        task: &gate.task,
        role,
        labels: [baseline.map_or("", |side| side.label.as_str()), record.candidate.label.as_str()],
        tables: [baseline_rows, &candidate_rows],
        check,
        diff,
        limit,
        slices,
        markdown_columns: publishable(&example_columns),
        markdown_slice_columns: publishable(&slice_columns),
        columns,
    })?;
    Ok(ExitOutcome::OK)
}

fn decision_record(gate: &v1::GateView) -> Result<DecisionRecord> {
    if gate.record_json.is_empty() {
        return Err(CliError::not_found(format!("{} has no decision record", gate.task))
            .help(format!("`runyard gate show {}` shows its state", gate.task)));
    }
    DecisionRecord::from_bytes(gate.record_json.as_bytes())
        .context(CliErrorKind::Failed, || format!("failed to read the decision of {}", gate.task))
}

/// Returns the named check, or else all checks with the most important first.
fn select_checks<'a>(record: &'a DecisionRecord, name: Option<&str>) -> Result<Vec<&'a CheckSpec>> {
    record.checks_to_diff(name).ok_or_else(|| {
        let name = name.unwrap_or_default();
        let available: Vec<&str> =
            record.spec.checks.iter().map(|check| check.name.as_str()).collect();
        CliError::not_found(format!("the gate has no check `{name}`"))
            .help(format!("available checks: {}", available.join(", ")))
    })
}

/// Returns the role and the record of the model that the candidate is compared with. A first model
/// has no such record.
fn select_baseline<'a>(
    task: &str,
    record: &'a DecisionRecord,
    is_anchor: bool,
) -> Result<(&'static str, Option<&'a SideRecord>)> {
    let (role, side, failure) = if is_anchor {
        ("anchor", &record.anchor, &record.anchor_broken)
    } else {
        (record.spec.champion_role(), &record.champion, &record.champion_broken)
    };
    let problem = match (side, failure) {
        (None, Some(reason)) => {
            format!("the {role} could not be evaluated: {}", join_lines(reason))
        }
        (None, None) if is_anchor => format!("{task} had no {role} to compare with"),
        _ => return Ok((role, side.as_ref())),
    };
    Err(CliError::not_found(problem)
        .help(format!("`runyard gate show {task}` has the candidate's own figures")))
}

/// Downloads a model's results and parses them as the gate did.
async fn read_results(
    client: &Client,
    env: &CommandContext,
    side: &SideRecord,
    sources: &[ResultsSource],
    options: &ResultsOptions,
) -> Result<Table> {
    let mut trees = Vec::new();
    let mut bytes_left = BYTES_MAX;
    for source in sources {
        let description = format!("the results of {}", source.task);
        let mut files = match client.read_tree(&source.root, &description, bytes_left).await {
            Ok(files) => files,
            Err(error) => return Err(expiry_error(client, source).await.unwrap_or(error)),
        };
        for (name, bytes) in &mut files {
            name.insert_str(0, &source.prefix);
            bytes_left = bytes_left.saturating_sub(bytes.len() as u64);
        }
        trees.push(files);
    }

    let files: Vec<Vec<(&str, &[u8])>> = trees
        .iter()
        .map(|files| files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect())
        .collect();
    let parts = sources.iter().zip(&files);
    let parts: Vec<_> =
        parts.map(|(source, files)| ResultsPart { files, axes: &source.axes }).collect();
    let label = &side.label;
    let results = parse_recorded(&parts, options, &side.results_digest)
        .context(CliErrorKind::Failed, || format!("failed to parse the results of {label}"))?;
    let Results::Rows(table) = results else {
        return Err(CliError::failed(format!("{label} has no per-example rows"))
            .help("write one row per example, with its ID, to the stage's `results`"));
    };

    if table.digest().to_string() != side.results_digest {
        env.printer.warn(&format!(
            "this version reads the results of {} differently than the gate did, so figures may differ",
            escape_controls(label)
        ));
    }
    Ok(table)
}

/// Returns the error for results that could not be read because they have expired, if they have.
async fn expiry_error(client: &Client, source: &ResultsSource) -> Option<CliError> {
    let (run_name, _) = source.task.split_once('/')?;
    let run = client.get_run(run_name).await.ok()?;
    let mut outputs =
        run.stages.iter().flat_map(|stage| &stage.tasks).flat_map(|task| &task.outputs);
    let reason = outputs.find(|output| output.root == source.root)?.expired.as_ref()?;
    let error = CliError::not_found(format!("the results of {} have {reason}", source.task));
    Some(error.help("`runyard gate show` still has the decision"))
}

/// Returns the `requested` columns as the results spell them, or all if none is requested.
fn chosen_columns(available: &[String], requested: &[String]) -> Result<Vec<String>> {
    if requested.is_empty() {
        return Ok(available.to_vec());
    }
    let find = |name: &String| {
        find_column(available, name).map(str::to_owned).ok_or_else(|| {
            CliError::not_found(format!("the results have no column `{name}`"))
                .help(format!("available columns: {}", escape_controls(&available.join(", "))))
        })
    };
    requested.iter().map(find).collect()
}
