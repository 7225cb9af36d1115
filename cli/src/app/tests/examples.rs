//! Validates the command lines and pipeline files shown in the README and the manual.
//!
//! A `yaml` block is a complete pipeline file, a `yaml stages` block holds entries of `stages:`,
//! and a `yaml stage` block holds keys of one stage. A `yaml other` block is not checked.

use std::ffi::OsString;
use std::path::Path;

use clap::Parser;
use clap::error::ErrorKind;

use crate::app::parse_one_verb;
use crate::commands::App;

/// The pages of the manual that tests write.
const GENERATED_PAGES: [&str; 2] = ["docs/reference/cli.md", "docs/reference/pipeline.md"];
/// Maximum number of words before a page's first example: a title and about two sentences.
const INTRODUCTION_WORDS_MAX: usize = 60;

/// A fenced code block, without the indentation of its fence.
struct CodeBlock {
    /// The file and line of the opening fence.
    location: String,
    /// The text after the opening fence, such as `sh`.
    language: String,
    text: String,
}

#[test]
fn each_page_starts_with_a_validated_example() {
    let mut failures = manual_pages();
    failures.retain(|page| !starts_with_example(page, &read_page(page)));
    assert!(
        failures.is_empty(),
        "these pages need a `runyard` command or a pipeline as their first code block, within \
         {INTRODUCTION_WORDS_MAX} words: {failures:#?}"
    );
}

#[test]
fn late_or_unchecked_examples_do_not_start_a_page() {
    let example = "```sh\nrunyard ps\n```\n";
    assert!(starts_with_example("page", example));
    assert!(!starts_with_example("page", "# Title\n"));

    let prose = "word\n".repeat(INTRODUCTION_WORDS_MAX + 1);
    for start in [prose.as_str(), "```sh\nls\n```\n", "```yaml other\na: 1\n```\n"] {
        assert!(!starts_with_example("page", &format!("{start}{example}")), "{start}");
    }
}

#[test]
fn only_the_upgrade_page_shows_older_file_versions() {
    for block in documented_blocks().iter().filter(|block| block.language == "yaml") {
        let is_current = block.text.lines().any(|line| line.starts_with("version: 3"));
        let may_be_older = block.location.starts_with("docs/guide/upgrade.md");
        assert!(is_current || may_be_older, "{} lacks `version: 3`", block.location);
    }
}

