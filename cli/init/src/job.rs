//! Turns the command that a user already runs into the parts of a stage.
//!
//! Invariant: with the parameters' defaults, the program gets the same arguments as before. Only
//! what belongs to the user's own host is removed, and a note or a gap says so.

mod arguments;
pub(crate) mod credentials;
mod host;
mod kedro;
mod mlproject;
mod other_paths;
mod program;
mod slurm;

use std::path::Path;

pub(crate) use kedro::is_kedro_project;
pub(crate) use mlproject::MlProject;
pub(crate) use program::Program;

use crate::options::ScriptOption;
use crate::repository::{Repository, Script};
use crate::shell::{self, Edits, Word};

/// Maximum size of a command or a batch script, in bytes.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// A training command, and what its stage needs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Job {
    /// The stage's shell code.
    pub(crate) run: String,
    pub(crate) params: Vec<ScriptOption>,
    /// The names of the secrets that replace credentials.
    pub(crate) secrets: Vec<String>,
    pub(crate) resources: JobResources,
    /// The Python script that the command runs. If there is none, it describes only the arguments.
    pub(crate) script: Script,
    /// The name of the option that says where the model goes, and its path.
    pub(crate) model_output: Option<(String, String)>,
    /// The executed copy that papermill writes.
    pub(crate) notebook_output: Option<String>,
    /// The values on the command line, any of which may be a path.
    pub(crate) values: Vec<String>,
    /// Whether the command changes its directory, so that its paths cannot be interpreted.
    pub(crate) changes_directory: bool,
    /// Whether `uv run` starts all of its programs.
    pub(crate) syncs_with_uv: bool,
    pub(crate) todos: Vec<String>,
    pub(crate) notes: Vec<String>,
}

/// What a command asks for on each node. `None` means that it does not say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct JobResources {
    pub(crate) gpus: Option<u64>,
    pub(crate) cpus: Option<u64>,
    pub(crate) memory_mib: Option<u64>,
    pub(crate) timeout_seconds: Option<u64>,
    pub(crate) nodes: Option<u64>,
    /// Whether the command starts once for each GPU.
    pub(crate) is_per_gpu: bool,
}

impl Job {
    /// Interprets the shell code `command`. The error gives the cause and the remedy.
    pub(crate) fn read(
        root: &Path,
        repository: &Repository,
        command: &str,
    ) -> Result<Self, String> {
        let mut job = Self::default();
        let mut slurm = slurm::SlurmRequest::default();
        let mut source = command.trim().to_owned();
        if let [words] = parse(&source)?.as_slice() {
            let texts: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
            let start = texts.iter().take_while(|text| shell::assignment(text).is_some()).count();
            let declared = match &texts[start..] {
                ["sbatch", ..] => Some(slurm.read_batch(root, &source, &words[start + 1..])?),
                ["mlflow", "run", arguments @ ..] => {
                    Some(MlProject::read(root, &repository.files)?.command(arguments, &mut job)?)
                }
                _ => None,
            };
            if let Some(declared) = declared {
                let exports = words[..start].iter().map(|word| &source[word.span.clone()]);
                source = exports.map(|word| format!("export {word}\n")).chain([declared]).collect();
            }
        }

        let source = host::remove_setup(&source, &mut slurm, &mut job)?;
        let source = host::run_in_foreground(&source, &mut job)?;
        let source = credentials::replace(&source, &mut job)?;
        slurm.apply(&mut job)?;
        job.read_training_command(root, repository, &source)?;
        host::report_unset_variables(&mut job)?;
        host::report_missing_arguments(&mut job)?;
        host::report_remaining_gpu_choice(&mut job)?;
        Ok(job)
    }

    /// Returns only the resources and gaps that follow from the launchers in `command`, for a stage
    /// that keeps the command as it is.
    pub(crate) fn of_launchers(root: &Path, repository: &Repository, command: &str) -> Self {
        let mut job = Self::default();
        let finder = repository.script_finder(root);
        // A command that cannot be parsed names no launcher.
        for words in &parse(command).unwrap_or_default() {
            if let Some(program) = Program::find(words, &finder) {
                program.read_launcher(&mut job);
            }
        }
        job
    }

    /// Finds the command of `source` that trains, and makes parameters of its options.
    fn read_training_command(
        &mut self,
        root: &Path,
        repository: &Repository,
        source: &str,
    ) -> Result<(), String> {
        let commands = parse(source)?;
        let finder = repository.script_finder(root);
        let programs: Vec<Program<'_>> =
            commands.iter().filter_map(|words| Program::find(words, &finder)).collect();
        let program = self.choose_training(&programs).ok_or(
            "it starts no program: name the one that trains, as in `runyard init -- python train.py`",
        )?;

        let mut edits = Edits::default();
        programs
            .iter()
            .for_each(|program| program.use_stage_environment(&finder, &mut edits, self));
        program.read_launcher(self);
        self.syncs_with_uv = program.syncs_with_uv()
            && programs.iter().all(|other| other.syncs_with_uv() || other.is_housekeeping());

        self.changes_directory =
            programs.iter().any(|program| matches!(program.name, "cd" | "pushd"));
        let script_path = program.script.as_deref().filter(|_| !self.changes_directory);
        let script =
            script_path.and_then(|path| finder.read_script(path, &program.script_arguments));
        self.script = script
            .unwrap_or_else(|| Script { path: format!("`{}`", program.name), ..Script::default() });

        arguments::make_parameters(source, program, &mut edits, self);
        if program.name == "kedro" {
            kedro::read_catalog(root, &repository.files, self);
        }
        other_paths::collect(&programs, program, &finder, self);
        self.script.literals.extend(self.values.iter().cloned());
        self.script.writes.extend(self.model_output.iter().map(|(_, path)| path.clone()));
        self.run = edits.apply(source).trim().to_owned();
        Ok(())
    }

    /// Returns the program that most likely trains. Of equally likely ones, it is the first.
    fn choose_training<'p, 'w>(&mut self, programs: &'p [Program<'w>]) -> Option<&'p Program<'w>> {
        let last = programs.iter().max_by_key(|program| program.likelihood())?;
        // Other unknown programs before it, such as `nvidia-smi`, only prepare the run.
        let mut equals = programs.iter().filter(|program| {
            program.likelihood() == last.likelihood()
                && (last.is_known() || program.name == last.name)
        });

        let first = equals.next()?;
        if equals.next().is_some() {
            self.todos.push(format!(
                "several commands may train, and only the first, `{}`, got parameters: use them in the others \
                 too, or give each a stage",
                first.name
            ));
        }
        Some(first)
    }

    fn add_note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// Returns the simple commands of `source`.
fn parse(source: &str) -> Result<Vec<Vec<Word>>, String> {
    Ok(parse_code(source)?.commands)
}

fn parse_code(source: &str) -> Result<shell::ShellCode, String> {
    if source.len() > COMMAND_BYTES_MAX {
        return Err("it is longer than 64 KiB: put it in a script, and name that".into());
    }
    shell::parse(source).map_err(|cause| format!("{cause}: correct the quoting"))
}
