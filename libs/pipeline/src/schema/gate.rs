//! The schema of evaluation results and gates.

use std::collections::BTreeMap;

use schemars::JsonSchema;

use super::{Amount, OneOrMany, Scalar};

schema_alternatives! {
    /// Glob patterns for the results files, or a map.
    enum ResultsOr { Files(OneOrMany), Results(Box<Results>), }
    /// A model such as `digits@champion`, or a map.
    enum AgainstOr { Model(String), Against(Against), }
    /// `none`, or a map.
    enum AnchorOr { Off(NoAnchor), Anchor(Anchor), }
}

schema_keywords! {
    enum IfNone { Absolute, Block, }
    enum NoAnchor { None, }
    enum Stored { Allow, }
    enum ReadBy { Script, }
    enum Goal { Max, Min, }
    enum OnFail { Reject, Warn, }
    enum Correct { Holm, Bh, None, }
    enum Inconclusive { Block, Ask, Allow, }
}

schema_maps! {
    struct Results {
        /// Glob patterns for the result files (CSV, TSV, JSON, JSON Lines or Parquet), relative to
        /// the working directory. Default: the files in `$RUNYARD_RESULTS`.
        files: Option<OneOrMany>,
        /// The column that holds the example ID. Default: `example_id`, `id`, `doc_id` or
        /// `sample_id`. `row-number` pairs the rows of one file by their position.
        id: Option<String>,
        /// How to treat rows marked in the `error` column: count them as wrong (`zero`), exclude
        /// them up to a limit (`drop <= 10%`; `drop` alone allows 5%), or reject the results
        /// (`fail`). Default: `zero`.
        error_rows: Option<String>,
        /// The share of rows with missing or NaN values that may be dropped, such as `drop <= 1%`.
        /// Default: any missing value makes the metric untestable.
        missing: Option<String>,
        /// The files' own names for columns, such as `{ y_true: gold, y_pred: pred }`.
        columns: Option<Columns>,
    }
    /// Each key is a role, and its value is the name of the column that has this role. By default,
    /// a role belongs to the column of the same name.
    struct Columns {
        /// The example ID. The same as `id` under `results`.
        id: Option<String>,
        /// The ground truth. Default: `y_true`, `target` or `label`.
        y_true as "y_true": Option<String>,
        /// The prediction. Default: `y_pred` or `prediction`.
        y_pred as "y_pred": Option<String>,
        /// The probability of class 1.
        y_score as "y_score": Option<String>,
        /// The group of correlated examples that a row belongs to.
        cluster_id as "cluster_id": Option<String>,
        /// The example's weight.
        weight: Option<String>,
        /// Marks a row without a prediction.
        error: Option<String>,
        /// Distinguishes repeated samples of one example.
        sample: Option<String>,
        /// Distinguishes repeats of one example with different seeds.
        seed: Option<String>,
        /// A hash of a ground truth that is too large to include.
        target_hash as "target_hash": Option<String>,
    }
    /// A gate evaluates its baseline model as it was released, and takes only these parts from the
    /// new run. Name at least one, and up to 100 in each list.
    struct Test {
        /// The stage's inputs that hold the test data, as raw examples.
        inputs: Option<OneOrMany>,
        /// The files that hold the scoring code or test data, as patterns like those of `code`.
        /// Each must match a file of the code snapshot. Leave out the model's own code.
        files: Option<OneOrMany>,
        /// The parameters that configure the test, such as the name of a judge.
        params: Option<OneOrMany>,
    }
    /// Paths are in the working directory: in the code snapshot, or in an input, as in `inputs/test`.
    struct Examples {
        /// A folder with one file for each example, whose subfolders are the classes. With `id`, a
        /// table or a folder of tables. It becomes part of the test.
        from: String,
        /// A folder with each example's label in a file of the same name, such as a mask or a transcript.
        label_folder: Option<String>,
        /// For a table, the column with each example's ID, or a list of the columns whose values identify it.
        id: Option<OneOrMany>,
        /// The column with the right answer.
        label: Option<String>,
        /// The table's column that groups correlated examples, such as a speaker.
        cluster: Option<String>,
        /// The table's columns that name files, each with the folder at which its paths start, as in
        /// `{ image: data/images }`. The files must be under `code`, in `test`, or in an input.
        files: Option<BTreeMap<String, String>>,
        /// Takes only the table's rows that have these values, as in `{ split: test }`.
        r#where: Option<BTreeMap<String, Scalar>>,
        /// With `script`, the function `examples` of the script reads `from`, which can then be any data.
        read_by: Option<ReadBy>,
        /// The metric for which `predict` answers, or which the script scores. For `roc_auc:CLASS`,
        /// one number is that class's probability. Default: an answer is a class or a quantity.
        metric: Option<String>,
        /// How many examples are asked about at once, up to 1,024. Default: 8 with `server`, otherwise 1.
        in_flight: Option<u32>,
    }
    struct Gate {
        /// The evaluation stage whose results are checked. Default: the file's only evaluation.
        results: Option<String>,
        /// The model or evaluation to compare the candidate with. Default: if a check has a `margin`, the
        /// only alias to which the model is promoted; otherwise no comparison.
        against: Option<AgainstOr>,
        /// The checks by name. Each needs at least one of `min`, `max` and `margin`.
        checks: BTreeMap<String, Check>,
        /// The multiple-testing correction for checks and slices: Holm (`holm`), Benjamini-Hochberg
        /// (`bh`) or `none`. Default: `holm`.
        correct: Option<Correct>,
        /// What to do when the verdict is inconclusive: `block` the model, `ask` an approver, or
        /// `allow` the model. Default: `ask`, but `block` if only checks with `margin: 0` are undecided.
        inconclusive: Option<Inconclusive>,
        /// The default `on-fail` of the checks. If they all `warn`, the gate only advises: it passes with
        /// warnings, and no stage waits for it without `needs`. Default: `reject`.
        on_fail: Option<OnFail>,
        /// Registers the model and moves an alias to it when the gate passes. Default: no
        /// promotion.
        promote: Option<Promote>,
        /// Up to 16 columns that the Markdown report shows beside the worst examples. The report is
        /// posted to pull requests. Default: only IDs and scores.
        show: Option<OneOrMany>,
        /// Makes this a second test that only releases take: pull requests skip the gate and its
        /// evaluation, and its reports show no examples or slices. Default: `false`.
        holdout: Option<bool>,
    }
    struct Against {
        /// The baseline model, as `NAME@ALIAS` or `NAME@VERSION`. Default: the only alias to which
        /// the model is promoted.
        model: Option<String>,
        /// Another evaluation stage of the run, whose results are the baseline. Cannot be combined
        /// with the other keys.
        results: Option<String>,
        /// What to do while neither the baseline nor the promoted alias exists: check only `min` and `max`
        /// (`absolute`), or let no model pass (`block`). Default: `absolute` if the gate promotes, or if
        /// another one promotes to its baseline; otherwise `block`.
        if_none: Option<IfNone>,
        /// Set to `allow` to reuse the results with which the baseline passed its own gate, even if
        /// the evaluation has changed, but not its examples. Default: the baseline is scored on this run's test.
        stored: Option<Stored>,
        /// A second baseline, which limits the total loss over a chain of promotions.
        /// Default: 1.5 margins for each check if the gate promotes to its baseline; otherwise `none`.
        anchor: Option<AnchorOr>,
    }
    struct Anchor {
        /// The anchor model, as `NAME@VERSION`, or `NAME@ALIAS` with an alias that promotions do
        /// not move. Default: for each check, today's champion, until a live release beats it
        /// significantly there or a person passes a verdict that it stopped.
        model: Option<String>,
        /// How much worse than the anchor the candidate may be, such as `1pt`. Applies to every
        /// check that has a `margin`, unless that is relative.
        margin: Amount,
    }
    struct Check {
        /// The metric to check: a column of the results, or one computed from predictions, such as
        /// `correct`, `f1_macro`, `recall:CLASS`, `roc_auc` or `rmse`; or `sum(COLUMN) / sum(COLUMN)`.
        /// Default: the check's name.
        metric: Option<String>,
        /// The statistic to check: `mean`, or a percentile from `p1` to `p99`. Default: `mean`.
        stat: Option<String>,
        /// Whether higher (`max`) or lower (`min`) values are better. Default: what the metric's name
        /// implies, or else a single `min` or `max`. Required for a `margin` if neither does.
        goal: Option<Goal>,
        /// The lower bound for the candidate's whole confidence interval, in the metric's unit.
        /// `1%` and `1pt` mean 0.01. On 0s and 1s, `min: 1` is a checklist.
        min: Option<Amount>,
        /// The upper bound for the candidate's whole confidence interval, in the metric's unit.
        /// `1%` and `1pt` mean 0.01. On 0s and 1s, `max: 0` is a checklist.
        max: Option<Amount>,
        /// How much worse than the baseline model the candidate may be: in the metric's unit, in
        /// points such as `2pt`, or as in `5% relative`. 0 requires an improvement.
        margin: Option<Amount>,
        /// A column to slice by. Each slice is checked separately.
        by: Option<String>,
        /// The one-sided probability of a false pass, above 0 and below 0.5. Default: 0.05.
        alpha: Option<Amount>,
        /// The statistical method: `wilson`, `clopper-pearson`, `newcombe`, `agresti-min`, `t`,
        /// `bca`, `percentile`, `clustered` or `order-statistics`. Default: chosen from the data.
        method: Option<String>,
        /// Whether a failed check rejects the model (`reject`) or only shows a warning (`warn`).
        /// Default: the gate's `on-fail`.
        on_fail: Option<OnFail>,
    }
    struct Promote {
        /// The output to promote, such as `train.model`. Default: the only one that the evaluation
        /// `evaluates`.
        model: Option<String>,
        /// The alias to move, such as `digits@champion`.
        to: String,
    }
}
