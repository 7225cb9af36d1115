//! The definition of a stage: its command, inputs, environment, resources and retry policy.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{DurationMs, ImageRef, Launch, Name, Resources, StageName};
use serde::{Deserialize, Serialize};

use crate::model::{
    ApproverRole, Checkpoint, ChoosingParams, CommitImage, Deploy, Examples, Gate, Hang, Idle,
    Input, ModelPlace, ModelRef, Output, OverlapCheck, Preparation, Protocol, Ready, ReadyCheck,
    SecretName, Sibling, TestDefinition, Tune,
};

/// The kind of a stage, inferred from the keys that it has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StageKind {
    /// Runs a command.
    #[default]
    Task,
    /// Runs a command that produces per-example results for a gate.
    Evaluation,
    /// Checks an evaluation's results. Runs on the leader.
    Gate(Gate),
    /// Updates a deployment.
    Deploy(Deploy),
}

impl StageKind {
    /// Returns a one-word name for the kind, for display.
    pub fn noun(&self) -> &'static str {
        match self {
            Self::Task => "task",
            Self::Evaluation => "evaluation",
            Self::Gate(_) => "gate",
            Self::Deploy(_) => "deploy",
        }
    }
}

/// A stage: one vertex of a run's dependency graph.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stage {
    pub name: StageName,
    #[serde(default)]
    pub kind: StageKind,
    /// All stages that must finish before this one, whether listed explicitly or implied by inputs,
    /// gates and conditions. Sorted.
    #[serde(default)]
    pub needs: Vec<StageName>,
    /// The source of the `if:` expression, validated during parsing. Defaults to `success()`.
    #[serde(default)]
    pub condition: Option<String>,
    /// The shell command of a task or evaluation. A deployment's command is in [`Deploy::run`].
    #[serde(default)]
    pub run: Option<String>,
    /// The command's interpreter: a program and its arguments, separated by spaces. `None` selects
    /// the command's `#!` line or the default shell. Always `None` in version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shell: Option<String>,
    #[serde(default)]
    pub inputs: BTreeMap<Name, Input>,
    /// The inputs for which another model may be substituted. A subset of `inputs`.
    #[serde(default)]
    pub evaluates: BTreeSet<Name>,
    /// The parts of the evaluation that are the test. Only on a stage with `evaluates`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<TestDefinition>,
    /// The private server that runs beside the command. `inputs` and `resources` include its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<Box<EvaluationServer>>,
    /// The test data that Runyard reads for the evaluation's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub examples: Option<Box<Examples>>,
    /// The comparisons of training and test rows that must pass before the stage starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overlap: Vec<OverlapCheck>,
    #[serde(default)]
    pub outputs: BTreeMap<Name, Output>,
    /// The resources of each worker.
    #[serde(default)]
    pub resources: Resources,
    /// The number of workers in the gang; 1 by default.
    pub nodes: u32,
    #[serde(default)]
    pub launch: Launch,
    /// The network label that every node of the gang must have.
    #[serde(default)]
    pub network: Option<String>,
    #[serde(default)]
    pub matrix: Option<Matrix>,
    /// The settings of a sweep, whose tasks are its trials. Only on a task stage without `matrix`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tune: Option<Box<Tune>>,
    /// The value of `$RUNYARD_SEED`: 1 for a stage with `seeds:`, and 2 and up for its siblings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u32>,
    /// Set for a stage that repeats one of the file's stages for a further seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sibling: Option<Sibling>,
    #[serde(default)]
    pub retry: Retry,
    /// The timeout for one attempt.
    #[serde(default)]
    pub timeout: Option<DurationMs>,
    /// Whether to reuse an earlier result with the same cache key.
    pub cache: bool,
    /// Whether the stage runs again if its cached result has nothing to restore, or if it has no input
    /// and a schedule or an alarm started the run. From version 3, this is set where either can happen,
    /// unless the file says `cache: true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reruns_if_empty: bool,
    /// The ad hoc run whose result the stage takes, if it would do the same work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_run: Option<Box<super::FromRun>>,
    /// Glob patterns for the snapshot files that count for the cache even if they are not opened. For
    /// a revision or an evaluation key, they define the code, which is all files if this is empty.
    #[serde(default)]
    pub code: Vec<String>,
    /// Glob patterns for the files that do not count, although they are opened or `code` selects them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub code_exclude: Vec<String>,
    /// Where the stage's models go among its code: its `model-dir`, and then the places that a
    /// submission adds for committed files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub model_places: Vec<ModelPlace>,
    #[serde(default)]
    pub python: Option<Python>,
    /// The container image to run in; `None` runs the stage as a host process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
    /// Set if `image` depends on the commit. Until a run is created, `image` has zeros in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_image: Option<CommitImage>,
    /// Whether the command runs through the image's entrypoint, with the home of the image's user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_entrypoint: bool,
    /// The stage's environment variables. Values may contain `${{ }}`; see
    /// [`expr::Template`](crate::expr::Template).
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The project secrets passed to the stage as environment variables. Only names are stored
    /// here, never values.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<SecretName>,
    /// How parameters are appended to the command, if at all.
    #[serde(default)]
    pub args: Option<Args>,
    /// The words that `args: flags` passes for a boolean that is false, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub if_false: BTreeMap<Name, String>,
    #[serde(default)]
    pub results: Option<Results>,
    /// How long an unreachable node keeps the attempt before the task may be rescheduled.
    #[serde(default)]
    pub lost_after: Option<DurationMs>,
    /// The lease of an exclusive stage, whose tasks never have two live attempts at once. An
    /// attempt stops itself when its node cannot reach the cluster, and another may start once the
    /// node has not been seen for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<DurationMs>,
    /// The checkpoint settings, which let the next attempt resume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Checkpoint>,
    /// The policy for idle devices; `None` means [`Idle::default`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<Idle>,
    /// The policy for hangs. `None` means [`Hang::default`] for a gang, and no detection otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hang: Option<Hang>,
    /// The role that must approve the stage before it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApproverRole>,
    #[serde(default)]
    pub priority: Priority,
    /// Set for a built-in stage, which prepares an input and has no command of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Box<Preparation>>,
    /// Set for a stage that hosts `runyard shell`. A pipeline file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shell_host: Option<ShellHost>,
    /// Whether the stage gets a tracking URI although its file has version 1. Set for ad hoc commands.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tracks_mlflow: bool,
    /// Whether `args: hydra` passes `a,b` as a string. A submission sets it if no multirun is possible.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quotes_commas: bool,
    /// The parameters whose values went into `inputs`, `resources` and `image` when the file was parsed.
    #[serde(default, skip_serializing_if = "ChoosingParams::is_empty")]
    pub chosen_by: ChoosingParams,
    /// The files that the stage's pipeline imports, relative to the main file's directory. Like that
    /// file, they count as code only if `code` matches them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub imported_files: BTreeSet<String>,
    /// What the stage may do although its result can be wrong.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub allowed: BTreeSet<Risk>,
    /// Whether the sweep fails if a trial has several runs, because the file does not say which of
    /// them count. A submission clears it before state version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_single_run: bool,
}

