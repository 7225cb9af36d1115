//! Parses `replicas:`, a fixed number or a range that follows the load.

use runyard_types::{DurationMs, TrafficSettings};

use super::gateway::REQUESTS_MAX;
use super::read_duration;
use crate::codes::Code;
use crate::model::{Autoscale, Protocol};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum number of replicas per deployment.
const REPLICAS_MAX: u32 = 1_000;
const SCALE_DOWN_AFTER_DEFAULT: DurationMs = DurationMs(5 * 60_000);

const REPLICAS: MapShape = MapShape::new("`replicas`", schema::deploy::Replicas::KEYS);

/// Parses `replicas:`. Returns the number that a revision starts with, and the range if there is one.
pub(super) fn read_replicas(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    protocol: Protocol,
    traffic: &TrafficSettings,
) -> Option<(u32, Option<Autoscale>)> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some((cx.integer_between(node, "`replicas`", 1, REPLICAS_MAX)?, None));
    }
    if protocol == Protocol::None {
        let message = "a range of `replicas` follows the requests, but `protocol: none` takes none";
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("set a fixed number, such as `replicas: 2`");
        return None;
    }

    let fields = cx.fields(node, &REPLICAS)?;
    let min = fields
        .get("min")
        .and_then(|node| cx.integer_between(node, "`min`", 0, REPLICAS_MAX))
        .unwrap_or(1);
    let initial_count = min.max(1);
    let max = fields
        .require(cx, "max")
        .and_then(|node| cx.integer_between(node, "`max`", initial_count, REPLICAS_MAX));
    let target = fields
        .require(cx, "target-concurrency")
        .and_then(|node| read_target_concurrency(cx, node, traffic));
    let scale_down_after = match fields.get("scale-down-after").map(|node| &node.value) {
        Some(YamlValue::Text(text)) if text == "never" => Autoscale::NEVER,
        _ => read_duration(cx, fields, "scale-down-after").unwrap_or(SCALE_DOWN_AFTER_DEFAULT),
    };

    if min == 0 && traffic.max_queue == Some(0) {
        let message = "with `min: 0`, requests must wait for a replica, but `max-queue` is 0";
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("raise `min` or `max-queue`");
    }

    Some((
        initial_count,
        Some(Autoscale { min, max: max?, target_concurrency: target?, scale_down_after }),
    ))
}

fn read_target_concurrency(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    traffic: &TrafficSettings,
) -> Option<u32> {
    let target = cx.integer_between(node, "`target-concurrency`", 1, REQUESTS_MAX)?;
    if let Some(limit) = traffic.max_concurrency.filter(|limit| *limit < target) {
        let message = format!(
            "`target-concurrency` is {target}, but `max-concurrency` lets a replica have only {limit}"
        );
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("lower `target-concurrency`, so that replicas are added before requests wait");
    }
    Some(target)
}
