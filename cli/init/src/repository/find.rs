//! Finds the repository's scripts for data preparation, training, evaluation and serving.
//!
//! An *invocation* is a command that the repository documents, such as a make target. A script's
//! *launch* is the command that starts it, without arguments.

use std::path::Path;

use super::environment::Environment;
use super::files::{RepositoryFiles, folder_of};
use super::invocations::{DocumentedCommand, invocations};
use super::launch::{launch, quote_path_for_shell};
use super::script::{Script, read_text};
use crate::python::calls;
use crate::subcommands::{ScriptSubcommand, subcommands};

/// What a script is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptPurpose {
    Prepare,
    Train,
    Eval,
    Serve,
}

impl ScriptPurpose {
    /// Returns typical script names, most likely first.
    fn names(self) -> &'static [&'static str] {
        match self {
            Self::Prepare => {
                &["prepare", "preprocess", "prepare_data", "make_data", "make_dataset"]
            }
            Self::Train => {
                &["train", "training", "fit", "train_model", "finetune", "fine_tune", "pretrain"]
            }
            Self::Eval => &["eval", "evaluate", "evaluation", "evaluate_model", "eval_model"],
            Self::Serve => &["serve", "server", "serving", "app", "api"],
        }
    }

    /// Returns words that suggest this purpose in a command, a make target or a longer file name.
    fn words(self) -> &'static [&'static str] {
        match self {
            Self::Prepare => &["prepare", "preprocess", "data", "dataset"],
            Self::Train => &["train", "fit", "training", "finetune", "finetuning", "pretrain"],
            Self::Eval => &["eval", "evaluate", "evaluation", "score"],
            Self::Serve => &["serve", "server"],
        }
    }

    fn activity(self) -> &'static str {
        match self {
            Self::Prepare => "prepare the data",
            Self::Train => "train the model",
            Self::Eval => "evaluate the model",
            Self::Serve => "serve the model",
        }
    }

    fn matches_name(self, name: &str) -> bool {
        name.split(['-', '_', '.']).any(|part| self.words().contains(&part))
    }
}

/// Directories whose scripts are not part of the main workflow.
const AUXILIARY_DIRS: &[&str] = &[
    "test",
    "tests",
    "testing",
    "docs",
    "doc",
    "examples",
    "example",
    "vendor",
    "third_party",
    "external",
    "build",
    "conf",
    "config",
    "configs",
];
/// Names of all-in-one scripts, tried when no script is named for training.
const MAIN_SCRIPT_NAMES: &[&str] = &["main", "run", "model", "experiment", "pipeline", "__main__"];
/// Strings that indicate that a script trains a model.
const TRAINING_MARKERS: &[&str] = &[".fit(", ".backward(", ".train(", "train("];
/// Maximum number of scripts read when searching for subcommands.
const SCRIPTS_READ_MAX: usize = 300;
/// Maximum number of equally likely scripts that are named to the user.
const CANDIDATES_MAX: usize = 5;

/// The context needed to find and analyse scripts.
#[derive(Debug)]
pub(crate) struct ScriptFinder<'a> {
    pub(super) root: &'a Path,
    pub(crate) files: &'a RepositoryFiles,
    pub(crate) environment: &'a Environment,
    invocations: Vec<DocumentedCommand>,
}

impl<'a> ScriptFinder<'a> {
    pub(super) fn new(
        root: &'a Path,
        files: &'a RepositoryFiles,
        environment: &'a Environment,
    ) -> Self {
        Self { root, files, environment, invocations: invocations(root, files) }
    }

    /// Finds the script for `purpose`. Prefers a matching make target or project script, then the
    /// shallowest and best-named file, then a subcommand of a script. Fails if several files
    /// are equally likely.
    pub(super) fn find(&self, purpose: ScriptPurpose) -> Result<Option<Script>, String> {
        let documented_script = self
            .invocations
            .iter()
            .filter(|invocation| purpose.matches_name(&invocation.name))
            .find_map(|invocation| self.script_for_invocation(purpose, invocation));
        if documented_script.is_some() {
            return Ok(documented_script);
        }

        Ok(self
            .find_script_by_name(purpose)?
            .or_else(|| self.find_script_by_subcommand(purpose))
            .or_else(|| {
                (purpose == ScriptPurpose::Train).then(|| self.find_main_script()).flatten()
            }))
    }

