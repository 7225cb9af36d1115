//! Generates `docs/reference/cli.md` from clap's command tree and checks that the page is current.

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::app::{command, summary, verbs_of};
use crate::commands::HELP_GROUPS;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const UPDATE: &str = "RUNYARD_UPDATE_DOCS=1 cargo test -p runyard cli_reference";
const INTRODUCTION: &str = "\
This page lists every command and flag of `runyard`. `runyard COMMAND --help` prints the same text.
For exit codes and environment variables, see [CLI conventions](cli-conventions.md).
";

#[test]
fn cli_reference_is_current() {
    let generated = page();
    if std::env::var_os("RUNYARD_UPDATE_DOCS").is_some() {
        fs_err::write(PAGE, &generated).expect("the page is writable");
    }
    let stored = fs_err::read_to_string(PAGE).expect("the page exists");
    assert!(stored == generated, "docs/reference/cli.md is out of date; run `{UPDATE}`");
}

fn page() -> String {
    let mut root = command();
    root.build();
    let mut blocks = vec![
        "# CLI reference".to_owned(),
        format!("<!-- Generated from the help text. To update: {UPDATE} -->"),
        INTRODUCTION.to_owned(),
    ];
    blocks.extend(root.get_after_help().map(markdown));
    for &(heading, variants) in HELP_GROUPS {
        blocks.push(format!("**{heading}**"));
        blocks.push(command_table("runyard", &verbs_of(&root, variants)));
    }
    blocks.push("## Global options".to_owned());
    blocks.extend(argument_table(root.get_arguments()));
    for &(heading, variants) in HELP_GROUPS {
        blocks.push(format!("## {heading}"));
        for verb in verbs_of(&root, variants) {
            add_section("runyard", verb, &mut blocks);
        }
    }
    let blocks: Vec<&str> = blocks.iter().map(|block| block.trim_end()).collect();
    format!("{}\n", blocks.join("\n\n"))
}

/// Appends the section of a command, followed by the sections of its subcommands.
fn add_section(parent: &str, verb: &Command, blocks: &mut Vec<String>) {
    let path = format!("{parent} {}", verb.get_name());
    let level = if parent == "runyard" { "###" } else { "####" };
    blocks.push(format!("{level} {path}"));
    blocks.extend(verb.get_long_about().or(verb.get_about()).map(markdown));
    // Rendering needs a mutable command.
    let mut copy = verb.clone();
    blocks.push(format!("```text\n{}\n```", copy.render_usage()));
    let aliases: Vec<&str> = verb.get_visible_aliases().collect();
    if !aliases.is_empty() {
        blocks.push(format!("Aliases: `{}`.", aliases.join("`, `")));
    }
    let own = verb.get_arguments().filter(|arg| !arg.is_global_set() && arg.get_id() != "help");
    blocks.extend(argument_table(own));
    blocks.extend(verb.get_after_long_help().or(verb.get_after_help()).map(markdown));
    let subcommands: Vec<&Command> =
        verb.get_subcommands().filter(|sub| !sub.is_hide_set()).collect();
    if !subcommands.is_empty() {
        blocks.push(command_table(&path, &subcommands));
    }
    for subcommand in subcommands {
        add_section(&path, subcommand, blocks);
    }
}

/// Returns a table of commands, each linked to its section.
fn command_table(parent: &str, verbs: &[&Command]) -> String {
    let mut table = String::from("| Command | Description |\n|---|---|\n");
    for verb in verbs {
        let name = verb.get_name();
        let anchor = format!("{parent} {name}").replace(' ', "-");
        table += &format!("| [`{name}`](#{anchor}) | {} |\n", cell(&escape(&summary(verb))));
    }
    table
}

/// Returns a table of the visible arguments, positional ones first, or `None` if there are none.
fn argument_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> Option<String> {
    let mut arguments: Vec<&Arg> = arguments.filter(|arg| !arg.is_hide_set()).collect();
    if arguments.is_empty() {
        return None;
    }
    arguments.sort_by_key(|arg| !arg.is_positional());
    let mut table = String::from("| Argument | Description |\n|---|---|\n");
    for arg in arguments {
        let syntax = match (arg.get_short(), arg.get_long()) {
            (Some(short), Some(_)) => format!("-{short}, {arg}"),
            _ => arg.to_string(),
        };
        table += &format!("| `{}` | {} |\n", cell(&syntax), cell(&description(arg)));
    }
    Some(table)
}

/// Returns an argument's help, allowed values, default, environment variable and aliases.
fn description(arg: &Arg) -> String {
    let mut lines = Vec::new();
    lines.extend(arg.get_long_help().or(arg.get_help()).map(markdown));
    let mut values = Vec::new();
    for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
        values.push(match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), markdown(help)),
            None => format!("`{}`", value.get_name()),
        });
    }
    if !values.is_empty() && !arg.is_hide_possible_values_set() {
        lines.push(format!("Values: {}", values.join(", ")));
    }
    let defaults: Vec<_> =
        arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if !defaults.is_empty() && arg.get_action().takes_values() && !arg.is_hide_default_value_set() {
        lines.push(format!("Default: `{}`", defaults.join(" ")));
    }
    if let Some(variable) = arg.get_env()
        && !arg.is_hide_env_set()
    {
        lines.push(format!("Environment: `{}`", variable.to_string_lossy()));
    }
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        lines.push(format!("Alias: `--{alias}`"));
    }
    lines.join("<br>")
}

fn markdown(text: &StyledStr) -> String {
    escape(&text.to_string())
}

/// Escapes the characters that Markdown would interpret outside code spans.
fn escape(text: &str) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for part in parts.iter_mut().step_by(2) {
        *part = part.replace('<', "\\<").replace('*', "\\*");
    }
    parts.join("`")
}

/// Makes text fit into one table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace("\n\n", "<br>").replace('\n', " ")
}
