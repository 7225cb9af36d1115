//! Writes the keys that a gate leaves out into its YAML tree, where the file allows only one value.
//!
//! The readers then see a complete gate, so the pipeline equals that of a file with those keys. They
//! also report a key that is still missing.

use std::collections::BTreeSet;

use runyard_types::{KnownMetric, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::ReadContext;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// Completes the gates among `stages`.
pub(super) fn complete_gates(cx: &mut ReadContext<'_>, stages: &mut [(StageName, MapEntry)]) {
    let served: BTreeSet<String> =
        stages.iter().flat_map(|(_, it)| served_aliases(&it.node)).collect();
    let is_evaluation = |node: &YamlNode| node.get("evaluates").or(node.get("results")).is_some();
    let evaluations: Vec<MapEntry> =
        stages.iter().filter(|(_, it)| is_evaluation(&it.node)).map(|(_, it)| it.clone()).collect();
    let evaluation_of = |gate: &YamlNode| {
        let name = gate.get("results")?.text()?;
        evaluations.iter().find(|it| it.key == name).map(|it| &it.node)
    };
    let mut gates: Vec<_> =
        stages.iter_mut().filter_map(|(_, it)| it.node.get_mut("gate")).collect();

    // Each promoted model with its alias.
    let mut promotions = BTreeSet::new();
    for gate in &mut gates {
        if let [only] = evaluations.as_slice() {
            add(gate, "results", &only.key);
        }
        let evaluation = evaluation_of(gate);
        complete_checks(gate, evaluation);

        let Some(promote) = gate.get_mut("promote") else { continue };
        if let Some(model) = evaluation.and_then(evaluated_model).filter(|it| !it.contains(':')) {
            add(promote, "model", model);
        }
        let [model, alias] = ["model", "to"].map(|key| promote.get(key)?.text().map(str::to_owned));
        promotions.extend(model.zip(alias));
    }

    let targets: BTreeSet<&String> = promotions.iter().map(|(_, alias)| alias).collect();
    let unpromoted: Vec<&String> = served.iter().filter(|it| !targets.contains(it)).collect();
    for gate in gates {
        let model = evaluation_of(gate).and_then(evaluated_model);
        let aliases: Vec<&str> = match gate.get("promote") {
            Some(promote) => promote.get("to").and_then(YamlNode::text).into_iter().collect(),
            None => (promotions.iter())
                .filter_map(|(it, alias)| (Some(it.as_str()) == model).then_some(alias.as_str()))
                .collect(),
        };
        let [alias] = aliases.as_slice() else { continue };
        let alias = (*alias).to_owned();

        let mut checks = gate.get("checks").into_iter().flat_map(YamlNode::entries);
        let has_margin = checks.any(|check| check.node.get("margin").is_some());
        match gate.get_mut("against") {
            Some(against) if lacks_baseline(against) => add(against, "model", &alias),
            None if has_margin => add(gate, "against", &alias),
            Some(_) | None => continue,
        }

        // A misspelt `to` has no champion, so every model would pass as the first.
        if let Some(to) = gate.get("promote").and_then(|it| it.get("to"))
            && !served.contains(&alias)
            && let Some(other) = unpromoted.iter().find(|it| share_name_or_alias(it, &alias))
        {
            let (alias, other) = (excerpt(&alias), excerpt(other));
            let message =
                format!("the gate promotes to `{alias}`, but the file deploys `{other}` instead");
            cx.error(Code::BadReference, &to.span, message);
            cx.help(
                "correct one of them; if both are right, name the gate's baseline with `against`",
            );
        }
    }
}

fn lacks_baseline(against: &YamlNode) -> bool {
    matches!(against.value, YamlValue::Map(_))
        && against.get("results").or(against.get("model")).is_none()
}

/// Returns the aliases, such as `pets@champion`, that `stage` deploys as its `model` or under `inputs`.
fn served_aliases(stage: &YamlNode) -> Vec<String> {
    let Some(deploy) = stage.get("deploy") else { return Vec::new() };
    let inputs = stage.get("inputs").into_iter().flat_map(YamlNode::entries);
    let sources = inputs.filter_map(|it| it.node.get("from").unwrap_or(&it.node).text());
    let models = sources.filter_map(|source| source.strip_prefix("model://"));
    (models.chain(deploy.get("model").and_then(YamlNode::text)))
        .filter(|model| model.split_once('@').is_some_and(|(_, at)| at.parse::<u64>().is_err()))
        .map(str::to_owned)
        .collect()
}

fn share_name_or_alias(left: &str, right: &str) -> bool {
    left.split('@').zip(right.split('@')).any(|(left, right)| left == right)
}

/// Gives each check its name as its `metric`, unless that name may only be a label for the metric of the
/// evaluation's `examples:`.
fn complete_checks(gate: &mut YamlNode, evaluation: Option<&YamlNode>) {
    let scored = evaluation.and_then(|it| it.get("examples")?.get("metric")?.text());
    let Some(YamlValue::Map(checks)) = gate.get_mut("checks").map(|it| &mut it.value) else {
        return;
    };
    for MapEntry { key: name, node, .. } in checks {
        if scored.is_none_or(|scored| scored == name.as_str()) || KnownMetric::of(name).is_some() {
            add(node, "metric", name);
        }
    }
}

/// Returns the source of the only entry under `evaluates:`.
fn evaluated_model(evaluation: &YamlNode) -> Option<&str> {
    let [model] = evaluation.get("evaluates")?.entries() else { return None };
    model.node.get("from").unwrap_or(&model.node).text()
}

/// Adds `key` to `map` unless it has it. Diagnostics about the value point at the map.
fn add(map: &mut YamlNode, key: &str, value: &str) {
    if map.get(key).is_none()
        && let YamlValue::Map(entries) = &mut map.value
    {
        let node = YamlNode { span: map.span.clone(), value: YamlValue::Text(value.to_owned()) };
        entries.push(MapEntry { key: key.to_owned(), key_span: map.span.clone(), node });
    }
}
