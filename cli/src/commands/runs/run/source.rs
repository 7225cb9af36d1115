//! What is run: a file, or one command.

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_pipeline::Severity;

use super::{adhoc, submission};
use crate::commands::pipelines::pipeline_file::{self, DiagnosticFormat, PipelineFile};

/// What a stage of a command is given.
#[derive(Debug, clap::Args)]
pub(crate) struct AdhocResourceArgs {
    /// Its GPUs, e.g. 1, H100:2, 24GB:1
    #[arg(long, value_name = "GPUS")]
    gpus: Option<String>,
    /// Its CPUs
    #[arg(long, value_name = "N")]
    cpus: Option<String>,
    /// Its memory, e.g. 32GB
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Requirements file of its Python environment
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
    /// It ends after so long, e.g. 2h; only then it can be on a node that leaves, as by Slurm
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
}

/// Flags that say what to run, and which part of it.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct RunSourceArgs {
    /// The pipeline file; `-` is stdin [default: runyard.yaml]
    #[arg(short, long, value_name = "FILE", conflicts_with = "command")]
    pub(super) file: Option<PathBuf>,
    /// A parameter's value
    #[arg(short, long = "param", value_name = "KEY=VALUE")]
    pub(super) params: Vec<String>,
    /// Only this stage and what it needs
    #[arg(long, value_name = "STAGE", conflicts_with = "only")]
    pub(super) stage: Vec<String>,
    /// Only this stage and what follows from it
    #[arg(long, value_name = "STAGE", conflicts_with = "only")]
    pub(super) from: Vec<String>,
    /// Only this stage
    #[arg(long, value_name = "STAGE")]
    pub(super) only: Vec<String>,
    /// Run everything, whatever the cache has
    #[arg(long)]
    pub(super) no_cache: bool,
    /// Refuse what no node of the cluster could run
    #[arg(long)]
    pub(super) strict: bool,
    /// Above (or below) others of the project; 0 is usual
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    pub(super) priority: i32,
    /// Name of the ad hoc pipeline [default: the folder's]
    #[arg(long, value_name = "NAME", requires = "command")]
    pub(super) name: Option<String>,
    /// GPUs for the command, e.g. 1, H100:2, 24GB:1
    #[arg(long, value_name = "GPUS", requires = "command")]
    pub(super) gpus: Option<String>,
    /// CPUs for the command
    #[arg(long, value_name = "N", requires = "command")]
    pub(super) cpus: Option<String>,
    /// Memory for the command, e.g. 32GB
    #[arg(long, value_name = "SIZE", requires = "command")]
    pub(super) memory: Option<String>,
    /// Nodes for the command
    #[arg(long, value_name = "N", requires = "command")]
    pub(super) nodes: Option<u32>,
    /// Requirements file of the command's Python environment
    #[arg(long, value_name = "FILE", requires = "command")]
    pub(super) python: Option<PathBuf>,
    /// The time limit of a script's stage. The flag of this name is for how long somebody waits.
    #[arg(skip)]
    pub(super) limit: Option<String>,
    /// A file or folder that the command writes and that is kept, NAME=PATH
    #[arg(long = "out", value_name = "NAME=PATH", requires = "command")]
    pub(super) outputs: Vec<String>,
    /// A command in place of a file
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
}

impl RunSourceArgs {
    /// A script in a room of its own, with the code of this folder.
    pub(crate) fn of_script(name: &str, room: AdhocResourceArgs, script: String) -> Self {
        let AdhocResourceArgs { gpus, cpus, memory, python, timeout: limit } = room;
        let (name, command) = (Some(name.to_owned()), vec![script]);
        Self { name, gpus, cpus, memory, python, limit, command, ..Self::default() }
    }

    /// Reads the file, or writes one for the command, parses it, and looks for the files that it names.
    pub(crate) fn load(&self, env: &CommandContext) -> Result<PipelineFile> {
        let human = DiagnosticFormat::Human;
        let file = match self.command.is_empty() {
            true => pipeline_file::load(env, self.file.as_deref(), human)?,
            false => self.of_command(env)?,
        };
        let only = submission::select(&file.pipeline, self)?;
        file.report(env, human, &only, Severity::Error)?;
        Ok(file)
    }

    fn of_command(&self, env: &CommandContext) -> Result<PipelineFile> {
        let folder = std::env::current_dir()
            .map_err(|error| CliError::failed("the working directory is gone").because(error))?;
        let text = adhoc::pipeline(self, &folder)?;
        pipeline_file::parse(env, PathBuf::from("(command)"), text, DiagnosticFormat::Human)
    }
}
