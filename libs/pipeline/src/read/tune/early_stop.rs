//! Parses `early-stop:`, the rule that stops a sweep's unpromising trials.

use super::is_map;
use crate::codes::Code;
use crate::model::{EarlyStop, EarlyStopKind, RungUnit};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::YamlNode;

const EARLY_STOP: MapShape = MapShape::new("`early-stop`", schema::tune::EarlyStop::KEYS);

const KINDS: &[(&str, EarlyStopKind)] =
    &[("asha", EarlyStopKind::Asha), ("median", EarlyStopKind::Median)];

const UNITS: &[(&str, RungUnit)] = &[("steps", RungUnit::Steps), ("reports", RungUnit::Reports)];

/// Asynchronous successive halving (ASHA): the best `1 / eta` of the trials pass each comparison.
const DEFAULT: EarlyStop = EarlyStop {
    kind: EarlyStopKind::Asha,
    min_step: 1,
    max_step: None,
    eta: 3,
    by: RungUnit::Steps,
};

/// Parses the name of a rule, or a map.
pub(super) fn read_early_stop(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<EarlyStop> {
    if !is_map(node) {
        return Some(EarlyStop { kind: cx.choice(node, "`early-stop`", KINDS)?, ..DEFAULT });
    }

    let fields = cx.fields(node, &EARLY_STOP)?;
    let kind = fields.get("type").and_then(|node| cx.choice(node, "`type`", KINDS));
    let unit = fields.get("by").and_then(|node| cx.choice(node, "`by`", UNITS));
    let mut parse_integer = |key: &str, min, max| {
        fields.get(key).and_then(|node| cx.integer_between(node, &format!("`{key}`"), min, max))
    };
    let rule = EarlyStop {
        kind: kind.unwrap_or(DEFAULT.kind),
        min_step: parse_integer("min-step", 1, u32::MAX).map_or(DEFAULT.min_step, u64::from),
        max_step: parse_integer("max-step", 1, u32::MAX).map(u64::from),
        eta: parse_integer("eta", 2, 100).unwrap_or(DEFAULT.eta),
        by: unit.unwrap_or(DEFAULT.by),
    };

    if let (Some(max), Some(node)) = (rule.max_step, fields.get("max-step"))
        && max <= rule.min_step
    {
        let message = format!(
            "no trial would be stopped: `max-step` {max} is not above `min-step` {}",
            rule.min_step
        );
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("set `min-step` to the first step to compare at, and `max-step` to a trial's last");
    }
    Some(rule)
}
