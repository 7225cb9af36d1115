//! Diagnostic codes and their `explain` pages. A code is never reused with a different meaning.
//!
//! `NotBuilt` in a name means "not implemented".

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! codes {
    ($($variant:ident = $code:literal, $title:literal, $page:literal;)*) => {
        /// The code that identifies the kind of a [`Diagnostic`](crate::Diagnostic).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code { $(#[doc = $title] $variant,)* }

        impl Code {
            /// All codes, in ascending order.
            pub const ALL: &'static [Code] = &[$(Code::$variant,)*];

            /// Returns the code as a string, such as `RY0101`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $code,)* }
            }
            /// Returns a short title for the code.
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)* }
            }
            /// Returns the code's explanation page, in Markdown.
            pub const fn page(self) -> &'static str {
                match self { $(Self::$variant => concat!("# ", $code, ": ", $title, "\n\n", $page, "\n"),)* }
            }
        }
    };
}

/// The codes of warnings that are never reported. `ignore-warnings:` still accepts them.
pub(crate) const RETIRED_WARNINGS: &[&str] = &[
    "RY0504", "RY0505", "RY0516", "RY0517", "RY0523", "RY0531", "RY0545", "RY0601", "RY0602",
    "RY0603", "RY0604", "RY0605", "RY0606", "RY0607",
];

