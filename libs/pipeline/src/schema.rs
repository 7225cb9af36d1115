//! The JSON schema of the pipeline file, for editors.
//!
//! These types only describe the format; the `read` module does the parsing. It accepts exactly the
//! fields of each type as keys, and lists them in this order in its messages, so a new field needs
//! code there that reads it. Keys that are not implemented yet are omitted.

use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, transform};
use serde_json::Value;

use self::data::{Input, Output, Overlaps};
use self::deploy::Deploy;
use self::gate::{Gate, ResultsOr};
use self::triggers::Triggers;
use self::tune::Tune;

/// Returns the JSON schema (draft 7) that `runyard schema` prints.
pub fn schema() -> Value {
    let settings = SchemaSettings::draft07();
    let schema = settings
        .with_transform(transform::RecursiveTransform(allow_extension_keys))
        .into_generator()
        .into_root_schema_for::<File>();
    let mut value = schema.to_value();
    if let Some(root) = value.as_object_mut() {
        root.insert("title".into(), "runyard.yaml".into());
    }
    value
}

/// Allows `x-*` keys in every map that has a fixed set of keys.
fn allow_extension_keys(schema: &mut Schema) {
    if schema.get("additionalProperties") == Some(&Value::Bool(false)) {
        schema.insert("patternProperties".into(), serde_json::json!({ "^x-": true }));
    }
}

