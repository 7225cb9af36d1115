//! The JSON schema of the pipeline file, for editors.
//!
//! These types only describe the format; the `read` module does the parsing. A test compares the
//! keys of both, so that a key cannot be added to only one. Keys that are not implemented yet are
//! omitted.

use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, transform};
use serde_json::Value;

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

macro_rules! describe {
    ($($(#[$doc:meta])* struct $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(rename_all = "kebab-case", deny_unknown_fields)]
            #[expect(dead_code, reason = "the type is only described, never filled")]
            struct $name { $($(#[$field_doc])* $field: $type,)* }
        )*
    };
}

/// Defines an untagged enum for a value that can be written in several forms.
macro_rules! either {
    ($($(#[$doc:meta])* enum $name:ident { $($variant:ident($type:ty),)* })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(untagged)]
            #[expect(dead_code, reason = "the type is only described, never filled")]
            enum $name { $($variant($type),)* }
        )*
    };
}

macro_rules! words {
    ($($(#[$doc:meta])* enum $name:ident { $($variant:ident,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(JsonSchema)]
            #[schemars(rename_all = "kebab-case")]
            #[expect(dead_code, reason = "the type is only described, never filled")]
            enum $name { $($variant,)* }
        )*
    };
}

/// A name of 1 to 63 characters: a-z, 0-9, '.', '_' and '-'.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "the type is only described, never filled")]
struct NameText(#[schemars(regex(pattern = r"^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$"))] String);

/// A duration such as `1h30m`, `90s` or `250ms`.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "the type is only described, never filled")]
struct Duration(#[schemars(regex(pattern = r"^([0-9]+(\.[0-9]+)? *(ms|s|m|h|d) *)+$"))] String);

/// A signal name, without the SIG prefix.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "the type is only described, never filled")]
struct Signal(#[schemars(regex(pattern = r"^(USR1|USR2|HUP|INT|TERM)$"))] String);

/// A CPU architecture.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "the type is only described, never filled")]
struct Arch(#[schemars(regex(pattern = r"^(x86_64|aarch64|amd64|arm64)$"))] String);

/// The version of the file format.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "the type is only described, never filled")]
struct Version(#[schemars(range(min = 1, max = 1))] u32);

either! {
    /// A string or a list of strings.
    enum OneOrMany { One(String), Many(Vec<String>), }
    /// A boolean, number or string.
    enum Scalar { Bool(bool), Int(i64), Float(f64), Text(String), }
    /// A number, optionally with a unit.
    enum Amount { Number(f64), Text(String), }
    /// A default value, or a full parameter declaration.
    enum ParamOr { Value(Scalar), Declared(Param), }
    /// `stage.output`, `file:PATH`, `mount:/PATH`, `model://NAME@ALIAS`, or a map.
    enum InputOr { Source(String), Input(Input), }
    /// A path relative to the working directory, or a map.
    enum OutputOr { Path(String), Output(Output), }
    /// `1`, `H100:4`, `24GB:2`, or a map.
    enum GpuOr { Count(u32), Text(String), Gpu(Gpu), }
    /// The number of retries for both errors and failures, or a map.
    enum RetryOr { Max(u32), Retry(Retry), }
    /// The checkpoint directory, relative to the working directory, or a map.
    enum CheckpointOr { Path(String), Checkpoint(Checkpoint), }
    /// The action to take when the stage leaves its GPUs idle, or a map.
    enum IdleOr { Then(WhenIdle), Idle(Idle), }
    /// A requirements file, lock file or pyproject.toml, or a map.
    enum PythonOr { File(String), Python(Python), }
    /// Glob patterns for the results files, or a map.
    enum ResultsOr { Files(OneOrMany), Results(Results), }
    /// A model such as `digits@champion`, or a map.
    enum AgainstOr { Model(String), Against(Against), }
    /// The HTTP path of the readiness probe, or a map.
    enum ReadyOr { Path(String), Ready(Ready), }
    /// The outcomes to retry: `error`, `failure` or a list of them.
    enum RetryOnOr { One(RetryOn), Many(Vec<RetryOn>), }
    /// A value, or a list of acceptable values.
    enum ScalarOrMany { One(Scalar), Many(Vec<Scalar>), }
    /// One or more combinations of axis values to exclude.
    enum ExcludeOr { One(BTreeMap<String, Scalar>), Many(Vec<BTreeMap<String, Scalar>>), }
}

words! {
    enum ParamType { Int, Float, String, Bool, }
    enum From { First, All, }
    enum Launch { None, PerGpu, Torchrun, }
    enum RetryOn { Error, Failure, }
    enum WhenIdle { Allow, Warn, Stop, }
    enum Args { Flags, Hydra, }
    enum ErrorRows { Zero, Drop, Fail, }
    enum Priority { Low, Normal, High, }
    enum IfNone { Absolute, Block, }
    enum Stored { Allow, }
    enum Goal { Max, Min, }
    enum OnFail { Reject, Warn, }
    enum Correct { Holm, Bh, None, }
    enum Inconclusive { Block, Ask, Allow, }
    enum Strategy { Canary, }
    enum Protocol { Http, }
}

describe! {
    /// A Runyard pipeline.
    struct File {
        version: Version,
        /// The pipeline's name. Runs are named NAME-1, NAME-2 and so on.
        name: NameText,
        /// The pipeline's parameters. Commands read them from `$RUNYARD_PARAM_NAME`.
        params: Option<BTreeMap<String, ParamOr>>,
        /// The project secrets that stages may use, such as `HF_TOKEN`.
        secrets: Option<OneOrMany>,
        /// Default settings for all stages.
        defaults: Option<Defaults>,
        /// The stages by name, in any order. Their dependencies determine the order in which they
        /// run.
        stages: BTreeMap<String, Stage>,
    }
    struct Defaults {
        resources: Option<Resources>,
        retry: Option<RetryOr>,
        timeout: Option<Duration>,
        cache: Option<bool>,
        code: Option<OneOrMany>,
        python: Option<PythonOr>,
        /// The default container image, such as `python:3.12`.
        image: Option<String>,
        env: Option<BTreeMap<String, Scalar>>,
        args: Option<Args>,
        lost_after: Option<Duration>,
        idle: Option<IdleOr>,
        priority: Option<Priority>,
        /// The node taints that stages tolerate by default.
        tolerations: Option<OneOrMany>,
    }
    struct Param {
        r#type: Option<ParamType>,
        /// The default value. Without one, the parameter is required.
        default: Option<Scalar>,
        min: Option<f64>,
        max: Option<f64>,
        choices: Option<Vec<Scalar>>,
        help: Option<String>,
    }
    /// A task, an evaluation (`results`, `evaluates`), a gate (`gate`) or a deployment (`deploy`).
    struct Stage {
        /// Stages that must finish first. Inputs add their own dependencies automatically.
        needs: Option<OneOrMany>,
        /// The condition for running the stage, such as `git.branch == "main"`.
        r#if: Option<String>,
        /// The shell command to run.
        run: Option<String>,
        /// The stage's inputs. Each input's path is passed in `$RUNYARD_INPUT_NAME`.
        inputs: Option<BTreeMap<String, InputOr>>,
        /// The model inputs under evaluation, for which a gate may substitute another model.
        evaluates: Option<BTreeMap<String, InputOr>>,
        outputs: Option<BTreeMap<String, OutputOr>>,
        resources: Option<Resources>,
        /// The number of workers in the gang.
        nodes: Option<u32>,
        launch: Option<Launch>,
        /// The network label that all nodes of the gang must share.
        network: Option<String>,
        matrix: Option<Matrix>,
        retry: Option<RetryOr>,
        /// The timeout for each attempt.
        timeout: Option<Duration>,
        /// Whether to reuse the result of an identical earlier stage. Default: true.
        cache: Option<bool>,
        /// Glob patterns for the files whose changes invalidate the cache. Default: all files.
        code: Option<OneOrMany>,
        python: Option<PythonOr>,
        /// The container image to run the command in, such as `python:3.12` or `NAME@sha256:...`.
        image: Option<String>,
        /// Environment variables. Values may contain `${{ expressions }}`.
        env: Option<BTreeMap<String, Scalar>>,
        /// Secrets to pass as environment variables. They must also be declared at the top of the
        /// file.
        secrets: Option<OneOrMany>,
        /// Appends the parameters to the command in this style.
        args: Option<Args>,
        results: Option<ResultsOr>,
        gate: Option<Gate>,
        deploy: Option<Deploy>,
        /// How long an unreachable node keeps the attempt before the task may be rescheduled.
        lost_after: Option<Duration>,
        /// Guarantees that two attempts never run at once, even during a network partition.
        exclusive: Option<bool>,
        /// How long an exclusive stage may keep running without contact with the cluster. Default:
        /// 5m.
        lease: Option<Duration>,
        /// Saves checkpoints while the stage runs. The next attempt resumes from the newest one.
        checkpoint: Option<CheckpointOr>,
        /// What to do when the stage leaves its GPUs idle. Default: warn after an hour.
        idle: Option<IdleOr>,
        priority: Option<Priority>,
        /// The node taints that the stage tolerates, such as `dedicated=vision`, or `dedicated` for
        /// any value.
        tolerations: Option<OneOrMany>,
    }
    struct Input {
        from: String,
        /// Where to place the input, relative to the working directory.
        at: Option<String>,
        /// Base a mount's cache key on its contents instead of its file sizes and modification
        /// times.
        digest: Option<bool>,
    }
    struct Output {
        /// The output's path, relative to the working directory.
        path: String,
        /// The output's type, such as `model` or `dataset`.
        r#type: Option<String>,
        from: Option<From>,
    }
    struct Resources {
        gpu: Option<GpuOr>,
        /// The number of CPUs to request. Default: 1, or 0.1 per replica of a deployment.
        cpu: Option<Amount>,
        memory: Option<Amount>,
        /// The required CPU architecture. Default: any.
        arch: Option<Arch>,
        /// The required node labels (see `runyard nodes ls -o wide`), such as
        /// `{ disk: nvme, rack: [a, b] }`.
        labels: Option<BTreeMap<String, ScalarOrMany>>,
    }
    struct Gpu {
        /// The acceptable GPU models.
        any: Option<OneOrMany>,
        count: Option<u32>,
        /// The memory range per GPU, such as `80GB..` or `24GB..48GB`.
        memory: Option<String>,
        /// The minimum driver version, such as 535.
        driver: Option<Amount>,
        /// The minimum CUDA version that the driver must support, such as 12.4.
        cuda: Option<Amount>,
        /// The required compute capability: a minimum such as `8.0`, or a range such as `7.0..9.0`.
        compute_capability: Option<Amount>,
    }
    struct Matrix {
        axes: BTreeMap<String, Vec<Scalar>>,
        exclude: Option<ExcludeOr>,
        fail_fast: Option<bool>,
        max_parallel: Option<u32>,
    }
    struct Retry {
        max: Option<u32>,
        on: Option<RetryOnOr>,
        backoff: Option<Duration>,
    }
    struct Checkpoint {
        /// The checkpoint directory, also passed in `$RUNYARD_CHECKPOINT_DIR`. Default:
        /// `checkpoints`.
        path: Option<String>,
        /// The number of most recent checkpoints to keep. Default: 3.
        keep: Option<u32>,
        /// The signal that asks the stage to save a checkpoint and exit. Default: USR1.
        signal: Option<Signal>,
        /// The time allowed for saving and exiting after the signal. Default: 5m.
        grace: Option<Duration>,
        /// Whether a gang's checkpoint has a part from `all` workers or only from the `first`.
        /// Default: `all`.
        from: Option<From>,
    }
    struct Idle {
        /// How long one of the stage's GPUs must stay below the utilization threshold. Default: 1h.
        after: Option<Duration>,
        /// The utilization threshold, as the percentage of time that a GPU is busy. Default: 5%.
        below: Option<String>,
        /// The action to take. Default: `warn`.
        then: Option<WhenIdle>,
    }
    struct Python {
        requirements: Option<String>,
        project: Option<String>,
        lock: Option<String>,
        /// The path of an existing virtual environment.
        venv: Option<String>,
        version: Option<Amount>,
        index: Option<String>,
    }
    struct Results {
        files: Option<OneOrMany>,
        /// The column that holds the example ID.
        id: Option<String>,
        error_rows: Option<ErrorRows>,
        /// The policy for missing values, such as `drop <= 1%`.
        missing: Option<String>,
    }
    struct Gate {
        /// The evaluation stage whose results are checked.
        results: String,
        against: Option<AgainstOr>,
        checks: BTreeMap<String, Check>,
        correct: Option<Correct>,
        inconclusive: Option<Inconclusive>,
        promote: Option<Promote>,
    }
    struct Against {
        model: String,
        if_none: Option<IfNone>,
        stored: Option<Stored>,
    }
    struct Check {
        metric: String,
        /// The statistic to check: `mean`, or a percentile from `p1` to `p99`.
        stat: Option<String>,
        goal: Option<Goal>,
        min: Option<Amount>,
        max: Option<Amount>,
        /// How much worse than the baseline model the candidate may be, in the metric's unit or in
        /// points such as `2pt`. 0 requires an improvement.
        margin: Option<Amount>,
        /// A text column to slice by. Each slice is checked separately.
        by: Option<String>,
        alpha: Option<Amount>,
        method: Option<String>,
        on_fail: Option<OnFail>,
    }
    struct Promote {
        /// The output to promote, such as `train.model`.
        model: String,
        /// The alias to move, such as `digits@champion`.
        to: String,
    }
    struct Deploy {
        name: NameText,
        /// The model to serve, such as `digits@champion`.
        model: String,
        /// The server command, which must listen on `$HOST:$PORT`. Default: the command of the
        /// stage's image.
        run: Option<String>,
        /// A fixed port on which the server listens inside its container; it cannot conflict with
        /// other servers. Requires `image`.
        port: Option<u32>,
        ready: Option<ReadyOr>,
        replicas: Option<u32>,
        rollout: Option<Rollout>,
        protocol: Option<Protocol>,
        drain: Option<Duration>,
        keep_warm: Option<Duration>,
    }
    struct Ready {
        path: Option<String>,
        within: Option<Duration>,
        /// A file of warm-up requests that must succeed before the replica receives traffic.
        warm_up: Option<String>,
    }
    struct Rollout {
        strategy: Option<Strategy>,
        /// The traffic steps, with at most one canary weight, such as `[20%, 100%]`.
        steps: OneOrMany,
        hold: Option<Duration>,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::read::SHAPES;

    fn properties<'s>(schema: &'s Value, name: &str) -> BTreeSet<&'s str> {
        let object = if name == "File" { schema } else { &schema["definitions"][name] };
        let properties = object["properties"].as_object();
        let properties = properties.unwrap_or_else(|| panic!("{name} is not in the schema"));
        properties.keys().map(String::as_str).collect()
    }

    #[test]
    fn the_schema_and_the_reader_know_the_same_keys() {
        let schema = schema();
        for (name, shape) in SHAPES {
            let keys: BTreeSet<_> = shape.keys.iter().copied().collect();
            assert_eq!(properties(&schema, name), keys, "{name}");
        }
    }

    #[test]
    fn schema_allows_x_prefixed_keys_in_every_closed_map() {
        fn walk(value: &Value) {
            if value["additionalProperties"] == Value::Bool(false) {
                assert_eq!(value["patternProperties"]["^x-"], Value::Bool(true), "{value}");
            }
            match value {
                Value::Object(fields) => fields.values().for_each(walk),
                Value::Array(items) => items.iter().for_each(walk),
                _ => {}
            }
        }
        walk(&schema());
    }

    /// Run `RUNYARD_UPDATE_SCHEMA=1 cargo test -p runyard-pipeline` to regenerate the schema file.
    #[test]
    fn the_committed_schema_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/runyard.schema.json");
        let current = format!("{:#}\n", schema());
        if std::env::var_os("RUNYARD_UPDATE_SCHEMA").is_some() {
            std::fs::write(path, &current).expect("the schema is writable");
        }
        let committed = std::fs::read_to_string(path).expect("the schema is committed");
        assert!(committed == current, "run the test with RUNYARD_UPDATE_SCHEMA=1 and commit");
    }
}
