//! Finds the program of a simple command, behind variables, `uv run` and launchers.

use super::Job;
use crate::repository::{ScriptFinder, is_training_name};
use crate::shell::{Edits, Word, assignment};

/// Words of the shell's own syntax that can precede a command.
const KEYWORDS: &[&str] = &["if", "then", "else", "do", "time", "!", "{"];
/// Programs that run the rest of their arguments.
const WRAPPERS: &[&str] = &["env", "exec", "nohup"];
const LAUNCHERS: &[&str] = &[
    "torchrun",
    "accelerate",
    "deepspeed",
    "torch.distributed.run",
    "torch.distributed.launch",
    "accelerate.commands.launch",
    "mpirun",
    "horovodrun",
];
/// Options of `uv run` that do not change which packages it installs.
const NEUTRAL_UV_OPTIONS: &[&str] = &["--frozen", "--locked", "--no-sync", "-q", "--quiet"];

/// A simple command, divided into its parts.
#[derive(Debug)]
pub(crate) struct Program<'a> {
    words: &'a [Word],
    /// The index of the first word after the variables and wrappers.
    start: usize,
    /// The index of the executable, which differs from `start` after `uv run` or `poetry run`.
    executable: usize,
    /// The file name of the script or executable, or the name of the module.
    pub(crate) name: &'a str,
    /// The words that the script or executable gets.
    pub(super) arguments: &'a [Word],
    /// The repository's Python file that runs.
    pub(crate) script: Option<String>,
    /// The arguments of that file; with `make`, they are in the Makefile.
    pub(super) script_arguments: Vec<String>,
    /// The function, if the executable is one of the project's console scripts.
    function: Option<String>,
}

/// Returns the index of the first word that is not a keyword, a variable or a wrapper.
pub(super) fn start_of(words: &[Word]) -> usize {
    let is_prefix = |word: &&Word| {
        let text = word.text.as_str();
        KEYWORDS.contains(&text) || WRAPPERS.contains(&text) || assignment(text).is_some()
    };
    words.iter().take_while(is_prefix).count()
}

impl<'a> Program<'a> {
    /// Returns `None` if the command only sets variables.
    pub(crate) fn find(words: &'a [Word], finder: &ScriptFinder<'_>) -> Option<Self> {
        let text = |index: usize| words.get(index).map_or("", |word| word.text.as_str());
        let start = start_of(words);
        let mut executable = start;
        if matches!((text(start), text(start + 1)), ("uv" | "poetry", "run")) {
            executable = (start + 2..).find(|index| !NEUTRAL_UV_OPTIONS.contains(&text(*index)))?;
        }
        let executable_name = file_name(&words.get(executable)?.text);

        let is_module = |index: usize| index > 0 && matches!(text(index - 1), "-m" | "--module");
        // Python runs its first argument that is neither an option nor an option's value.
        let operand = (executable + 1..words.len()).find(|index| {
            let is_option = text(*index).starts_with('-') && text(*index) != "-";
            !is_option && !matches!(text(index - 1), "-W" | "-X")
        });
        let python_file = operand.filter(|index| {
            let is_file = text(*index) != "-" && !text(index - 1).ends_with(['m', 'c']);
            is_python(executable_name) && words[*index].is_literal && is_file
        });
        let is_target = |index: &usize| match text(*index) {
            _ if python_file == Some(*index) => true,
            "-c" => is_python(executable_name) || matches!(executable_name, "bash" | "sh"),
            word if is_module(*index) => !LAUNCHERS.contains(&word),
            word => word.ends_with(".py") || word.ends_with(".sh"),
        };
        let runs_others = executable > start
            || is_python(executable_name)
            || LAUNCHERS.contains(&executable_name)
            || matches!(executable_name, "bash" | "sh");
        let target = (executable..words.len()).find(is_target).filter(|_| runs_others);
        let index = target.unwrap_or(executable);

        let is_opaque =
            text(index) == "-c" || target.is_none() && LAUNCHERS.contains(&executable_name);
        let arguments = if is_opaque { &[] } else { &words[index + 1..] };
        let mut program = Self {
            words,
            start,
            executable,
            name: if is_opaque { executable_name } else { file_name(text(index)) },
            arguments,
            script: match is_module(index) {
                true => finder.files.resolve_module(text(index)),
                false => finder.files.resolve_script(text(index)),
            },
            script_arguments: arguments.iter().map(|word| word.text.clone()).collect(),
            function: None,
        };

        if program.name == "make" {
            if let Some(recipe) = arguments.iter().find_map(|word| finder.make_target(&word.text)) {
                program.script = Some(recipe.script.clone());
                program.script_arguments = recipe.arguments.clone();
            }
        } else if target.is_none()
            && let Some(entry) = finder.console_script(text(executable))
        {
            program.script = Some(entry.script.clone());
            program.function = entry.function.clone();
        }
        Some(program)
    }

    /// Returns whether an interpreter or launcher starts the program, as opposed to a mere file name.
    pub(crate) fn is_launched(&self) -> bool {
        self.name == "make" || self.words.len() - self.arguments.len() > self.start + 1
    }

    /// Returns whether the program is a script, or a tool that runs the project's code.
    pub(super) fn is_known(&self) -> bool {
        self.script.is_some()
            || self.name.ends_with(".py")
            || self.name.ends_with(".sh")
            || matches!(self.name, "kedro" | "papermill" | "make")
    }

    /// Returns whether `uv run` installs the program's packages. With `--no-sync`, it would find none
    /// in a stage.
    pub(super) fn syncs_with_uv(&self) -> bool {
        let runner = &self.words[self.start..self.executable];
        runner.first().is_some_and(|word| word.text == "uv")
            && runner.iter().all(|word| word.text != "--no-sync")
    }

