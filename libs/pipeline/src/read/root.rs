//! Parses the top level of a pipeline file.

use std::collections::BTreeMap;

use runyard_types::{Name, PipelineName, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Experiments, Pipeline};
use crate::read::context::{MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::read::{
    concurrency, ignored_warnings, notify, param, param_choices, secrets, stage, triggers,
};
use crate::schema;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

const ROOT: MapShape = MapShape::new("the file", schema::File::KEYS);

const IMPORTED_ROOT: MapShape = MapShape::new("an imported file", &["version", "import", "stages"]);

const EXPERIMENTS: &[(&str, Experiments)] =
    &[("judge", Experiments::Judge), ("release", Experiments::Release)];

/// The YAML trees of a pipeline's files.
#[derive(Debug)]
pub(crate) struct FileTrees {
    pub(crate) main: YamlNode,
    /// Each with its path relative to the main file's directory.
    pub(crate) imported: Vec<(String, YamlNode)>,
}

/// Parses the YAML trees into a draft.
pub(crate) fn read_root(cx: &mut ReadContext<'_>, trees: &FileTrees) -> PipelineDraft {
    let mut draft = PipelineDraft::default();
    let Some(fields) = cx.fields(&trees.main, &ROOT) else { return draft };

    if let Some(node) = fields.require(cx, "version") {
        check_version(cx, node);
    } else {
        cx.help("begin the file with `version: 3`");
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
    cx.choices.declare(&draft);
    if let Some(node) = fields.get("secrets") {
        draft.secrets = secrets::read_secrets(cx, node);
    }

    if let Some(node) = fields.get("triggers") {
        draft.triggers = triggers::read_triggers(cx, node, &draft);
    }
    if let Some(node) = fields.get("concurrency") {
        draft.concurrency = concurrency::read_concurrency(cx, node);
    }
    draft.experiments = (fields.get("experiments"))
        .and_then(|node| cx.choice(node, "`experiments`", EXPERIMENTS))
        .unwrap_or(Experiments::Judge);
    if let Some(node) = fields.get("notify") {
        notify::read_notify(cx, node, &mut draft);
    }
    if let Some(node) = fields.get("ignore-warnings") {
        cx.ignored_warnings = ignored_warnings::read_ignored_warnings(cx, node);
    }

    let defaults = match fields.get("defaults") {
        Some(node) => stage::read_defaults(cx, node),
        None => stage::StageDefaults::default(),
    };
    let has_imports = !trees.imported.is_empty();
    let own_stages = if has_imports { fields.get("stages") } else { fields.require(cx, "stages") };
    let mut stage_maps = Vec::from_iter(own_stages);
    stage_maps.extend(trees.imported.iter().filter_map(|(_, root)| read_imported_root(cx, root)));
    let mut entries = stage_entries(cx, &stage_maps);
    super::implied_keys::complete_gates(cx, &mut entries);
    for (name, entry) in entries {
        let mut stage = stage::read_stage(cx, name, &entry, &defaults);
        stage.stage.imported_files = trees.imported.iter().map(|(path, _)| path.clone()).collect();
        if let Some(server) = &mut stage.stage.server {
            server.stage.imported_files.clone_from(&stage.stage.imported_files);
        }
        draft.stages.push(stage);
    }

    if let Some(node) = fields.get("triggers") {
        super::dataset_triggers::warn_of_triggers_on_capture(cx, node, &draft);
    }
    param_choices::check(cx, &draft);
    draft
}

/// Checks the top level of an imported file, and returns its `stages:`.
fn read_imported_root<'n>(cx: &mut ReadContext<'_>, root: &'n YamlNode) -> Option<&'n YamlNode> {
    if let YamlValue::Map(entries) = &root.value
        && let Some(entry) = entries.iter().find(|entry| {
            let key = entry.key.as_str();
            ROOT.keys.contains(&key) && !IMPORTED_ROOT.keys.contains(&key)
        })
    {
        let message = format!("`{}` is not allowed in an imported file", entry.key);
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("an imported file has only stages; the main file's settings apply to them");
        return entries.iter().find(|entry| entry.key == "stages").map(|entry| &entry.node);
    }

    let fields = cx.fields(root, &IMPORTED_ROOT)?;
    if let Some(node) = fields.get("version") {
        check_version(cx, node);
    }
    if fields.get("import").is_some() { fields.get("stages") } else { fields.require(cx, "stages") }
}

/// Returns the stages of each file's `stages:`, in order.
fn stage_entries(cx: &mut ReadContext<'_>, stage_maps: &[&YamlNode]) -> Vec<(StageName, MapEntry)> {
    let mut stages = Vec::new();
    let mut spans = BTreeMap::new();
    for &node in stage_maps {
        if matches!(&node.value, YamlValue::Map(entries) if entries.is_empty()) {
            let subject = if stage_maps.len() == 1 { "the pipeline" } else { "the file" };
            cx.error(Code::NoStages, &node.span, format!("{subject} has no stages"));
        }

        for (name, entry) in cx.named_entries(node, "`stages`", StageName::new) {
            if let Some(first) = spans.insert(name.clone(), &entry.key_span) {
                let message = format!("stage `{name}` is defined in two files");
                cx.error(Code::DuplicateKey, &entry.key_span, message);
                cx.related(first, "also defined here");
                cx.help("rename or remove one; a stage cannot replace an imported one");
                continue;
            }
            if name.as_str().contains('.') {
                let message = format!("stage name `{name}` must not contain `.`");
                cx.error(Code::BadName, &entry.key_span, message);
                cx.help("outputs are referenced as `stage.output`; use `-` or `_` instead");
            }
            stages.push((name, entry.clone()));
        }
    }
    stages
}

/// Refuses every version but the latest. The rest of the file is read all the same, so that its author
/// sees at once what else to change.
fn check_version(cx: &mut ReadContext<'_>, node: &YamlNode) {
    let Some(text) = cx.text(node, "`version`") else { return };
    if text == Pipeline::LATEST_VERSION.to_string() {
        return;
    }

    // Notifications and commit statuses show no help, so the message has the step to take.
    let message = format!("`version: {}` is not supported; write `version: 3`", excerpt(text));
    cx.error(Code::UnsupportedVersion, &node.span, message);
    cx.help(match text.parse::<u32>() {
        Ok(1 | 2) => "some rules differ: see the table in the changelog's entry for 0.7.0",
        Ok(4..) => "if the file is for a newer release, upgrade Runyard instead",
        _ => "`version` is the file's format",
    });
}
