//! Parses a stage's `gate:` block: its results, baseline model, checks and promotion.

use std::collections::BTreeMap;

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{
    Against, Anchor, Check, Correction, Gate, IfNone, Inconclusive, ModelAt, ModelRef, OnFail,
    Promote,
};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::data::{read_model_ref, read_output_ref};
use crate::read::draft::{LinkKind, StageDraft, StageLink, StagePart};
use crate::read::gate_check::{read_check, read_margin, read_on_fail};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum number of columns under `show`.
const SHOWN_COLUMNS_MAX: usize = 16;

const GATE: MapShape = MapShape::new("`gate`", schema::gate::Gate::KEYS);

const AGAINST: MapShape = MapShape::new("`against`", schema::gate::Against::KEYS);

const ANCHOR: MapShape = MapShape::new("`anchor`", schema::gate::Anchor::KEYS);

const PROMOTE: MapShape = MapShape::new("`promote`", schema::gate::Promote::KEYS);

/// What `against:` names.
enum Baseline {
    Model(Against),
    Stage(StageName),
}

/// Parses `gate:`.
pub(crate) fn read_gate(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<Gate> {
    let fields = cx.fields(node, &GATE)?;
    let help = "name the evaluation; `results` can be left out only if the file has exactly one";
    let results = fields.require_implied(cx, "results", help).and_then(|node| {
        draft.spans.insert(StagePart::GateResults, node.span.clone());
        read_evaluation_name(cx, node, draft)
    });

    let has_baseline = fields.get("against").is_some();
    let on_fail = read_on_fail(cx, fields).unwrap_or_default();
    let checks = fields
        .require(cx, "checks")
        .map(|node| read_checks(cx, node, has_baseline, on_fail, draft));
    if let Some(checks) = &checks {
        check_advising_gate(cx, fields, checks);
    }
    let baseline = fields.get("against").and_then(|node| {
        draft.spans.insert(StagePart::Against, node.span.clone());
        read_against(cx, node, draft)
    });
    let (against, against_results) = match baseline {
        Some(Baseline::Model(against)) => (Some(against), None),
        Some(Baseline::Stage(stage)) => (None, Some(stage)),
        None => (None, None),
    };

    let correction = fields.get("correct").and_then(|node| {
        const CHOICES: &[(&str, Correction)] =
            &[("holm", Correction::Holm), ("bh", Correction::Bh), ("none", Correction::None)];
        cx.choice(node, "`correct`", CHOICES)
    });
    let inconclusive = fields.get("inconclusive").and_then(|node| {
        const CHOICES: &[(&str, Inconclusive)] = &[
            ("block", Inconclusive::Block),
            ("ask", Inconclusive::Ask),
            ("allow", Inconclusive::Allow),
        ];
        cx.choice(node, "`inconclusive`", CHOICES)
    });

    let promote = fields.get("promote").and_then(|node| read_promote(cx, node, draft));
    if let (Some(against), Some(promote)) = (&against, &promote) {
        reject_moving_anchor(cx, draft, against, promote);
    }
    if let Some(against) = against.as_ref().filter(|it| it.has_automatic_anchor())
        && (promote.as_ref().is_none_or(|it| it.model != against.model.name)
            || matches!(against.model.at, ModelAt::Version(_)))
    {
        let message = "an anchor without `model` needs a gate that compares with an alias and promotes that model";
        cx.error(Code::BadReference, &draft.span_of(&StagePart::Against), message);
        cx.help("add `promote`, or name the anchor: `anchor: { model: churn@12, margin: 3pt }`");
    }

    let shown_columns = fields.get("show").map(|node| read_show(cx, node));
    let is_holdout = fields.get("holdout").and_then(|node| cx.boolean(node, "`holdout`"));
    let checks = checks.unwrap_or_default();
    let requires_gain =
        |check: &Check| check.margin == Some(0.0) && check.on_fail == OnFail::Reject;
    let blocks_undecided_gain = inconclusive.is_none() && checks.values().any(requires_gain);
    Some(Gate {
        results: results?,
        against,
        against_results,
        checks,
        correct: correction.unwrap_or_default(),
        inconclusive: inconclusive.unwrap_or(Inconclusive::Ask),
        blocks_undecided_gain,
        promote,
        show: shown_columns.unwrap_or_default(),
        is_holdout: is_holdout.unwrap_or_default(),
    })
}

fn read_checks(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    has_baseline: bool,
    on_fail: OnFail,
    draft: &mut StageDraft,
) -> BTreeMap<Name, Check> {
    let mut checks = BTreeMap::new();
    for (name, entry) in cx.named_entries(node, "`checks`", Name::new) {
        if let Some(check) = read_check(cx, &name, &entry.node, has_baseline, on_fail, draft) {
            checks.insert(name, check);
        }
    }

    if matches!(&node.value, YamlValue::Map(entries) if entries.is_empty()) {
        cx.error(Code::OutOfRange, &node.span, "a gate without checks would pass everything");
    }
    checks
}

/// Rejects `promote` and `holdout` in a gate that only advises, because all its checks warn.
fn check_advising_gate(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    checks: &BTreeMap<Name, Check>,
) {
    // An earlier error may be that of a check that rejects.
    if let Some(entry) = fields.entry("promote").or(fields.entry("holdout"))
        && checks.values().all(|check| check.on_fail == OnFail::Warn)
        && !cx.has_errors()
    {
        let message = format!("a gate whose checks only warn cannot have `{}`", entry.key);
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("remove `on-fail: warn`, so that a check can reject the model");
    }
}

/// Parses `show:`, which is one or more column names.
fn read_show(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    let mut columns: Vec<String> = Vec::new();
    for item in cx.one_or_many(node, "`show`", SHOWN_COLUMNS_MAX) {
        let Some(column) = cx.non_blank(item, "a column of `show`") else { continue };
        if !columns.iter().any(|earlier| earlier == column) {
            columns.push(column.to_owned());
        }
    }
    columns
}

/// Parses the stage under a `results:`, on which the gate then depends.
fn read_evaluation_name(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<StageName> {
    let evaluation = cx.name(node, "`results`", StageName::new)?;
    draft.links.push(StageLink {
        to: evaluation.clone(),
        output: None,
        trial_reference: None,
        span: node.span.clone(),
        kind: LinkKind::Results,
    });
    Some(evaluation)
}

/// Parses `against:`, which is a model reference such as `digits@champion` or a map.
fn read_against(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<Baseline> {
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(Baseline::Model(Against {
            model: read_baseline_model(cx, node, "`against`")?,
            if_none: IfNone::default(),
            stored_allow: false,
            anchor: None,
        }));
    }

    let fields = cx.fields(node, &AGAINST)?;
    let Some(results) = fields.get("results") else {
        return read_against_model(cx, fields, draft).map(Baseline::Model);
    };

    let model_keys = AGAINST.keys.iter().filter(|key| **key != "results");
    for entry in model_keys.filter_map(|key| fields.entry(key)) {
        let message = format!("`against` cannot have both `results` and `{}`", entry.key);
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help(format!("remove `{}`, or compare with a model in a second gate", entry.key));
    }
    read_evaluation_name(cx, results, draft).map(Baseline::Stage)
}

fn read_against_model(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
) -> Option<Against> {
    for key in ["if-none", "anchor"] {
        if let Some(node) = fields.get(key) {
            draft.spans.insert(StagePart::AgainstKey(key), node.span.clone());
        }
    }
    let if_none = fields.get("if-none").and_then(|node| {
        const CHOICES: &[(&str, IfNone)] =
            &[("absolute", IfNone::Absolute), ("block", IfNone::Block)];
        cx.choice(node, "`if-none`", CHOICES)
    });
    // `stored: allow` accepts the baseline's results from another evaluation.
    let allows_stored =
        fields.get("stored").and_then(|node| cx.choice(node, "`stored`", &[("allow", true)]));
    let model =
        fields.require(cx, "model").and_then(|node| read_baseline_model(cx, node, "`model`"));
    let anchor = fields.get("anchor").and_then(|node| read_anchor(cx, node, model.as_ref(), draft));

    Some(Against {
        model: model?,
        if_none: if_none.unwrap_or_default(),
        stored_allow: allows_stored.unwrap_or_default(),
        anchor,
    })
}

fn read_baseline_model(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    subject: &str,
) -> Option<ModelRef> {
    let text = cx.non_blank(node, subject)?;
    let model = read_model_ref(cx, node, text);
    if model.is_none() && !text.contains('@') {
        cx.help(
            "write a registered model as `NAME@champion` or `NAME@3`; to compare with a model of this \
             run, evaluate it in a stage and write `against: { results: STAGE }`",
        );
    }
    model
}

fn read_model(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ModelRef> {
    let text = cx.non_blank(node, "`model`")?;
    read_model_ref(cx, node, text)
}

/// Parses `anchor:`, a model to compare with in addition to the baseline. The gate's checks
/// must already be in `draft`.
fn read_anchor(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    baseline: Option<&ModelRef>,
    draft: &mut StageDraft,
) -> Option<Anchor> {
    if matches!(&node.value, YamlValue::Text(text) if text == "none") {
        return None;
    }
    let Some(fields) = cx.fields(node, &ANCHOR) else {
        cx.help("write `anchor: none`, `anchor: { margin: 3pt }`, or the model and its margin: `anchor: { model: churn@12, margin: 3pt }`");
        return None;
    };

    let named = fields.get("model");
    let model = named.map_or_else(|| baseline.cloned(), |node| read_model(cx, node));
    let margin = fields.require(cx, "margin").and_then(|node| {
        draft.spans.insert(StagePart::AnchorMargin, node.span.clone());
        read_margin(cx, node, /* metric */ None)
    });
    let (model, margin) = (model?, margin?);

    if named.is_some() && baseline == Some(&model) {
        let message = format!("the anchor `{model}` is the baseline model itself");
        cx.error(Code::BadReference, &node.span, message);
        cx.help("remove `model` for an automatic anchor, or use another version");
        return None;
    }
    // An earlier error may be a misspelt `margin`.
    if !cx.has_errors()
        && !draft.spans.keys().any(|part| matches!(part, StagePart::CheckKey(_, "margin")))
    {
        let message = "the anchor applies to checks that have a `margin`, but no check has one";
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("add a `margin` to a check, or remove `anchor`");
    }
    Some(Anchor { model, margin })
}

/// Rejects an anchor that the gate's own promotions would move, and that would thus limit nothing.
fn reject_moving_anchor(
    cx: &mut ReadContext<'_>,
    draft: &StageDraft,
    against: &Against,
    promote: &Promote,
) {
    let target =
        ModelRef { name: promote.model.clone(), at: ModelAt::Alias(promote.alias.clone()) };
    if against.fixed_anchor() == Some(&target) {
        let message = format!("the anchor `{target}` would move with every promotion of this gate");
        cx.error(Code::BadReference, &draft.span_of(&StagePart::Against), message);
        cx.help("use a version, or an alias that promotions do not move");
    }
}

/// Parses `promote:`, such as `{ model: train.model, to: churn@champion }`.
fn read_promote(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<Promote> {
    let fields = cx.fields(node, &PROMOTE)?;
    let help =
        "name the output; `model` can be left out only if the evaluation `evaluates` exactly one";
    let output = fields.require_implied(cx, "model", help).and_then(|node| {
        draft.spans.insert(StagePart::Promote, node.span.clone());
        read_output_ref(cx, node, LinkKind::Promote, &mut draft.links)
    });

    let node = fields.require(cx, "to")?;
    let text = cx.non_blank(node, "`to`")?;
    let target = read_model_ref(cx, node, text)?;
    let ModelAt::Alias(alias) = target.at else {
        let message = format!("cannot promote to `{}`: versions are immutable", excerpt(text));
        cx.error(Code::BadReference, &node.span, message);
        cx.help(format!("use an alias, such as `{}@champion`", target.name));
        return None;
    };

    let (stage, output) = output?;
    Some(Promote { stage, output, model: target.name, alias })
}
