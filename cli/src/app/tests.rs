//! Tests of the command-line interface: help, usage errors, hints and documented variables.

// The documentation describes the full build.
#[cfg(feature = "host")]
mod examples;
#[cfg(feature = "host")]
mod reference;

use clap::{CommandFactory, Parser};

use super::*;

#[test]
fn clap_command_tree_is_valid() {
    App::command().debug_assert();
}

fn help_page(line: &str) -> String {
    let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    command_for(&args).try_get_matches_from(&args).expect_err("it prints help").to_string()
}

#[test]
fn long_help_lists_every_verb_once_under_a_heading() {
    let page = help_page("runyard --help");
    let (verbs, options) = page.split_once("\nOptions:\n").expect("the options' heading");
    for (heading, _) in HELP_GROUPS {
        assert!(verbs.contains(&format!("\n\n{heading}:\n  ")), "{page}");
    }

    let command = App::command();
    let rows = verbs.lines().filter_map(|line| line.strip_prefix("  "));
    let listed: Vec<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
    let all: Vec<&str> = command.get_subcommands().map(clap::Command::get_name).collect();
    assert_eq!(listed, all);
    assert!(verbs.contains("[aliases: up, submit]"), "{page}");
    assert!(verbs.lines().all(|line| line.chars().count() <= 100), "{page}");
    assert!(options.contains("--address") && options.contains("`runyard demo`"), "{page}");
}

#[test]
fn short_help_fits_one_screen_and_names_existing_verbs() {
    for page in ["runyard -h", "runyard --project vision -h", "runyard"].map(help_page) {
        assert!(page.lines().count() < 24, "{page}");
        assert!(page.contains("\nManual: `runyard docs`"), "{page}");
        assert!(page.lines().all(|line| line.chars().count() <= 80), "{page}");
        assert!(page.contains("\n  run ") && page.contains("`runyard --help`"), "{page}");
    }

    let command = App::command();
    for (name, _) in EVERYDAY_VERBS {
        assert!(command.find_subcommand(name).is_some(), "`{name}` is not a command");
    }
    assert!(help_page("runyard run -h").contains("--detach"));
}

#[test]
fn every_command_and_argument_has_help_text() {
    let mut command = App::command();
    command.build();
    fn look(command: &clap::Command, path: &str, blank: &mut Vec<String>) {
        let path = format!("{path} {}", command.get_name());
        let silent = command.get_arguments().filter(|argument| argument.get_help().is_none());
        blank.extend(silent.map(|argument| format!("{path}: {}", argument.get_id())));
        if command.get_about().is_none() {
            blank.push(path.clone());
        }
        command.get_subcommands().for_each(|sub| look(sub, &path, blank));
    }
    let mut blank = Vec::new();
    look(&command, "", &mut blank);
    assert!(blank.is_empty(), "without a help text: {blank:#?}");
}

fn exit(arguments: &[&str]) -> u8 {
    match parse(arguments.iter().map(OsString::from)) {
        Ok(_) => 0,
        Err(exit) => exit.0,
    }
}

#[test]
fn wrong_usage_is_exit_code_3_and_help_is_0() {
    assert_eq!(exit(&["runyard", "ps", "--nope"]), 3);
    assert_eq!(exit(&["runyard", "nope"]), 3);
    assert_eq!(exit(&["runyard", "ps", "--json", "-o", "csv"]), 3);
    assert_eq!(exit(&["runyard", "run", "-d", "--wait"]), 3);
    assert_eq!(exit(&["runyard", "run", "-d", "--timeout", "2s"]), 3, "nobody waits");
    assert_eq!(exit(&["runyard", "ps", "-o", "name"]), 0, "the format that scripts use");
    assert_eq!(exit(&["runyard", "ps", "-o", "template={name}"]), 0);
    assert_eq!(exit(&["runyard", "ps", "-o", "template={name"]), 3);
    assert_eq!(exit(&["runyard", "ps", "-o", "template=TEXT"]), 0);
    assert_eq!(exit(&["runyard", "ps", "-o", "jsn"]), 3);
    assert_eq!(exit(&["runyard", "run", "--gpus", "1"]), 3, "GPUs of a file are in the file");
    assert_eq!(exit(&["runyard", "--help"]), 0);
    assert_eq!(exit(&["runyard", "help"]), 0);
    assert_eq!(exit(&["runyard", "help", "nodes", "ls"]), 0);
    assert_eq!(exit(&["runyard", "--version"]), 0);
    assert_eq!(exit(&["runyard", "run", "--gpus", "1", "--", "python3", "t.py", "--lr", "1"]), 0);
}

