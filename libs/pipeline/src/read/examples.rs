//! Parses an evaluation's `examples:`, and makes their files part of its test.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_types::Name;

use crate::codes::Code;
use crate::model::{ExampleColumns, ExampleId, ExampleLayout, Examples, Output, Stage};
use crate::patterns::escape;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::StageDraft;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const EXAMPLES: MapShape = MapShape::new("`examples`", schema::gate::Examples::KEYS);
/// The command of a stage that has `examples:` and no `run:`.
pub(super) const DEFAULT_COMMAND: &str = r#"python3 "$RUNYARD_EXAMPLES" runyard_eval.py"#;
/// Maximum number of examples in flight. Each takes a thread.
const IN_FLIGHT_MAX: u32 = 1_024;
/// Maximum number of columns under `id`.
const ID_COLUMNS_MAX: usize = 10_000;

/// Parses the `examples:` among a stage's `fields`, after its inputs, outputs, `test` and `server`.
pub(super) fn read_examples(
    cx: &mut ReadContext<'_>,
    stage_fields: MapFields<'_>,
    draft: &mut StageDraft,
) -> Option<Examples> {
    let entry = stage_fields.entry("examples")?;
    if stage_fields.get("evaluates").is_none() {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`examples` needs `evaluates`");
        cx.help("name the model, as in `evaluates: { model: train.model }`");
        return None;
    }
    for key in ["nodes", "launch"] {
        if let Some(other) = stage_fields.entry(key) {
            let message = format!("a stage cannot have both `examples` and `{key}`");
            cx.error(Code::KeyOutOfPlace, &other.key_span, message);
            cx.help("one process asks about all examples; raise `examples.in-flight` instead");
        }
    }

    let fields = cx.fields(&entry.node, &EXAMPLES)?;
    if let Some(node) = find_expression(&entry.node) {
        cx.error(Code::Interpolation, &node.span, "`${{ }}` is not allowed under `examples`");
        cx.help("let the parameter choose an input instead, and name that input's place here");
        return None;
    }
    let from = fields.require(cx, "from").and_then(|node| cx.workspace_path(node, "`from`"));
    let layout = read_layout(cx, fields);
    let in_flight = match fields.get("in-flight") {
        Some(node) => cx.integer_between(node, "`in-flight`", 1, IN_FLIGHT_MAX),
        None if stage_fields.get("server").is_some() => Some(Examples::SERVER_IN_FLIGHT),
        None => Some(1),
    };
    let metric = optional_text(cx, fields, "metric");
    let examples = Examples { from: from?, layout: layout?, metric, in_flight: in_flight? };

    examples.paths().for_each(|path| add_to_test(&mut draft.stage, path));
    let name = Name::new(Examples::OUTPUT_NAME).expect("a constant");
    if draft.stage.outputs.insert(name, Output::files(Examples::OUTPUT_PATH)).is_some() {
        let message = format!("`examples` adds the output `{}`", Examples::OUTPUT_NAME);
        cx.error(Code::DuplicateKey, &entry.key_span, message);
        cx.help("rename the stage's own output");
    }
    Some(examples)
}

fn find_expression(node: &YamlNode) -> Option<&YamlNode> {
    match &node.value {
        YamlValue::List(items) => items.iter().find_map(find_expression),
        YamlValue::Map(entries) => entries.iter().find_map(|entry| find_expression(&entry.node)),
        YamlValue::Text(text) => text.contains("${{").then_some(node),
        YamlValue::Null | YamlValue::Bool(_) | YamlValue::Number(_) => None,
    }
}

fn read_layout(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<ExampleLayout> {
    if let Some(node) = fields.get("read-by") {
        cx.choice(node, "`read-by`", &[("script", ())])?;
        let keys = ["id", "label-folder", "cluster", "files", "where"];
        for entry in keys.iter().filter_map(|key| fields.entry(key)) {
            cx.error(
                Code::KeyOutOfPlace,
                &entry.key_span,
                format!("`{}` is not allowed with `read-by`", entry.key),
            );
            cx.help("let the function examples() return what you need");
        }
        return Some(ExampleLayout::Script { label: optional_text(cx, fields, "label") });
    }
    let Some(id) = fields.get("id") else {
        for entry in
            ["label", "cluster", "files", "where"].iter().filter_map(|key| fields.entry(key))
        {
            let message = format!("`{}` is for a table, which needs `id`", entry.key);
            cx.error(Code::MissingKey, &entry.key_span, message);
            cx.help(
                "add `id: COLUMN`, or list the columns that identify a row, as in `id: [a, b]`",
            );
        }
        let folder = fields.get("label-folder");
        let label_folder = folder.and_then(|node| cx.workspace_path(node, "`label-folder`"));
        return Some(ExampleLayout::Files { label_folder });
    };

    if let Some(entry) = fields.entry("label-folder") {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`label-folder` is not for a table");
        cx.help("remove `id` if each file is an example, or name a column under `label`");
    }
    let id = if let YamlValue::List(_) = id.value {
        let items = cx.one_or_many(id, "`id`", ID_COLUMNS_MAX).iter();
        ExampleId::Hash(items.filter_map(|it| cx.text(it, "`id`").map(str::to_owned)).collect())
    } else {
        ExampleId::Column(cx.non_blank(id, "`id`")?.to_owned())
    };
    Some(ExampleLayout::Rows(ExampleColumns {
        id,
        label: optional_text(cx, fields, "label"),
        cluster: optional_text(cx, fields, "cluster"),
        files: fields.get("files").map(|node| read_file_columns(cx, node)).unwrap_or_default(),
        filter: fields.get("where").map(|node| read_filter(cx, node)).unwrap_or_default(),
    }))
}

fn read_filter(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, String> {
    let entries = cx.entries(node, "`where`").unwrap_or_default().iter();
    entries
        .filter_map(|it| Some((it.key.clone(), cx.text(&it.node, "a value")?.to_owned())))
        .collect()
}

fn read_file_columns(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, String> {
    let mut columns = BTreeMap::new();
    for entry in cx.entries(node, "`files`").unwrap_or_default() {
        let folder = match cx.text(&entry.node, "a folder") {
            Some("." | "./") => Some(String::new()),
            Some(_) => cx.workspace_path(&entry.node, "a folder"),
            None => None,
        };
        columns.extend(folder.map(|folder| (entry.key.clone(), folder)));
    }
    columns
}

fn optional_text(cx: &mut ReadContext<'_>, fields: MapFields<'_>, key: &str) -> Option<String> {
    cx.non_blank(fields.get(key)?, &format!("`{key}`")).map(str::to_owned)
}

/// Adds the input that holds `path` to the stage's test, or else the snapshot's files there.
fn add_to_test(stage: &mut Stage, path: &str) {
    let holder = stage.inputs.iter_mut().find_map(|(name, input)| {
        let place = input.place(name);
        Path::new(path).starts_with(&place).then_some((name, input, place))
    });
    if let Some((name, input, place)) = holder {
        // A mount is in the working directory only with `at`.
        input.at = Some(place);
        if let Some(test) = &mut stage.test {
            test.inputs.insert(name.clone());
        }
        return;
    }

    let pattern = escape(path);
    if !stage.code.is_empty() && !stage.code.contains(&pattern) {
        stage.code.push(pattern.clone());
    }
    if let Some(test) = &mut stage.test {
        test.files.insert(pattern);
    }
}
