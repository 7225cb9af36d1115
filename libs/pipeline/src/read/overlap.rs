//! Parses `overlap:`. The second pass looks up the inputs that it names.

use std::ops::Range;

use crate::codes::Code;
use crate::model::{CheckLimit, OverlapMatch};
use crate::read::context::{MapShape, ReadContext};
use crate::read::data_checks::{read_column_names, read_file_patterns};
use crate::read::draft::{OverlapDraft, OverlapSideDraft};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const OVERLAP: MapShape = MapShape::new("`overlap`", schema::data::Overlap::KEYS);
const SIDE: MapShape = MapShape::new("a side of `overlap`", schema::data::OverlapSide::KEYS);

const CHECKS_MAX: usize = 10;

/// Parses one comparison, or a list of them.
pub(super) fn read_overlap(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<OverlapDraft> {
    let items = cx.one_or_many(node, "`overlap`", CHECKS_MAX);
    items.iter().filter_map(|node| read_comparison(cx, node)).collect()
}

fn read_comparison(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<OverlapDraft> {
    const MATCHES: &[(&str, OverlapMatch)] =
        &[("normalized", OverlapMatch::Normalized), ("exact", OverlapMatch::Exact)];

    let Some(fields) = cx.fields(node, &OVERLAP) else {
        cx.help("for example, `overlap: { train: train.data, test: data, on: [text], max: 1% }`");
        return None;
    };

    let train = fields.require(cx, "train").and_then(|node| read_side(cx, node, "`train`"));
    let test = fields.require(cx, "test").and_then(|node| read_side(cx, node, "`test`"));
    let columns = fields.require(cx, "on");
    let columns = read_column_names(cx, columns, "`on`");
    let max = fields.get("max").and_then(|node| read_max(cx, node));
    let matching = fields.get("match").and_then(|node| cx.choice(node, "`match`", MATCHES));

    Some(OverlapDraft {
        train: train?,
        test: test?,
        columns,
        max: CheckLimit(max.unwrap_or(0.0)),
        matching: matching.unwrap_or_default(),
    })
}

/// Parses an input's name, or `{ input: NAME, files: PATTERNS }`.
fn read_side(cx: &mut ReadContext<'_>, node: &YamlNode, subject: &str) -> Option<OverlapSideDraft> {
    let side = |reference: &str, span: &Range<usize>, files| OverlapSideDraft {
        reference: reference.to_owned(),
        span: span.clone(),
        files,
    };
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(side(cx.non_blank(node, subject)?, &node.span, Vec::new()));
    }

    let fields = cx.fields(node, &SIDE)?;
    let files = fields.get("files").map(|node| read_file_patterns(cx, node, "`files`"));
    let input = fields.require(cx, "input")?;
    Some(side(cx.non_blank(input, "`input`")?, &input.span, files.unwrap_or_default()))
}

fn read_max(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<f64> {
    let share = cx.ratio(node, "`max`")?;
    // `max: 1` would allow every row, although it looks like a limit of one row.
    let is_percentage = cx.text(node, "`max`")?.ends_with('%');
    if (0.0..1.0).contains(&share) || share == 1.0 && is_percentage {
        return Some(share);
    }

    cx.error(Code::OutOfRange, &node.span, "`max` must be a share of the test rows, up to `100%`");
    cx.help("write a percentage with `%`, such as `1%`");
    None
}
