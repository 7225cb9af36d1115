//! Parses `capture:`, with which a deployment records its traffic in a dataset.

use std::collections::BTreeMap;

use runyard_types::{CaptureSettings, DatasetName, FileSettings, LabelSettings, Protocol};

use super::{read_duration, reject_keys};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::number::parse_float;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const DROPPED_FIELDS_MAX: usize = 64;
const FIELD_BYTES_MAX: usize = 256;

const CAPTURE: MapShape = MapShape::new("`capture`", schema::deploy::Capture::KEYS);
const COLUMNS: MapShape = MapShape::new("`columns`", schema::deploy::CaptureColumns::KEYS);
const FILES: MapShape = MapShape::new("`files`", schema::deploy::CaptureFiles::KEYS);
const LABELS: MapShape = MapShape::new("`labels`", schema::deploy::CaptureLabels::KEYS);

/// Parses the `capture:` among the keys of `deploy:`, if there is one.
pub(super) fn read_capture(
    cx: &mut ReadContext<'_>,
    deploy: MapFields<'_>,
    protocol: Protocol,
) -> Option<CaptureSettings> {
    let entry = deploy.entry("capture")?;
    let situation = match protocol {
        Protocol::Http => None,
        Protocol::Grpc => Some("with `protocol: grpc`, whose messages are not JSON"),
        Protocol::None => Some("with `protocol: none`, which takes no requests"),
    };
    if let Some(situation) = situation {
        reject_keys(cx, deploy, &["capture"], situation);
    }

    let fields = cx.fields(&entry.node, &CAPTURE)?;
    let to = fields.require(cx, "to").and_then(|node| cx.name(node, "`to`", DatasetName::new));
    let sample_ppm = fields.get("sample").and_then(|node| read_sample(cx, node));
    let (every, keep) = (read_duration(cx, fields, "every"), read_duration(cx, fields, "keep"));
    let key = fields.get("key").and_then(|node| read_field(cx, node, "`key`"));
    let drop = fields.get("drop").map(|node| read_drop(cx, node));
    let keep_for_models =
        fields.get("keep-for-models").and_then(|node| cx.boolean(node, "`keep-for-models`"));
    let columns = fields.get("columns").and_then(|node| read_columns(cx, node));
    let labels = fields.get("labels").and_then(|node| read_labels(cx, node));

    let settings = CaptureSettings {
        to: to?,
        sample_ppm: sample_ppm.unwrap_or(CaptureSettings::SAMPLE_ALL),
        every: every.unwrap_or(CaptureSettings::EVERY_DEFAULT),
        keep: keep.unwrap_or(CaptureSettings::KEEP_DEFAULT),
        key,
        drop: drop.unwrap_or_default(),
        keep_for_models: keep_for_models.unwrap_or(false),
        columns: columns.unwrap_or_default(),
        labels,
        files: fields.get("files").and_then(|node| read_files(cx, node)),
    };
    check_periods(cx, fields, &settings);
    check_label_reach(cx, fields, &settings);
    check_needed_fields_remain(cx, fields, &settings);
    Some(settings)
}

