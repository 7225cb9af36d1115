//! Arguments that select what to run: a pipeline file or an ad hoc command.

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_init::AdhocSubmission;
use runyard_pipeline::Severity;

use super::{IncludeArgs, adhoc, host_python, submission};
use crate::commands::pipelines::pipeline_file::{self, DiagnosticFormat, PipelineFile};

/// The resources, limits and set-up of an ad hoc stage.
#[derive(Debug, clap::Args)]
pub(crate) struct AdhocResourceArgs {
    /// GPUs for the stage, such as 1, 0.5, H100:2 or 24GB:1
    #[arg(long, visible_alias = "gpu", value_name = "GPUS")]
    gpus: Option<String>,
    /// CPUs for the stage
    #[arg(long, value_name = "N")]
    cpus: Option<String>,
    /// Memory for the stage, such as 32GB
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Requirements file for the stage's Python environment; on a workstation, also a virtual or
    /// conda environment
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
    /// Stop the stage after this long, such as 2h; required to run on a node with an end time, such
    /// as a Slurm allocation
    #[arg(long, value_name = "DURATION")]
    pub(crate) timeout: Option<String>,
    /// Give the stage an input, such as data=dataset://digits, at $RUNYARD_INPUT_NAME
    #[arg(long = "input", value_name = "NAME=SOURCE")]
    inputs: Vec<String>,
    /// Container image for the stage
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// Set an environment variable of the stage
    #[arg(long = "env", value_name = "NAME=VALUE")]
    variables: Vec<String>,
    /// Pass a secret of the project to the stage, as an environment variable
    #[arg(long = "secret", value_name = "NAME")]
    secrets: Vec<String>,
}

/// Arguments that select what to run, and which of its stages.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct RunSourceArgs {
    /// Pipeline file; `-` reads from stdin [default: runyard.yaml]
    #[arg(short, long, value_name = "FILE", conflicts_with = "command")]
    pub(super) file: Option<PathBuf>,
    /// Set by the verbs that may write `.runyardignore`, which `plan` may not.
    #[arg(skip)]
    pub(crate) included: IncludeArgs,
    /// Set a pipeline parameter
    #[arg(short, long = "param", value_name = "KEY=VALUE")]
    pub(super) params: Vec<String>,
    /// The parameter that `run --days` sets, or empty.
    #[arg(skip)]
    pub(super) date_param: String,
    /// Run only this stage and the stages it depends on
    #[arg(long, value_name = "STAGE", conflicts_with = "only")]
    pub(super) stage: Vec<String>,
    /// Run only this stage and the stages that depend on it
    #[arg(long, value_name = "STAGE", conflicts_with = "only")]
    pub(super) from: Vec<String>,
    /// Run only this stage
    #[arg(long, value_name = "STAGE")]
    pub(super) only: Vec<String>,
    /// Run every stage, ignoring cached results
    #[arg(long)]
    pub(super) no_cache: bool,
    /// Start each stage from its last checkpoint in this earlier run
    #[arg(long, value_name = "RUN")]
    pub(super) resume_from: Option<String>,
    /// Take the results of the stages that --from or --only leaves out from this earlier run, even if
    /// their code has changed; a release then needs an operator's approval
    #[arg(long, value_name = "RUN", conflicts_with = "command")]
    pub(super) reuse: Option<String>,
    /// Let gates judge, but promote and deploy nothing; needs only the submitter role
    #[arg(long)]
    pub(super) no_promote: bool,
    /// Promote and deploy code that is not a release ref's head in a connected repository, as for a hotfix;
    /// with --no-promote, only keep the stages that such a run leaves out
    #[arg(long, conflicts_with = "command")]
    pub(super) release: bool,
    /// Reject the run if it has a stage that no node in the cluster could run
    #[arg(long)]
    pub(super) strict: bool,
    /// Priority relative to your other runs in the project; may be negative, and defaults to 0
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    pub(super) priority: i32,
    /// Name of the ad hoc pipeline [default: the directory's name]
    #[arg(long, value_name = "NAME", requires = "command")]
    pub(super) name: Option<String>,
    /// GPUs for the command, such as 1, 0.5, H100:2 or 24GB:1
    #[arg(long, visible_alias = "gpu", value_name = "GPUS", requires = "command")]
    pub(super) gpus: Option<String>,
    /// CPUs for the command
    #[arg(long, value_name = "N", requires = "command")]
    pub(super) cpus: Option<String>,
    /// Memory for the command, such as 32GB
    #[arg(long, value_name = "SIZE", requires = "command")]
    pub(super) memory: Option<String>,
    /// Number of nodes for the command
    #[arg(long, value_name = "N", requires = "command")]
    pub(super) nodes: Option<u32>,
    /// Requirements file for the command's Python environment; on a workstation, also a virtual or
    /// conda environment [default there: the active one]
    #[arg(long, value_name = "FILE", requires = "command")]
    pub(super) python: Option<PathBuf>,
    /// Stop the command after this long, such as 2h; required to run on a node with an end time, such
    /// as a Slurm allocation
    #[arg(
        long = "time-limit",
        value_name = "DURATION",
        requires = "command",
        conflicts_with = "file"
    )]
    pub(super) stage_timeout: Option<String>,
    /// Keep a file or directory that the command writes, as an output named NAME
    #[arg(long = "out", value_name = "NAME=PATH", requires = "command")]
    pub(super) outputs: Vec<String>,
    /// Give the command an input, such as data=dataset://digits, at $RUNYARD_INPUT_NAME
    #[arg(
        long = "input",
        value_name = "NAME=SOURCE",
        requires = "command",
        conflicts_with = "file"
    )]
    pub(super) inputs: Vec<String>,
    /// Container image for the command
    #[arg(long, value_name = "IMAGE", requires = "command", conflicts_with = "file")]
    pub(super) image: Option<String>,
    /// Set an environment variable of the command
    #[arg(long = "env", value_name = "NAME=VALUE", requires = "command", conflicts_with = "file")]
    pub(super) variables: Vec<String>,
    /// Pass a secret of the project to the command, as an environment variable
    #[arg(long = "secret", value_name = "NAME", requires = "command", conflicts_with = "file")]
    pub(super) secrets: Vec<String>,
    /// Whether `command` is a script of the CLI, not the user's command.
    #[arg(skip)]
    pub(super) is_builtin_script: bool,
    /// Command to run instead of a pipeline file
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
}