#[test]
fn subcommands_of_other_tools_get_a_hint() {
    let verbs = App::command();
    for (words, remedy) in COMMAND_HINTS {
        for word in words {
            assert!(verbs.find_subcommand(word).is_none(), "{word} is a verb of ours");
            let mut error = App::try_parse_from(["runyard", word]).expect_err("it is no verb");
            add_hint(&mut error, &[]);
            let said = error.to_string();
            assert!(said.contains(remedy) && !said.contains("similar"), "{said}");
        }
    }
    let args: Vec<OsString> = ["runyard", "nodes", "list"].map(OsString::from).into();
    let mut error = App::try_parse_from(&args).expect_err("it is `ls`");
    add_hint(&mut error, &args);
    let said = error.to_string();
    assert!(said.contains("'ls'") && !said.contains("runyard ps"), "{said}");
}

#[test]
fn misplaced_argument_gets_hint_with_correct_syntax() {
    for (line, remedy) in [
        ("validate long.yaml", Some("`-f long.yaml`")),
        ("--project vision submit long.yml", Some("`-f long.yml`")),
        ("plan lr=0.1", Some("`-p lr=0.1`")),
        ("run python train.py", Some("`runyard run -- python …`")),
        ("run --gpu 1", None),
        ("logs churn-1 run", None),
    ] {
        let words = ["runyard"].into_iter().chain(line.split(' '));
        let args: Vec<OsString> = words.map(OsString::from).collect();
        let mut error = App::try_parse_from(&args).expect_err("it has no place there");
        let before = error.to_string();
        add_hint(&mut error, &args);
        let said = error.to_string();
        match remedy {
            Some(remedy) => assert!(said.contains(remedy), "{said}"),
            None => assert_eq!(said, before),
        }
    }
}

#[test]
fn a41_no_flag_takes_a_token() {
    let mut command = App::command();
    command.build();
    fn check(command: &clap::Command) {
        for argument in command.get_arguments() {
            let name = argument.get_long().unwrap_or_default();
            let takes_file = name.ends_with("-file");
            assert!(!name.contains("token") || takes_file, "{} --{name}", command.get_name());
            // These take the name of a stored secret, never its value.
            let takes_name = matches!(name, "secret" | "webhook-secret" | "branch-secret");
            assert!(!name.contains("password"), "--{name}");
            let takes_nothing = !argument.get_action().takes_values();
            assert!(!name.contains("secret") || takes_name || takes_nothing, "--{name}");
        }
        command.get_subcommands().for_each(check);
    }
    check(&command);
}

/// Returns the `RUNYARD_*` string literals in the non-test sources under `folder`.
fn variables(folder: &str) -> std::collections::BTreeSet<String> {
    let mut found = std::collections::BTreeSet::new();
    for entry in fs_err::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.to_string_lossy().into_owned();
        if name.ends_with("tests.rs") || path.ends_with("tests") {
            continue;
        }

        if path.is_dir() {
            found.extend(variables(&name));
        } else {
            let text = fs_err::read_to_string(&path).expect("UTF-8");
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            found.extend(code.split('"').filter(|word| is_variable(word)).map(str::to_owned));
        }
    }
    found
}

fn is_variable(word: &str) -> bool {
    let name = word.strip_prefix("RUNYARD_").unwrap_or_default();
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_')
}

#[test]
fn the_manual_lists_the_variables_that_the_code_reads_and_no_others() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let read = |page: &str| fs_err::read_to_string(format!("{root}/docs/{page}")).expect("a page");
    let words = |text: &str| -> std::collections::BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| is_variable(word)).map(str::to_owned).collect()
    };
    // The variables that stages receive are documented with the stages.
    let pages =
        ["guide/pipeline.md", "guide/evaluate.md", "guide/deploy.md", "reference/stages.md"];
    let of_stages = words(&pages.map(read).concat());
    let mut code = variables(&format!("{root}/cli/src"));
    for name in ["client", "devcluster", "errors", "init", "output"] {
        code.extend(variables(&format!("{root}/cli/{name}/src")));
    }
    for folder in ["devices/src", "runtime/src/container"] {
        code.extend(variables(&format!("{root}/agent/{folder}")));
    }
    // The prefix of a stage's parameters, for which `validate` searches the code.
    code.remove("RUNYARD_PARAM_");
    // Used only by tests, to fix the clock.
    code.remove("RUNYARD_NOW_MS");
    // Read only by the tests' GPU driver.
    code.remove("RUNYARD_FAKE_DRIVER");
    // Read only at build time.
    code.remove("RUNYARD_COMMIT");
    // Read only by debug builds, for work on the web UI.
    code.remove("RUNYARD_UI_DIR");
    // Set by the agent, to recognize a container's processes.
    code.remove("RUNYARD_AFTER_ENTRYPOINT");

    let mut listed = std::collections::BTreeSet::new();
    for page in ["reference/cli-conventions.md", "guide/install-hosts.md"].map(read) {
        let table = page.split("## Environment").nth(1).expect("the heading");
        listed.extend(words(table.split("\n## ").next().unwrap_or_default()));
    }
    code.retain(|name| listed.contains(name) || !of_stages.contains(name));
    assert_eq!(listed, code);
}