    fn script_for_invocation(
        &self,
        purpose: ScriptPurpose,
        invocation: &DocumentedCommand,
    ) -> Option<Script> {
        let text = read_text(self.root, &invocation.script)?;
        let function = invocation.function.as_deref();
        let launch = self.launch(&invocation.script, &text, function)?;

        let commands = subcommands(&text);
        let is_invoked = |command: &ScriptSubcommand| match invocation.arguments.first() {
            Some(first) => command.name == *first,
            None => purpose.matches_name(&command.name),
        };
        let command = match (commands.is_empty(), function) {
            (false, _) => Some(commands.into_iter().find(is_invoked)?),
            (true, Some(function)) => ScriptSubcommand::describe_entry_point(&text, function),
            (true, None) => None,
        };
        Some(self.analyse(&invocation.script, text, launch, command, &invocation.arguments))
    }

    fn find_script_by_name(&self, purpose: ScriptPurpose) -> Result<Option<Script>, String> {
        let mut candidates: Vec<(usize, usize, &str)> = Vec::new();
        for path in self.files.python_files().into_iter().filter(|path| !is_auxiliary_file(path)) {
            let stem = stem(path);
            let exact_rank = purpose.names().iter().position(|name| *name == stem);
            // Also match names like `train_resnet.py` and `01-train.py`, except for `Prepare`,
            // whose words occur in too many script names.
            let Some(rank) = exact_rank.or_else(|| {
                (purpose != ScriptPurpose::Prepare && purpose.matches_name(stem))
                    .then_some(purpose.names().len())
            }) else {
                continue;
            };
            let depth = path.matches('/').count();
            // An inexact name ranks below every exact one, however deep that lies.
            candidates.push((if exact_rank.is_some() { depth } else { depth + 100 }, rank, path));
        }
        // On a tie, prefer `src/`, where most repositories keep their sources.
        candidates
            .sort_by_key(|(depth, rank, path)| (*depth, *rank, !path.starts_with("src/"), *path));

        let read_candidate = |rank: usize, path: &str| {
            let text = read_text(self.root, path)?;
            if is_settings(&text, rank < purpose.names().len()) {
                return None;
            }
            if !subcommands(&text).is_empty() {
                return self.script_for_subcommand(purpose, path, text);
            }
            let web_server_command = || {
                (purpose == ScriptPurpose::Serve)
                    .then(|| self.web_server_command(path, &text))
                    .flatten()
            };
            let launch = self.launch(path, &text, None).or_else(web_server_command)?;
            Some(self.analyse(path, text, launch, None, &[]))
        };

        let tier =
            |(depth, rank, path): &(usize, usize, &str)| (*depth, *rank, path.starts_with("src/"));
        for tied_candidates in candidates.chunk_by(|a, b| tier(a) == tier(b)) {
            let scripts =
                tied_candidates.iter().filter_map(|(_, rank, path)| read_candidate(*rank, path));
            let mut scripts: Vec<Script> = scripts.take(CANDIDATES_MAX).collect();
            if scripts.len() > 1 {
                let paths: Vec<&str> = scripts.iter().map(|script| script.path.as_str()).collect();
                let remedy = match purpose {
                    ScriptPurpose::Train => "name the command of",
                    _ => "add a stage for",
                };
                return Err(format!(
                    "several scripts may {} ({}): {remedy} the one that you use",
                    purpose.activity(),
                    paths.join(", ")
                ));
            }
            if let Some(script) = scripts.pop() {
                return Ok(Some(script));
            }
        }
        Ok(None)
    }

