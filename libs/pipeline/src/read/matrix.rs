//! Parses a stage's `matrix:` block, and `for-each:`, which takes the place of its axes.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Matrix, Source, Stage};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::StagePart;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum length of an axis value in bytes, because values become part of directory names.
const VALUE_BYTES_MAX: usize = 100;

const MATRIX: MapShape = MapShape::new("`matrix`", schema::Matrix::KEYS);

/// Parses `matrix:`.
pub(crate) fn read_matrix(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    spans: &mut BTreeMap<StagePart, Range<usize>>,
) -> Option<Matrix> {
    let fields = cx.fields(node, &MATRIX)?;
    let mut matrix = Matrix::default();

    let axes = fields.require(cx, "axes");
    if axes.is_none() {
        cx.help("list the axes under `axes`: `matrix: { axes: { seed: [0, 1] } }`");
    }
    let axes = axes?;
    for (name, entry) in cx.named_entries(axes, "`axes`", Name::new) {
        spans.insert(StagePart::Axis(name.clone()), entry.key_span.clone());
        if let Some(values) = read_values(cx, &name, &entry.node) {
            matrix.axes.insert(name, values);
        }
    }
    if matches!(&axes.value, YamlValue::Map(entries) if entries.is_empty()) {
        cx.error(Code::OutOfRange, &axes.span, "`axes` is empty");
    }

    if let Some(node) = fields.get("exclude") {
        let items: Vec<_> = match &node.value {
            YamlValue::List(items) => items.iter().collect(),
            YamlValue::Map(_) => vec![node],
            YamlValue::Null | YamlValue::Bool(_) | YamlValue::Number(_) | YamlValue::Text(_) => {
                cx.report_wrong_type(node, "`exclude`", "a list of maps");
                Vec::new()
            }
        };
        for item in items {
            matrix.exclude.extend(read_exclude(cx, &matrix, item));
        }
    }

    read_options(cx, fields, &mut matrix);
    Some(matrix)
}

/// Parses `for-each:`, and the `matrix:` beside it. The stage's inputs must already be read.
pub(crate) fn read_for_each(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    options: Option<&YamlNode>,
    stage: &Stage,
) -> Option<Matrix> {
    let name = cx.name(node, "`for-each`", Name::new)?;
    let problem = match stage.inputs.get(&name) {
        None => Some(("is not an input of this stage", "name an entry of `inputs`")),
        Some(_) if stage.evaluates.contains(&name) => {
            Some(("is the evaluated model", "name the input that has the examples"))
        }
        Some(input) if input.streamed || matches!(input.source, Source::Mount { .. }) => Some((
            "has no stored files to split",
            "use a dataset, a fetched source, a `file:` folder or a stage's output",
        )),
        Some(input) if matches!(input.source, Source::TopTrials { .. }) => {
            Some(("has several trials", "copy them to one output in an earlier stage"))
        }
        Some(_) => None,
    };
    if let Some((problem, help)) = problem {
        cx.error(Code::KeyOutOfPlace, &node.span, format!("`for-each`: `{name}` {problem}"));
        cx.help(help);
    }

    let mut matrix = Matrix { for_each: Some(name), ..Matrix::default() };
    if let Some(fields) = options.and_then(|node| cx.fields(node, &MATRIX)) {
        for entry in ["axes", "exclude"].into_iter().filter_map(|key| fields.entry(key)) {
            let message = format!("`{}` is not allowed with `for-each`", entry.key);
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            cx.help("choose the shards with `include`, or let an earlier stage write them");
        }
        read_options(cx, fields, &mut matrix);
    }
    Some(matrix)
}

fn read_options(cx: &mut ReadContext<'_>, fields: MapFields<'_>, matrix: &mut Matrix) {
    if let Some(node) = fields.get("fail-fast") {
        matrix.fail_fast = cx.boolean(node, "`fail-fast`").unwrap_or(false);
    }
    if let Some(node) = fields.get("max-parallel") {
        matrix.max_parallel = cx.integer_between(node, "`max-parallel`", 1, 10_000);
    }
}

fn read_values(cx: &mut ReadContext<'_>, name: &Name, node: &YamlNode) -> Option<Vec<String>> {
    let YamlValue::List(items) = &node.value else {
        cx.report_wrong_type(node, &format!("axis `{name}`"), "a list");
        return None;
    };
    if items.is_empty() {
        cx.error(Code::OutOfRange, &node.span, format!("axis `{name}` has no values"));
        cx.help("a stage whose matrix is empty would never run");
        return None;
    }

    let mut values = Vec::with_capacity(items.len());
    let mut seen = std::collections::BTreeSet::new();
    for item in items {
        let subject = format!("a value of axis `{name}`");
        let Some(text) = cx.text(item, &subject) else { continue };
        if text.is_empty() || text.len() > VALUE_BYTES_MAX || text.chars().any(char::is_control) {
            let message =
                format!("{subject} must be a single line of 1 to {VALUE_BYTES_MAX} bytes");
            cx.error(Code::OutOfRange, &item.span, message);
        } else if !seen.insert(text) {
            let message = format!("duplicate value `{}` in axis `{name}`", excerpt(text));
            cx.error(Code::OutOfRange, &item.span, message);
        } else {
            values.push(text.to_owned());
        }
    }
    Some(values)
}

/// Parses one entry of `exclude`, checking that its axes and values exist.
fn read_exclude(
    cx: &mut ReadContext<'_>,
    matrix: &Matrix,
    node: &YamlNode,
) -> Option<BTreeMap<Name, String>> {
    let mut point = BTreeMap::new();
    let entries = cx.named_entries(node, "an entry of `exclude`", Name::new);
    for (name, entry) in entries {
        let Some(text) = cx.text(&entry.node, "a value of `exclude`") else { continue };
        match matrix.axes.get(&name) {
            None => {
                let message = format!("unknown axis `{name}` in `exclude`");
                cx.error(Code::OutOfRange, &entry.key_span, message);
                cx.suggest(name.as_str(), matrix.axes.keys().map(Name::as_str));
            }
            Some(values) if !values.iter().any(|value| value == text) => {
                let message = format!("axis `{name}` has no value `{}`", excerpt(text));
                cx.error(Code::OutOfRange, &entry.node.span, message);
                cx.suggest(text, values.iter().map(String::as_str));
            }
            Some(_) => {
                point.insert(name, text.to_owned());
            }
        }
    }

    if point.is_empty() {
        if matches!(&node.value, YamlValue::Map(entries) if entries.is_empty()) {
            cx.error(
                Code::OutOfRange,
                &node.span,
                "an empty entry in `exclude` would exclude every task",
            );
        }
        return None;
    }
    Some(point)
}
