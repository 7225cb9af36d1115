//! Parses `rollout:`, the steps by which traffic moves to a new revision.
//!
//! A step's *weight* is the share of requests that the revision answers, its *mirror* the share
//! that it gets a copy of, and its *hold* how long it lasts.

use runyard_types::DurationMs;

use super::{read_duration_or_zero, reject_keys};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Canary, RolloutStep};
use crate::read::approval::read_approval;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const HOLD_DEFAULT: DurationMs = DurationMs(10 * 60_000);
const STEPS_MAX: usize = 100;
const MIN_REQUESTS_MAX: u32 = 1_000_000_000;
/// The number of recent requests that a captured dataset keeps.
const REPLAY_MAX: u32 = 2_000;
const HEADER_BYTES_MAX: usize = 128;
/// All of the traffic, in thousandths.
const FULL_TRAFFIC: u16 = 1_000;

const ROLLOUT: MapShape = MapShape::new("`rollout`", schema::deploy::Rollout::KEYS);

const STEP: MapShape = MapShape::new("a step", schema::deploy::RolloutStep::KEYS);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RolloutStrategy {
    Canary,
    BlueGreen,
    Shadow,
}

/// The settings under `rollout:`.
#[derive(Debug, Default)]
pub(super) struct RolloutSettings {
    /// The steps before the revision gets all traffic.
    pub(super) steps: Vec<RolloutStep>,
    pub(super) sticky_header: Option<String>,
    pub(super) min_requests: Option<u32>,
    pub(super) replay: Option<u32>,
    pub(super) max_changed_permille: Option<u16>,
}

impl RolloutSettings {
    /// Returns the steps in the form that release 0.1.0 stores, if that form can describe them.
    pub(super) fn single_canary(&self) -> Option<Canary> {
        let [step] = self.steps.as_slice() else { return None };
        let canary = Canary { weight_permille: step.weight_permille, hold: step.hold };
        (step.weight_permille > 0 && step.approval.is_none()).then_some(canary)
    }
}

/// Parses `rollout:`. A final `100%` is optional; with only that step, all traffic moves at once.
pub(super) fn read_rollout(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    has_capture: bool,
) -> Option<RolloutSettings> {
    let fields = cx.fields(node, &ROLLOUT)?;
    let strategy = fields
        .get("strategy")
        .map_or(Some(RolloutStrategy::Canary), |node| read_strategy(cx, node))?;
    if strategy != RolloutStrategy::Shadow {
        reject_keys(cx, fields, &["mirror"], "without `strategy: shadow`");
    }

    let mut steps = read_strategy_steps(cx, fields, strategy)?;
    if let Some(role) = read_approval(cx, fields) {
        match steps.last_mut() {
            Some(last) if last.approval.is_none() => last.approval = Some(role),
            Some(_) => reject_keys(cx, fields, &["approval"], "when the last step has its own"),
            None => {
                reject_keys(cx, fields, &["approval"], "without a step below 100%");
                cx.help("use `strategy: blue-green`, or move `approval` to the stage");
            }
        }
    }

    let is_skipped = |step: &RolloutStep| step.hold.get() == 0 && step.approval.is_none();
    if strategy != RolloutStrategy::BlueGreen && steps.iter().any(is_skipped) {
        let message = "`hold` must be greater than zero in a step without `approval`";
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("the step would end before it received a request; set a `hold` such as `10m`");
    }

    let sticky_header = fields.get("sticky").and_then(|node| read_header_name(cx, node));

    if !steps.iter().any(RolloutStep::has_traffic) && fields.get("min-requests").is_some() {
        reject_keys(cx, fields, &["min-requests"], "without a step that has traffic");
        cx.help("add a step below 100%, such as `steps: [10%]`, or use `strategy: shadow`");
    }
    let min_requests = fields
        .get("min-requests")
        .and_then(|node| cx.integer_between(node, "`min-requests`", 1, MIN_REQUESTS_MAX));

    if !has_capture && fields.get("replay").is_some() {
        reject_keys(cx, fields, &["replay"], "without `capture`, which records the requests");
        cx.help("add `capture: { to: DATASET }` to `deploy`");
    }
    let replay =
        fields.get("replay").and_then(|node| cx.integer_between(node, "`replay`", 1, REPLAY_MAX));

    if fields.get("replay").is_none() && fields.get("max-changed").is_some() {
        reject_keys(cx, fields, &["max-changed"], "without `replay`, which compares the answers");
        cx.help("add the number of requests to compare, such as `replay: 200`");
    }
    let max_changed_permille =
        fields.get("max-changed").and_then(|node| cx.permille_in(node, "`max-changed`", 0..=1_000));
    Some(RolloutSettings { steps, sticky_header, min_requests, replay, max_changed_permille })
}

