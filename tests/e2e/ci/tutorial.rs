//! Follows the tutorial as a reader would, with a workstation and a real Gitea.
//!
//! | On the page | The test |
//! |---|---|
//! | a block after "Save this as `NAME`:" | writes the file |
//! | a line of an `sh` block | runs it, and expects 0 or the code in `# exits with N` |
//! | a `text` block | expects each line in the last command's output |
//! | a quotation | expects it in the pull request's comment |
//! | a sentence about opening or merging the pull request | does so on Gitea |

use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_harness::{
    CONTAINER_ENGINE, CliOutput, ProcessSweeper, free_address, wait_for, write_files,
};
use runyard_testkit::skip_without;
use serde_json::json;

use super::gitea_project::PATIENCE;
use super::gitea_server::{Gitea, PROGRAMS};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PAGE: &str = include_str!("../../../docs/guide/tutorial.md");
const PAGE_GATEWAY_PORT: &str = "7480";

#[test]
#[ignore = "long: nine runs and a Gitea"]
fn the_tutorial_works_as_written() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&home);
    let mut reader = Reader::new(home);

    // Prose and code blocks alternate.
    let mut parts = PAGE.split("```");
    while let Some(prose) = parts.next() {
        reader.follow_prose(prose);
        let Some((language, block)) = parts.next().and_then(|part| part.split_once('\n')) else {
            break;
        };
        match (language, prose.rsplit_once("Save this as `")) {
            ("sh", _) => block.replace("\\\n", "").lines().for_each(|it| reader.type_command(it)),
            ("text", _) => reader.expect_output(block),
            (_, Some((_, rest))) => {
                let (name, _) = rest.split_once('`').expect("a file name");
                write_files(&reader.folder, &[(name, block)]);
            }
            _ => panic!("the page does not say what to do with this block:\n{block}"),
        }
    }

    // The page pushes everything in a directory that also holds the environment.
    let pushed = reader.shell("git ls-files .runyard .venv").exits(0);
    assert_eq!(pushed.stdout, "");
}

struct Reader {
    /// Shell code that activates the virtual environment, once the reader has done that.
    activation: String,
    gateway_port: String,
    gitea: Gitea,
    home: PathBuf,
    /// The shell's working directory.
    folder: PathBuf,
    last_output: Option<CliOutput>,
}

impl Reader {
    fn new(home: PathBuf) -> Self {
        let gitea = Gitea::start();
        let git_config = format!(
            "[user]\nname = owner\nemail = owner@example.invalid\n[url \"{}\"]\ninsteadOf = {}\n",
            gitea.push_url(),
            gitea.url()
        );
        write_files(&home, &[("gitconfig", &git_config), ("token", &gitea.token)]);
        let (activation, gateway_port) = (String::new(), free_address().port().to_string());
        Self { activation, gateway_port, gitea, folder: home.clone(), home, last_output: None }
    }

    fn follow_prose(&self, prose: &str) {
        for line in prose.lines() {
            if let Some(quotation) = line.strip_prefix("> ").map(|text| text.trim_matches('*')) {
                wait_for(&format!("a comment with `{quotation}`"), PATIENCE, || {
                    let comments = self.gitea.get("issues/1/comments")?;
                    let body = comments[0]["body"].as_str().unwrap_or_default();
                    if body.contains(quotation) { Ok(()) } else { Err(body.to_owned()) }
                });
            } else if line.contains("open a pull request from `improve` into `main`") {
                let pull = json!({ "head": "improve", "base": "main", "title": "Improve" });
                wait_for("Gitea to see the branch", PATIENCE, || self.gitea.post("pulls", &pull));
            } else if line.contains("Merge the pull request") {
                let merge = json!({ "Do": "merge" });
                wait_for("the merge", PATIENCE, || self.gitea.post("pulls/1/merge", &merge));
            }
        }
    }

    fn type_command(&mut self, line: &str) {
        let (command, comment) = line.split_once("  # ").unwrap_or((line, ""));
        let exit_code = comment
            .strip_prefix("exits with ")
            .and_then(|rest| rest.split(':').next())
            .map_or(0, |code| code.parse::<i32>().expect("an exit code"));

        let words: Vec<&str> = command.split_whitespace().collect();
        let command = match words[..] {
            ["cd", name] => {
                self.folder.push(name);
                return;
            }
            [".", _] => {
                self.activation = format!("{command} && ");
                return;
            }
            // `shell` sets the variable.
            [assignment, ..] if assignment.starts_with("REPO=") => return,
            ["runyard", "secrets", "set", _] => format!("{command} < ~/token"),
            ["runyard", "watch", run, ..] => {
                self.poll_until_started(run);
                command.to_owned()
            }
            ["curl", ..] | ["runyard", "dev", ..] => {
                command.replace(PAGE_GATEWAY_PORT, &self.gateway_port)
            }
            _ => command.to_owned(),
        };
        self.last_output = Some(self.shell(&command).exits(exit_code));
    }

    /// Gitea can list a commit later than it accepts it, so the page says to poll again.
    fn poll_until_started(&self, run: &str) {
        let command = format!("runyard describe {run} || {{ runyard repos poll churn; false; }}");
        wait_for(&format!("the run {run}"), PATIENCE, || {
            let output = self.shell(&command);
            if output.code == Some(0) { Ok(()) } else { Err(output.to_string()) }
        });
    }

    fn expect_output(&mut self, expected: &str) {
        let shows_expected = |output: &CliOutput| {
            let printed = [output.stdout.as_str(), output.stderr.as_str()].concat();
            expected.lines().all(|line| printed.contains(line))
        };
        let output = self.last_output.take().expect("a command comes before its output");

        if !["curl ", "runyard why "].iter().any(|query| output.call.starts_with(query)) {
            assert!(shows_expected(&output), "expected\n{expected}from {output}");
            return;
        }
        // These only ask, and a slow machine may not have got that far yet.
        wait_for(&format!("the answer {expected}"), PATIENCE, || {
            let answer = self.shell(&output.call);
            if shows_expected(&answer) { Ok(()) } else { Err(answer.to_string()) }
        });
    }

    fn shell(&self, command: &str) -> CliOutput {
        let binaries = Path::new(BINARY).parent().expect("a directory").display();
        let output = Command::new("sh")
            .args(["-c", &format!("{}{command}", self.activation)])
            .current_dir(&self.folder)
            .env_clear()
            .env("PATH", format!("{binaries}:{}", std::env::var("PATH").expect("a PATH")))
            .env("HOME", &self.home)
            .env(CONTAINER_ENGINE, "none")
            .env("GIT_CONFIG_GLOBAL", self.home.join("gitconfig"))
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("REPO", self.gitea.url())
            .output()
            .expect("the shell starts");
        CliOutput::new(command.to_owned(), output)
    }
}
