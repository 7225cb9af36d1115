//! Checks that every recorded verb, alias and flag still exists. The wording of the help may change.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde::Deserialize;

use crate::cluster::runyard;
use crate::release::{OLDEST_PROGRAMS, Release};

/// The flags that the changelog lists as removed, with their verbs.
const REMOVED: &[(&str, &str)] = &[
    ("run", "--pipeline-version"),
    ("plan", "--pipeline-version"),
    ("shell", "--pipeline-version"),
    ("validate", "--upgrade"),
    ("validate", "--to"),
];

/// The flags whose default the changelog has changed.
const NEW_DEFAULTS: [&str; 1] = ["--max-changes"];

/// An entry of `cli.json`.
#[derive(Debug, Deserialize)]
struct Verb {
    verb: String,
    #[serde(default)]
    aliases: Vec<String>,
    required_flags: Vec<String>,
    arguments: Vec<Argument>,
}

/// A flag, or a positional argument if `positional` is set.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Argument {
    positional: Option<String>,
    long: Option<String>,
    short: Option<String>,
    takes_value: bool,
    default: Option<String>,
    env: Vec<String>,
    values: Vec<String>,
}

/// One argument in the current `--help`.
#[derive(Debug)]
struct HelpEntry {
    /// Its first line, such as `-f, --file <FILE>`.
    header: String,
    /// Its description, on one line.
    text: String,
}

#[test]
fn every_recorded_verb_and_flag_exists() {
    for release in Release::since(OLDEST_PROGRAMS) {
        let verbs: Vec<Verb> = release.json("cli.json");
        assert!(!verbs[0].accepts("--no-such-flag"), "`accepts` must recognize the parser's error");
        let differences = verbs.iter().flat_map(|verb| {
            let differences = verb.differences().into_iter();
            differences.map(|difference| format!("`runyard {}`: {difference}", verb.verb))
        });
        release.assert_no_differences(&differences.collect::<Vec<_>>());
    }
}

impl Verb {
    fn differences(&self) -> Vec<String> {
        let Some(page) = help(&self.verb) else { return vec!["the verb is missing".to_owned()] };
        let mut differences = Vec::new();
        let parent = self.verb.rsplit_once(' ').map_or("", |(parent, _)| parent);
        for alias in &self.aliases {
            if help(&format!("{parent} {alias}")).as_ref() != Some(&page) {
                differences.push(format!("the alias `{alias}` is missing"));
            }
        }

        let entries = help_entries(&page);
        let mut positionals = entries.iter().filter(|entry| !entry.header.starts_with('-'));
        for argument in &self.arguments {
            differences.extend(match &argument.long {
                Some(long) if REMOVED.contains(&(self.verb.as_str(), long.as_str())) => Vec::new(),
                Some(long) => self.flag_differences(long, argument, &entries),
                None => argument.positional_differences(positionals.next()),
            });
        }

        let usage = page.lines().find(|line| line.starts_with("Usage: ")).unwrap_or_default();
        let required_flags = usage.split(' ').filter(|word| word.starts_with("--"));
        let added =
            required_flags.filter(|flag| !self.required_flags.iter().any(|old| old == flag));
        let added = added.chain(positionals.map(|entry| entry.header.as_str()));
        let required = added.filter(|name| !name.starts_with('['));
        differences.extend(required.map(|name| format!("{name} is now required")));
        differences
    }

    fn flag_differences(&self, long: &str, flag: &Argument, entries: &[HelpEntry]) -> Vec<String> {
        let Some(entry) = entries.iter().find(|entry| words(&entry.header).contains(&long)) else {
            // A flag that was given a better name stays as a hidden alias, which the help does not list.
            let names = flag.long.iter().chain(&flag.short);
            let missing = names.filter(|name| !self.accepts(name));
            return missing.map(|name| format!("{name} is missing")).collect();
        };
        let mut differences = flag.description_differences(entry);
        if let Some(short) = &flag.short
            && !words(&entry.header).contains(&short.as_str())
        {
            differences.push(format!("{long} lacks the short form {short}"));
        }
        if entry.header.contains('<') != flag.takes_value {
            differences.push(format!("{long} differs in whether it takes a value"));
        }
        differences
    }

    /// Returns whether the parser knows a flag. `--help` keeps the verb from running.
    fn accepts(&self, flag: &str) -> bool {
        let output = runyard(&format!("{} {flag} --help", self.verb)).output();
        let output = output.expect("the command starts");
        !String::from_utf8_lossy(&output.stderr).contains("unexpected argument")
    }
}

impl Argument {
    /// A positional argument may be renamed, but may not become required or stop repeating.
    fn positional_differences(&self, entry: Option<&HelpEntry>) -> Vec<String> {
        let recorded = self.positional.as_deref().unwrap_or_default();
        let Some(entry) = entry else { return vec![format!("{recorded} is missing")] };
        let mut differences = self.description_differences(entry);
        if (recorded.starts_with('[') && !entry.header.starts_with('['))
            || (recorded.ends_with("...") && !entry.header.ends_with("..."))
        {
            differences.push(format!("{recorded} is now {}", entry.header));
        }
        differences
    }

    /// Compares the default, the environment variables and the allowed values.
    fn description_differences(&self, entry: &HelpEntry) -> Vec<String> {
        let HelpEntry { header, text } = entry;
        let bracket = |label: &str| {
            let rest = text.split_once(&format!("[{label}: ")).map_or("", |(_, rest)| rest);
            rest.split(']').next().unwrap_or_default()
        };
        let listed = text.split_once("Possible values:").map(|(_, list)| list);
        let values = words(listed.unwrap_or_else(|| bracket("possible values")));
        let env = words(bracket("env"));
        let is_new = self.long.as_deref().is_some_and(|long| NEW_DEFAULTS.contains(&long));
        // A limit's default is kept for people; the changelog lifts it for programs.
        let kept = bracket("default").split(" in a ").next().unwrap_or_default();
        let missing = (self.default.iter().filter(|default| !is_new && *default != kept))
            .chain(self.env.iter().filter(|name| !env.contains(&name.as_str())))
            .chain(self.values.iter().filter(|value| !values.contains(&value.as_str())));
        missing
            .map(|word| format!("{header} lacks the default, variable or value `{word}`"))
            .collect()
    }
}

/// Returns a verb's help page. Releases share most verbs, so each is asked for once.
fn help(verb: &str) -> Option<String> {
    static PAGES: Mutex<BTreeMap<String, Option<String>>> = Mutex::new(BTreeMap::new());
    let ask = || {
        let output = runyard(&format!("{verb} --help")).output().expect("the command starts");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    PAGES.lock().expect("no panic").entry(verb.to_owned()).or_insert_with(ask).clone()
}

/// Splits a long help page into its arguments: clap indents a header by 2 or 6 spaces, and its description by 10.
fn help_entries(page: &str) -> Vec<HelpEntry> {
    let mut entries: Vec<HelpEntry> = Vec::new();
    for line in page.lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if matches!(indent, 2 | 6) && content.starts_with(['-', '<', '[']) {
            entries.push(HelpEntry { header: content.to_owned(), text: String::new() });
        } else if let Some(entry) = entries.last_mut().filter(|_| indent >= 10) {
            entry.text = format!("{} {}", entry.text, content.trim_end());
        }
    }
    entries
}

fn words(text: &str) -> Vec<&str> {
    text.split([' ', ',', ':', '[', '.']).collect()
}
