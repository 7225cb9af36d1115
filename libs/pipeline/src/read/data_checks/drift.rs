//! Parses the `drift:` of a data check.

use super::{read_column_names, read_range};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{CheckLimit, DriftBaseline, DriftCheck, OnFail, ValueRange, VersionRefError};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const DRIFT: MapShape = MapShape::new("`drift`", schema::data::Drift::KEYS);

/// Parses `true`, the value of `against`, or a map.
pub(super) fn read_drift(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DriftCheck> {
    let drift = match node.value {
        YamlValue::Bool(true) => Some(DriftCheck::default()),
        YamlValue::Map(_) => read_settings(cx, node),
        YamlValue::Text(_) => {
            Some(DriftCheck { against: Some(read_baseline(cx, node)?), ..DriftCheck::default() })
        }
        _ => {
            cx.error(Code::WrongType, &node.span, "`drift` must be `true`, a reference or a map");
            cx.help("for example, `drift: dataset://clicks@3` or `drift: { tolerance: 5% }`");
            None
        }
    }?;
    Some(DriftCheck { rejects_rare_classes: true, ..drift })
}

fn read_settings(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DriftCheck> {
    let fields = cx.fields(node, &DRIFT)?;
    if let (Some(_), Some(ignore)) = (fields.entry("columns"), fields.entry("ignore")) {
        cx.error(Code::KeyOutOfPlace, &ignore.key_span, "`drift` has both `columns` and `ignore`");
        cx.help("list either the columns to compare or those to leave out");
    }

    let against = fields.get("against").map(|node| read_baseline(cx, node));
    let tolerance = fields.get("tolerance").and_then(|node| read_tolerance(cx, node));
    let columns = read_column_names(cx, fields.get("columns"), "`columns`");
    let ignore = read_column_names(cx, fields.get("ignore"), "`ignore`");
    let row_ratio = fields.get("row-ratio").and_then(|node| read_row_ratio(cx, node));
    let on_fail = fields.get("on-fail").and_then(|node| {
        cx.choice(node, "`on-fail`", &[("reject", OnFail::Reject), ("warn", OnFail::Warn)])
    });

    // The second pass would take an invalid `against` for a missing one.
    if against == Some(None) {
        return None;
    }
    let defaults = DriftCheck::default();
    Some(DriftCheck {
        against: against.flatten(),
        tolerance: tolerance.unwrap_or(defaults.tolerance),
        columns,
        ignore,
        row_ratio: row_ratio.unwrap_or(defaults.row_ratio),
        on_fail: on_fail.unwrap_or(defaults.on_fail),
        ..defaults
    })
}

fn read_baseline(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DriftBaseline> {
    let text = cx.non_blank(node, "`against`")?;
    if text.contains("${{") {
        cx.error(Code::Interpolation, &node.span, "`${{ }}` is not allowed here");
        return None;
    }

    let baseline = if text.starts_with("dataset://") {
        text.parse().map(DriftBaseline::Dataset)
    } else if text.starts_with("model://") {
        text.parse().map(DriftBaseline::Model)
    } else {
        let message = format!("`drift` cannot compare with `{}`", excerpt(text));
        cx.error(Code::BadReference, &node.span, message);
        cx.help(
            "write `dataset://NAME@VERSION`, or `model://NAME@ALIAS` for the data on which that model \
             was trained; `drift: true` takes the pipeline's champion",
        );
        return None;
    };

    let report = |error: VersionRefError| {
        let is_name = matches!(error, VersionRefError::Name(_));
        let code = if is_name { Code::BadName } else { Code::BadReference };
        cx.error(code, &node.span, error.to_string());
    };
    baseline.map_err(report).ok()
}

fn read_tolerance(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<CheckLimit> {
    let share = cx.ratio(node, "`tolerance`")?;
    if share > 0.0 && share < 1.0 {
        return Some(CheckLimit(share));
    }

    cx.error(Code::OutOfRange, &node.span, "`tolerance` must be above 0 and below 1");
    cx.help("it is a share of the rows; write a percentage with `%`, such as `5%`");
    None
}

fn read_row_ratio(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ValueRange> {
    let range = read_range(cx, node)?;
    if range.min.is_some_and(|min| min.0 < 0.0) || range.max.is_some_and(|max| max.0 <= 0.0) {
        let message = "`row-ratio` needs a minimum of at least 0 and a maximum above 0";
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("`[0.5, 2]` allows from half to twice the reference's rows, and `{ min: 0 }` any number");
        return None;
    }
    Some(range)
}