#[test]
fn documented_commands_parse() {
    let (mut checked, mut failures) = (0, Vec::new());
    for block in documented_blocks().iter().filter(|block| block.language == "sh") {
        for words in runyard_commands(&block.text) {
            checked += 1;
            if let Err(error) = App::try_parse_from(&words)
                && !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
            {
                failures.push(format!("{}: {}\n{error}", block.location, words.join(" ")));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(checked >= 100, "found only {checked} commands");
}

#[test]
fn one_verb_parses_as_in_the_whole_command_tree() {
    let mut checked = 0;
    for block in documented_blocks().iter().filter(|block| block.language == "sh") {
        for words in runyard_commands(&block.text) {
            let args: Vec<OsString> = words.iter().map(OsString::from).collect();
            let Some(app) = parse_one_verb(&args) else { continue };
            let whole = App::try_parse_from(&args).expect("a valid command");
            assert_eq!(format!("{app:?}"), format!("{whole:?}"), "{}", block.location);
            checked += 1;
        }
    }
    assert!(checked >= 100, "parsed only {checked} commands");
}

#[test]
fn documented_pipelines_are_valid() {
    const HEADER: &str = "version: 3\nname: example\nstages:\n";
    let (mut checked, mut failures) = (0, Vec::new());
    for block in documented_blocks().iter().filter(|block| block.language.starts_with("yaml")) {
        let source = match block.language.as_str() {
            "yaml" => block.text.clone(),
            "yaml stages" => format!("{HEADER}{}", indent(&block.text, "  ")),
            "yaml stage" => {
                let has_run = block.text.lines().any(|line| line.starts_with("run:"));
                let run = if has_run { "" } else { "    run: python train.py\n" };
                format!("{HEADER}  example:\n{run}{}", indent(&block.text, "    "))
            }
            "yaml other" => continue,
            other => panic!("{}: unknown kind of block `{other}`", block.location),
        };
        checked += 1;
        for error in runyard_pipeline::parse("runyard.yaml", &source).err().unwrap_or_default() {
            failures.push(format!("{}: {}", block.location, error.render(&source)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(checked >= 15, "found only {checked} pipeline files");
}

#[test]
fn commands_are_extracted_from_shell_syntax() {
    let page = r#"
1. A list item:
   ```sh
   # runyard comment
   A=1 runyard ps -a 2>&1 | grep runyard   # it's a comment
   cd x && runyard gate reject r#1 \
       --reason "a | b" '' < in >> out
   docker run runyard agent
   ```
"#;
    let blocks = code_blocks("page", page);
    assert_eq!(blocks.len(), 1);
    let found: Vec<String> =
        runyard_commands(&blocks[0].text).iter().map(|words| words.join(",")).collect();
    assert_eq!(found, ["runyard,ps,-a", "runyard,gate,reject,r#1,--reason,a | b,"]);
}

fn starts_with_example(page: &str, markdown: &str) -> bool {
    let introduction = markdown.split("```").next().unwrap_or_default();
    let blocks = code_blocks(page, markdown);
    let is_validated = blocks.first().is_some_and(|block| match block.language.as_str() {
        "sh" => !runyard_commands(&block.text).is_empty(),
        "yaml" | "yaml stages" | "yaml stage" => true,
        // `tests/e2e/python/package_test.py` runs the blocks of this page.
        "python" => page == "docs/guide/python.md",
        _ => false,
    });
    is_validated && introduction.split_whitespace().count() <= INTRODUCTION_WORDS_MAX
}

/// Returns the hand-written pages that the table of contents lists before the contributors' part.
fn manual_pages() -> Vec<String> {
    let contents = read_page("docs/SUMMARY.md");
    let (manual, _) = contents.split_once("\n# Contributing\n").expect("the third part");
    let links = manual.lines().filter_map(|line| line.split_once("](")?.1.strip_suffix(')'));
    links
        .filter(|link| !link.is_empty())
        .map(|link| format!("docs/{link}"))
        .filter(|page| !GENERATED_PAGES.contains(&page.as_str()))
        .collect()
}

fn read_page(page: &str) -> String {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    fs_err::read_to_string(root.join(page)).expect("the page is readable")
}

fn documented_blocks() -> Vec<CodeBlock> {
    manual_pages().iter().flat_map(|page| code_blocks(page, &read_page(page))).collect()
}

fn code_blocks(page: &str, markdown: &str) -> Vec<CodeBlock> {
    let mut blocks = Vec::new();
    let mut lines = markdown.lines().enumerate();
    while let Some((index, fence)) = lines.next() {
        let Some(language) = fence.trim_start().strip_prefix("```") else { continue };
        let margin = &fence[..fence.len() - fence.trim_start().len()];
        let mut text = String::new();
        for (_, line) in lines.by_ref().take_while(|(_, line)| line.trim() != "```") {
            text.push_str(line.strip_prefix(margin).unwrap_or(line));
            text.push('\n');
        }
        let location = format!("{page}:{}", index + 1);
        blocks.push(CodeBlock { location, language: language.trim().to_owned(), text });
    }
    blocks
}

fn indent(text: &str, margin: &str) -> String {
    text.lines().flat_map(|line| [margin, line, "\n"]).collect()
}

/// Returns the words of each `runyard` command in a shell script, without `VAR=value` prefixes.
fn runyard_commands(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", "");
    let mut found = Vec::new();
    for mut words in script.lines().flat_map(split_commands) {
        let prefixes =
            words.iter().take_while(|word| word.contains('=') || *word == "sudo").count();
        let variables: Vec<String> = words.drain(..prefixes).collect();
        // clap reads this required argument from the real environment, so pass it explicitly.
        if words.iter().take(3).map(String::as_str).eq(["runyard", "server", "join"]) {
            let token = variables.iter().find_map(|word| word.strip_prefix("RUNYARD_JOIN="));
            words.extend(token.map(str::to_owned));
        }
        if words.first().is_some_and(|program| program == "runyard") {
            found.push(words);
        }
    }
    found
}

/// Splits a shell line into commands and their words. Removes quotes, comments and redirections,
/// and expands nothing.
fn split_commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut words) = (Vec::new(), Vec::new());
    let mut chars = line.chars().peekable();
    let mut is_redirection_target = false;
    while let Some(&first) = chars.peek() {
        match first {
            '#' => break,
            ' ' | '\t' => {
                chars.next();
            }
            '|' | '&' | ';' | '(' | ')' => {
                chars.next();
                commands.push(std::mem::take(&mut words));
            }
            '<' | '>' => {
                while chars.next_if(|c| "<>&".contains(*c)).is_some() {}
                is_redirection_target = true;
            }
            _ => {
                let mut word = String::new();
                while let Some(c) = chars.next_if(|c| !" \t|&;()<>".contains(*c)) {
                    match c {
                        '"' | '\'' => word.extend(chars.by_ref().take_while(|next| *next != c)),
                        '\\' => word.extend(chars.next()),
                        _ => word.push(c),
                    }
                }
                let is_descriptor = chars.peek() == Some(&'>') && word.parse::<u8>().is_ok();
                if !is_redirection_target && !is_descriptor {
                    words.push(word);
                }
                is_redirection_target = false;
            }
        }
    }
    commands.push(words);
    commands
}
