//! The schema of hyperparameter sweeps.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde_json::Value;

schema_alternatives! {
    /// A finite number, with or without quotes.
    enum Number { Plain(f64), Quoted(String), }
    /// The name of a rule, or a map.
    enum EarlyStopOr { Rule(EarlyStopType), EarlyStop(EarlyStop), }
    /// An earlier sweep, or a point.
    enum Prior { Sweep(String), Point(BTreeMap<String, Value>), }
    /// One entry or a list of up to 100.
    enum Priors { One(Prior), Many(Vec<Prior>), }
}

schema_keywords! {
    enum TuneMethod { Tpe, Bayes, Random, Sobol, Grid, }
    enum TuneGoal { Min, Max, Minimize, Maximize, }
    enum EarlyStopType { Asha, Median, }
    enum CurveScore { Last, Best, }
    enum RunsScore { Last, Mean, }
    enum RungUnit { Steps, Reports, }
}

#[derive(JsonSchema)]
#[schemars(rename_all = "snake_case")]
#[expect(dead_code, reason = "only used to generate the schema")]
enum Distribution {
    Constant,
    Categorical,
    CategoricalWProbabilities,
    IntUniform,
    Uniform,
    QUniform,
    LogUniform,
    QLogUniform,
    LogUniformValues,
    QLogUniformValues,
    InvLogUniform,
    InvLogUniformValues,
    Normal,
    QNormal,
    LogNormal,
    QLogNormal,
    Beta,
    QBeta,
}

schema_maps! {
    /// A hyperparameter sweep, which runs the stage once for each trial.
    struct Tune {
        /// How points are chosen. `bayes` is another name for `tpe`. Default: `tpe`.
        method: Option<TuneMethod>,
        /// The metric by which trials are ranked.
        metric: TuneMetric,
        /// Up to 128 hyperparameters, written as in a W&B sweep file. A trial reads its values from
        /// `$RUNYARD_PARAM_NAME`.
        /// A name has up to 63 letters, digits and `_.-/@+`. `args` passes it as written.
        /// Expressions use it in lower case, with `.` for `/` and `@`, and without a leading `+`.
        parameters: BTreeMap<String, Hyperparameter>,
        /// The number of trials, from 1 to 4096. Required, except for a grid, whose default is every
        /// combination.
        trials: Option<u32>,
        /// The maximum number of trials at once. Default: 4.
        parallel: Option<u32>,
        /// The seed of the sampler and of `$RUNYARD_TRIAL_SEED`. Default: 0.
        seed: Option<u32>,
        /// The rule that stops unpromising trials. Default: every trial runs to its end.
        early_stop: Option<EarlyStopOr>,
        /// The GPU time after which no further trial starts. Default: no limit.
        budget: Option<Budget>,
        /// How often the best trial is run again with fresh seeds, from 0 to 100. Default: 0.
        confirm: Option<u32>,
        /// Points to try first, such as `{ lr: 0.01 }`, and earlier sweeps to learn from, such as
        /// `digits-3` or `digits-3/search`.
        /// A point counts as a trial, and must set every hyperparameter that applies, except
        /// constants.
        start_with: Option<Priors>,
    }
    struct TuneMetric {
        /// The name under which trials report the metric, such as `val/loss`.
        name: String,
        /// Whether lower or higher values are better.
        goal: TuneGoal,
        /// Which value of its curve is a trial's score. Default: `last`.
        summary: Option<CurveScore>,
        /// How a trial is scored if several of its TensorBoard directories, MLflow runs or W&B
        /// runs, such as folds, report the metric. Without it, such a trial fails the sweep.
        /// A value in `$RUNYARD_METRICS` takes precedence. A trial can have 256 runs.
        runs: Option<RunsScore>,
    }
    struct Hyperparameter {
        /// The distribution. Default: `constant` with `value`, `categorical` with `values`,
        /// `int_uniform` if `min` and `max` are integers, and otherwise `uniform`.
        /// `log_uniform_values` and `inv_log_uniform_values` range from `min` to `max`,
        /// `log_uniform` from `exp(min)` to `exp(max)`, and `inv_log_uniform` from `exp(-max)` to
        /// `exp(-min)`.
        distribution: Option<Distribution>,
        /// The value of a constant.
        value: Option<Value>,
        /// The values to choose from.
        values: Option<Vec<Value>>,
        /// The probability of each of the `values`. Default: all equal.
        probabilities: Option<Vec<Number>>,
        /// The lower bound, inclusive.
        min: Option<Number>,
        /// The upper bound, inclusive.
        max: Option<Number>,
        /// The step to which a `q_` distribution rounds. Default: 1.
        /// A whole number gives integers.
        q: Option<Number>,
        /// The mean of a normal distribution. Default: 0.
        mu: Option<Number>,
        /// The standard deviation of a normal distribution. Default: 1.
        sigma: Option<Number>,
        /// The first shape parameter of a beta distribution. Default: 1.
        a: Option<Number>,
        /// The second shape parameter of a beta distribution. Default: 1.
        b: Option<Number>,
        /// The values that other hyperparameters must have for a trial to have this one, such as
        /// `{ optimizer: [sgd, rmsprop] }`.
        /// Those hyperparameters must not be continuous.
        when: Option<BTreeMap<String, Value>>,
        /// Nested hyperparameters, which are named `outer.inner`.
        parameters: Option<BTreeMap<String, Hyperparameter>>,
    }
    struct EarlyStop {
        /// Which trials continue at a comparison: the best `1 / eta` (`asha`), or those no worse
        /// than the median (`median`). Default: `asha`.
        /// `median` stops no trial until four others have reached the step.
        r#type: Option<EarlyStopType>,
        /// The first step at which trials are compared. Default: 1.
        min_step: Option<u32>,
        /// The step from which no trial is stopped, usually a trial's last. Default: none.
        max_step: Option<u32>,
        /// The factor between the steps of two comparisons, from 2 to 100. Default: 3.
        eta: Option<u32>,
        /// What `min-step` and `max-step` count: the `steps` that a trial reports with the metric, or
        /// its `reports` of the metric. Default: `steps`.
        by: Option<RungUnit>,
    }
    struct Budget {
        /// The GPU-hours of all trials together. The stage must request a GPU.
        gpu_hours: f64,
    }
}