codes! {
    Syntax = "RY0101", "invalid YAML",
        "The file could not be parsed as a single YAML 1.2 document. The reported location is where the \
         parser stopped; the cause is often on an earlier line: a tab, a missing space after `:`, or an \
         unclosed quote or bracket.";
    FileTooLarge = "RY0102", "file too large",
        "A pipeline file is limited to 1 MiB. Move data into separate files and declare them as inputs \
         (`from: file:PATH`).";
    FileTooComplex = "RY0103", "file too deep or too many values",
        "A pipeline file is limited to 64 levels of nesting and 20,000 values, counted after YAML aliases \
         are expanded. In a generated file, consider a `matrix` instead of many stages.";
    DuplicateKey = "RY0104", "duplicate key",
        "A key appears twice in the same map, so one of its values would be ignored. Remove or rename one \
         of them.";
    UnknownKey = "RY0105", "unknown key",
        "The key is not recognized here. Unknown keys are rejected so that a typo is not silently ignored. \
         Keys that begin with `x-` are allowed, for YAML anchors and notes.";
    WrongType = "RY0106", "wrong value type",
        "The value is a map, list or scalar where another type is expected. Where a number is expected, \
         `1e-5` is accepted with or without quotes.";
    MissingKey = "RY0107", "missing key",
        "A required key is missing. The error points to the incomplete section and says what to add.";
    UnsupportedVersion = "RY0108", "unsupported version",
        "`version` specifies the file format. This release reads only `version: 3`, also in imported \
         files, where the key is optional. To convert a file of version 1 or 2, write `version: 3`, and \
         check its stages against the table of differences in the changelog's entry for 0.7.0.";
    BadName = "RY0109", "invalid name",
        "A name must have 1 to 63 characters from `a-z 0-9 . _ -`, begin and end with a letter or digit, \
         and not contain `..`. These rules prevent lookalike names. A stage name cannot contain `.` at all, \
         because outputs are referenced as `stage.output`.";
    BadQuantity = "RY0110", "invalid quantity",
        "Write sizes as `32GB` (10^9) or `32GiB` (2^30), durations as `1h30m`, `90s` or `250ms`, and \
         devices and CPUs as numbers (`8`, or `0.5` for CPUs). A quantity cannot be negative, be more \
         precise than a thousandth, or exceed 64 bits.";
    BadPath = "RY0111", "path outside the workspace",
        "`path`, `at` and other file paths in a pipeline are relative to the working directory, which is \
         the code snapshot. They cannot be absolute, contain `..` or begin with `~`.";
    KeyOutOfPlace = "RY0112", "key not allowed here",
        "The key is valid, but it is not allowed in this kind of stage, or it conflicts with another key. A \
         stage's kind is determined by its `gate:`, `deploy:`, `evaluates:` or `results:` block; a stage \
         with none of these is a task.";
    OutOfRange = "RY0113", "value out of range",
        "The value is well formed but not allowed here. The error message gives the allowed values.";
    BadReference = "RY0114", "invalid reference",
        "A reference is `stage.output` (long form: `stage.outputs.NAME`), `file:PATH`, `mount:/PATH`, \
         `dataset://NAME@VERSION-or-ALIAS`, `model://NAME@VERSION-or-ALIAS`, `s3://BUCKET/KEY`, a URL, \
         `hf://ORG/NAME@REVISION` or `hf://datasets/ORG/NAME@REVISION`. Elsewhere, models and aliases are \
         written `NAME@ALIAS`. For the outputs of a sweep, see RY0215.";
    BadGlob = "RY0115", "invalid glob pattern",
        "`code` and `results` take glob patterns such as `src/**/*.py`, relative to the working directory. \
         An output's `exclude` takes patterns as in `.gitignore`, relative to the output. So do an \
         input's `include` and a data check's `files`, relative to the input.\n\n\
         In a trigger's `branches`, `tags` and `paths`, `*` and `?` do not match `/`, but `**` does. A \
         pattern that starts with `!` excludes what it matches, and the last matching pattern decides. \
         These paths are relative to the repository's root. Quote a pattern that starts with `*` or `!`.";
    MissingFile = "RY0116", "file not found",
        "The pipeline refers to a file that does not exist: a requirements file, a file of warm-up \
         requests, a file under `test.files`, or data for an input. \
         The CLI checks for these files before anything runs. Paths are \
         relative to the pipeline file. `validate` only warns about a missing `file:` input, because data \
         that git does not track is absent from a fresh clone.";
    BadImage = "RY0117", "invalid image name",
        "`image` takes a container image reference: `python:3.12`, `ghcr.io/org/tool:v1`, or \
         `NAME@sha256:DIGEST` for an immutable image. Names consist of lowercase letters and digits, \
         separated by single `.`, `_` or `-` characters. The default registry is Docker Hub and the default \
         tag is `latest`. Paths, archives and options are rejected.";
    BadSchedule = "RY0118", "invalid schedule",
        "`cron` has five fields: minute, hour, day of month, month and day of week. `\"0 3 * * MON-FRI\"` \
         is 03:00 on weekdays. `\"@hourly\"`, `\"@daily\"`, `\"@weekly\"`, `\"@monthly\"` and `\"@yearly\"` \
         are also accepted. If both day fields are restricted, a day that matches either one fires. `tz` \
         is an IANA time zone such as `Europe/Berlin`; the default is `UTC`.\n\nAcross a daylight-saving \
         change, a fixed time that is skipped fires at the end of the gap, and one that repeats fires \
         once. An expression with `*` or a step in its minute or hour follows the clock.";
    LiteralSecret = "RY0119", "secret value in the file",
        "Anyone who knows a webhook's URL can post to it, so `url` and `signing-key` under `notify:` take \
         the name of a secret. Store the value with `runyard secrets set SLACK_URL` and write `url: \
         SLACK_URL`. If the value was already committed, replace the webhook or key.";
    ArgsMisplaced = "RY0121", "`args` may not reach the program",
        "`args:` appends the parameters to the end of `run:`, so `run:` must end in its only program. \
         Comments and setup commands such as `cd` and `export` may come first, and redirections are \
         allowed. After `&& echo done`, a pipe or a `# comment`, the program would run with its defaults. So would \
         one that gets no argument for a false boolean: name that under `if-false`.\n\n\
         Move the commands into a script that passes on `\"$@\"`, or set `args: none` and write \
         `\"$RUNYARD_PARAM_NAME\"` where each value belongs. With an interpreter other than a shell, read \
         those variables from the environment.";
    BadImport = "RY0122", "file cannot be imported",
        "`import:` names files of the same repository, relative to the file that imports them. Each must \
         be a regular file, reached without a symlink. Imports cannot form a cycle. A pipeline can import \
         32 files, nested 4 deep, and all its files together are limited to 1 MiB.";
    TriggerOnChosenVersion = "RY0123", "a trigger's new version would not be read",
        "A `dataset` or `model` trigger starts a run for each new version, but a parameter makes the \
         pipeline read another one. Make `latest`, or the watched alias, the parameter's default. A run \
         that is submitted with another value leaves the pipeline's trigger as it is.";
    LiteralPlus = "RY0124", "`+` does not repeat in a pattern",
        "In GitHub Actions, `[0-9]+` matches one or more digits. Here `+` is an ordinary character, so \
         `v[0-9]+` does not match `v1`. Write `v[0-9]*.[0-9]*.[0-9]*`. Because `*` matches any text, add \
         `\"!*-*\"` to leave out tags such as `v1.2.3-rc1`. Write `[+]` for a plus sign.";
    UnknownStage = "RY0201", "unknown stage",
        "A `needs` entry or a reference names a stage that is not defined in the file.";
    Cycle = "RY0202", "dependency cycle",
        "The stages in the message depend on each other in a cycle, so none of them can start. Inputs, \
         gates and conditions add implicit dependencies.";
    UnknownOutput = "RY0203", "unknown output",
        "A reference names an output that its stage does not declare under `outputs:`.";
    NamesCollide = "RY0204", "name collision",
        "Two names map to the same environment variable (letters are uppercased and punctuation becomes \
         `_`), so one would hide the other, or two deployments have the same host name. Rename one of them.";
    PathsCollide = "RY0205", "overlapping paths",
        "Two outputs or two inputs of a stage have the same path, or one is inside the other.";
    MatrixTooLarge = "RY0206", "matrix too large",
        "A stage's matrix is limited to 4,096 tasks, counted as the product of its axis sizes before \
         `exclude` is applied.";
    RunTooLarge = "RY0207", "run too large",
        "A run is limited to 10,000 tasks across all stages. Each matrix counts as the product of its axis \
         sizes before `exclude` is applied, and each sweep as its trials and confirmation runs.";
    WrongStage = "RY0208", "wrong kind of stage",
        "A gate checks the results of an evaluation stage, and can only promote a model that this stage \
         evaluated. To compare with another model, the evaluation must declare its model under \
         `evaluates:`, so that it can be rerun on the other model. `against: { results: STAGE }` must name \
         another evaluation stage.";
    NoStages = "RY0209", "no stages",
        "A pipeline must define at least one stage under `stages:`, such as `stages: { train: { run: python \
         train.py } }`.";
    UnknownSecret = "RY0210", "unknown secret",
        "A stage uses a secret that is not declared at the top level, or the file declares a secret that \
         does not exist in the project. Put `secrets: [HF_TOKEN]` at the top level and again in each stage \
         that needs `$HF_TOKEN`. A project admin sets the value with `runyard secrets set HF_TOKEN`, and \
         `runyard secrets ls` lists the names.";
    ExclusiveStage = "RY0211", "exclusive stage",
        "A stage with `exclusive: true` never has two attempts running at once, even during a network \
         partition. It runs on one node, and stops itself if that node cannot reach the cluster for most of \
         its `lease` (default 5m, minimum 50s). The next attempt starts only after the whole lease has \
         expired, so `lost-after` does not apply. Set the lease longer than any expected network or \
         coordinator outage.";
    NotifySecret = "RY0212", "stage uses a `notify` secret",
        "The secrets named under `notify:` are used only by the coordinator. A stage cannot receive them, \
         because its code could then forge notifications. They do not need to be listed under the \
         top-level `secrets:`.";
    GateCannotPass = "RY0213", "gate can never pass",
        "No results could pass this gate, so it is rejected before any training. A share such as `correct` \
         lies between 0 and 1: write `min: 90%` or `min: 0.9`, not `min: 90`.\n\nA `method` must fit every condition of its \
         check. `wilson` and `clopper-pearson` test only `min` and `max`, and `newcombe` and `agresti-min` \
         only a `margin`. A quantile takes `order-statistics`, or `percentile` for a `margin` alone. Without \
         `method`, each condition gets one that fits.";
    SweepTooLarge = "RY0214", "sweep too large",
        "A sweep is limited to 4,096 trials, including its confirmation runs, and a grid to as many \
         combinations. To search a larger grid, sample it with `method: sobol` or `tpe`. A sweep has at most \
         128 hyperparameters, and one trial's names and values take at most 8 KiB.";
    SweepReference = "RY0215", "invalid reference to a sweep",
        "A stage with `tune:` has many trials, so a reference must choose among them. An input takes \
         `search.best.OUTPUT`, `search.top(3).OUTPUT` or `search.top(3)`. An expression takes \
         `search.best.value` or `search.best.params.NAME`. A gate compares and promotes one model, so it \
         cannot take `top`.";
    Seeds = "RY0216", "evaluation cannot follow the seeds",
        "A stage with `seeds:` runs once for each seed, and so does every stage through which its \
         outputs reach an evaluation. These stages cannot be sweeps or exclusive, and must agree on the \
         number of seeds. An evaluation that only `needs` the training runs once, so its gate judges \
         one model.";
    BadTest = "RY0217", "invalid `test`",
        "`test:` names the parts of an evaluation that the champion gets from the new run: `inputs` of that \
         stage, `files` of the code snapshot, and `params` of the pipeline. It needs at least one of them. \
         Everything else counts as the model, as does the input under `evaluates:`.";
    BadServer = "RY0218", "invalid `server`",
        "`server:` names a deploy stage with an HTTP or gRPC server. The one model under `evaluates:` replaces \
         the alias to which a gate promotes it, so that stage must use the alias as `deploy.model` or as a \
         `model://` input. The baseline stage of `against: { results }` replaces the same alias.";
    BadHoldout = "RY0219", "invalid holdout",
        "A gate with `holdout: true` is a second test that only releases take. It needs an evaluation of \
         its own. It has no `promote`, and no `show` or `by`, because its reports show no examples or \
         slices.";
    ExpressionSyntax = "RY0301", "invalid expression",
        "Expressions are a small subset of CEL, such as `params.lr < 0.1 && git.branch == \"main\"` or \
         `train.metrics[\"val/acc\"] >= 0.9`. They also support `size`, `startsWith`, `endsWith`, \
         `contains`, `int`, `float`, `string`, `in`, `? :`, `success()`, `failure()` and `always()`.";
    UnknownName = "RY0302", "unknown name in an expression",
        "Expressions can refer to `params.NAME`, `git.branch`, `git.tag`, `git.commit`, `git.message`, \
         `git.author`, `matrix.AXIS` (in `env`), `STAGE.metrics[\"NAME\"]` and `STAGE.values.KEY`. Use \
         `stages[\"NAME\"]` for a stage with a `-` in its name. A sweep has `STAGE.best.value` and \
         `STAGE.best.params.NAME`, and its own `env` has its hyperparameters in `params`.\n\n`trigger.kind` is `push`, `pull_request`, \
         `schedule`, `dataset`, `model`, `alarm` or `manual`. For new data, `trigger.name` is the dataset or model and \
         `trigger.version` its version; for an alarm, they are the deployment and its revision. \
         For a pull request, `trigger.pull_request` is its number and \
         `trigger.base_branch` its base; otherwise they are 0 and empty. `concurrency.group` can use only \
         `params`, `git` and `trigger`.";
    ExpressionType = "RY0303", "type mismatch in an expression",
        "A value is a bool, int, float, string or list. There are no implicit conversions, except from int \
         to float when the two are mixed. `if:` requires a bool.";
    Interpolation = "RY0304", "`${{ }}` not allowed here",
        "`${{ … }}` is substituted only in `env:` values and `concurrency.group`, and the result is never \
         expanded again. `${{ params.NAME }}` can also stand in `resources:`, in an input's path or \
         `include`, and for the version of a \
         `dataset://` or `model://` input. In `run:` it would allow shell injection; use \
         `$RUNYARD_PARAM_NAME`, `$RUNYARD_INPUT_NAME` or a variable under `env:` instead.";
    ExpressionLimit = "RY0305", "expression too large",
        "An expression is limited to 4 KiB and 32 levels of nesting.";
    BadParameter = "RY0306", "invalid parameter declaration",
        "Declare a parameter as `name: default` or `name: { type, default, min, max, choices, help }`. The \
         type is `int`, `float`, `string` or `bool`. The default must satisfy the parameter's own limits.";
    TriggerParameter = "RY0307", "invalid trigger parameter",
        "A trigger's `params` set the parameters of its runs, as `runyard run -p` does. Each must be \
         declared under the top-level `params:` and satisfy its type and limits. Every trigger must set \
         the parameters that have no default.";
    BadSearchSpace = "RY0308", "invalid search space",
        "`tune.parameters` is written as in a W&B sweep file: `{ value: X }`, `{ values: [X, Y] }`, `{ min: \
         X, max: Y }`, or a `distribution` with its own keys, such as `{ distribution: log_uniform_values, \
         min: 1e-5, max: 1e-2 }`. `max` must be above `min`, and a log scale needs a `min` above 0. A grid \
         takes only values, integers and `q_uniform`.\n\n`when: { optimizer: [sgd] }` makes a \
         hyperparameter conditional. It and the points under `start-with` can name only values that the \
         hyperparameters can have, and conditions cannot form a cycle.";
    UnusedParameter = "RY0501", "unused parameter",
        "No command, expression or `args:` in the file references the parameter, and no file of the code \
         names its variable. It is still part of the \
         cache key of every stage that could read `$RUNYARD_PARAM_NAME`, so changing it reruns those \
         stages.\n\nIn a sweep, a hyperparameter overrides the parameter of the same name. If a \
         hyperparameter does not reach the program, all trials train with the same value.";
    TorchrunInRun = "RY0502", "`run` begins with a launcher",
        "Runyard starts the processes of a gang itself. With `launch: per-gpu`, each process gets `RANK`, \
         `WORLD_SIZE` and `LOCAL_RANK`. With `launch: torchrun`, Runyard runs torchrun with the gang's \
         addresses, and likewise for `accelerate`, `deepspeed` and `mpi`. A launcher in the command would \
         start another set of processes inside each one.";
    UnknownVariable = "RY0503", "undefined variable",
        "The command reads a `$RUNYARD_…` variable that will not be set in this stage. Declare the input or \
         parameter, or correct the name. `$RUNYARD_DEPLOYMENT_NAME` has the name of a deployment, not of its \
         stage, and is set in the stages that depend on that stage. This is an error, unless the command \
         has a default, as in `${RUNYARD_PARAM_LR:-0.1}`.";
    UnusedSecret = "RY0506", "unused secret",
        "A secret is declared at the top level, but no stage lists it under its own `secrets:`. A secret is \
         passed only to the stages that list it.";
    MetricDirection = "RY0507", "unclear direction of a metric",
        "Lower is better for known errors and costs such as `log_loss`, `fid` and `latency_ms`, and higher for \
         known scores such as `correct` and `f1`. The gate follows `goal`. With the wrong direction, a worse \
         model passes.";
    MetricUnit = "RY0508", "margin in a doubtful unit",
        "Margins are in the metric's own unit, and `1pt` means 0.01 of that unit, also for a time.\n\nA \
         `margin` under `anchor` applies to every check that has an absolute `margin`, so those checks \
         should share a unit.";
    CheckUnlikelyToPass = "RY0509", "check is unlikely to pass",
        "The check fails or cannot be tested with ordinary results. A share lies between 0 and 1, and no \
         confidence interval can show that F1 or AUC is perfect. A `method` must fit the check (see \
         RY0213). Metrics such as F1 and AUC are computed over all examples, so they take no `stat` or \
         `method` unless the results have a column with that name. Aggregate metrics, as in a \
         `metrics.json`, support only `min` and `max`; to compare one, see \
         docs/reference/results.md#your-own-metric.";
    ImprovementNotRequired = "RY0510", "improvement is not required",
        "`margin: 0` passes only a model that is shown to be better. A model that is about as good, or \
         somewhat worse, is inconclusive, and `inconclusive: allow` promotes it.";
    MetricSpelling = "RY0511", "possibly misspelled metric",
        "The name is one typo away from a metric that is computed from predictions. As written, it must be \
         a column of the results; otherwise the gate cannot test it.";
    SuspiciousRange = "RY0512", "range may not be the one intended",
        "As in W&B, two integer bounds give integers, so `{ min: 0, max: 1 }` is either 0 or 1; write `max: \
         1.0` for the numbers in between. `log_uniform` takes natural logarithms, so `min: 1e-5, max: 1e-2` \
         gives values from 1.00001 to 1.01; `log_uniform_values` takes the values themselves.";
    ParamsNotComparable = "RY0513", "pull requests train with other parameters",
        "A gate compares a pull request's model with the champion, which was trained with the parameters of a \
         release. With other parameters, such as fewer epochs, the verdict does not show whether the change \
         helps.\n\nUse the same `params` under `triggers.push` and `triggers.pull_request`. To save GPU time, \
         set `start: label`. For a short run without a verdict, give the gate `if: trigger.kind != 'pull_request'`.";
    TriggerOnCapture = "RY0514", "every period of captured traffic starts a run",
        "A captured dataset gets a new version in every period with traffic or labels, by default once an \
         hour, and a trigger without conditions starts a run for each. Give it `min-new-rows`, \
         `min-new-labels` or `cool-down`, as in `dataset: [{ name: traffic, min-new-labels: 500 }]`.";
    TestUndeclared = "RY0515", "comparison without `test`",
        "Without `test:`, a gate runs the champion's weights with the candidate's code, environment, \
         parameters and inputs. After a change to the preprocessing, the prompt or the architecture, that \
         is not the model that was released.\n\nName the test data and the scoring code in the evaluation, \
         as in `test: { inputs: [data], files: [score.py] }`. The champion then gets only these from the \
         new run, and everything else from its release.";
    UnlistedTestHelper = "RY0518", "test file imports an unlisted file",
        "The champion gets only `test.files` from the candidate's run, and other files from its own release. \
         If an imported file helps to score, a change to it gives the two models different tests. A gate \
         therefore waits for an operator if both this file and a score have changed.\n\nList scoring code \
         under `test.files`. List the model's code under `code:` of its training or its deploy stage.";
    UnmatchedCodePattern = "RY0519", "`code` pattern matches no file",
        "`code:` names a server's code, and files that count for a stage that does not open them. A mistyped \
         pattern misses their edits. Correct the pattern or the ignore rules. Exclude files with `code-exclude:`.";
    FileNotInSnapshot = "RY0520", "stage starts without a file that it needs",
        "A stage gets the code snapshot without ignored files, and without the paths to which it writes. \
         Correct the path or the ignore rules, or write the outputs to a directory of their own.";
    OldOutputFiles = "RY0521", "old files can pass for outputs",
        "The code snapshot has files where the stage writes, and the stage starts with them. If it does \
         not replace them, they count as its results. Add them to .runyardignore.";
    SuspiciousPath = "RY0522", "path may not be the one intended",
        "The paths of outputs, results and checkpoints expand no variables, and cannot be inside a mount. \
         A checkpoint path and an invalid pattern are taken literally.";
    OldModelFiles = "RY0524", "committed files can pass for the model",
        "The code snapshot has files under the path at which a model was written, and the model does not \
         replace them. Code that reads that path could load an old model. Add the files to .runyardignore, \
         or move them elsewhere.";
    SignalEndsLoaders = "RY0525", "the checkpoint signal also ends data loaders",
        "Every process of the stage that handles the signal gets it. The workers of PyTorch's DataLoader \
         handle TERM by exiting, so the training can crash before it saves. Use the default, USR1.";
    NewMetricDirection = "RY0530", "doubtful direction of a metric",
        "Like RY0507, for names such as `cost` and `latencyMs`. With the \
         wrong `goal`, a worse model passes.";
    PointsWithoutShare = "RY0532", "margin in points on a metric that is not a share",
        "`1pt` means 0.01. For a metric from 0 to 100, such as BLEU, one point is `margin: 1`.";
    FixedDefaultDate = "RY0546", "a trigger runs for the default date",
        "Only a schedule's `date` sets the date parameter. Other triggers use its default, so each of their \
         runs works on that one day. Use a default that is no date, such as `latest`, and handle it in the \
         stage.";
    RemoteInputNotBuilt = "RY0907", "this remote input is not implemented yet",
        "This release fetches `s3://`, `https://` and `hf://` inputs, but not `gs://` or `az://`. Use \
         the store's S3 interface, or `mount:/PATH` for data on the host.";
    DeviceShareNotBuilt = "RY0909", "`nvlink` is not implemented yet",
        "This release cannot require NVLink between a worker's GPUs. Label the nodes that have it, and \
         select them with `resources: { labels: { nvlink: 'yes' } }`.";
    RolloutNotBuilt = "RY0913", "this rollout is not implemented yet",
        "This release supports the strategies `canary`, `blue-green` and `shadow`, but not `recreate` or \
         `rolling`.";
    ServingNotBuilt = "RY0915", "this serving option is not implemented yet",
        "`protocol` is `http`, `grpc`, or `none` for a worker that takes no requests; `tcp` and `http2` are \
         not supported.";
    LockNotBuilt = "RY0918", "this lock file format is not implemented yet",
        "`uv.lock` and `poetry.lock` are supported. Export other lock files to a requirements file: \
         `pipenv requirements > requirements.txt` or `pdm export -o requirements.txt`.";
}

