//! Parses a stage's `tune:` block, which makes the stage a hyperparameter sweep.

mod conditions;
mod distribution;
mod early_stop;
mod ranges;
mod space;
mod start_with;
mod values;

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::DurationMs;

pub(crate) use self::values::json_text;
use crate::codes::Code;
use crate::model::{CurveScore, Distribution, Goal, RunsScore, Tune, TuneMethod, TuneMetric};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{StageDraft, StagePart};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// The default of `parallel`.
const PARALLEL_DEFAULT: u32 = 4;
/// Maximum number of confirmation runs, which repeat the best trial with fresh seeds.
const CONFIRM_MAX: u32 = 100;
/// Maximum budget, in GPU-hours.
const GPU_HOURS_MAX: f64 = 1e9;

const TUNE: MapShape = MapShape::new("`tune`", schema::tune::Tune::KEYS);

const METRIC: MapShape = MapShape::new("`metric`", schema::tune::TuneMetric::KEYS);

const BUDGET: MapShape = MapShape::new("`budget`", schema::tune::Budget::KEYS);

/// The spans of a stage's parts.
type StageSpans = BTreeMap<StagePart, Range<usize>>;

/// Parses a stage's `tune:`, and rejects keys that conflict with it. Call it after the rest of the
/// stage has been parsed.
pub(super) fn read_sweep(cx: &mut ReadContext<'_>, fields: MapFields<'_>, draft: &mut StageDraft) {
    let Some(entry) = fields.entry("tune") else { return };
    draft.spans.insert(StagePart::Tune, entry.key_span.clone());
    draft.stage.needs_single_run =
        entry.node.get("metric").and_then(|metric| metric.get("runs")).is_none();

    const EVALUATE_HELP: &str = "evaluate the best trial in a later stage: `evaluates: { model: \
                            SWEEP.best.model }`";
    let is_exclusive = draft.stage.lease.is_some();
    for (key, is_conflict, help) in [
        ("matrix", true, "list the axes under `parameters`, and set `method: grid`"),
        ("for-each", true, "tune in one stage, and run the shards in a later one"),
        ("exclusive", is_exclusive, "do the external writes in a later stage"),
        ("evaluates", true, EVALUATE_HELP),
        ("results", true, EVALUATE_HELP),
    ] {
        if is_conflict && let Some(conflicting) = fields.entry(key) {
            let message = format!("a stage cannot have both `tune` and `{key}`");
            cx.error(Code::KeyOutOfPlace, &conflicting.key_span, message);
            cx.related(&entry.key_span, "this makes the stage a sweep");
            cx.help(help);
        }
    }

    let has_gpus = draft.stage.resources.gpu.count > 0;
    draft.stage.tune = read_tune(cx, &entry.node, has_gpus, &mut draft.spans).map(Box::new);
}

/// Parses the value of `tune:`.
pub(crate) fn read_tune(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    has_gpus: bool,
    spans: &mut StageSpans,
) -> Option<Tune> {
    const METHODS: &[(&str, TuneMethod)] = &[
        ("tpe", TuneMethod::Tpe),
        ("bayes", TuneMethod::Tpe),
        ("random", TuneMethod::Random),
        ("sobol", TuneMethod::Sobol),
        ("grid", TuneMethod::Grid),
    ];

    let fields = cx.fields(node, &TUNE)?;
    let method = match fields.get("method") {
        Some(node) => cx.choice(node, "`method`", METHODS),
        None => Some(TuneMethod::default()),
    };
    let metric = read_metric(cx, fields);
    let parameters =
        fields.require(cx, "parameters").and_then(|node| space::read_space(cx, node, spans));

    let mut parse_integer = |key: &str, min, max| {
        fields.get(key).and_then(|node| cx.integer_between(node, &format!("`{key}`"), min, max))
    };
    let trials = parse_integer("trials", 1, Tune::TRIALS_MAX);
    let parallel = parse_integer("parallel", 1, Tune::TRIALS_MAX).unwrap_or(PARALLEL_DEFAULT);
    let seed = parse_integer("seed", 0, u32::MAX).map_or(0, u64::from);
    let confirm = parse_integer("confirm", 0, CONFIRM_MAX).unwrap_or(0);

    let early_stop =
        fields.get("early-stop").and_then(|node| early_stop::read_early_stop(cx, node));
    let gpu_time_budget = fields.get("budget").and_then(|node| read_budget(cx, node, has_gpus));
    if fields.get("trials").is_none() && method.is_some_and(|method| method != TuneMethod::Grid) {
        fields.require(cx, "trials");
        cx.help("say how many trials to run, such as `trials: 50`; only a grid has a default");
    }

    let mut tune = Tune {
        method: method?,
        parameters: parameters?,
        seed,
        metric: metric?,
        trials: trials.unwrap_or(Tune::TRIALS_MAX),
        parallel,
        early_stop,
        gpu_time_budget,
        confirm,
        start_with: Vec::new(),
    };

    if tune.method == TuneMethod::Grid {
        tune.trials = tune.trials.min(grid_size(cx, &tune, fields, spans)?);
    } else if trials.is_none() {
        return None;
    }
    if tune.trials + confirm > Tune::TRIALS_MAX
        && let Some(node) = fields.get("confirm")
    {
        let message = format!(
            "{} trials and {confirm} confirmation runs exceed the limit of {} per sweep",
            tune.trials,
            Tune::TRIALS_MAX
        );
        cx.error(Code::SweepTooLarge, &node.span, message);
        cx.help(format!("set `trials: {}` or fewer", Tune::TRIALS_MAX - confirm));
    }

    if let Some(node) = fields.get("start-with") {
        tune.start_with = start_with::read_start_with(cx, node, &tune);
    }
    Some(tune)
}

