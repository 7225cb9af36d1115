//! Parses the command line, runs the command and reports its error.

use std::ffi::OsString;

use clap::{Args as _, CommandFactory, FromArgMatches};
use runyard_client::{CommandContext, GlobalArgs};
use runyard_errors::{CliErrorKind, ExitOutcome};
use runyard_output::report;

use crate::commands::{App, Command, HELP_GROUPS};
use crate::logging::start_logging;

const HELP_START: &str = "{about-with-newline}\n{usage-heading} {usage}\n";

/// Parses the arguments. For help or a usage error, prints the text and returns the exit code as
/// `Err`.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<App, ExitOutcome> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    // Accept the customary `help COMMAND`.
    if args.get(1).is_some_and(|verb| verb == "help") {
        args.remove(1);
        args.push("--help".into());
    }
    if let Some(app) = parse_one_verb(&args) {
        return Ok(app);
    }

    let matches = command_for(&args).try_get_matches_from(&args);
    matches.and_then(|mut matches| App::from_arg_matches_mut(&mut matches)).map_err(|mut error| {
        use clap::error::ErrorKind;
        add_hint(&mut error, &args);
        let _ = error.print();
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => ExitOutcome::OK,
            _ => ExitOutcome::of(CliErrorKind::Usage),
        }
    })
}

/// Parses a valid `runyard VERB …` with only that verb defined, because defining all verbs is slow.
/// Returns `None` for everything else: help, errors and aliases need the whole command tree.
fn parse_one_verb(args: &[OsString]) -> Option<App> {
    let root = GlobalArgs::augment_args(clap::Command::new("runyard"));
    let root = Command::add_one(root, args.get(1)?.to_str()?)?;
    App::from_arg_matches_mut(&mut root.try_get_matches_from(args).ok()?).ok()
}

/// The commands of `runyard -h`, which must fit a terminal of 80 by 24 characters.
const EVERYDAY_VERBS: [(&str, &str); 13] = [
    ("init", "Write a runyard.yaml for this repository"),
    ("validate", "Check the pipeline file"),
    ("run", "Run the pipeline, or one command (`run -- CMD`)"),
    ("ps", "List runs"),
    ("logs", "Print a run's log"),
    ("why", "Explain why a run waits or has failed"),
    ("cancel", "Cancel runs"),
    ("shell", "Open a shell in a running, failed or new stage"),
    ("open", "Open the web UI"),
    ("artifacts", "List and download outputs"),
    ("gate", "Show a model's verdict, or approve it"),
    ("deploy", "Manage deployments"),
    ("rollback", "Return to an earlier release"),
];

/// Returns the command tree with the top-level help page that `args` ask for. clap itself uses one
/// template for both `-h` and `--help`.
fn command_for(args: &[OsString]) -> clap::Command {
    if args.iter().any(|arg| arg == "--help") { command() } else { command_with_short_help() }
}

fn command_with_short_help() -> clap::Command {
    let command = App::command();
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = EVERYDAY_VERBS.iter().map(|(name, _)| name.len()).max().unwrap_or(0);

    let mut template = format!("{HELP_START}\n{header}Everyday commands:{header:#}\n");
    for (name, about) in EVERYDAY_VERBS {
        template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
    }
    template += "\nStart with `runyard run -- python train.py`; it offers a workstation. Then\n\
        `runyard init --from-run RUN --serve COMMAND`, and `runyard run` for a verdict.\n\
        Example: `runyard demo`. Team cluster: `runyard login`. All: `runyard --help`.\n\
        Manual: `runyard docs`. It also prints any page that a message names.";

    command.help_template(template)
}

/// Returns the command tree, with a top-level help page that groups the subcommands under headings.
/// clap itself supports only one heading for subcommands.
fn command() -> clap::Command {
    let command = App::command();
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = command.get_subcommands().map(|verb| verb.get_name().len()).max().unwrap_or(0);

    let mut template = String::from(HELP_START);
    for &(heading, variants) in HELP_GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for verb in verbs_of(&command, variants) {
            let name = verb.get_name();
            template += &format!("  {literal}{name:width$}{literal:#}  {}\n", summary(verb));
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");

    command.help_template(template)
}

/// Returns the subcommands that clap derived from these variants of [`Command`].
fn verbs_of<'a>(command: &'a clap::Command, variants: &[&str]) -> Vec<&'a clap::Command> {
    let is_listed = |name: &str| {
        let name = name.replace('-', "");
        variants.iter().any(|variant| variant.eq_ignore_ascii_case(&name))
    };
    command.get_subcommands().filter(|verb| is_listed(verb.get_name())).collect()
}

