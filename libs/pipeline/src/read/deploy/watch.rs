//! Parses `watch:`, the signals by which gateways compare a revision with its predecessor, and those
//! that captured traffic gives.

use std::ops::RangeInclusive;

use runyard_types::{
    CaptureSettings, DriftWatch, DurationMs, FeedbackWatch, FieldWatch, LatencyWatch, OnAlarm,
    Protocol, QualityWatch, WatchSettings,
};

use super::{read_duration, read_duration_or_zero, reject_keys};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::RolloutStep;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::data_checks::read_column_names;
use crate::read::gate_check::read_margin;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const FIELDS_MAX: usize = 8;
const FIELD_PATH_BYTES_MAX: usize = 256;
// The allowed percentages, in thousandths.
const QUANTILES: RangeInclusive<u16> = 500..=990;
const LATENCY_TOLERANCES: RangeInclusive<u16> = 0..=50_000;
const DISTRIBUTION_TOLERANCES: RangeInclusive<u16> = 0..=900;
const FALSE_ALARM_RATES: RangeInclusive<u16> = 1..=500;

const WATCH: MapShape = MapShape::new("`watch`", schema::deploy::Watch::KEYS);
const LATENCY: MapShape = MapShape::new("a latency watch", schema::deploy::LatencyWatch::KEYS);
const FEEDBACK: MapShape = MapShape::new("`feedback`", schema::deploy::FeedbackWatch::KEYS);
const FIELD: MapShape = MapShape::new("a watched field", schema::deploy::FieldWatch::KEYS);
const QUALITY: MapShape = MapShape::new("`quality`", schema::deploy::QualityWatch::KEYS);
const DRIFT: MapShape = MapShape::new("`drift`", schema::deploy::DriftWatch::KEYS);

/// Parses `watch:`.
pub(super) fn read_watch(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    protocol: Protocol,
    steps: &[RolloutStep],
    has_capture: bool,
) -> Option<WatchSettings> {
    const ACTIONS: &[(&str, OnAlarm)] =
        &[("notify", OnAlarm::Notify), ("rollback", OnAlarm::Rollback), ("run", OnAlarm::Run)];

    let fields = cx.fields(node, &WATCH)?;
    if protocol == Protocol::Grpc {
        reject_keys(cx, fields, &["fields"], "with `protocol: grpc`, whose responses are not JSON");
    }

    let default = WatchSettings::default();
    let on_alarm = fields.get("on-alarm").and_then(|node| cx.choice(node, "`on-alarm`", ACTIONS));
    Some(WatchSettings {
        latency: read_signal(cx, fields, "latency", read_latency),
        first_byte: read_signal(cx, fields, "first-byte", read_latency),
        feedback: read_signal(cx, fields, "feedback", read_feedback),
        is_feedback_optional: false,
        fields: fields.get("fields").map(|node| read_response_fields(cx, node)).unwrap_or_default(),
        false_alarm_permille: read_percentage(cx, fields, "false-alarm-rate", FALSE_ALARM_RATES)
            .unwrap_or(default.false_alarm_permille),
        on_alarm: on_alarm.unwrap_or(default.on_alarm),
        cool_down: read_duration(cx, fields, "cool-down").unwrap_or(default.cool_down),
        warm_up: read_warm_up(cx, fields, steps),
        quality: read_live_signal(cx, fields, "quality", has_capture, read_quality),
        drift: read_live_signal(cx, fields, "drift", has_capture, read_drift),
    })
}

/// Applies the default: scores are compared if they arrive, unless `feedback` is `false`.
pub(super) fn make_feedback_optional(deploy: MapFields<'_>, watch: &mut WatchSettings) {
    let has_key = deploy.get("watch").is_some_and(|node| {
        matches!(&node.value, YamlValue::Map(entries) if entries.iter().any(|it| it.key == "feedback"))
    });
    if watch.feedback.is_none() {
        watch.is_feedback_optional = true;
        // `is_feedback_optional` says as much as this flag, which would change every stored revision.
        let feedback = FeedbackWatch { is_tolerance_assumed: false, ..FeedbackWatch::default() };
        watch.feedback = (!has_key).then_some(feedback);
    }
}

