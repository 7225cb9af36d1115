//! Parses `triggers.dataset`: the names of datasets, each with or without conditions.

use std::collections::BTreeMap;

use runyard_types::DatasetName;

use crate::codes::Code;
use crate::model::{StageKind, TriggerConditions};
use crate::read::context::{MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const DATASET_TRIGGER: MapShape =
    MapShape::new("a dataset trigger", schema::data::DatasetTrigger::KEYS);

/// Returns each dataset of `items` with its conditions, which are the default if it has none.
pub(super) fn read_dataset_triggers(
    cx: &mut ReadContext<'_>,
    items: &[YamlNode],
) -> BTreeMap<DatasetName, TriggerConditions> {
    let mut datasets = BTreeMap::new();
    for item in items {
        let Some((name, conditions)) = read_item(cx, item) else { continue };
        if datasets.insert(name.clone(), conditions).is_some_and(|earlier| earlier != conditions) {
            let message = format!("the dataset `{name}` is listed twice, with other conditions");
            cx.error(Code::DuplicateKey, &item.span, message);
            cx.help("keep one entry; a run starts when all its conditions hold");
        }
    }
    datasets
}

fn read_item(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> Option<(DatasetName, TriggerConditions)> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some((read_name(cx, node)?, TriggerConditions::default()));
    }

    let fields = cx.fields(node, &DATASET_TRIGGER)?;
    let [min_new_rows, min_new_labels] = ["min-new-rows", "min-new-labels"].map(|key| {
        let subject = format!("`{key}`");
        let count = fields.get(key).and_then(|it| cx.integer_between(it, &subject, 1, u32::MAX));
        count.map_or(0, u64::from)
    });
    let cool_down = fields.get("cool-down").and_then(|it| cx.nonzero_duration(it, "`cool-down`"));
    let cool_down = cool_down.unwrap_or_default();

    let name = fields.require(cx, "name").and_then(|node| read_name(cx, node))?;
    Some((name, TriggerConditions { min_new_rows, min_new_labels, cool_down }))
}

fn read_name(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DatasetName> {
    if cx.non_blank(node, "a dataset's name")?.contains(['@', ':']) {
        cx.error(Code::BadReference, &node.span, "a dataset trigger takes only the dataset's name");
        cx.help("every new version starts a run: `dataset: [clicks]`");
        return None;
    }
    cx.name(node, "a dataset's name", DatasetName::new)
}

/// Warns of each trigger in `triggers` that every period of the file's own capture would fire.
pub(super) fn warn_of_triggers_on_capture(
    cx: &mut ReadContext<'_>,
    triggers: &YamlNode,
    draft: &PipelineDraft,
) {
    for name in &draft.triggers.dataset {
        let is_captured = draft.stages.iter().any(|draft| {
            matches!(&draft.stage.kind, StageKind::Deploy(deploy)
                if deploy.capture.as_ref().is_some_and(|capture| capture.to == *name))
        });
        if is_captured && !draft.triggers.dataset_conditions.contains_key(name) {
            let message =
                format!("every period of traffic that is captured to `{name}` starts a run");
            cx.warn(Code::TriggerOnCapture, &triggers.span, message);
            cx.help(format!(
                "give the trigger conditions: `dataset: [{{ name: {name}, min-new-labels: 500, \
                 cool-down: 1d }}]`"
            ));
        }
    }
}