/// An item of a stage's `allow:`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    /// Its `file:` inputs and its test may have Git LFS pointers in place of content.
    LfsPointers,
    /// Its result counts even if it may have read other data than was pinned.
    MisreadInputs,
    /// The captured rows of this evaluation may share outcomes with the training's.
    NoGap,
    /// The training may have read this evaluation's test.
    TestInTraining,
    /// This evaluation may seem not to use the model's files.
    UnusedModel,
    /// A champion without released results may miss a bound in this evaluation.
    WeakChampion,
    /// Without a champion, this evaluation's requests may fail under load.
    FailuresUnderLoad,
    /// This task is time-boxed: it succeeds if it exits with status 0 when it is stopped for its timeout.
    Timeout,
}

impl Risk {
    /// Returns the word for it in a pipeline file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::LfsPointers => "lfs-pointers",
            Self::MisreadInputs => "misread-inputs",
            Self::NoGap => "no-gap",
            Self::TestInTraining => "test-in-training",
            Self::UnusedModel => "unused-model",
            Self::WeakChampion => "weak-champion",
            Self::FailuresUnderLoad => "failures-under-load",
            Self::Timeout => "timeout",
        }
    }
}

/// The private server that runs beside a stage's command, which is its *client*. It is the server of a
/// deploy stage, through which a model is evaluated, or one that the stage defines *inline*.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EvaluationServer {
    /// A copy of the deploy stage, whose `needs`, condition and approval do not apply. For an inline
    /// server, a stage with the client's name and no inputs.
    pub stage: Stage,
    /// The aliases in the deploy stage that the evaluated model replaces.
    pub aliases: BTreeSet<ModelRef>,
    /// What the client requests for itself.
    pub client_resources: Resources,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline: Option<InlineServer>,
}