    /// Returns whether the program only prints, or arranges files.
    pub(super) fn is_housekeeping(&self) -> bool {
        matches!(
            self.name,
            "echo"
                | "date"
                | "cp"
                | "mv"
                | "rm"
                | "mkdir"
                | "tee"
                | "export"
                | "done"
                | "fi"
                | "wait"
        )
    }

    /// Ranks the commands of a script by how likely each is the training.
    pub(crate) fn likelihood(&self) -> (bool, bool, bool) {
        (
            is_training_name(self.script.as_deref().unwrap_or(self.name)),
            self.is_known(),
            !self.is_housekeeping(),
        )
    }

    /// Replaces what reaches the user's own Python environment by what reaches the stage's.
    pub(super) fn use_stage_environment(
        &self,
        finder: &ScriptFinder<'_>,
        edits: &mut Edits,
        job: &mut Job,
    ) {
        let (first, executable) = (&self.words[self.start], &self.words[self.executable]);
        let dependency_file = finder.environment.dependency_file.as_deref().unwrap_or_default();
        let source = self.script.as_deref().and_then(|path| finder.read_source(path));
        let is_module = executable.text == "-m";

        if self.executable > self.start {
            let is_replaceable =
                matches!(dependency_file, "uv.lock" | "poetry.lock" | "pyproject.toml")
                    && (is_module || !executable.text.starts_with('-'))
                    && !source.as_ref().is_some_and(|source| source.contains("# /// script"));
            if !is_replaceable {
                return job.todos.push(format!(
                    "`{0} run` installs its own packages in each run, so the nodes need `{0}`: check that they \
                     have it, or list the packages under `python:` and remove it",
                    first.text
                ));
            }
            if self.syncs_with_uv() {
                return job.add_note(
                    "`uv run` installs the project in each run, so the nodes need `uv`".into(),
                );
            }
            let interpreter =
                if is_module || executable.text.ends_with(".py") { "python " } else { "" };
            edits.replace(first.span.start..executable.span.start, interpreter);
            job.add_note(format!(
                "`{} run` was left out: the stage has the packages of {dependency_file}",
                first.text
            ));
        }

        let name = file_name(&executable.text);
        if !dependency_file.is_empty()
            && executable.text != name
            && (is_python(name) || LAUNCHERS.contains(&name))
        {
            edits.replace(executable.span.clone(), if is_python(name) { "python" } else { name });
            job.add_note(format!("`{}` was replaced by the stage's own", executable.text));
        }

        // A stage does not install the project, so it has no console scripts and may not find `src`.
        let Some((path, source)) = self.script.as_deref().zip(source) else { return };
        let (python, module) = finder.interpreter_and_module(path, &source);
        let (search_path, interpreter) = python.rsplit_once(' ').unwrap_or(("", &python));
        if let Some(function) = &self.function {
            let call =
                format!("import sys; from {module} import {function}; sys.exit({function}())");
            let call = runyard_text::shell_quote(&call);
            edits.replace(executable.span.clone(), format!("{interpreter} -c {call}"));
        }
        let sets_search_path = self.words.iter().any(|word| word.text.starts_with("PYTHONPATH="));
        if search_path == "PYTHONPATH=src"
            && !sets_search_path
            && let Some(word) =
                self.words.iter().find(|word| !KEYWORDS.contains(&word.text.as_str()))
        {
            let keeping_others = "PYTHONPATH=src${PYTHONPATH:+:$PYTHONPATH} ";
            edits.replace(word.span.start..word.span.start, keeping_others);
        }
    }

    /// Takes the number of GPUs from a launcher's options. The launcher itself stays in the command.
    pub(super) fn read_launcher(&self, job: &mut Job) {
        let words = &self.words[self.executable..self.words.len() - self.arguments.len()];
        let mut names = words.iter().map(|word| file_name(&word.text));
        let Some(launcher) = names.find(|name| LAUNCHERS.contains(name)) else { return };
        let option = |names: &[&str]| {
            words.iter().enumerate().find_map(|(index, word)| {
                let next = words.get(index + 1).map_or("", |next| next.text.as_str());
                let (flag, value) = word.text.split_once('=').unwrap_or((&word.text, next));
                names.contains(&flag.replace('_', "-").as_str()).then_some(value)
            })
        };

        let spans_nodes = job.resources.nodes.is_some_and(|nodes| nodes > 1)
            || option(&["--nnodes", "--num-machines", "--num-nodes"])
                .is_some_and(|nodes| nodes != "1");
        if spans_nodes {
            job.todos.push(format!(
                "`{launcher}` must find the other nodes, which change from run to run: remove it and its options \
                 from `run:`, and set `nodes:` and `launch:`"
            ));
        }

        let uses_cpus = launcher == "mpirun" || words.iter().any(|word| word.text == "--cpu");
        if job.resources.gpus.is_none() && !uses_cpus {
            let processes = option(&["--nproc-per-node", "--num-processes", "--num-gpus", "-np"]);
            job.resources.gpus = processes.and_then(|count| count.parse().ok());
            if job.resources.gpus.is_none() {
                job.resources.gpus = Some(1);
                job.todos.push(format!(
                    "the command does not say how many GPUs `{launcher}` uses: set `gpu:`"
                ));
            }
        }
    }
}

/// Returns whether `name` is that of an interpreter, such as `python3.11`.
fn is_python(name: &str) -> bool {
    name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') == "python"
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