    /// Returns the command that serves a web application which does not start its own server.
    fn web_server_command(&self, path: &str, text: &str) -> Option<String> {
        let launch = launch(path, text, self.files, self.environment);
        let calls = calls(text);
        let variable_of_class =
            |name: &str| calls.iter().find(|call| call.method() == name)?.assigned_to.as_deref();
        let import_path = |variable: &str| format!("{}:{variable}", launch.module);

        let server = match (
            variable_of_class("FastAPI").or_else(|| variable_of_class("Starlette")),
            variable_of_class("Flask"),
        ) {
            (Some(variable), _) => {
                format!("uvicorn {}", quote_path_for_shell(&import_path(variable)))
            }
            (None, Some(variable)) => {
                format!("flask --app {} run", quote_path_for_shell(&import_path(variable)))
            }
            (None, None) => return None,
        };
        Some(format!("{} -m {server} --host \"$HOST\" --port \"$PORT\"", launch.python))
    }

    fn find_script_by_subcommand(&self, purpose: ScriptPurpose) -> Option<Script> {
        let files = self
            .files
            .python_files()
            .into_iter()
            .filter(|path| !is_auxiliary_file(path))
            .take(SCRIPTS_READ_MAX);
        files
            .into_iter()
            .find_map(|path| self.script_for_subcommand(purpose, path, read_text(self.root, path)?))
    }

    fn script_for_subcommand(
        &self,
        purpose: ScriptPurpose,
        path: &str,
        text: String,
    ) -> Option<Script> {
        let command =
            subcommands(&text).into_iter().find(|command| purpose.matches_name(&command.name))?;
        let launch = self.launch(path, &text, None)?;
        Some(self.analyse(path, text, launch, Some(command), &[]))
    }

    fn find_main_script(&self) -> Option<Script> {
        let files = self.files.python_files().into_iter().filter(|path| !is_auxiliary_file(path));
        files.filter(|path| MAIN_SCRIPT_NAMES.contains(&stem(path))).find_map(|path| {
            let text = read_text(self.root, path)?;
            let launch = self.launch(path, &text, None)?;
            let trains_model = TRAINING_MARKERS.iter().any(|marker| text.contains(marker));
            trains_model.then(|| self.analyse(path, text, launch, None, &[]))
        })
    }

    /// Returns the command that starts a script. A file with only definitions is started through
    /// the entry point that the project declares for it.
    fn launch(&self, path: &str, text: &str, function: Option<&str>) -> Option<String> {
        let launch = launch(path, text, self.files, self.environment);
        if !is_library(text) {
            return Some(launch.command());
        }

        let declared_entry_point = || {
            self.invocations
                .iter()
                .filter(|invocation| invocation.script == path)
                .find_map(|invocation| invocation.function.as_deref())
        };
        if !launch.is_importable() {
            return None;
        }
        let function = function.or_else(declared_entry_point)?;
        let (python, module) = (&launch.python, &launch.module);
        Some(format!("{python} -c \"from {module} import {function}; {function}()\""))
    }

    /// Analyses a script that is started with `arguments`, the first of which is any subcommand.
    fn analyse(
        &self,
        path: &str,
        text: String,
        mut launch: String,
        command: Option<ScriptSubcommand>,
        mut arguments: &[String],
    ) -> Script {
        if let Some(command) = command.as_ref().filter(|command| !command.name.is_empty()) {
            launch = format!("{launch} {}", command.name);
            arguments = arguments.get(1..).unwrap_or_default();
        }
        Script::read(self, path, text, launch, command, arguments)
    }
}