/// Parses a percentage, and returns it in millionths.
fn read_sample(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<u32> {
    let text = cx.text(node, "`sample`")?;
    let allowed = 1.0..=f64::from(CaptureSettings::SAMPLE_ALL);
    let millionths = text
        .strip_suffix('%')
        .and_then(|percent| parse_float(&format!("{}e4", percent.trim_end())))
        .filter(|millionths| allowed.contains(millionths));

    if millionths.is_none() {
        cx.error(Code::OutOfRange, &node.span, format!("`sample` cannot be `{}`", excerpt(text)));
        cx.help("use a percentage from `0.0001%` to `100%`");
    }
    millionths.map(|millionths| millionths.round() as u32)
}

fn read_field(cx: &mut ReadContext<'_>, node: &YamlNode, subject: &str) -> Option<String> {
    let name = cx.non_blank(node, subject)?;
    if name.len() > FIELD_BYTES_MAX || name.contains(char::is_control) {
        cx.error(Code::OutOfRange, &node.span, format!("invalid field name `{}`", excerpt(name)));
        cx.help(format!("use at most {FIELD_BYTES_MAX} bytes, without control characters"));
        return None;
    }
    Some(name.to_owned())
}

/// Parses `drop`. A path or a pattern would match nothing, and the field would be stored.
fn read_drop(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    let mut names = Vec::new();
    for item in cx.one_or_many(node, "`drop`", DROPPED_FIELDS_MAX) {
        let Some(name) = read_field(cx, item, "a field in `drop`") else { continue };
        let help =
            "write each field's own name, as in `drop: [email, phone]`; it is removed at any depth";

        if name.contains(['*', ',']) || name.starts_with("$.") {
            let message = format!("`drop` takes names of fields, not `{}`", excerpt(&name));
            cx.error(Code::OutOfRange, &item.span, message);
            cx.help(help);
        } else if name.contains(['.', '/']) {
            let message = format!(
                "`drop` removes only fields whose own name is `{}`; it is not a path",
                excerpt(&name)
            );
            cx.refuse(Code::OutOfRange, &item.span, &message);
            cx.help(help);
        }
        names.push(name);
    }

    names.sort();
    names.dedup();
    names
}

fn read_columns(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<BTreeMap<String, String>> {
    let fields = cx.fields(node, &COLUMNS)?;
    let columns = COLUMNS.keys.iter().filter_map(|column| {
        let field = read_field(cx, fields.get(column)?, &format!("`{column}`"))?;
        Some(((*column).to_owned(), field))
    });
    Some(columns.collect())
}

fn read_files(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<FileSettings> {
    let fields = cx.fields(node, &FILES)?;
    let sample_ppm = fields.get("sample").and_then(|node| read_sample(cx, node));
    let max_size = fields.require(cx, "max-size").and_then(|it| cx.nonzero_size(it, "`max-size`"));
    let sample_ppm = sample_ppm.unwrap_or(CaptureSettings::SAMPLE_ALL);
    Some(FileSettings { sample_ppm, max_size: max_size? })
}

fn read_labels(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<LabelSettings> {
    let fields = cx.fields(node, &LABELS)?;
    let delay = fields.require(cx, "delay").and_then(|node| cx.nonzero_duration(node, "`delay`"));
    let default = fields.get("default").and_then(|node| read_default_label(cx, node));
    let within = match fields.get("within").map(|node| &node.value) {
        Some(YamlValue::Text(text)) if text == "all" => Some(LabelSettings::ALL),
        _ => read_duration(cx, fields, "within"),
    };
    Some(LabelSettings { delay: delay?, default, within })
}

/// Returns the label as JSON. As in a table of labels, `007` is text.
fn read_default_label(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    match &node.value {
        YamlValue::Bool(value) => Some(value.to_string()),
        YamlValue::Number(text) if text.parse::<serde_json::Number>().is_ok() => Some(text.clone()),
        _ => Some(serde_json::Value::from(cx.non_blank(node, "`default`")?).to_string()),
    }
}

fn check_periods(cx: &mut ReadContext<'_>, fields: MapFields<'_>, settings: &CaptureSettings) {
    let CaptureSettings { every, keep, labels, .. } = settings;
    if let Some(node) = fields.get("labels")
        && labels.as_ref().is_some_and(|labels| labels.delay >= *keep)
    {
        cx.error(Code::OutOfRange, &node.span, format!("`delay` must be below `keep` ({keep})"));
        cx.help("rows would expire before their labels are known; raise `keep`");
    }

    let Some(node) = fields.get("every").or(fields.get("keep")) else { return };

    if *every < CaptureSettings::EVERY_MIN {
        let message = format!("`every` must be at least {}", CaptureSettings::EVERY_MIN);
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("each period adds a file and a version; use a period such as `1h`");
    } else if keep < every {
        let message = format!("`keep` ({keep}) is shorter than `every` ({every})");
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("rows would expire before they reach the dataset; raise `keep`, or lower `every`");
    }
}

fn check_label_reach(cx: &mut ReadContext<'_>, fields: MapFields<'_>, settings: &CaptureSettings) {
    let (Some(node), Some(labels)) = (fields.get("labels"), &settings.labels) else { return };
    let Some(within) = labels.limit() else { return };

    if fields.get("key").is_none() {
        cx.error(Code::KeyOutOfPlace, &node.span, "`within` has no effect without `key`");
        cx.help("set `key` to the field by which labels find their rows, or remove `within`");
    } else if labels.default.is_some() && labels.delay < within {
        cx.error(Code::OutOfRange, &node.span, "`delay` must be at least `within`");
        cx.help("rows would get `default` while their outcome can still happen; raise `delay`");
    }
}

/// Reports a `key` or one of `columns` that `drop` removes.
fn check_needed_fields_remain(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    settings: &CaptureSettings,
) {
    let Some(drop_node) = fields.get("drop") else { return };
    let key = settings.key.iter().map(|key| ("key", key));
    let columns = settings.columns.iter().map(|(column, field)| (column.as_str(), field));

    for (setting, field) in key.chain(columns) {
        let lowercase = field.to_lowercase();
        let is_needed = |name: &str| lowercase == name || lowercase.split('.').any(|it| it == name);
        if settings.drop.iter().any(|name| is_needed(&name.to_lowercase())) {
            let message = format!("`drop` removes `{}`, which `{setting}` needs", excerpt(field));
            cx.error(Code::KeyOutOfPlace, &drop_node.span, message);
            cx.help(format!("take it out of `drop`, or choose another field for `{setting}`"));
        }
    }
}
