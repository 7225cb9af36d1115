//! Converts a W&B sweep's `method`, `metric`, `run_cap` and `early_terminate`.

use std::ops::Range;

use super::{ConversionRemarks, entry, field};
use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::Tune;
use crate::read::ReadContext;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// The number of trials of a sweep that W&B would run until it is stopped.
const TRIALS_DEFAULT: u32 = 50;

/// Returns the entries of `tune:`, except `parameters`.
pub(super) fn settings(
    cx: &mut ReadContext<'_>,
    top: &[MapEntry],
    root: &Range<usize>,
    remarks: &mut ConversionRemarks,
) -> Vec<MapEntry> {
    const METHODS: &[(&str, &str)] = &[("bayes", "tpe"), ("random", "random"), ("grid", "grid")];
    let method = match field(top, "method") {
        Some(node) => cx.choice(node, "`method`", METHODS),
        None => {
            remarks.gaps.push("the file has no `method`: check that `tpe` suits the sweep".into());
            None
        }
    };
    if method == Some("tpe") {
        remarks
            .notes
            .push("`method: bayes` became `tpe`, another kind of Bayesian optimization".into());
    }
    let method = method.unwrap_or("tpe");
    let mut tune = vec![entry("method", root, word(method))];
    tune.extend(metric(cx, field(top, "metric"), root, remarks));
    let cap = field(top, "run_cap").and_then(|node| cx.integer(node, "`run_cap`", 1, u32::MAX));
    let trials = match cap {
        Some(cap) if cap > Tune::TRIALS_MAX => {
            remarks.gaps.push(format!(
                "`run_cap` is {cap}, but a sweep has at most {} trials: check `trials`",
                Tune::TRIALS_MAX
            ));
            Some(Tune::TRIALS_MAX)
        }
        None if method != "grid" => {
            remarks.gaps.push(format!(
                "without `run_cap`, W&B searches until it is stopped: check `trials: {TRIALS_DEFAULT}`"
            ));
            Some(TRIALS_DEFAULT)
        }
        cap => cap,
    };
    tune.extend(trials.map(|trials| entry("trials", root, number(trials))));
    tune.extend(field(top, "early_terminate").and_then(|node| early_stop(cx, node, remarks)));
    tune
}

fn word(text: &str) -> YamlValue {
    YamlValue::Text(text.to_owned())
}

fn number(value: u32) -> YamlValue {
    YamlValue::Number(value.to_string())
}

/// Records each key of the map `parent` that is not in `converted`.
fn report_others(
    parent: &str,
    entries: &[MapEntry],
    converted: &[&str],
    remarks: &mut ConversionRemarks,
) {
    for other in entries.iter().filter(|entry| !converted.contains(&entry.key.as_str())) {
        let remedy = match other.key.as_str() {
            "target" => "end the sweep with `runyard sweep stop` once a trial is good enough",
            _ => "check whether you need it",
        };
        remarks
            .gaps
            .push(format!("`{parent}.{}` was not carried over: {remedy}", shown(&other.key)));
    }
}

fn metric(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    root: &Range<usize>,
    remarks: &mut ConversionRemarks,
) -> Option<MapEntry> {
    const GOALS: &[(&str, &str)] = &[("minimize", "min"), ("maximize", "max")];
    let span = node.map_or(root, |node| &node.span);
    let entries = node.and_then(|node| cx.entries(node, "`metric`")).unwrap_or_default();
    report_others("metric", entries, &["name", "goal"], remarks);
    let name = field(entries, "name").and_then(|node| cx.filled(node, "`name`"));
    let goal = field(entries, "goal").and_then(|node| cx.choice(node, "`goal`", GOALS));
    if name.is_none() {
        remarks
            .gaps
            .push("the file names no metric: replace `loss` under `metric` with yours".into());
    } else if goal.is_none() {
        remarks
            .gaps
            .push("the metric has no `goal`, so it is minimized as in W&B: check that".into());
    }
    let fields = [("name", name.unwrap_or("loss")), ("goal", goal.unwrap_or("min"))];
    let fields = fields.map(|(key, text)| entry(key, span, word(text)));
    Some(entry("metric", span, YamlValue::Map(fields.into())))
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
    report_others(
        "early_terminate",
        entries,
        &["type", "min_iter", "max_iter", "s", "eta"],
        remarks,
    );
    let mut integer = |key: &str, max| {
        field(entries, key).and_then(|node| cx.integer(node, &format!("`{key}`"), 1, max))
    };
    let (min, max) = (integer("min_iter", u32::MAX), integer("max_iter", u32::MAX));
    let brackets = integer("s", 100);
    let exact = field(entries, "eta").map_or(Some(3.0), |node| cx.number(node, "`eta`"))?;
    let eta = exact.round().clamp(2.0, 100.0) as u32;
    if f64::from(eta) != exact {
        remarks
            .gaps
            .push(format!("`eta` must be an integer from 2 to 100, so {exact} became {eta}"));
    }
    let first = match (min, max.zip(brackets)) {
        (_, Some((max, brackets))) => {
            if min.is_some() {
                remarks
                    .notes
                    .push("`min_iter` is left out: W&B ignores it next to `max_iter`".into());
            }
            // Rounded up, so that there is no further comparison just before `max`.
            let below = |step: &u32| (*step >= eta).then(|| step.div_ceil(eta));
            std::iter::successors(Some(max), below).take(brackets as usize + 1).last()?
        }
        (Some(min), None) => {
            if brackets.is_some() {
                remarks.notes.push("`s` is left out: W&B ignores it without `max_iter`".into());
            }
            min
        }
        (None, None) => {
            let message = "`early_terminate` needs `min_iter`, or `max_iter` and `s`";
            cx.error(Code::MissingKey, &node.span, message);
            cx.help("add `min_iter`: the number of reports after which runs are first compared");
            return None;
        }
    };
    remarks.gaps.push(format!(
        "Hyperband became ASHA, which first compares trials at step {first}. W&B counts a metric's \
         reports, whereas `early-stop` reads their `step`: report the steps 1, 2, 3 and so on, or \
         scale `min-step` and `max-step`"
    ));
    let steps = [("min-step", Some(first)), ("max-step", max), ("eta", Some(eta))];
    let mut rule = vec![entry("type", &node.span, word("asha"))];
    rule.extend(steps.iter().filter_map(|(key, n)| Some(entry(key, &node.span, number((*n)?)))));
    Some(entry("early-stop", &node.span, YamlValue::Map(rule)))
}