/// What the interpretation of a user's command needs to know.
impl ScriptFinder<'_> {
    pub(crate) fn read_source(&self, path: &str) -> Option<String> {
        self.files.has(path).then(|| read_text(self.root, path)).flatten()
    }

    /// Analyses a script whose command is known, and so need not be worked out.
    pub(crate) fn read_script(&self, path: &str, arguments: &[String]) -> Option<Script> {
        let text = self.read_source(path)?;
        let command =
            subcommands(&text).into_iter().find(|command| arguments.first() == Some(&command.name));
        Some(self.analyse(path, text, String::new(), command, arguments))
    }

    /// Returns the interpreter, with any `PYTHONPATH=` that a script needs, and the script's module.
    pub(crate) fn interpreter_and_module(&self, path: &str, text: &str) -> (String, String) {
        let launch = launch(path, text, self.files, self.environment);
        (launch.python, launch.module)
    }

    pub(crate) fn make_target(&self, name: &str) -> Option<&DocumentedCommand> {
        self.invocations.iter().rfind(|command| command.name == name && command.function.is_none())
    }

    pub(crate) fn console_script(&self, name: &str) -> Option<&DocumentedCommand> {
        self.invocations.iter().find(|command| command.name == name && command.function.is_some())
    }

    /// Returns the commands of the scripts that are named for training, shallowest first.
    pub(crate) fn training_commands(&self) -> Vec<String> {
        let paths = self
            .files
            .python_files()
            .into_iter()
            .filter(|path| !is_auxiliary_file(path) && is_training_name(path));
        let commands = paths
            .take(SCRIPTS_READ_MAX)
            .filter_map(|path| self.launch(path, &self.read_source(path)?, None));
        commands.collect()
    }
}

/// Returns whether the name of a file suggests that it trains a model.
pub(crate) fn is_training_name(path: &str) -> bool {
    ScriptPurpose::Train.names().contains(&stem(path))
        || ScriptPurpose::Train.matches_name(stem(path))
}

fn stem(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default().trim_end_matches(".py")
}

/// Returns whether a file is a test, an example or configuration rather than part of the workflow.
pub(crate) fn is_auxiliary_file(path: &str) -> bool {
    let stem = stem(path);
    folder_of(path)
        .split('/')
        .any(|folder| AUXILIARY_DIRS.contains(&folder) || folder.starts_with('.'))
        || stem.starts_with("test_")
        || stem.ends_with("_test")
}

/// Returns whether a file contains only definitions, so that running it would do nothing.
fn is_library(text: &str) -> bool {
    let (has_definitions, has_effects) = top_level_statements(text);
    has_definitions && !has_effects
}

/// Returns whether a file only assigns values, as a configuration in Python does. A file with the
/// exact name of a script, such as `train.py`, may do its work in assignments such as `x = f()`.
fn is_settings(text: &str, has_script_name: bool) -> bool {
    let (has_definitions, has_effects) = top_level_statements(text);
    !has_definitions && !has_effects && (!has_script_name || calls(text).is_empty())
}

/// Returns whether a file has top-level definitions, and whether it has statements that act.
fn top_level_statements(text: &str) -> (bool, bool) {
    if text.contains("__name__ ==") || text.contains("__name__==") {
        return (false, true);
    }

    let (mut has_definitions, mut has_effects) = (false, false);
    let mut in_docstring = false;
    for line in text.lines() {
        let triple_quotes = line.matches("\"\"\"").count() + line.matches("'''").count();
        let was_in_docstring = in_docstring;
        in_docstring ^= triple_quotes % 2 == 1;
        if was_in_docstring
            || triple_quotes > 0
            || !line.starts_with(|c: char| c.is_alphabetic() || c == '_')
        {
            continue;
        }

        let word = line
            .split(|c: char| !c.is_alphanumeric() && c != '_' && c != '.')
            .next()
            .unwrap_or_default();
        match word {
            "def" | "class" | "async" => has_definitions = true,
            "import" | "from" | "if" | "try" | "except" | "else" | "elif" | "finally" => {}
            "for" | "while" | "with" => has_effects = true,
            _ => has_effects |= line[word.len()..].starts_with('('),
        }
    }
    (has_definitions, has_effects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_only_module_is_a_library_not_a_script() {
        for text in [
            "\"\"\"Trains\nfor you (fast)\n\"\"\"\nimport x\nA = f(1)\ndef train(): ...\n",
            "class A:\n    def b(self): c()\n",
        ] {
            assert!(is_library(text), "{text}");
        }
        for text in [
            "def a(): ...\nif __name__ == '__main__':\n    a()\n",
            "def a(): ...\na()\n",
            "pass\n",
            "x = f()\n",
        ] {
            assert!(!is_library(text), "{text}");
        }
    }
}
