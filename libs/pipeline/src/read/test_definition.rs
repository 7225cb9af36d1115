//! Parses an evaluation's `test:`. The second pass looks up its names.

use runyard_types::Name;

use crate::codes::Code;
use crate::model::TestDefinition;
use crate::patterns::{PathPatterns, PatternDialect};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{StageDraft, StagePart};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum number of items in each list.
const ITEMS_MAX: usize = 100;

const TEST: MapShape = MapShape::new("`test`", schema::gate::Test::KEYS);

const EXAMPLE_HELP: &str =
    "name the test data and the scoring code, as in `test: { inputs: [data], files: [score.py] }`";

/// Parses the `test:` among a stage's `fields`. Returns the valid part of an invalid one, so that no
/// gate also reports it as missing.
pub(super) fn read_test(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
) -> Option<TestDefinition> {
    let entry = fields.entry("test")?;
    if fields.get("evaluates").is_none_or(is_empty) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`test` needs a model under `evaluates`");
        cx.help("name the model, as in `evaluates: { model: train.model }`, or remove `test`");
        return None;
    }

    let mut test = TestDefinition::default();
    let Some(fields) = cx.optional_fields(&entry.node, &TEST) else {
        cx.help(EXAMPLE_HELP);
        return Some(test);
    };
    if TEST.keys.iter().all(|key| fields.get(key).is_none_or(is_empty)) {
        cx.error(Code::BadTest, &entry.key_span, "`test` names no input, file or parameter");
        cx.help(EXAMPLE_HELP);
    }

    for item in items(cx, fields, "inputs") {
        let Some(name) = cx.name(item, "`test.inputs`", Name::new) else { continue };
        draft.spans.insert(StagePart::TestInput(name.clone()), item.span.clone());
        test.inputs.insert(name);
    }
    for item in items(cx, fields, "files") {
        let Some(pattern) = cx.glob(item, "`test.files`") else { continue };
        draft.spans.insert(StagePart::TestFile(pattern.clone()), item.span.clone());
        test.files.insert(pattern);
    }
    for item in items(cx, fields, "params") {
        let Some(name) = cx.name(item, "`test.params`", Name::new) else { continue };
        draft.spans.insert(StagePart::TestParam(name.clone()), item.span.clone());
        test.params.insert(name);
    }

    // A baseline needs today's value to find today's files, as in `$RUNYARD_INPUT_DATA/dt=$RUNYARD_PARAM_DAY`.
    for (input, param) in &draft.chosen_inputs {
        if test.inputs.contains(input) && draft.stage.chosen_by.files.contains(param) {
            test.params.insert(param.clone());
        }
    }
    // A parameter's value is already part of the source, so a baseline gets it only with the input.
    for (input, param) in &draft.chosen_inputs {
        if test.params.contains(param) && !draft.stage.evaluates.contains(input) {
            test.inputs.insert(input.clone());
        }
    }

    // Patterns that do not compile would select every file, and so the model's code too.
    if let Err(error) = PathPatterns::new(PatternDialect::Code, &Vec::from_iter(&test.files)) {
        cx.error(Code::BadGlob, fields.span, format!("`test.files`: {error}"));
        cx.help("name the files, or their directory");
    }
    Some(test)
}

fn items<'n>(cx: &mut ReadContext<'_>, fields: MapFields<'n>, key: &str) -> &'n [YamlNode] {
    match fields.get(key).filter(|node| !is_empty(node)) {
        Some(node) => cx.one_or_many(node, &format!("`test.{key}`"), ITEMS_MAX),
        None => &[],
    }
}

fn is_empty(node: &YamlNode) -> bool {
    match &node.value {
        YamlValue::List(items) => items.is_empty(),
        YamlValue::Map(entries) => entries.is_empty(),
        YamlValue::Null | YamlValue::Bool(_) | YamlValue::Number(_) | YamlValue::Text(_) => false,
    }
}
