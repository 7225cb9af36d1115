//! Converts a W&B sweep's `method`, `metric`, `run_cap` and `early_terminate`.

use std::ops::Range;

use super::{ConversionRemarks, field, new_entry};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::Tune;
use crate::read::ReadContext;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// The number of trials of a sweep that W&B would run until it is stopped.
const TRIALS_DEFAULT: u32 = 50;

/// Returns the entries of `tune:`, except `parameters`.
pub(super) fn settings(
    cx: &mut ReadContext<'_>,
    root_entries: &[MapEntry],
    root_span: &Range<usize>,
    remarks: &mut ConversionRemarks,
) -> Vec<MapEntry> {
    const METHODS: &[(&str, &str)] = &[("bayes", "tpe"), ("random", "random"), ("grid", "grid")];

    let method = match field(root_entries, "method") {
        Some(node) => cx.choice(node, "`method`", METHODS),
        None => {
            remarks
                .action_items
                .push("the file has no `method`: check that `tpe` suits the sweep".into());
            None
        }
    };
    if method == Some("tpe") {
        remarks
            .notes
            .push("`method: bayes` became `tpe`, another kind of Bayesian optimization".into());
    }

    let method = method.unwrap_or("tpe");
    let mut tune = vec![new_entry("method", root_span, text_value(method))];
    tune.extend(metric(cx, field(root_entries, "metric"), root_span, remarks));

    let run_cap = field(root_entries, "run_cap")
        .and_then(|node| cx.integer_between(node, "`run_cap`", 1, u32::MAX));
    let trials = match run_cap {
        Some(run_cap) if run_cap > Tune::TRIALS_MAX => {
            remarks.action_items.push(format!(
                "`run_cap` is {run_cap}, but a sweep has at most {} trials: check `trials`",
                Tune::TRIALS_MAX
            ));
            Some(Tune::TRIALS_MAX)
        }
        None if method != "grid" => {
            remarks.action_items.push(format!(
                "without `run_cap`, W&B searches until it is stopped: check `trials: {TRIALS_DEFAULT}`"
            ));
            Some(TRIALS_DEFAULT)
        }
        run_cap => run_cap,
    };
    tune.extend(trials.map(|trials| new_entry("trials", root_span, number_value(trials))));

    tune.extend(
        field(root_entries, "early_terminate").and_then(|node| early_stop(cx, node, remarks)),
    );
    tune
}

fn text_value(text: &str) -> YamlValue {
    YamlValue::Text(text.to_owned())
}

fn number_value(value: u32) -> YamlValue {
    YamlValue::Number(value.to_string())
}

/// Records each key of the map `parent` that is not in `converted`.
fn report_unconverted(
    parent: &str,
    entries: &[MapEntry],
    converted: &[&str],
    remarks: &mut ConversionRemarks,
) {
    for unconverted in entries.iter().filter(|entry| !converted.contains(&entry.key.as_str())) {
        let remedy = match unconverted.key.as_str() {
            "target" => "end the sweep with `runyard sweep stop` once a trial is good enough",
            _ => "check whether you need it",
        };
        remarks.action_items.push(format!(
            "`{parent}.{}` was not carried over: {remedy}",
            excerpt(&unconverted.key)
        ));
    }
}

