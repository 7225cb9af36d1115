//! `runyard init`: generates a pipeline file from a run, a command or the files of DVC or W&B, with its gaps marked.

mod ask;
mod datasets;
mod from_run;
mod release;
mod test_data;
mod unpacked;

use std::path::{Path, PathBuf};

use runyard_client::{CommandContext, files};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_init::{EVALUATION_SCRIPT_NAME, InitError, PipelineGap, ReleaseOptions};
use runyard_output::{OutputFormat, count, escape_controls};
use runyard_pipeline::WandbSweep;

use super::pipeline_file::{DEFAULT_NAME, DiagnosticFormat, print_errors};
use crate::commands::runs::run::{IncludeArgs, include_in_snapshot, pipeline_name_for_dir};

/// Arguments of `runyard init`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Repository directory; --from-run defaults to the run's instead
    #[arg(value_name = "DIR", default_value = ".")]
    #[arg(default_value_if("from_run", clap::builder::ArgPredicate::IsPresent, None))]
    dir: Option<PathBuf>,
    /// Take the command, the packages and the outputs from what this `runyard run -- COMMAND` did
    #[arg(long, value_name = "RUN", conflicts_with_all = ["from_wandb", "command"])]
    from_run: Option<String>,
    /// Name of the pipeline [default: the directory's name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Convert this W&B sweep file
    #[arg(long, value_name = "FILE")]
    from_wandb: Option<PathBuf>,
    /// Overwrite an existing runyard.yaml, and the list of packages that --from-run writes; never runyard_eval.py
    #[arg(long)]
    force: bool,
    /// Print the file instead of writing it
    #[arg(long, conflicts_with = "include")]
    dry_run: bool,
    #[command(flatten)]
    included: IncludeArgs,
    /// Exit with status 3 if the file has a `TODO`; it is still written
    #[arg(long)]
    strict: bool,
    /// Write one stage that runs this command; `sbatch SCRIPT` also gives its resources [default: import dvc.yaml, or ask on a terminal]
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "from_wandb")]
    command: Vec<String>,
    #[command(flatten)]
    release: release::ReleaseArgs,
}

/// Runs `runyard init`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let observed = match &args.from_run {
        Some(run) => Some(Box::pin(from_run::observe(env, run)).await?),
        None => None,
    };
    let dir = match (&args.dir, &observed) {
        (Some(dir), _) => dir.as_path(),
        (None, Some(observed)) => from_run::directory_of(&observed.run)?,
        (None, None) => Path::new("."),
    };
    let root = fs_err::canonicalize(dir)
        .context(CliErrorKind::NotFound, || format!("cannot find directory `{}`", dir.display()))?;
    let run_pipeline = observed.as_ref().map(|observed| observed.pipeline.clone());
    let name = args.name.clone().or(run_pipeline).unwrap_or_else(|| pipeline_name_for_dir(&root));
    runyard_types::PipelineName::new(&name).map_err(|error| {
        CliError::usage(error.to_string()).help("choose another name with --name")
    })?;

    let file = root.join(DEFAULT_NAME);
    check_overwrite(&args, &file)?;

    let from_command = |command: &str| {
        runyard_init::generate_from_command(&root, &name, command)
            .map_err(|reason| release::usage_error(InitError::unusable_command(reason)))
    };
    let mut judged = None;
    let generated = match (&observed, &args.from_wandb) {
        (Some(observed), _) => {
            let mut options =
                Box::pin(release::options(env, &args.release, &root, observed)).await?;
            let mut proposed =
                runyard_init::propose_datasets(&root, &name, &observed.run, &options);
            if !args.dry_run && Box::pin(datasets::offer(env, &root, &mut proposed)).await? {
                options.datasets = proposed;
            }
            judged = options.test_data.is_some().then(|| options.clone());
            runyard_init::generate_from_run(&root, &name, &observed.run, &options)
                .map_err(release::usage_error)?
        }
        (None, Some(path)) => {
            runyard_init::generate_from_wandb(&root, &name, &wandb_sweep(env, path)?)
        }
        (None, None) if !args.command.is_empty() => {
            from_command(&runyard_init::command_from_arguments(&args.command))?
        }
        (None, None) => match runyard_init::generate_from_dvc(&root, &name) {
            Some(imported) => imported,
            None => from_command(&ask::training_command(env)?)?,
        },
    };
    validate_generated(&generated.text)?;
    let blockers: Vec<_> = generated.gaps.iter().filter(|gap| gap.is_blocking).collect();
    let is_complete = blockers.is_empty();
    let (remarks, unprinted) = generated.printed_remarks();
    let script = judged.as_ref().map(|_| root.join(EVALUATION_SCRIPT_NAME));

    if args.dry_run && !env.printer.is_structured_format() {
        env.printer.write_stdout(generated.text.as_bytes())?;
    }
    if !args.dry_run {
        if let Some(ignore) = &generated.ignore_text {
            let path = root.join(runyard_init::IGNORE_FILE_NAME);
            files::write_file_atomically(&path, ignore, 0o644)?;
            env.printer.note(&format!("  wrote {}", relative_path(&path)));
        }
        args.included.apply(env, &root)?;
        if let Some((name, text)) = &generated.environment_file {
            let path = root.join(name);
            check_overwrite(&args, &path)?;
            files::write_file_atomically(&path, text, 0o644)?;
            env.printer.note(&format!("✓ wrote {}", relative_path(&path)));
            include_in_snapshot(env, &root, name)?;
        }
        if let Some((path, options)) = script.as_ref().zip(judged.as_ref()) {
            write_evaluation_script(env, path, options)?;
            include_in_snapshot(env, &root, EVALUATION_SCRIPT_NAME)?;
        }
        files::write_file_atomically(&file, &generated.text, 0o644)?;
        let name = relative_path(&file);
        let more = match unprinted {
            0 => String::new(),
            _ => format!("; its comments have {}", count(unprinted as u64, "further note")),
        };
        env.printer.note(&if is_complete {
            format!("✓ wrote {name}{more}")
        } else {
            format!("! wrote {name}, which is incomplete{more}")
        });
    }

    let gap_json = |PipelineGap { stage, message, is_blocking }: &PipelineGap| serde_json::json!({ "stage": stage, "message": message, "blocking": is_blocking });
    env.printer.show_if_structured(&serde_json::json!({
        "file": file.display().to_string(),
        "text": generated.text,
        "notes": generated.notes,
        "complete": is_complete,
        "gaps": generated.gaps.iter().map(gap_json).collect::<Vec<_>>(),
        "written": !args.dry_run,
        "evaluation_script": script.as_ref().map(|path| path.display().to_string()),
    }))?;

    if !generated.imported.is_empty() {
        let stages = count(generated.imported.len() as u64, "stage");
        env.printer.note(&format!("  imported {stages} from DVC"));
    }
    for note in &remarks {
        env.printer.note(&escape_controls(&format!("  note: {note}")));
    }

    let next = match relative_path(&file) {
        _ if observed.is_none() => "runyard validate && runyard run".to_owned(),
        path if path == DEFAULT_NAME => "runyard run".to_owned(),
        path => format!("runyard run -f {}", runyard_text::shell_quote_if_needed(&path)),
    };
    let next = script
        .zip(judged.as_ref())
        .and_then(|(path, options)| fill_in_step(&path, options))
        .unwrap_or_default()
        + &next;
    if is_complete {
        env.printer.suggest_command(&next);
    } else {
        let gaps = count(blockers.len() as u64, "gap");
        env.printer.warn(&format!("warning: {gaps} to fill in, marked `TODO` in {DEFAULT_NAME}:"));
        for gap in &blockers {
            env.printer.warn(&escape_controls(&format!("  - {gap}")));
        }
        env.printer.suggest_command(&format!("fill in the gaps, then: {next}"));
    }

    let fails = args.strict && !generated.gaps.is_empty();
    Ok(if fails { ExitOutcome::of(CliErrorKind::Usage) } else { ExitOutcome::OK })
}