/// What an inline server has besides the settings of a stage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InlineServer {
    /// The client's inputs that the server gets too.
    pub inputs: BTreeSet<Name>,
    pub listener: Listener,
}

/// How a server is reached, and when it is ready. The fields are those of [`Deploy`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    pub port: Option<u16>,
    pub protocol: Protocol,
    pub ready: Ready,
    pub ready_check: Option<ReadyCheck>,
    pub health_service: String,
}

/// The settings of a stage that hosts a shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShellHost {
    /// The limit on the changed files that are kept when the shell ends.
    pub changes_bytes_max: u64,
}

/// A grid of tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matrix {
    /// The values of each axis, in file order.
    pub axes: BTreeMap<Name, Vec<String>>,
    /// Exclusions: a point is skipped if it matches all values of an entry.
    #[serde(default)]
    pub exclude: Vec<BTreeMap<Name, String>>,
    /// Whether the first failure cancels the remaining tasks. Off by default.
    #[serde(default)]
    pub fail_fast: bool,
    /// Maximum number of the stage's tasks that run concurrently.
    #[serde(default)]
    pub max_parallel: Option<u32>,
    /// The input whose top-level folders and files each get a task. There are no axes then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_each: Option<Name>,
}

impl Matrix {
    /// The axis that holds the name of a task's shard.
    pub const SHARD_AXIS: &str = "shard";
}

/// A kind of unsuccessful outcome that is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetryOn {
    /// An infrastructure error, caused by the machine or by Runyard.
    Error,
    /// A failure of the user's code: a nonzero exit status, out of memory or a timeout.
    Failure,
}

/// A stage's retry policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// Maximum number of attempts after the first.
    pub max: u32,
    /// The outcomes that are retried.
    pub on: BTreeSet<RetryOn>,
    /// The delay before the first retry. It doubles with each retry.
    pub backoff: DurationMs,
}

impl Default for Retry {
    /// Retries infrastructure errors three times and never retries failures.
    fn default() -> Self {
        Self { max: 3, on: BTreeSet::from([RetryOn::Error]), backoff: DurationMs(1_000) }
    }
}

/// The source of a Python environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PythonSource {
    /// A requirements file in the snapshot.
    Requirements(String),
    /// A `pyproject.toml`, or the directory that contains one.
    Project(String),
    /// A `uv.lock` or `poetry.lock` in the snapshot.
    Lock(String),
    /// An existing virtual environment: an absolute host path, or a path relative to the snapshot.
    Venv(String),
    /// A conda environment file in the snapshot, whose name ends in `.yml` or `.yaml`.
    Conda(String),
}

/// The Python environment of a stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Python {
    pub source: PythonSource,
    /// The interpreter version, such as `3.11`.
    #[serde(default)]
    pub version: Option<String>,
    /// The package index, without credentials.
    #[serde(default)]
    pub index: Option<String>,
    /// The packages that are built after the others are installed, so that their builds can import
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub no_build_isolation: Vec<String>,
}