/// Defines a struct for each map. A field's key is its name in kebab case, or the text after `as`.
macro_rules! schema_maps {
    (@key $field:ident $key:literal) => { $key };
    (@key $field:ident) => { $crate::schema::key::KebabKey::new(stringify!($field)).as_str() };
    ($($(#[$doc:meta])* struct $name:ident {
        $($(#[$field_doc:meta])* $field:ident $(as $key:tt)?: $type:ty,)*
    })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(rename_all = "kebab-case", deny_unknown_fields)]
            #[expect(dead_code, reason = "only used to generate the schema")]
            pub(crate) struct $name {
                $($(#[$field_doc])* $(#[schemars(rename = $key)])? $field: $type,)*
            }

            impl $name {
                pub(crate) const KEYS: &[&str] = &[$(schema_maps!(@key $field $($key)?)),*];
            }
        )*

        #[cfg(test)]
        pub(crate) const KEYS_BY_TYPE: &[(&str, &[&str])] = &[$((stringify!($name), $name::KEYS)),*];
    };
}

/// Defines an untagged enum for a value that can be written in several forms.
macro_rules! schema_alternatives {
    ($($(#[$doc:meta])* enum $name:ident { $($variant:ident($type:ty),)* })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(untagged)]
            #[expect(dead_code, reason = "only used to generate the schema")]
            pub(crate) enum $name { $($variant($type),)* }
        )*
    };
}

/// Defines an enum for a value that is one of a fixed set of keywords.
macro_rules! schema_keywords {
    ($($(#[$doc:meta])* enum $name:ident { $($variant:ident,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(rename_all = "kebab-case")]
            #[expect(dead_code, reason = "only used to generate the schema")]
            pub(crate) enum $name { $($variant,)* }
        )*
    };
}

// Declared after the macros, which they use.
pub(crate) mod data;
pub(crate) mod deploy;
pub(crate) mod gate;
mod key;
pub(crate) mod triggers;
pub(crate) mod tune;

/// A name of 1 to 63 characters: a-z, 0-9, '.', '_' and '-'.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct NameText(
    #[schemars(regex(pattern = r"^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$"))] String,
);

/// A duration such as `1h30m`, `90s` or `250ms`.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct Duration(
    #[schemars(regex(pattern = r"^([0-9]+(\.[0-9]+)? *(ms|s|m|h|d) *)+$"))] String,
);

/// A signal name, without the SIG prefix.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct Signal(#[schemars(regex(pattern = r"^(USR1|USR2|HUP|INT|TERM)$"))] String);

/// A CPU architecture.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct Arch(#[schemars(regex(pattern = r"^(x86_64|aarch64|amd64|arm64)$"))] String);

/// A parameter, as `${{ params.NAME }}`.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct ParamReference(#[schemars(regex(pattern = r"\$\{\{ *params\."))] String);

/// The version of the file format.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only used to generate the schema")]
pub(crate) struct Version(#[schemars(range(min = 3, max = 3))] u32);

schema_alternatives! {
    /// A string or a list of strings.
    enum OneOrMany { One(String), Many(Vec<String>), }
    /// A boolean, number or string.
    enum Scalar { Bool(bool), Int(i64), Float(f64), Text(String), }
    /// A number, optionally with a unit.
    enum Amount { Number(f64), Text(String), }
    /// A default value, or a full parameter declaration.
    enum ParamOr { Value(Scalar), Declared(Param), }
    /// A source, such as `stage.output`, `file:PATH` or `dataset://NAME@VERSION`, or a map.
    enum InputOr { Source(String), Input(Box<Input>), }
    /// A path relative to the working directory, or a map.
    enum OutputOr { Path(String), Output(Output), }
    /// `1`, `0.5`, `H100:4`, `24GB:2`, or a map.
    enum GpuOr { Count(f64), Text(String), Gpu(Gpu), }
    enum CountOr { Count(u32), Param(ParamReference), }
    enum ArchOr { Arch(Arch), Param(ParamReference), }
    /// The number of retries for both errors and failures, or a map.
    enum RetryOr { Max(u32), Retry(Retry), }
    /// The checkpoint directory, relative to the working directory, or a map.
    enum CheckpointOr { Path(String), Checkpoint(Checkpoint), }
    /// The action to take when the stage leaves its GPUs idle, or a map.
    enum IdleOr { Then(WhenIdle), Idle(Idle), }
    /// A requirements file, lock file, pyproject.toml or conda environment file, or a map.
    enum PythonOr { File(String), Python(Python), }
    /// A style, or a map.
    enum ArgsOr { Style(Args), Settings(ArgsSettings), }
    /// The name of a deploy stage, or a map.
    enum ServerOr { Stage(String), Server(Box<Server>), }
    /// The name of a run, or a map.
    enum FromRunOr { Run(String), FromRun(FromRun), }
    /// A duration, or a map.
    enum HangOr { After(Duration), Hang(Hang), }
    /// The outcomes to retry: `error`, `failure` or a list of them.
    enum RetryOnOr { One(RetryOn), Many(Vec<RetryOn>), }
    /// One risk or a list of risks.
    enum Risks { One(Risk), Many(Vec<Risk>), }
    /// One webhook or a list of up to 16.
    enum Webhooks { One(Notify), Many(Vec<Notify>), }
    /// One event or a list of events.
    enum Events { One(Event), Many(Vec<Event>), }
    /// A value, or a list of acceptable values.
    enum ScalarOrMany { One(Scalar), Many(Vec<Scalar>), }
    /// One or more combinations of axis values to exclude.
    enum ExcludeOr { One(BTreeMap<String, Scalar>), Many(Vec<BTreeMap<String, Scalar>>), }
}

schema_keywords! {
    enum ParamType { Int, Float, String, Bool, }
    enum From { First, All, }
    enum Launch { None, PerGpu, Torchrun, Accelerate, Deepspeed, Mpi, }
    enum RetryOn { Error, Failure, }
    enum Risk { LfsPointers, MisreadInputs, NoGap, TestInTraining, UnusedModel, WeakChampion, FailuresUnderLoad, Timeout, }
    enum WhenIdle { Allow, Warn, Stop, }
    enum Args { Flags, Hydra, None, }
    enum Priority { Low, Normal, High, }
    enum WhenHung { Allow, Warn, Retry, }
    enum Role { Submitter, Operator, Admin, }
    enum IfRunning { Queue, Skip, Replace, }
    enum Experiments { Judge, Release, }
    enum NotifyFormat { Slack, Json, }
    enum Event { RunFailed, GateWaiting, GateRejected, ModelPromoted, RolledBack, Alarm, ApprovalWaiting, }
}

schema_maps! {
    struct ArgsSettings {
        /// How parameters are appended to the command.
        style: Args,
        /// With `flags`, the argument to pass for each named boolean when it is false, such as
        /// `{ anneal: --no-anneal }`, or `""` for none. A boolean cannot be false without it.
        /// The text is split at spaces, without quotes or variables.
        if_false: Option<BTreeMap<String, String>>,
    }
    /// A Runyard pipeline.
    struct File {
        /// The version of the file format: 3.
        version: Version,
        /// The pipeline's name. Runs are named NAME-1, NAME-2 and so on.
        name: NameText,
        /// The events that start a run. `push`, `pull_request` and `schedule` need a repository that
        /// is connected with `runyard repos add`.
        triggers: Option<Triggers>,
        /// What a run by hand does in a connected repository, unless its code is a release ref's head
        /// without changes. With `judge` it releases nothing without `runyard run --release`. With
        /// `release` it promotes and deploys. The key counts as the release ref has
        /// it. See [Experiments](repositories.md#experiments). Default: `judge`.
        experiments: Option<Experiments>,
        /// The pipeline's parameters, set with `runyard run -p NAME=VALUE`. Commands read them from
        /// `$RUNYARD_PARAM_NAME`.
        params: Option<BTreeMap<String, ParamOr>>,
        /// The project secrets that stages may use, such as `HF_TOKEN`.
        secrets: Option<OneOrMany>,
        /// Keeps runs of the same group from overlapping.
        concurrency: Option<Concurrency>,
        /// Webhooks that report failed runs, gates, promotions, rollbacks, alarms and approvals.
        notify: Option<Webhooks>,
        /// The codes of warnings to silence, such as `RY0503`. A pull request's run has the list of
        /// its base branch.
        ignore_warnings: Option<OneOrMany>,
        /// Default settings for all stages. A stage's own value replaces the default, except that
        /// `env` is merged.
        defaults: Option<Defaults>,
        /// The stages by name, in any order. Their dependencies determine the order in which they
        /// run. Required unless the file has `import`.
        stages: Option<BTreeMap<String, Stage>>,
        /// Files of the same repository whose stages are added, relative to this file.
        /// See [Imports](stages.md#imports).
        /// Imports can nest 4 deep. Symlinks, patterns and URLs are refused.
        import: Option<OneOrMany>,
    }
    struct Concurrency {
        /// The group's name, such as `"churn-${{ git.branch }}"`. Its expressions can use only
        /// `params`, `git` and `trigger`.
        group: String,
        /// What a new run does if the group has an unfinished run: wait for it (`queue`), not start
        /// (`skip`), or cancel it (`replace`). Default: `queue`.
        if_running: Option<IfRunning>,
    }
    /// No stage can use the secrets named here. They do not need to be listed under `secrets`.
    struct Notify {
        /// The name of the secret that holds the webhook's URL, such as `SLACK_URL`.
        url: String,
        /// The request body: a Slack-compatible message (`slack`) or a signed event (`json`).
        /// Default: `slack`.
        format: Option<NotifyFormat>,
        /// The name of the secret that holds the signing key. Required with `format: json`.
        signing_key: Option<String>,
        /// The events to send. Default: all.
        events: Option<Events>,
    }
    struct Defaults {
        /// The resources of stages that do not set `resources`.
        resources: Option<Resources>,
        /// The retry policy of stages that do not set `retry`.
        retry: Option<RetryOr>,
        /// The timeout for each attempt of stages that do not set `timeout`.
        timeout: Option<Duration>,
        /// Whether stages reuse cached results. Does not apply to exclusive stages. Default: true,
        /// but not for a stage that left no outputs, results or metrics.
        cache: Option<bool>,
        /// The `code` of stages that do not set it.
        code: Option<OneOrMany>,
        /// The `code-exclude` of stages that do not set it.
        code_exclude: Option<OneOrMany>,
        /// The Python environment of stages that set none of `python`, `conda` and `image`.
        python: Option<PythonOr>,
        /// The conda environment file of stages that set none of `python`, `conda` and `image`.
        conda: Option<String>,
        /// The container image of stages that set none of `python`, `conda` and `image`, such as
        /// `python:3.12`. Cannot be combined with `python` or `conda`.
        image: Option<String>,
        /// The `entrypoint` of stages that have an image and do not set it.
        entrypoint: Option<bool>,
        /// Environment variables for all stages. A stage's `env` overrides variables of the same
        /// name.
        env: Option<BTreeMap<String, Scalar>>,
        /// The interpreter of commands that have neither their own `shell` nor a `#!` line.
        shell: Option<String>,
        /// How parameters are appended to the commands of stages that do not set `args`. Default:
        /// `none`.
        args: Option<ArgsOr>,
        /// How long to wait for an unreachable node before replacing its attempt. Does not apply to
        /// exclusive stages.
        lost_after: Option<Duration>,
        /// The idle GPU policy of stages that request GPUs and do not set `idle`.
        idle: Option<IdleOr>,
        /// The priority class of stages that do not set `priority`. Default: `normal`.
        priority: Option<Priority>,
        /// The node taints that stages tolerate by default.
        tolerations: Option<OneOrMany>,
    }
    struct Param {
        /// The parameter's type. Default: the type of `default`. Required if there is no `default`.
        r#type: Option<ParamType>,
        /// The default value. Without one, the parameter is required.
        default: Option<Scalar>,
        /// The smallest allowed value of an `int` or `float` parameter. Default: no limit.
        min: Option<f64>,
        /// The largest allowed value of an `int` or `float` parameter. Default: no limit.
        max: Option<f64>,
        /// The allowed values. Default: any value.
        choices: Option<Vec<Scalar>>,
        /// A short description of the parameter.
        help: Option<String>,
    }
    /// A task, an evaluation (`results`, `evaluates`), a gate (`gate`) or a deployment (`deploy`).
    struct Stage {
        /// Stages that must finish first. Inputs add their own, and a stage that promotes or
        /// deploys a model also waits for each gate that judges it.
        needs: Option<OneOrMany>,
        /// The condition for running the stage, such as `git.branch == "main"`. Default:
        /// `success()`.
        r#if: Option<String>,
        /// The stage waits until a user with at least this role runs `runyard approve`. Default: no
        /// approval.
        approval: Option<Role>,
        /// The command or script. Required, except in gate and deploy stages. It runs
        /// with `bash -eo pipefail`, unless `shell` or a `#!` line names another interpreter. Default with
        /// `examples`: `python3 "$RUNYARD_EXAMPLES" runyard_eval.py`.
        run: Option<String>,
        /// The interpreter of the command, with optional arguments, such as `python` or `zsh -e`.
        /// `bash` alone means `bash -eo pipefail`, and `sh` alone means `sh -e`. Cannot be
        /// combined with a `#!` line. Default: `bash`.
        shell: Option<String>,
        /// The stage's inputs. Each input's path is passed in `$RUNYARD_INPUT_NAME`. A deploy
        /// stage pins them in its revision, and so cannot use `mount:`.
        inputs: Option<BTreeMap<String, InputOr>>,
        /// The model inputs under evaluation, for which a gate may substitute another model.
        evaluates: Option<BTreeMap<String, InputOr>>,
        /// The parts of the evaluation that are the test; everything else counts as the model.
        /// Requires `evaluates`. Default: a baseline model runs with this run's code and inputs.
        test: Option<gate::Test>,
        /// A private server that runs beside the command, which gets its address in
        /// `$RUNYARD_SERVER_URL`. A name stands for that deploy stage's server with the model under
        /// `evaluates`, and replaces `test`.
        server: Option<ServerOr>,
        /// The test data, which Runyard reads into `$RUNYARD_EXAMPLES`. The command
        /// `python3 "$RUNYARD_EXAMPLES" SCRIPT` calls that script's `predict` for each example, and writes
        /// the results. Requires `evaluates`.
        examples: Option<gate::Examples>,
        /// For an evaluation or a deploy stage: a directory that also gets the model's files, beside
        /// those that are there. `.` is the working directory.
        model_dir: Option<String>,
        /// Stops the stage if too many test rows are also in the training data.
        overlap: Option<Overlaps>,
        /// The files and directories that the stage produces, by name. A missing output fails the
        /// stage.
        outputs: Option<BTreeMap<String, OutputOr>>,
        /// The GPUs, CPUs, memory and node properties that each worker needs. Default: 1 CPU (0.1
        /// per replica of a deployment) and no GPU.
        resources: Option<Resources>,
        /// The number of workers, which start together as a gang, one per node. From 1 to 4096.
        /// Default: 1.
        nodes: Option<u32>,
        /// How to start the command on each node: once (`none`), once per GPU (`per-gpu`), or
        /// through `torchrun`, `accelerate`, `deepspeed` or `mpi`. Default: `none`.
        launch: Option<Launch>,
        /// The network that all nodes of the gang must be on, as set by `runyard agent --network`.
        /// Default: any.
        network: Option<String>,
        /// Runs one task for each combination of the axis values.
        matrix: Option<Matrix>,
        /// Runs one task for each top-level folder or file of this input. See
        /// [A task for each shard](stages.md#a-task-for-each-shard).
        for_each: Option<String>,
        /// Makes the stage a hyperparameter sweep. Cannot be combined with `matrix`, `exclusive`,
        /// `evaluates` or `results`.
        tune: Option<Tune>,
        /// Runs the stage once for each `$RUNYARD_SEED` from 1 to this number, at most 10. Its
        /// evaluation follows for each seed; other stages get the first seed's outputs. Cannot be
        /// combined with `matrix`, `tune`, `exclusive`, `evaluates` or `results`.
        seeds: Option<u32>,
        /// The retry policy. Default: infrastructure errors are retried 3 times, and failures are
        /// not retried.
        retry: Option<RetryOr>,
        /// The timeout for each attempt. Default: none.
        timeout: Option<Duration>,
        /// Whether to reuse the result of an identical earlier stage. Default: true, or false for
        /// an exclusive stage, for one that left no outputs, results or metrics, and for one without
        /// inputs in a run that a schedule or an alarm started.
        cache: Option<bool>,
        /// An ad hoc run whose result the stage takes without running, as long as it has that run's
        /// files, command, variables, inputs and packages. `runyard init --from-run` writes it.
        from_run: Option<FromRunOr>,
        /// Glob patterns for files whose changes run the stage again, besides those that it opens. For
        /// a server, they replace the whole snapshot as its code.
        code: Option<OneOrMany>,
        /// Glob patterns for files whose changes never run the stage again, even if it opens them.
        /// Requirements, an evaluation's test and a server's imports always count. `mount:/PATH` says
        /// that a path of the host is no data.
        code_exclude: Option<OneOrMany>,
        /// The Python environment to run the command in. Cannot be combined with `image`. Default:
        /// the software on the host.
        python: Option<PythonOr>,
        /// The conda environment file to run the command in, such as `environment.yml`. Cannot be
        /// combined with `python` or `image`.
        conda: Option<String>,
        /// The container image to run the command in, such as `python:3.12` or `NAME@sha256:...`.
        /// May contain `${{ params.NAME }}` and `${{ git.commit }}`.
        image: Option<String>,
        /// Whether to run the command through the image's `ENTRYPOINT`, with the home directory of
        /// its `USER`. Default: `false`.
        entrypoint: Option<bool>,
        /// Environment variables. Values may contain `${{ expressions }}`.
        env: Option<BTreeMap<String, Scalar>>,
        /// Secrets to pass as environment variables. They must also be declared at the top of the
        /// file.
        secrets: Option<OneOrMany>,
        /// How parameters are appended to the command: `flags` as `--name VALUE`, `hydra` as
        /// `name=VALUE`. `flags` passes a boolean as `--name` or not at all, and `run`
        /// must end in its only program. Default: `none`.
        args: Option<ArgsOr>,
        /// Makes the stage an evaluation and locates its per-example results. Default with
        /// `evaluates`: the files in `$RUNYARD_RESULTS`.
        results: Option<ResultsOr>,
        /// Makes the stage a gate, which checks an evaluation's results and can promote the model.
        gate: Option<Gate>,
        /// Makes the stage a deployment, which serves a model.
        deploy: Option<Deploy>,
        /// How long to wait for an unreachable node before replacing its attempt, which never
        /// happens before the node is marked lost. Default: until the node is lost, or 30m for an
        /// attempt over an hour old.
        lost_after: Option<Duration>,
        /// What is otherwise refused because the result may be wrong. `lfs-pointers`: Git LFS
        /// pointers in a `file:` input or the test. `misread-inputs`: pinned data that changed while
        /// the stage ran; the result is then not cached. `timeout`: exit status 0 after the stage
        /// was stopped for its timeout. `no-gap`, for an evaluation: captured rows
        /// that share outcomes with the training's. The other words, also for an evaluation, each turn off a
        /// [question of its gate](gates.md#questions-about-the-setup).
        allow: Option<Risks>,
        /// Guarantees that two attempts of a task never run at once, even during a network
        /// partition. Cannot be combined with `lost-after` or several `nodes`. Default: false.
        /// An exclusive stage is never preempted.
        exclusive: Option<bool>,
        /// How long to wait for an exclusive stage's unreachable node before starting another
        /// attempt. The stage stops itself after four fifths of this time minus 10s.
        /// At least 50s. Default: 5m.
        lease: Option<Duration>,
        /// Saves checkpoints while the stage runs. The next attempt resumes from the newest one.
        checkpoint: Option<CheckpointOr>,
        /// What to do when the stage leaves its GPUs idle. Default: warn after an hour.
        idle: Option<IdleOr>,
        /// How long the stage may make no progress before it counts as hung. Default: warn after 8m
        /// with several `nodes`, and no detection otherwise.
        hang_after: Option<HangOr>,
        /// The priority class. A stage that does not fit preempts work of a lower class. On a
        /// deploy stage, it applies to the [replicas](scheduling.md#serving-and-training-on-the-same-gpus).
        /// Default: `normal`.
        priority: Option<Priority>,
        /// The node taints that the stage tolerates, such as `dedicated=vision`, or `dedicated` for
        /// any value.
        tolerations: Option<OneOrMany>,
    }
    /// Any value can contain `${{ params.NAME }}`, and `gpu` from a parameter can be 0. See
    /// [Parameters that choose](stages.md#parameters-that-choose-a-version-or-resources).
    struct Resources {
        /// The GPUs to request for each worker, or a part of one. Default: none.
        gpu: Option<GpuOr>,
        /// The number of CPUs to request, such as `8` or `0.5`. This is not a limit. Default: 1, or
        /// 0.1 per replica of a deployment.
        cpu: Option<Amount>,
        /// The memory for each worker, such as `32GB`. Enforced as a limit on hosts with a memory
        /// cgroup. Default: no limit.
        memory: Option<Amount>,
        /// The required CPU architecture: `x86_64` (`amd64`) or `aarch64` (`arm64`). Default: any.
        arch: Option<ArchOr>,
        /// The required node labels (see `runyard nodes ls -o wide`), such as
        /// `{ disk: nvme, rack: [a, b] }`.
        labels: Option<BTreeMap<String, ScalarOrMany>>,
    }
    struct Gpu {
        /// The acceptable GPU models, such as `[H100, A100]`. Matches whole words of
        /// the model name. Default: any model.
        any: Option<OneOrMany>,
        /// The number of GPUs for each worker, from 1 to 1024. Default: 1.
        count: Option<CountOr>,
        /// A part of one GPU, which other tasks may use too: a fraction such as `0.25`, or device
        /// memory such as `10GB`. Default: whole GPUs.
        share: Option<Amount>,
        /// The profile of an existing MIG instance to request, such as `2g.20gb`. Default: none.
        mig: Option<String>,
        /// The memory range per GPU, such as `80GB..` or `24GB..48GB`. A single size is a minimum.
        /// Default: any.
        memory: Option<String>,
        /// The required driver version: a minimum such as `535`, or a range. Default: any.
        driver: Option<Amount>,
        /// The CUDA version that the driver must support: a minimum such as `12.4`, or a range.
        /// Default: any.
        cuda: Option<Amount>,
        /// The required compute capability: a minimum such as `8.0`, or a range such as `7.0..9.0`.
        /// Default: any.
        compute_capability: Option<Amount>,
    }
    struct Matrix {
        /// The values of each axis, such as `{ seed: [0, 1, 2] }`. A task reads its values from
        /// `$RUNYARD_MATRIX_NAME`. Required, unless the stage has `for-each`.
        axes: Option<BTreeMap<String, Vec<Scalar>>>,
        /// Skips every task that matches all values of an entry, such as
        /// `{ seed: 0, size: large }`.
        exclude: Option<ExcludeOr>,
        /// Whether the first failure cancels the remaining tasks. Default: false.
        fail_fast: Option<bool>,
        /// The maximum number of tasks that run at once, from 1 to 10000. Default: no limit.
        max_parallel: Option<u32>,
    }
    struct Server {
        /// The command, which must listen on `$HOST:$PORT` and stay in the foreground. Default with
        /// `image`: the image's command.
        run: Option<String>,
        /// The readiness probe that the server must pass before the stage's command starts. Default:
        /// `/` must return a 2xx status within 5m.
        ready: Option<deploy::ReadyOr>,
        /// What the server needs in addition to the stage, on the same node. Default: no GPU.
        resources: Option<Resources>,
        /// The names of the stage's inputs that the server gets too. Default: all.
        inputs: Option<OneOrMany>,
        /// The server's Python environment. Default: the stage's `python`, `conda` or `image`.
        python: Option<PythonOr>,
        /// The server's conda environment file.
        conda: Option<String>,
        /// The server's container image.
        image: Option<String>,
        /// Whether to run the command through the image's `ENTRYPOINT`. Default: as for the stage.
        entrypoint: Option<bool>,
        /// Environment variables, in addition to the stage's. Values may contain `${{ expressions }}`.
        env: Option<BTreeMap<String, Scalar>>,
        /// Secrets to pass as environment variables. Default: the stage's.
        secrets: Option<OneOrMany>,
        /// The interpreter of the command. Default: the stage's.
        shell: Option<String>,
        /// A fixed port on which the server listens inside its container. Requires `image`. Default: a
        /// free port, passed in `$PORT`.
        port: Option<u32>,
        /// The protocol of the readiness probe. Default: `http`.
        protocol: Option<deploy::ServerProtocol>,
    }
    struct FromRun {
        /// The ad hoc run, such as `churn-1`.
        run: String,
        /// If the run used an environment of its host: a digest of the `python` that lists those
        /// packages, from `runyard init`.
        packages: Option<String>,
    }
    struct Retry {
        /// The maximum number of retries after the first attempt, from 0 to 100. Default: 3.
        max: Option<u32>,
        /// An `error` is an infrastructure fault. A `failure` is a nonzero exit status, out of
        /// memory or a timeout. Default: both are retried.
        on: Option<RetryOnOr>,
        /// The delay before the first retry. It doubles with each retry. Default: 1s.
        backoff: Option<Duration>,
    }
    struct Checkpoint {
        /// The checkpoint directory, also passed in `$RUNYARD_CHECKPOINT_DIR`. Default:
        /// `checkpoints`.
        path: Option<String>,
        /// The number of most recent checkpoints to keep, from 1 to 20. Default: 3.
        keep: Option<u32>,
        /// The signal that asks the stage to save a checkpoint and exit. Default: USR1.
        /// Only processes with a handler get it. A stage without one may complete a save in
        /// progress, and is then terminated.
        signal: Option<Signal>,
        /// The time allowed for saving and exiting after the signal. At most 1h. Default: 5m.
        /// The signal comes this long before a `timeout`, but not in the first half of the
        /// attempt's time.
        grace: Option<Duration>,
        /// Whether a gang's checkpoint has a part from `all` workers or only from the `first`.
        /// Default: `all`.
        from: Option<From>,
        /// Patterns for the files that each node of a gang restores only if it wrote them, such as
        /// `"*_optim_states.pt"`. Default: every node restores all files.
        own_shards: Option<OneOrMany>,
    }
    struct Idle {
        /// How long one of the stage's GPUs must stay below the utilization threshold. At least
        /// 30s. Default: 1h.
        after: Option<Duration>,
        /// The utilization threshold, as the percentage of time that a GPU is busy. Default: 5%.
        below: Option<String>,
        /// The action to take: do nothing (`allow`), show a warning (`warn`), or fail the stage
        /// (`stop`). Default: `warn`.
        then: Option<WhenIdle>,
    }
    struct Hang {
        /// How long no worker may produce output, metrics, a checkpoint or a heartbeat. At least 5s.
        /// Default: 8m.
        after: Option<Duration>,
        /// The action to take: do nothing (`allow`), diagnose the hang (`warn`), or also stop the
        /// attempt and resume from its checkpoint (`retry`). Default: `warn`.
        then: Option<WhenHung>,
    }
    struct Python {
        /// The path of a requirements file. Set exactly one of `requirements`, `project`, `lock`,
        /// `conda` and `venv`. In a deploy stage, `$RUNYARD_MODEL/requirements.txt` is the served
        /// model's own file.
        requirements: Option<String>,
        /// The path of a `pyproject.toml`, or of the directory that contains it.
        project: Option<String>,
        /// The path of a `uv.lock` or `poetry.lock` file. Other lock file formats are not supported.
        lock: Option<String>,
        /// The path of a conda environment file, which must end in `.yml` or `.yaml`.
        conda: Option<String>,
        /// The path of an existing virtual environment: absolute on the host, or relative to the
        /// working directory.
        venv: Option<String>,
        /// The Python version, such as `3.11`. Default: any version that the node finds.
        version: Option<Amount>,
        /// The HTTP or HTTPS URL of the package index, without credentials. Default: the
        /// installer's default index.
        index: Option<String>,
        /// The packages to build after the others are installed, because their builds import
        /// them, such as `flash-attn`. Default: none.
        no_build_isolation: Option<OneOrMany>,
    }
}

#[cfg(test)]
mod tests;
