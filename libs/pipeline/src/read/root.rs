//! Parses the top level of a pipeline file.

use runyard_types::{Name, PipelineName, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::Pipeline;
use crate::read::context::{MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::read::{concurrency, notify, param, secrets, stage, triggers};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const ROOT: MapShape = MapShape::new("the file", schema::File::KEYS);

/// Parses the whole YAML tree into a draft.
pub(crate) fn read_root(cx: &mut ReadContext<'_>, node: &YamlNode) -> PipelineDraft {
    let mut draft = PipelineDraft::default();
    let Some(fields) = cx.fields(node, &ROOT) else { return draft };

    if let Some(node) = fields.require(cx, "version") {
        read_version(cx, node);
    } else {
        cx.help("begin the file with `version: 2`");
    }
    if let Some(node) = fields.require(cx, "name") {
        draft.name = cx.name(node, "`name`", PipelineName::new);
    }

    if let Some(node) = fields.get("params") {
        for (name, entry) in cx.named_entries(node, "`params`", Name::new) {
            draft.param_names.push((name.clone(), entry.key_span.clone()));
            if let Some(param) = param::read_param(cx, &name, &entry.node) {
                draft.params.insert(name, (param, entry.key_span.clone()));
            }
        }
    }
    if let Some(node) = fields.get("secrets") {
        draft.secrets = secrets::read_secrets(cx, node);
    }

    if let Some(node) = fields.get("triggers") {
        draft.triggers = triggers::read_triggers(cx, node, &draft);
    }
    if let Some(node) = fields.get("concurrency") {
        draft.concurrency = concurrency::read_concurrency(cx, node);
    }
    if let Some(node) = fields.get("notify") {
        notify::read_notify(cx, node, &mut draft);
    }

    let defaults = match fields.get("defaults") {
        Some(node) => stage::read_defaults(cx, node),
        None => stage::StageDefaults::default(),
    };
    if let Some(node) = fields.require(cx, "stages") {
        let stage_entries = cx.named_entries(node, "`stages`", StageName::new);
        if matches!(&node.value, YamlValue::Map(entries) if entries.is_empty()) {
            cx.error(Code::NoStages, &node.span, "the pipeline has no stages");
        }
        for (name, entry) in stage_entries {
            if name.as_str().contains('.') {
                let message = format!("stage name `{name}` must not contain `.`");
                cx.error(Code::BadName, &entry.key_span, message);
                cx.help("outputs are referenced as `stage.output`; use `-` or `_` instead");
            }
            draft.stages.push(stage::read_stage(cx, name, entry, &defaults));
        }
    }

    if let Some(node) = fields.get("triggers") {
        super::dataset_triggers::warn_of_triggers_on_capture(cx, node, &draft);
    }
    draft
}

fn read_version(cx: &mut ReadContext<'_>, node: &YamlNode) {
    let Some(text) = cx.text(node, "`version`") else { return };
    if let Some(version) =
        (1..=Pipeline::LATEST_VERSION).find(|version| version.to_string() == text)
    {
        cx.file_version = version;
        return;
    }

    let message = format!("unsupported `version: {}`", excerpt(text));
    cx.error(Code::UnsupportedVersion, &node.span, message);
    cx.help(match text.parse::<u32>() {
        Ok(number) if number > Pipeline::LATEST_VERSION => {
            "this release reads versions 1 and 2; upgrade Runyard, or write `version: 2`"
        }
        _ => "`version` is the file's format, 1 or 2; write `version: 2` in a new file",
    });
}
