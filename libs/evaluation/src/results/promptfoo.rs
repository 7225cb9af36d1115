//! Gives the columns of promptfoo's rows the meanings that they have in promptfoo.
//!
//! It writes a row for each test, repeat, and pair of prompt and provider (`promptIdx`). A *named
//! score* is the result of a test's assertions that share a `metric:`.

use std::collections::BTreeMap;

use runyard_tables::Json;

use super::cell::{Cell, CellKind};
use super::cell_reader::number_or_nan;
use super::options::ResultsOptions;
use super::raw::{ColumnHint, RawColumn, RawTable};
use super::roles::Role;

const SIGNATURE_COLUMNS: [&str; 4] = ["testIdx", "promptIdx", "success", "failureReason"];
/// Name prefixes of columns that are not metrics, even if they hold numbers.
const METADATA_PREFIXES: [&str; 8] = [
    "testIdx",
    "testCase.",
    "promptIdx",
    "prompt.",
    "repeatIndex",
    "vars.",
    "response.output",
    "response.raw",
];
/// The `failureReason` of an answer that failed an assertion.
const FAILED_ASSERTION: f64 = 1.0;
const UUID_BYTES: usize = 36;
/// A longer prefix of IDs is replaced by its hash.
const PREFIX_BYTES_MAX: usize = 128;

/// Returns the list of rows in the report that `promptfoo eval -o results.json` writes.
pub(super) fn rows_of_report(report: Json<'_>) -> Option<Json<'_>> {
    let rows = report.at(&["results", "results"])?;
    let first = rows.items().next()?;
    SIGNATURE_COLUMNS.into_iter().all(|name| first.at(&[name]).is_some()).then_some(rows)
}

/// Converts the tables that promptfoo wrote, and leaves the others alone.
pub(super) fn convert(tables: &mut [RawTable], options: &ResultsOptions) {
    let mut by_task: BTreeMap<_, Vec<&mut RawTable>> = BTreeMap::new();
    for raw in tables {
        if SIGNATURE_COLUMNS.iter().all(|name| raw.columns.contains_key(*name)) {
            by_task.entry(raw.matrix_axes.clone()).or_default().push(raw);
        }
    }

    for files in by_task.into_values() {
        // The part of the path that all files share may name the task, which differs between models.
        let is_shared = |(depth, part): &(usize, &str)| {
            files.iter().all(|raw| raw.file.split('/').nth(*depth) == Some(*part))
        };
        let shared_depth = files[0].file.split('/').enumerate().take_while(is_shared).count();
        for raw in files {
            keep_only_crashes_as_errors(raw);
            let suite = suite_prefix(raw, shared_depth);
            identify_examples(raw, &suite, options);

            for name in Vec::from_iter(raw.columns.keys().cloned()) {
                if let Some(metric) = name.strip_prefix("namedScores.") {
                    convert_named_score(raw, &name, metric);
                } else if METADATA_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                    raw.hints.insert(name, ColumnHint::Metadata);
                }
            }
        }
    }
}

/// promptfoo explains a failed assertion under `error`, and again under `gradingResult.reason`.
fn keep_only_crashes_as_errors(raw: &mut RawTable) {
    let error = |row| {
        let was_graded = raw.cell("failureReason", row).lenient_number() == Some(FAILED_ASSERTION);
        if was_graded { Cell::null() } else { raw.cell("error", row) }
    };
    let errors = (0..raw.rows).map(error).collect();
    raw.columns.insert("error".into(), errors);
}

/// Returns an ID prefix for this file's tests, because every file numbers its tests from 0.
fn suite_prefix(raw: &RawTable, shared_depth: usize) -> String {
    let is_repeat = |axis: &str| matches!(Role::from_key(axis), Some(Role::Seed | Role::Sample));
    let axes = raw.matrix_axes.iter().filter(|(axis, _)| !is_repeat(axis));
    let file = raw.file.split('/').skip(shared_depth);
    let parts = axes.map(|(_, value)| value.as_str()).chain(file);
    let prefix: String = parts.flat_map(|part| [part, "/"]).collect();
    if prefix.len() > PREFIX_BYTES_MAX {
        format!("{}/", blake3::hash(prefix.as_bytes()))
    } else {
        prefix
    }
}