fn read_strategy(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<RolloutStrategy> {
    const STRATEGIES: &[(&str, RolloutStrategy)] = &[
        ("canary", RolloutStrategy::Canary),
        ("blue-green", RolloutStrategy::BlueGreen),
        ("shadow", RolloutStrategy::Shadow),
    ];

    if let YamlValue::Text(text) = &node.value
        && ["recreate", "rolling"].contains(&text.as_str())
    {
        cx.report_unimplemented(Code::RolloutNotBuilt, &node.span, &format!("`strategy: {text}`"));
        return None;
    }
    cx.choice(node, "`strategy`", STRATEGIES)
}

fn read_strategy_steps(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    strategy: RolloutStrategy,
) -> Option<Vec<RolloutStep>> {
    let hold = read_duration_or_zero(cx, fields, "hold");
    let default_step = RolloutStep {
        weight_permille: 0,
        mirror_permille: 0,
        hold: hold.unwrap_or(HOLD_DEFAULT),
        approval: None,
    };

    let has = |key| fields.get(key).is_some();
    let needs_no_steps = has("replay") || has("max-changed") || has("sticky");
    match strategy {
        RolloutStrategy::Canary if needs_no_steps && !has("steps") && !has("strategy") => {
            reject_keys(cx, fields, &["hold"], "without `steps`");
            Some(Vec::new())
        }
        RolloutStrategy::Canary => {
            let node = fields.require(cx, "steps")?;
            read_weighted_steps(cx, node, default_step)
        }
        RolloutStrategy::BlueGreen => {
            reject_keys(
                cx,
                fields,
                &["steps"],
                "with `blue-green`, which moves all traffic at once",
            );
            Some(vec![RolloutStep { hold: hold.unwrap_or(DurationMs(0)), ..default_step }])
        }
        RolloutStrategy::Shadow => {
            let mirror = fields.get("mirror").and_then(|node| cx.permille(node, "`mirror`"));
            let mut steps = vec![RolloutStep {
                mirror_permille: mirror.unwrap_or(FULL_TRAFFIC),
                ..default_step
            }];
            if let Some(node) = fields.get("steps") {
                steps.extend(read_weighted_steps(cx, node, default_step)?);
            }
            Some(steps)
        }
    }
}

/// Parses `steps` and drops a final `100%`.
fn read_weighted_steps(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    default_step: RolloutStep,
) -> Option<Vec<RolloutStep>> {
    if matches!(&node.value, YamlValue::List(items) if items.is_empty()) {
        return Some(Vec::new());
    }

    let items = cx.one_or_many(node, "`steps`", STEPS_MAX);
    let mut steps =
        items.iter().map(|item| read_step(cx, item, default_step)).collect::<Option<Vec<_>>>()?;
    if !steps.is_sorted_by(|a, b| a.weight_permille < b.weight_permille) {
        cx.error(
            Code::OutOfRange,
            &node.span,
            "the weights in `steps` must be strictly increasing",
        );
        return None;
    }

    steps.pop_if(|last| last.weight_permille == FULL_TRAFFIC);
    Some(steps)
}

fn read_step(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    default_step: RolloutStep,
) -> Option<RolloutStep> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(RolloutStep {
            weight_permille: cx.permille(node, "a weight in `steps`")?,
            ..default_step
        });
    }

    let fields = cx.fields(node, &STEP)?;
    let weight_permille =
        fields.require(cx, "weight").and_then(|node| cx.permille(node, "`weight`"))?;
    if weight_permille == FULL_TRAFFIC {
        for key in ["hold", "approval"].into_iter().filter(|key| fields.get(key).is_some()) {
            reject_keys(cx, fields, &[key], "at 100%, where the rollout ends");
            cx.help(format!("`{key}` keeps the rollout at its step; move it to the step before"));
        }
    }

    let hold = read_duration_or_zero(cx, fields, "hold").unwrap_or(default_step.hold);
    Some(RolloutStep { weight_permille, hold, approval: read_approval(cx, fields), ..default_step })
}

fn read_header_name(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "`sticky`")?;
    // `sticky: true` must not select a header called `true`.
    let is_name = matches!(node.value, YamlValue::Text(_))
        && text.len() <= HEADER_BYTES_MAX
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    if !is_name {
        let message = format!("`sticky` must be a header name, but it is `{}`", excerpt(text));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("name the request header that identifies a user, such as `sticky: x-user-id`");
    }
    is_name.then(|| text.to_ascii_lowercase())
}