/// Returns a subcommand's one-line help, followed by its aliases.
fn summary(verb: &clap::Command) -> String {
    let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
    let aliases: Vec<&str> = verb.get_visible_aliases().collect();
    match aliases.as_slice() {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        _ => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}

/// Commands from other tools, and Runyard subcommands typed at the top level, each with a hint at
/// the right command.
const COMMAND_HINTS: [(&[&str], &str); 9] = [
    (
        &["status", "squeue", "jobs", "runs", "list", "sacct", "history"],
        "`runyard ps` lists runs (-a includes finished runs), `runyard queue` lists waiting tasks, \
         `runyard why RUN` explains why a run is waiting, `runyard top` shows the cluster",
    ),
    (
        &["sbatch", "srun", "apply", "launch", "train"],
        "`runyard run` submits a pipeline or a command",
    ),
    (&["mlflow"], "`runyard token mlflow` prints a token and the URI for an MLflow client"),
    (&["scancel", "kill"], "`runyard cancel RUN` stops a run"),
    (
        &["sinfo", "gpus", "nvidia-smi"],
        "`runyard nodes ls` lists nodes, `runyard top` shows their GPUs",
    ),
    (
        &["drain", "cordon", "uncordon", "taint", "scontrol"],
        "use `runyard nodes drain NODE`; `runyard nodes --help` lists all node commands",
    ),
    (&["maintenance"], "`runyard nodes maintenance` schedules maintenance windows"),
    (
        &["upgrade", "update"],
        "`runyard nodes upgrade` upgrades agents; coordinators are upgraded one at a time",
    ),
    (&["restore", "recover"], "use `runyard backup restore FILE` or `runyard cluster recover`"),
];

/// Adds a hint to a usage error. A match in `COMMAND_HINTS` replaces clap's suggestion of a
/// similarly spelled command.
fn add_hint(error: &mut clap::Error, args: &[OsString]) {
    use clap::error::{ContextKind, ContextValue};
    if let Some(hint) = misplaced_argument_hint(error, args) {
        let hint = clap::builder::StyledStr::from(hint);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint]));
        return;
    }

    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };
    // Below the top level, clap's own suggestion is better: `nodes list` means `nodes ls`.
    let app = App::command();
    let mut preceding_args = args.iter().take_while(|arg| *arg != word.as_str());
    if preceding_args.any(|arg| app.find_subcommand(arg).is_some()) {
        return;
    }

    let entry = COMMAND_HINTS.iter().find(|(words, _)| words.contains(&word.as_str()));
    let Some((_, hint)) = entry else { return };

    error.remove(ContextKind::SuggestedSubcommand);
    let hint = clap::builder::StyledStr::from(*hint);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint]));
}

/// Suggests the right syntax for a file, parameter or command that was given as a positional
/// argument.
fn misplaced_argument_hint(error: &clap::Error, args: &[OsString]) -> Option<String> {
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    if error.kind() != ErrorKind::UnknownArgument || word.starts_with('-') {
        return None;
    }

    let app = App::command();
    let verb = args.iter().skip(1).find_map(|arg| app.find_subcommand(arg))?.get_name();
    let is_file = word.ends_with(".yaml") || word.ends_with(".yml");
    match verb {
        "run" | "plan" | "validate" if is_file => {
            Some(format!("use `-f {word}` to specify the pipeline file"))
        }
        "run" | "plan" if word.contains('=') => Some(format!("use `-p {word}` to set a parameter")),
        "run" => Some(format!("put the command after `--`: `runyard run -- {word} …`")),
        _ => None,
    }
}

/// Runs the command and reports its error, if any.
pub(crate) async fn run(app: App) -> ExitOutcome {
    let global = app.global.clone();
    // The daemons log their activity and set up logging themselves.
    if !matches!(app.command, Command::Server(_) | Command::Agent(_)) {
        start_logging(global.verbose, global.color);
    }

    let outcome = match CommandContext::new(&global) {
        Ok(env) => {
            let outcome = app.command.run(&env).await;
            if outcome.is_ok() {
                // Waits briefly until the coordinators' discovered endpoints are saved.
                env.finish_discovery().await;
            }
            outcome
        }
        Err(error) => Err(error),
    };
    outcome.unwrap_or_else(|error| report(&error, global.wants_json()))
}

#[cfg(test)]
mod tests;