/// Replaces promptfoo's random `id` with the test's position, unless the user has chosen IDs.
fn identify_examples(raw: &mut RawTable, suite: &str, options: &ResultsOptions) {
    let has_own_ids = options.id.is_some()
        || options.columns.contains_key("id")
        || raw.columns.contains_key("example_id")
        || (0..raw.rows).any(|row| !matches!(raw.cell("id", row).text.len(), 0 | UUID_BYTES));
    let prompt = |row| raw.cell("promptIdx", row).text;
    let has_several_prompts = (0..raw.rows).any(|row| prompt(row) != prompt(0));
    // Each repeat has a `testIdx` of its own.
    let test = |row| match raw.cell("repeatGroupId", row).text {
        "" => format!("{suite}{}", raw.cell("testIdx", row).text),
        group => format!("{suite}{group}"),
    };
    let id = |row| {
        if has_several_prompts { format!("{}/{}", test(row), prompt(row)) } else { test(row) }
    };

    let (mut ids, mut tests) = (RawColumn::default(), RawColumn::default());
    for row in 0..raw.rows {
        ids.push(Cell::new(CellKind::Text, &id(row)));
        tests.push(Cell::new(CellKind::Text, &test(row)));
    }

    let repeats = raw.columns.get("repeatIndex").cloned();
    if has_several_prompts || (has_own_ids && repeats.is_some()) {
        raw.columns.entry("cluster_id".into()).or_insert(tests);
    }
    if let Some(repeats) = repeats {
        raw.columns.entry("sample".into()).or_insert(repeats);
    }
    if has_own_ids && has_several_prompts {
        append_prompts_to_own_ids(raw, options);
    }
    if !has_own_ids {
        raw.columns.insert("id".into(), ids);
        // A hash of all variables would not do, because some hold a model's prompt or answers.
        raw.warnings.extend((!options.columns.contains_key("target_hash")).then(|| {
            "promptfoo's tests are paired by position, so an inserted test shifts the others, and \
             a replaced one goes unnoticed; name a variable that identifies each test with \
             `id: vars.NAME` under `results`"
                .to_owned()
        }));
    }
    raw.warnings.extend(has_several_prompts.then(|| {
        "promptfoo ran several prompts or providers, which count together; to check each, add \
         `by: promptIdx`"
            .to_owned()
    }));
}

/// Tells apart the rows of several prompts if the user's IDs, such as a variable, name only the test.
fn append_prompts_to_own_ids(raw: &mut RawTable, options: &ResultsOptions) {
    let Some(name) = options.id.as_ref().or_else(|| options.columns.get("id")) else { return };
    let (id, prompt) = (|row| raw.cell(name, row), |row| raw.cell("promptIdx", row).text);
    let are_prompts_repeats = options.columns.keys().any(|role| role == "sample" || role == "seed");
    let is_shared = (0..raw.rows).any(|row| id(row) == id(0) && prompt(row) != prompt(0));
    if are_prompts_repeats || !is_shared || (0..raw.rows).any(|row| id(row).is_blank()) {
        return;
    }

    let mut ids = RawColumn::default();
    for row in 0..raw.rows {
        ids.push(Cell::new(CellKind::Text, &format!("{}/{}", id(row).text, prompt(row))));
    }
    raw.columns.insert(name.clone(), ids);
}

/// Counts a named score only for the tests that assert it.
fn convert_named_score(raw: &mut RawTable, name: &str, metric: &str) {
    // A crashed test has no scores, so only its definition shows whether the crash counts.
    let assertion = format!("\"metric\":{}", serde_json::Value::from(metric));
    let asserts = |row| raw.cell("testCase", row).text.contains(&assertion);
    let is_declared = (0..raw.rows).any(asserts);
    let score = |row| {
        let has_crashed = raw.cell("error", row).marks_error() && (asserts(row) || !is_declared);
        if has_crashed { Cell::new(CellKind::Number, "0") } else { raw.cell(name, row) }
    };
    let scores: RawColumn = (0..raw.rows).map(score).collect();

    add_weighted_score(raw, &scores, metric);
    raw.insert_sparse_column(name.to_owned(), scores);
}

/// promptfoo weighs each test by its assertions. If they differ, its figure is a ratio of sums.
fn add_weighted_score(raw: &mut RawTable, scores: &RawColumn, metric: &str) {
    let weight_name = format!("gradingResult.namedScoreWeights.{metric}");
    let Some(weights) = raw.columns.get(&weight_name) else { return };
    let known = || weights.entries().filter(|weight| !weight.is_blank());
    if known().next().is_none_or(|first| known().all(|weight| weight == first)) {
        return;
    }

    let mut products = RawColumn::default();
    for (score, weight) in scores.iter().zip(weights.iter()) {
        let product = (number_or_nan(score) * number_or_nan(weight)).to_string();
        products.push(if score.is_blank() { score } else { Cell::new(CellKind::Number, &product) });
    }

    let name = format!("weightedScores.{metric}");
    raw.warnings.push(format!(
        "every test counts once in `namedScores.{metric}`; for promptfoo's figure, which weighs them \
         by their assertions, check `sum({name}) / sum({weight_name})`"
    ));
    raw.hints.insert(name.clone(), ColumnHint::Sparse);
    raw.columns.insert(name, products);
}
