//! Parses `start-with:`: points to try first, and earlier sweeps to learn from.

use runyard_types::{RunName, StageName};

use super::space::{hyperparameter_name, report_unknown_hyperparameter};
use super::{is_map, values};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{SearchPoint, StartWith, Tune};
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

/// Maximum number of entries.
const ENTRIES_MAX: usize = 100;

pub(super) fn read_start_with(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    tune: &Tune,
) -> Vec<StartWith> {
    let mut entries = Vec::new();
    for item in cx.one_or_many(node, "`start-with`", ENTRIES_MAX) {
        let entry = if is_map(item) {
            read_point(cx, item, tune).map(StartWith::Point)
        } else {
            read_earlier_sweep(cx, item)
        };
        if entry.as_ref().is_some_and(|entry| entries.contains(entry)) {
            cx.error(Code::BadSearchSpace, &item.span, "`start-with` has this entry twice");
            cx.help("remove one; `confirm` repeats the best trial");
        } else {
            entries.extend(entry);
        }
    }

    let point_count = entries.iter().filter(|entry| matches!(entry, StartWith::Point(_))).count();
    if point_count > tune.trials as usize {
        let message =
            format!("`start-with` has {point_count} points, but `trials` is {}", tune.trials);
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("each point is one of the trials: raise `trials`, or remove points");
    }
    entries
}

fn read_earlier_sweep(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<StartWith> {
    let text = cx.text(node, "an entry of `start-with`")?;
    let (run, stage) = text.split_once('/').map_or((text, None), |(run, stage)| (run, Some(stage)));
    if let (Ok(run), Ok(stage)) = (run.parse::<RunName>(), stage.map(StageName::new).transpose()) {
        return Some(StartWith::Sweep { run, stage });
    }

    cx.error(Code::BadReference, &node.span, format!("`{}` does not name a sweep", excerpt(text)));
    cx.help("write a run (`digits-3`), its stage (`digits-3/search`) or a point (`{ lr: 0.01 }`)");
    None
}

fn read_point(cx: &mut ReadContext<'_>, node: &YamlNode, tune: &Tune) -> Option<SearchPoint> {
    let entries = cx.entries(node, "a point")?;
    let mut partial_point = SearchPoint::new();
    for entry in entries {
        let name = hyperparameter_name(cx, &entry.key, &entry.key_span)?;
        let Some(parameter) = tune.parameter(name.as_str()) else {
            report_unknown_hyperparameter(cx, entry, tune.parameters.iter());
            return None;
        };
        if partial_point
            .insert(name, values::read_allowed_value(cx, &entry.node, parameter)?)
            .is_some()
        {
            let message = format!("the point sets `{}` twice", parameter.name);
            cx.error(Code::DuplicateKey, &entry.key_span, message);
            return None;
        }
    }

    let point = match tune.complete_point(&partial_point) {
        Ok(point) => point,
        Err(missing_name) => {
            let message = format!("the point has no value for `{missing_name}`");
            cx.error(Code::BadSearchSpace, &node.span, message);
            cx.help(
                "set every hyperparameter, except constants and those whose `when` does not hold",
            );
            return None;
        }
    };

    if let Some(inactive_name) = partial_point.keys().find(|name| !point.contains_key(*name)) {
        let message = format!("the point sets `{inactive_name}`, whose `when` does not hold");
        cx.error(Code::BadSearchSpace, &node.span, message);
        cx.help(format!("remove `{inactive_name}` from the point"));
        return None;
    }
    Some(point)
}