impl RunSourceArgs {
    /// Creates a source that runs `script` in its own stage with the given resources and the
    /// current directory's code.
    pub(crate) fn for_adhoc_script(
        name: &str,
        resources: AdhocResourceArgs,
        script: String,
    ) -> Self {
        let AdhocResourceArgs {
            gpus,
            cpus,
            memory,
            python,
            timeout: stage_timeout,
            inputs,
            image,
            variables,
            secrets,
        } = resources;
        let (name, command) = (Some(name.to_owned()), vec![script]);
        Self {
            name,
            gpus,
            cpus,
            memory,
            python,
            stage_timeout,
            command,
            inputs,
            image,
            variables,
            secrets,
            is_builtin_script: true,
            ..Self::default()
        }
    }

    /// Creates a source that selects one stage of a pipeline file.
    pub(crate) fn for_stage(file: Option<PathBuf>, stage: String, params: Vec<String>) -> Self {
        Self { file, params, only: vec![stage], ..Self::default() }
    }

    /// Reads and parses the pipeline file, or generates one for the command, and checks that the
    /// files it references exist.
    pub(crate) fn load_pipeline(&self, env: &CommandContext) -> Result<PipelineFile> {
        let human = DiagnosticFormat::Human;
        let file = if self.command.is_empty() {
            let file = pipeline_file::load(env, self.file.as_deref(), human)?;
            self.included.apply(env, &file.folder())?;
            file.with_params(env, &self.params)?
        } else {
            self.pipeline_for_command(env)?
        };

        let only = submission::select_stages(&file.pipeline, self)?;
        let missing_input_severity = Severity::Error;
        file.report_findings(env, human, &file.findings(&only, missing_input_severity))?;
        Ok(file)
    }

    fn pipeline_for_command(&self, env: &CommandContext) -> Result<PipelineFile> {
        let folder = std::env::current_dir().map_err(|error| {
            CliError::failed("failed to get the current directory").because(error)
        })?;
        let stage = adhoc::stage_keys(self)?;
        self.included.apply(env, &folder)?;
        let python = host_python::select(env, self, &folder)?;
        let submission = AdhocSubmission { folder, stage, python };
        let text = adhoc::pipeline_text(self, &submission);
        let name = PathBuf::from(runyard_proto::ADHOC_FILE_NAME);
        let mut file = pipeline_file::parse(env, name, text, DiagnosticFormat::Human)?;
        file.adhoc = Some(Box::new(submission));
        Ok(file)
    }
}