impl Python {
    /// Returns the rest of a path that starts with `$RUNYARD_MODEL/`, and so names a file of the
    /// served model instead of the code snapshot.
    pub fn path_in_model(path: &str) -> Option<&str> {
        path.strip_prefix("$RUNYARD_MODEL/")
    }

    /// Returns the path in the code snapshot that the environment is built from, if there is one.
    pub fn snapshot_file(&self) -> Option<&str> {
        self.file().filter(|path| Self::path_in_model(path).is_none())
    }

    /// Returns the path that the environment is built from, as written.
    pub fn file(&self) -> Option<&str> {
        match &self.source {
            PythonSource::Requirements(path)
            | PythonSource::Project(path)
            | PythonSource::Lock(path)
            | PythonSource::Conda(path) => Some(path),
            PythonSource::Venv(_) => None,
        }
    }
}

/// How parameters are appended to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Args {
    /// `--name VALUE`.
    Flags,
    /// `name=VALUE`.
    Hydra,
}

/// The policy for error rows (rows without an answer).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorRows {
    /// Score the row as 0.
    #[default]
    Zero,
    /// Exclude the row.
    Drop,
    /// Reject the results, so that the gate's verdict is `cannot_test`.
    Fail,
}

/// The policy for NaN and missing values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missing {
    /// The gate's verdict is `cannot_test`.
    #[default]
    CannotTest,
    /// Drop the affected rows if they make up at most this fraction, in 0..1.
    Drop { at_most: f64 },
}

/// Where an evaluation writes its per-example results, and how they are interpreted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// Glob patterns relative to the workspace; empty if the stage writes to `$RUNYARD_RESULTS/`.
    #[serde(default)]
    pub files: Vec<String>,
    /// The ID column, if it does not have one of the conventional names.
    #[serde(default)]
    pub id: Option<String>,
    #[serde(default)]
    pub error_rows: ErrorRows,
    #[serde(default)]
    pub missing: Missing,
    /// The column that has each role, such as `y_true`. The ID column is in `id`, not here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// The largest fraction of rows that `error-rows: drop` may drop, in 0..1; 5% if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_rows_max: Option<f64>,
}

/// The priority class in which a stage's tasks are queued.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    Low,
    #[default]
    Normal,
    High,
}

impl Stage {
    /// Returns the command of a task, evaluation or deployment as written, without appended
    /// parameters.
    pub fn command(&self) -> Option<&str> {
        match &self.kind {
            StageKind::Deploy(deploy) => Some(&deploy.run),
            StageKind::Task | StageKind::Evaluation | StageKind::Gate(_) => self.run.as_deref(),
        }
    }

    /// Returns whether the stage is cached although it declares nothing to restore. Only its run shows
    /// whether it has metrics.
    pub fn may_cache_empty_result(&self) -> bool {
        self.cache && self.kind == StageKind::Task && self.outputs.is_empty() && self.tune.is_none()
    }

    /// Returns whether `code` or `code-exclude` leaves files out of the stage's declared code.
    pub fn narrows_code(&self) -> bool {
        !self.code.is_empty() || self.code_exclude.len() > self.excluded_host_paths().count()
    }

    /// Returns the paths under `code-exclude` that are no data of the host. An empty one is the root.
    pub fn excluded_host_paths(&self) -> impl Iterator<Item = &str> {
        self.code_exclude.iter().filter_map(|pattern| pattern.strip_prefix("mount:"))
    }

    /// Returns the parameters under `test:`.
    pub fn test_params(&self) -> impl Iterator<Item = &Name> {
        self.test.iter().flat_map(|test| &test.params)
    }

    /// Returns whether `gate` puts another model into this evaluation, which has neither `test:` nor a deploy stage's server.
    pub fn lacks_test_for(&self, gate: &Gate) -> bool {
        gate.against.is_some()
            && self.evaluates.len() == 1
            && self.test.is_none()
            && self.deployed_server().is_none()
    }
}
