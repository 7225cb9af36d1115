//! Parses a schedule's `date:`.

use runyard_types::Name;

use crate::codes::Code;
use crate::model::{ParamType, ScheduleDate, Triggers};
use crate::read::context::{MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::schema;
use crate::yaml::YamlNode;

const DATE: MapShape = MapShape::new("`date`", schema::triggers::ScheduleDate::KEYS);

const DAYS_BEFORE_MAX: u32 = 3_660;

pub(super) fn read_date(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &PipelineDraft,
) -> Option<ScheduleDate> {
    let Some(fields) = cx.fields(node, &DATE) else {
        cx.help("for example, `date: { param: day, days-before: 1 }`");
        return None;
    };
    let days_before = fields
        .get("days-before")
        .and_then(|node| cx.integer_between(node, "`days-before`", 0, DAYS_BEFORE_MAX));
    let node = fields.require(cx, "param")?;
    let param = cx.name(node, "`param`", Name::new)?;

    let names = || draft.param_names.iter().map(|(name, _)| name.as_str());
    if !names().any(|name| name == param.as_str()) {
        cx.error(Code::TriggerParameter, &node.span, format!("unknown parameter `{param}`"));
        if !cx.suggest(param.as_str(), names()) {
            cx.help("declare it under the top-level `params:`");
        }
    } else if let Some((declared, _)) = draft.params.get(&param)
        && (declared.kind != ParamType::String || !declared.choices.is_empty())
    {
        let message = format!("parameter `{param}` cannot hold every date");
        cx.error(Code::TriggerParameter, &node.span, message);
        cx.help(format!("make it a string without `choices`, such as `{param}: \"2026-03-01\"`"));
    }
    Some(ScheduleDate { param, days_before: days_before.unwrap_or(0) })
}

/// Checks that the schedules under `node` agree on the date parameter, and set it only once.
pub(super) fn check_dates(cx: &mut ReadContext<'_>, node: &YamlNode, triggers: &Triggers) {
    let Some(first) = triggers.date_param() else { return };
    for schedule in &triggers.schedule {
        let Some(ScheduleDate { param, .. }) = &schedule.date else { continue };
        if param != first {
            let message =
                format!("the schedules have two date parameters, `{first}` and `{param}`");
            cx.error(Code::TriggerParameter, &node.span, message);
            cx.help("use the same one in each `date`");
        } else if schedule.params.contains_key(param.as_str()) {
            let message = format!("a schedule sets `{param}` in both `date` and `params`");
            cx.error(Code::TriggerParameter, &node.span, message);
            cx.help("remove it from the schedule's `params`");
        }
    }
}