/// Parses a signal that comes from captured traffic, and is on unless it is `false`.
fn read_live_signal<T: Default>(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    has_capture: bool,
    parse_map: fn(&mut ReadContext<'_>, &YamlNode) -> Option<T>,
) -> Option<T> {
    let Some(node) = fields.get(key) else { return Some(T::default()) };
    let signal = match node.value {
        YamlValue::Bool(enabled) => enabled.then(T::default),
        YamlValue::Map(_) => parse_map(cx, node),
        _ => {
            cx.report_wrong_type(node, &format!("`{key}`"), "`true`, `false` or a map");
            cx.help("for example, `quality: { margin: 2pt }` or `drift: { tolerance: 10% }`");
            None
        }
    };

    if signal.is_some() && !has_capture {
        let message = format!("`{key}` watches captured traffic, but the deployment captures none");
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help(format!("add `capture: {{ to: DATASET }}` to `deploy`, or remove `{key}`"));
    }
    signal
}

fn read_quality(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<QualityWatch> {
    let fields = cx.fields(node, &QUALITY)?;
    let margin =
        fields.get("margin").and_then(|node| read_margin(cx, node, /* metric */ None));
    Some(QualityWatch { margin })
}

fn read_drift(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DriftWatch> {
    let fields = cx.fields(node, &DRIFT)?;
    Some(DriftWatch {
        tolerance_permille: read_percentage(cx, fields, "tolerance", DISTRIBUTION_TOLERANCES)
            .unwrap_or(DriftWatch::default().tolerance_permille),
        ignore: read_column_names(cx, fields.get("ignore"), "`ignore`"),
        window: read_duration(cx, fields, "window"),
    })
}

/// Reports a drift window that the captured rows could never fill.
pub(super) fn check_drift_window(
    cx: &mut ReadContext<'_>,
    deploy: MapFields<'_>,
    watch: &WatchSettings,
    capture: Option<&CaptureSettings>,
) {
    if let (Some(node), Some(window)) = (deploy.get("watch"), watch.drift_window())
        && let Some(CaptureSettings { keep, .. }) = capture
        && window.get() > keep.get() / 2
    {
        let message = format!("the drift `window` ({window}) is over half of `keep` ({keep})");
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("rows could expire before they fill it; raise `keep`, or shorten `window`");
    }
}

/// Parses `warm-up`, which must leave part of the rollout's steps for the comparison.
fn read_warm_up(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    steps: &[RolloutStep],
) -> Option<DurationMs> {
    let warm_up = read_duration_or_zero(cx, fields, "warm-up")?;
    let holds = steps.iter().filter(|step| step.has_traffic()).map(|step| step.hold.get());

    if let Some(total) = holds.reduce(u64::saturating_add)
        && warm_up.get() >= total.max(1)
    {
        let message = format!(
            "`warm-up` must be shorter than the {} for which the rollout's steps have traffic",
            DurationMs(total)
        );
        cx.error(Code::OutOfRange, &fields.get("warm-up")?.span, message);
        cx.help("no time would be compared during the rollout; shorten `warm-up`, or raise `hold`");
    }
    Some(warm_up)
}

/// Parses an optional key that is `true` for the defaults, `false`, or a map.
fn read_signal<T: Default>(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    parse_map: fn(&mut ReadContext<'_>, &YamlNode) -> Option<T>,
) -> Option<T> {
    let node = fields.get(key)?;
    match node.value {
        YamlValue::Bool(enabled) => enabled.then(T::default),
        YamlValue::Map(_) => parse_map(cx, node),
        _ => {
            cx.report_wrong_type(node, &format!("`{key}`"), "`true`, `false` or a map");
            cx.help(format!(
                "the limit is relative to the old revision: `{key}: {{ tolerance: 10% }}`"
            ));
            None
        }
    }
}

fn read_percentage(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    allowed: RangeInclusive<u16>,
) -> Option<u16> {
    cx.permille_in(fields.get(key)?, &format!("`{key}`"), allowed)
}

fn read_latency(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<LatencyWatch> {
    let fields = cx.fields(node, &LATENCY)?;
    let default = LatencyWatch::default();
    Some(LatencyWatch {
        quantile_permille: read_percentage(cx, fields, "quantile", QUANTILES)
            .unwrap_or(default.quantile_permille),
        tolerance_permille: read_percentage(cx, fields, "tolerance", LATENCY_TOLERANCES)
            .map_or(default.tolerance_permille, u32::from),
    })
}

fn read_feedback(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<FeedbackWatch> {
    let fields = cx.fields(node, &FEEDBACK)?;
    let tolerance = read_percentage(cx, fields, "tolerance", DISTRIBUTION_TOLERANCES);
    Some(tolerance.map(FeedbackWatch::with_tolerance).unwrap_or_default())
}

fn read_response_fields(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<FieldWatch> {
    let mut watches: Vec<FieldWatch> = Vec::new();
    for item in cx.one_or_many(node, "`fields`", FIELDS_MAX) {
        let Some(field) = read_response_field(cx, item) else { continue };
        if watches.iter().any(|watch| watch.path == field.path) {
            let message = format!("the field `{}` is listed twice", excerpt(&field.path));
            cx.error(Code::OutOfRange, &item.span, message);
            cx.help("remove one of them");
        }
        watches.push(field);
    }
    watches
}

fn read_response_field(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<FieldWatch> {
    let (path, tolerance) = if matches!(node.value, YamlValue::Map(_)) {
        let fields = cx.fields(node, &FIELD)?;
        (
            fields.require(cx, "path")?,
            read_percentage(cx, fields, "tolerance", DISTRIBUTION_TOLERANCES),
        )
    } else {
        (node, None)
    };
    let tolerance_permille = tolerance.unwrap_or(FieldWatch::TOLERANCE_DEFAULT);
    Some(FieldWatch { path: read_field_path(cx, path)?, tolerance_permille })
}

/// Parses a dotted path. JSONPath and JSON Pointer are refused, because they would never match.
fn read_field_path(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "a field's path")?;
    let is_invalid = text.len() > FIELD_PATH_BYTES_MAX
        || text.starts_with('/')
        || text.contains(|c: char| c.is_control() || "[],".contains(c))
        || text.split('.').any(|part| matches!(part, "" | "$" | "*") || part.trim() != part);
    if is_invalid {
        cx.error(Code::OutOfRange, &node.span, format!("invalid field path `{}`", excerpt(text)));
        cx.help(format!(
            "join keys and indexes with dots, as in `choices.0.finish_reason`, in at most \
             {FIELD_PATH_BYTES_MAX} bytes"
        ));
        return None;
    }
    Some(text.to_owned())
}