/// Writes the evaluation script, unless a file has its name.
fn write_evaluation_script(
    env: &CommandContext,
    path: &Path,
    options: &ReleaseOptions,
) -> Result<()> {
    let name = relative_path(path);
    if path.symlink_metadata().is_ok() {
        env.printer.note(&format!(
            "  kept {name}; if the stage `eval` has `server:`, predict() must ask that server"
        ));
        return Ok(());
    }
    files::write_file_atomically(path, &options.evaluation_script(), 0o644)?;
    env.printer.note(&format!("✓ wrote {name}"));
    Ok(())
}

/// Returns the start of the next step, if the evaluation script lacks a function or does not exist yet.
fn fill_in_step(path: &Path, options: &ReleaseOptions) -> Option<String> {
    let text = fs_err::read_to_string(path).unwrap_or_else(|_| options.evaluation_script());
    let functions = options.unfilled_functions(&text).join(" and ");
    let needs_probabilities = options.scoring.metric.needs_probabilities();
    let answer = if needs_probabilities { " (predict() must return probabilities)" } else { "" };
    (!functions.is_empty())
        .then(|| format!("fill in {functions} in {}{answer}, then: ", relative_path(path)))
}

/// Fails if writing `path` would replace a file without `--force`.
fn check_overwrite(args: &Args, path: &Path) -> Result<()> {
    if args.force || args.dry_run || path.symlink_metadata().is_err() {
        return Ok(());
    }
    Err(CliError::new(CliErrorKind::Conflict, format!("`{}` already exists", path.display()))
        .help("use --force to overwrite it, or --dry-run to print the generated file"))
}

/// Reads and converts a W&B sweep file. Its errors are printed and fail the command.
fn wandb_sweep(env: &CommandContext, path: &Path) -> Result<WandbSweep> {
    let (name, text) = (path.display().to_string(), files::read_text(path)?);
    runyard_pipeline::convert_wandb_sweep(&name, &text).or_else(|diagnostics| {
        let format = match env.printer.format {
            Some(OutputFormat::Json) => DiagnosticFormat::Json,
            _ => DiagnosticFormat::Human,
        };
        let errors = print_errors(env, format, &name, &text, &diagnostics)?;
        Err(CliError::usage(format!("cannot convert `{name}`, which has {errors}"))
            .help("correct the file and try again; nothing was written"))
    })
}

/// Validates the generated file. A failure is a bug in Runyard, and is reported as an internal
/// error.
fn validate_generated(text: &str) -> Result<()> {
    runyard_pipeline::parse(DEFAULT_NAME, text).map(|_| ()).map_err(|diagnostics| {
        let rendered: Vec<String> =
            diagnostics.iter().map(|diagnostic| diagnostic.render(text)).collect();
        CliError::new(
            CliErrorKind::Internal,
            "`init` generated an invalid pipeline file; nothing was written",
        )
        .because(rendered.join("\n"))
        .help(
            "please report this bug and include your command line; `runyard schema` can help you \
                 write the file by hand",
        )
    })
}

fn relative_path(path: &Path) -> String {
    let cwd = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(cwd).unwrap_or(path).display().to_string()
}
