//! The schema of a stage's inputs and outputs.

use std::collections::BTreeMap;

use schemars::JsonSchema;

use super::gate::OnFail;
use super::{Amount, Duration, From, OneOrMany, ScalarOrMany};

schema_alternatives! {
    /// One check or a list of up to 100.
    enum DataChecks { One(DataCheck), Many(Vec<DataCheck>), }
    /// A list of names, or a map from names to types.
    enum ColumnsOr { Names(Vec<String>), Types(BTreeMap<String, ColumnType>), }
    /// `[MIN, MAX]`, or a map.
    enum RangeOr { Ends(Vec<f64>), Range(Range), }
    /// `true` for the defaults, the value of `against`, or a map.
    enum DriftOr { Defaults(bool), Against(String), Drift(Box<Drift>), }
    /// One comparison or a list of up to 10.
    enum Overlaps { One(Box<Overlap>), Many(Vec<Overlap>), }
    /// The value of `input`, or a map.
    enum OverlapSideOr { Input(String), Side(OverlapSide), }
    /// `labelled` for all labelled rows, or a map.
    enum RowsOr { All(String), Rows(Rows), }
    /// One dataset or a list of up to 16.
    enum DatasetTriggers { One(DatasetTriggerOr), Many(Vec<DatasetTriggerOr>), }
    /// The dataset's name, or a map.
    enum DatasetTriggerOr { Name(String), Conditions(DatasetTrigger), }
}

schema_keywords! {
    enum ColumnType { Int, Float, Bool, String, Timestamp, Binary, List, Struct, Any, }
    enum ExcludeKeys { Older, Newer, }
    enum OverlapMatch { Normalized, Exact, }
}