fn metric(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    root_span: &Range<usize>,
    remarks: &mut ConversionRemarks,
) -> Option<MapEntry> {
    const GOALS: &[(&str, &str)] = &[("minimize", "min"), ("maximize", "max")];

    let span = node.map_or(root_span, |node| &node.span);
    let entries = node.and_then(|node| cx.entries(node, "`metric`")).unwrap_or_default();
    report_unconverted("metric", entries, &["name", "goal"], remarks);

    let name = field(entries, "name").and_then(|node| cx.non_blank(node, "`name`"));
    let goal = field(entries, "goal").and_then(|node| cx.choice(node, "`goal`", GOALS));
    if name.is_none() {
        remarks
            .action_items
            .push("the file names no metric: replace `loss` under `metric` with yours".into());
    } else if goal.is_none() {
        remarks
            .action_items
            .push("the metric has no `goal`, so it is minimized as in W&B: check that".into());
    }

    // W&B has no key for the best value. A sweep names the entry that `define_metric` adds to a
    // run's summary instead.
    let (name, goal) = (name.unwrap_or("loss"), goal.unwrap_or("min"));
    let summarized = name
        .rsplit_once('.')
        .filter(|(curve, suffix)| !curve.is_empty() && (*suffix == goal || *suffix == "best"));
    let mut fields = vec![("name", summarized.map_or(name, |(curve, _)| curve)), ("goal", goal)];
    if let Some((curve, _)) = summarized {
        fields.push(("summary", "best"));
        remarks.notes.push(format!(
            "the metric `{}` became the best value of `{}`, as `define_metric` would summarize it",
            excerpt(name),
            excerpt(curve)
        ));
    }

    let fields = fields.into_iter().map(|(key, text)| new_entry(key, span, text_value(text)));
    Some(new_entry("metric", span, YamlValue::Map(fields.collect())))
}

/// Converts Hyperband. W&B compares runs at `min_iter * eta^k`, or, given `max_iter` and `s`, at
/// `max_iter / eta^k` for `k` from 1 to `s`.
fn early_stop(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    remarks: &mut ConversionRemarks,
) -> Option<MapEntry> {
    let entries = cx.entries(node, "`early_terminate`")?;
    if let Some(kind) = field(entries, "type") {
        cx.choice(kind, "`type`", &[("hyperband", ())])?;
    }
    report_unconverted(
        "early_terminate",
        entries,
        &["type", "min_iter", "max_iter", "s", "eta"],
        remarks,
    );

    let mut parse_integer = |key: &str, max| {
        field(entries, key).and_then(|node| cx.integer_between(node, &format!("`{key}`"), 1, max))
    };
    let min_iter = parse_integer("min_iter", u32::MAX);
    let max_iter = parse_integer("max_iter", u32::MAX);
    let brackets = parse_integer("s", 100);

    let original_eta = field(entries, "eta").map_or(Some(3.0), |node| cx.number(node, "`eta`"))?;
    let eta = original_eta.round().clamp(2.0, 100.0) as u32;
    if f64::from(eta) != original_eta {
        remarks.action_items.push(format!(
            "`eta` must be an integer from 2 to 100, so {original_eta} became {eta}"
        ));
    }

    let first_step = match (min_iter, max_iter.zip(brackets)) {
        (_, Some((max_iter, brackets))) => {
            if min_iter.is_some() {
                remarks
                    .notes
                    .push("`min_iter` is left out: W&B ignores it next to `max_iter`".into());
            }
            // Rounded up, so that there is no further comparison just before `max_iter`.
            let previous_rung = |step: &u32| (*step >= eta).then(|| step.div_ceil(eta));
            std::iter::successors(Some(max_iter), previous_rung)
                .take(brackets as usize + 1)
                .last()?
        }
        (Some(min_iter), None) => {
            if brackets.is_some() {
                remarks.notes.push("`s` is left out: W&B ignores it without `max_iter`".into());
            }
            min_iter
        }
        (None, None) => {
            let message = "`early_terminate` needs `min_iter`, or `max_iter` and `s`";
            cx.error(Code::MissingKey, &node.span, message);
            cx.help("add `min_iter`: the number of reports after which runs are first compared");
            return None;
        }
    };

    remarks.notes.push(format!(
        "Hyperband became ASHA, which first compares trials at report {first_step} of the metric"
    ));

    let steps = [("min-step", Some(first_step)), ("max-step", max_iter), ("eta", Some(eta))];
    let mut rule = vec![
        new_entry("type", &node.span, text_value("asha")),
        new_entry("by", &node.span, text_value("reports")),
    ];
    rule.extend(
        steps
            .iter()
            .filter_map(|(key, value)| Some(new_entry(key, &node.span, number_value((*value)?)))),
    );
    Some(new_entry("early-stop", &node.span, YamlValue::Map(rule)))
}
