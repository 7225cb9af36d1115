//! Parses `results:`, which says where an evaluation writes its per-example results and how to
//! interpret them.

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::{ErrorRows, Missing, Results};
use crate::read::context::{MapShape, ReadContext};
use crate::read::scalar::parse_float;
use crate::yaml::{YamlNode, YamlValue};

pub(crate) const RESULTS: MapShape =
    MapShape { what: "`results`", keys: &["files", "id", "error-rows", "missing"], unbuilt: &[] };

/// Parses `results:`, which is one or more glob patterns or a map.
pub(crate) fn results(cx: &mut ReadContext<'_>, node: &YamlNode) -> Results {
    const ERROR_ROWS: &[(&str, ErrorRows)] =
        &[("zero", ErrorRows::Zero), ("drop", ErrorRows::Drop), ("fail", ErrorRows::Fail)];
    let mut results = Results::default();
    if !matches!(node.value, YamlValue::Map(_)) {
        results.files = files(cx, node, "`results`");
        return results;
    }
    let Some(fields) = cx.fields(node, &RESULTS) else { return results };
    if let Some(node) = fields.get("files") {
        results.files = files(cx, node, "`files`");
    }
    results.id = fields.get("id").and_then(|node| cx.filled(node, "`id`")).map(str::to_owned);
    if let Some(node) = fields.get("error-rows") {
        results.error_rows = cx.choice(node, "`error-rows`", ERROR_ROWS).unwrap_or_default();
    }
    if let Some(node) = fields.get("missing") {
        results.missing = missing(cx, node).unwrap_or_default();
    }
    results
}

/// Parses the results file patterns. Parquet is rejected here, rather than after hours of training.
fn files(cx: &mut ReadContext<'_>, node: &YamlNode, what: &str) -> Vec<String> {
    let files = cx.globs(node, what);
    if let Some(file) = files.iter().find(|file| file.to_lowercase().ends_with(".parquet")) {
        let message =
            format!("{what} refers to `{}`, but Parquet is not supported yet", shown(file));
        cx.error(Code::ParquetNotBuilt, &node.span, message);
        cx.help("write CSV or JSONL instead: `to_csv(…)`, or `to_json(…, orient=\"records\", lines=True)`");
    }
    files
}

/// Parses a `missing:` policy such as `drop <= 1%`.
fn missing(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Missing> {
    let text = cx.text(node, "`missing`")?;
    let limit = text.trim().strip_prefix("drop").map(str::trim_start);
    let limit = limit.and_then(|rest| rest.strip_prefix("<=")).map(str::trim);
    let at_most = limit.and_then(|limit| match limit.strip_suffix('%') {
        Some(percent) => parse_float(&format!("{}e-2", percent.trim_end())),
        None => parse_float(limit),
    });
    match at_most.filter(|limit| (0.0..=1.0).contains(limit)) {
        Some(at_most) => Some(Missing::Drop { at_most }),
        None => {
            let message = format!("invalid policy `missing: {}`", shown(text));
            cx.error(Code::OutOfRange, &node.span, message);
            cx.help("use a policy such as `missing: drop <= 1%`");
            None
        }
    }
}