impl Code {
    /// Returns the code with this name, in any letter case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str().eq_ignore_ascii_case(name))
    }

    /// Returns whether a warning can have this code. New warnings get the next code in `RY05..`.
    pub(crate) fn can_warn(self) -> bool {
        self.as_str().starts_with("RY05")
            || matches!(
                self,
                Self::OutOfRange
                    | Self::BadReference
                    | Self::MissingFile
                    | Self::TriggerOnChosenVersion
                    | Self::LiteralPlus
                    | Self::Seeds
            )
    }

    /// Returns whether a warning with this code fails `validate --strict`. The set never grows, so that an
    /// upgrade rejects no file that passed before.
    pub fn fails_strict(self) -> bool {
        self < Self::UnlistedTestHelper
            && !matches!(self, Self::ParamsNotComparable | Self::LiteralPlus)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Code::ALL
            .iter()
            .copied()
            .find(|code| code.as_str() == text)
            .ok_or_else(|| serde::de::Error::custom(format!("unknown diagnostic code `{text}`")))
    }
}

/// Returns the Markdown page for a code such as `RY0105` (case-insensitive), or `None` if the code
/// is unknown.
pub fn explain(code: &str) -> Option<&'static str> {
    Code::from_name(code).map(Code::page)
}

/// Returns all codes that this crate can report, in ascending order.
pub fn codes() -> &'static [Code] {
    Code::ALL
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnostic_codes_are_unique_sorted_and_documented() {
        for pair in Code::ALL.windows(2) {
            assert!(pair[0].as_str() < pair[1].as_str(), "{} and {}", pair[0], pair[1]);
        }
        for code in codes() {
            let page = explain(&code.as_str().to_lowercase()).expect("every code has a page");
            assert!(page.starts_with(&format!("# {code}: ")) && page.len() > 80, "{page}");
        }
        assert_eq!(explain("RY9999"), None);
    }

    #[test]
    fn retired_codes_are_not_reused() {
        let errors = "RY0120 RY0901 RY0903 RY0904 RY0906 RY0908 RY0910 RY0911 RY0912 RY0914 RY0916 \
                      RY0917 RY0919";
        for code in errors.split(' ').chain(RETIRED_WARNINGS.iter().copied()) {
            assert_eq!(Code::from_name(code), None);
        }
    }

    #[test]
    fn only_the_warnings_of_release_0_4_fail_strict_validation() {
        assert_eq!(
            codes().iter().filter(|code| code.can_warn() && code.fails_strict()).count(),
            17
        );
    }

    #[test]
    fn diagnostic_codes_round_trip_through_json() {
        for code in codes() {
            let text = serde_json::to_string(code).unwrap();
            assert_eq!(serde_json::from_str::<Code>(&text).unwrap(), *code);
        }
        assert!(serde_json::from_str::<Code>("\"RY0000\"").is_err());
    }
}