fn read_metric(cx: &mut ReadContext<'_>, tune_fields: MapFields<'_>) -> Option<TuneMetric> {
    const GOALS: &[(&str, Goal)] =
        &[("min", Goal::Min), ("max", Goal::Max), ("minimize", Goal::Min), ("maximize", Goal::Max)];
    const SUMMARIES: &[(&str, CurveScore)] =
        &[("last", CurveScore::Last), ("best", CurveScore::Best)];
    const RUNS: &[(&str, RunsScore)] = &[("last", RunsScore::Last), ("mean", RunsScore::Mean)];
    const EXAMPLE: &str =
        "name the metric and its direction: `metric: { name: val/loss, goal: min }`";

    let fields = tune_fields.require(cx, "metric").and_then(|node| cx.fields(node, &METRIC));
    let Some(fields) = fields else {
        cx.help(EXAMPLE);
        return None;
    };

    let name = fields.require(cx, "name").and_then(|node| cx.non_blank(node, "`name`"));
    let Some(goal) = fields.require(cx, "goal") else {
        cx.help("add `goal: min` if lower is better, or `goal: max`");
        return None;
    };
    let goal = cx.choice(goal, "`goal`", GOALS);
    let summary = fields.get("summary").and_then(|node| cx.choice(node, "`summary`", SUMMARIES));
    let runs = fields.get("runs").and_then(|node| cx.choice(node, "`runs`", RUNS));
    Some(TuneMetric {
        name: name?.to_owned(),
        goal: goal?,
        summary: summary.unwrap_or_default(),
        runs: runs.unwrap_or_default(),
    })
}

fn read_budget(cx: &mut ReadContext<'_>, node: &YamlNode, has_gpus: bool) -> Option<DurationMs> {
    let Some(fields) = cx.fields(node, &BUDGET) else {
        cx.help("write `budget: { gpu-hours: 100 }`");
        return None;
    };

    let hours_node = fields.require(cx, "gpu-hours")?;
    let hours = cx.number(hours_node, "`gpu-hours`")?;
    if hours <= 0.0 || hours > GPU_HOURS_MAX {
        let message = format!("`gpu-hours` must be above 0 and at most {GPU_HOURS_MAX}");
        cx.error(Code::OutOfRange, &hours_node.span, message);
        cx.help("remove `budget` for a sweep that only `trials` limits");
        return None;
    }
    if !has_gpus {
        let message = "the budget would never run out, because the stage requests no GPU";
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("add `resources: { gpu: 1 }`, or limit the sweep with `trials` and `timeout`");
    }

    Some(DurationMs((hours * 3_600_000.0).round().max(1.0) as u64))
}

/// Returns the number of points of a grid, or reports why it has none.
fn grid_size(
    cx: &mut ReadContext<'_>,
    tune: &Tune,
    fields: MapFields<'_>,
    spans: &StageSpans,
) -> Option<u32> {
    let mut is_valid = true;
    for parameter in &tune.parameters {
        let name = &parameter.name;
        let (problem, help) = match &parameter.distribution {
            Distribution::Values { probabilities, .. } if !probabilities.is_empty() => {
                ("has `probabilities`, which a grid would ignore", "remove them")
            }
            Distribution::Values { .. }
            | Distribution::Int { .. }
            | Distribution::Uniform { log: false, step: Some(_), .. } => continue,
            Distribution::Uniform { .. }
            | Distribution::Normal { .. }
            | Distribution::Beta { .. } => {
                ("has a distribution that a grid cannot enumerate", "list its `values`")
            }
        };

        let span = spans.get(&StagePart::Hyperparameter(name.clone())).unwrap_or(fields.span);
        cx.error(Code::BadSearchSpace, span, format!("hyperparameter `{name}` {problem}"));
        cx.help(format!("{help}, or use `method: tpe` or `method: random`"));
        is_valid = false;
    }
    if !is_valid {
        return None;
    }

    let size = tune.grid().and_then(|grid| u32::try_from(grid.len()).ok());
    if size.is_none() {
        let span = fields.get("parameters").map_or(fields.span, |node| &node.span);
        let message = format!("the grid has more than {} combinations", Tune::TRIALS_MAX);
        cx.error(Code::SweepTooLarge, span, message);
        cx.help("list fewer values, or sample them with `method: sobol` or `tpe` and `trials`");
    }
    size
}

/// Returns whether a node is a map.
fn is_map(node: &YamlNode) -> bool {
    matches!(node.value, YamlValue::Map(_))
}