schema_maps! {
    struct Input {
        /// The source: `stage.output`, `file:PATH`, `mount:/PATH`, `dataset://NAME@VERSION`,
        /// `model://NAME@ALIAS`, `s3://BUCKET/KEY`, `https://…` or `hf://ORG/NAME@REVISION`. For a
        /// sweep: `stage.best.output`, `stage.top(3)` or `stage.top(3).output`. The version of a dataset
        /// or model can be `${{ params.NAME }}`, and so can a part of a path or an S3 key.
        from: String,
        /// Where to place the input, relative to the working directory. Default: `inputs/NAME`, or
        /// the host path for a mount.
        at: Option<String>,
        /// Your copy of a `dataset://`, relative to the pipeline file. While it has changes that the
        /// latest version lacks, `runyard run` refuses to read that version. It need not exist.
        local: Option<String>,
        /// Whether a mount's cache key uses file contents instead of file sizes and modification
        /// times. Only for `mount:`. Default: false.
        digest: Option<bool>,
        /// Up to 100 patterns for the files to take from a dataset, a model, a bucket or a hub
        /// repository. A pattern without `/` matches a name at any depth, a directory selects its
        /// contents, and `!` excludes. May contain `${{ params.NAME }}`, or
        /// `${{ days(params.NAME, 7) }}` for a window of days. Default: all files.
        include: Option<OneOrMany>,
        /// Conditions that the tables of a dataset or remote input must meet before the stage
        /// starts.
        checks: Option<DataChecks>,
        /// The SHA-256 digest that the file at a URL must have. Required with `http://`.
        sha256: Option<String>,
        /// The prefix of the secrets that hold the endpoint and credentials of an `s3://` or `hf://`
        /// source or an in-place dataset, such as `LAB` for `LAB_AWS_ENDPOINT_URL`. See
        /// [Remote inputs](remote-inputs.md#several-servers-or-accounts). Default: no prefix.
        connection: Option<String>,
        /// With `false`, an `s3://` or `hf://` source or a dataset that is in place in a bucket is
        /// pinned but not copied, and the stage gets a list of its objects. See
        /// [Remote inputs](remote-inputs.md#inputs-that-are-not-fetched). Default: true.
        fetch: Option<bool>,
        /// With `true`, a dataset that is [in place on a share](../guide/data.md#a-share-that-gains-files) is
        /// given as a folder of symlinks to its files. Default: the share itself, or a copy once it has gained files.
        symlinks: Option<bool>,
        /// The labelled rows to take from a captured dataset. See [Row selection](capture.md#selecting-rows).
        /// Default: the dataset's files as they are.
        rows: Option<RowsOr>,
        /// Whether the input is an empty folder while `rows` finds nothing or its dataset has no
        /// version, if a parameter chooses no files, or while a model's alias does not exist. With
        /// `for-each`, whether it may have no shard; with `include`, whether a pattern may match
        /// nothing. Default: false.
        optional: Option<bool>,
    }
    /// `skip-last` and `last` are a duration such as `7d`, a share such as `20%`, or a number of rows.
    /// Both count back from the newest labelled row.
    struct Rows {
        /// The newest rows, which are left out. Default: none.
        skip_last: Option<Amount>,
        /// How far back the selection goes. Default: to the oldest row.
        last: Option<Amount>,
        /// Leaves out the rows whose `capture.key` also occurs in the labelled rows that are
        /// `older` or `newer` than the selection. Default: none.
        exclude_keys: Option<ExcludeKeys>,
        /// Takes the rows with at least this [score](capture.md#chats-and-ratings) in place of the
        /// labelled ones. Default: none.
        min_score: Option<f64>,
    }
    /// A new version starts a run once all conditions hold. They count from the version that last
    /// started one. See [Conditions](../guide/data.md#conditions).
    struct DatasetTrigger {
        /// The dataset's name.
        name: String,
        /// The minimum number of new rows.
        min_new_rows: Option<u32>,
        /// The minimum number of new or corrected labels. Only for a captured dataset.
        min_new_labels: Option<u32>,
        /// The minimum time between two runs that this dataset starts.
        cool_down: Option<Duration>,
    }
    /// Conditions on an input's tables. See [Data checks](data-checks.md).
    struct DataCheck {
        /// Patterns for the files to check, as in `include`. Default: every table.
        files: Option<OneOrMany>,
        /// The columns that each file must have. Other columns are allowed.
        columns: Option<ColumnsOr>,
        /// The minimum number of rows, in all files together.
        min_rows: Option<u32>,
        /// The largest share of null values in each named column, such as `0` or `5%`.
        max_nulls: Option<BTreeMap<String, Amount>>,
        /// The range of each named column's numbers, including both ends.
        ranges: Option<BTreeMap<String, RangeOr>>,
        /// The column, or the columns together, in which no two rows may have the same values. `7.0`
        /// equals `7`, but `007` does not. A row with only nulls there is left out, with a warning.
        unique: Option<OneOrMany>,
        /// Up to 1,000 allowed values for each named column. `1` also allows `1.0`, but text such as
        /// `007` must match exactly.
        values: Option<BTreeMap<String, ScalarOrMany>>,
        /// Compares the tables with earlier data.
        drift: Option<DriftOr>,
    }
    /// A comparison with earlier data. See [Drift](data-checks.md#drift).
    struct Drift {
        /// The [reference](data-checks.md#the-reference): `dataset://NAME@VERSION`, or
        /// `model://NAME@ALIAS` for the data on which that model was trained. Default: the
        /// pipeline's champion.
        against: Option<String>,
        /// The largest allowed change of a column, as a share of its rows. Default: `10%`.
        tolerance: Option<Amount>,
        /// The columns to compare. Default: all.
        columns: Option<OneOrMany>,
        /// Instead of `columns`: the columns not to compare.
        ignore: Option<OneOrMany>,
        /// The allowed number of rows, as a multiple of the reference's. Default: `{ min: 0.5 }`.
        row_ratio: Option<RangeOr>,
        /// Whether drift stops the run, or is only a warning. Default: `reject`.
        on_fail: Option<OnFail>,
    }
    /// Finds the test rows that are also in the training data. See [Leakage](data-checks.md#leakage).
    struct Overlap {
        /// The input with the training data: `NAME` of this stage, or `STAGE.NAME` of another.
        train: OverlapSideOr,
        /// The input with the test data, which may have up to 2 million rows.
        test: OverlapSideOr,
        /// The columns in which two rows must be equal, or paths into them: `messages.0.content`, or
        /// `messages[role=user].content`.
        on: OneOrMany,
        /// The largest allowed share of the test rows, such as `1%`. Default: `0`.
        max: Option<Amount>,
        /// Whether `max` counts the rows that are equal after text is `normalized`, or only the
        /// `exact` matches. Default: `normalized`.
        r#match: Option<OverlapMatch>,
    }
    /// Some of the tables of an input.
    struct OverlapSide {
        /// `NAME` of this stage, or `STAGE.NAME` of another.
        input: String,
        /// Patterns for the files to compare, as in `include`. Default: every table.
        files: Option<OneOrMany>,
    }
    struct Range {
        /// The smallest allowed value.
        min: Option<f64>,
        /// The largest allowed value.
        max: Option<f64>,
    }
    struct Output {
        /// The output's path, relative to the working directory. It may be a
        /// [pattern](files.md#outputs), such as `out/*.pt`. Required unless there is `logged-model`.
        path: Option<String>,
        /// Instead of `path`: the name under which the stage [logs a model](../guide/track.md#logged-models)
        /// with MLflow's `log_model`. The default `type` is then `model`.
        logged_model: Option<String>,
        /// The deployment whose captured dataset gets this [table of predictions](../guide/batch.md). The
        /// stage is then never cached.
        predictions: Option<String>,
        /// Whether the `predictions` [replace](capture.md#tables) earlier ones with the same key and
        /// time. Default: `false`.
        replace: Option<bool>,
        /// With `replace`: whether the other earlier predictions of the table's time are
        /// [removed](capture.md#tables). Default: `false`.
        prune: Option<bool>,
        /// The output's type, such as `model` or `dataset`. Default: `files`.
        r#type: Option<String>,
        /// Whether a gang's output is only the `first` worker's, or needs a part with distinct file names
        /// from `all` workers. Default: every worker's files, and the first worker's for equal paths.
        from: Option<From>,
        /// Up to 100 patterns for files that are not stored, written as in `.gitignore` and
        /// relative to `path`, such as `checkpoint-*/`. Default: none.
        exclude: Option<OneOrMany>,
        /// Whether the output also has the [other files](files.md#outputs) that the stage writes in
        /// the folder of `path`. Default: `false`.
        with_folder: Option<bool>,
        /// The dataset of which the output becomes the next version. It is a model instead if
        /// `type` is `model`, or if the output is named `model` and has no `type`. A run that may
        /// not promote registers nothing.
        register: Option<String>,
    }
}
