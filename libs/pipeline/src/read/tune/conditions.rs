//! Resolves the `when:` of conditional hyperparameters, and orders them after those they name.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::Name;

use super::space::{hyperparameter_name, report_unknown};
use super::values::value_in;
use crate::codes::Code;
use crate::model::{Distribution, TuneParameter};
use crate::read::context::ReadContext;
use crate::yaml::{YamlNode, YamlValue};

/// The values that each named hyperparameter must have.
type Condition = BTreeMap<Name, Vec<String>>;

/// A hyperparameter whose `when` has not been read yet.
pub(super) struct UnresolvedParameter<'n> {
    pub(super) parameter: TuneParameter,
    /// The `when:` maps of the hyperparameter and of the groups around it.
    pub(super) conditions: Vec<&'n YamlNode>,
}

/// Returns the hyperparameters with their conditions, in file order as far as those allow.
pub(super) fn resolve(
    cx: &mut ReadContext<'_>,
    mut waiting: Vec<UnresolvedParameter<'_>>,
) -> Option<Vec<TuneParameter>> {
    let conditions: Vec<_> = waiting.iter().map(|one| condition(cx, one, &waiting)).collect();
    for (one, condition) in waiting.iter_mut().zip(conditions) {
        one.parameter.when = condition?;
    }
    let mut ordered: Vec<TuneParameter> = Vec::new();
    // What must hold for a trial to have each hyperparameter, including its parents' conditions.
    let mut implied: BTreeMap<Name, Condition> = BTreeMap::new();
    while !waiting.is_empty() {
        let is_ready = |one: &UnresolvedParameter<'_>| {
            one.parameter.when.keys().all(|name| implied.contains_key(name))
        };
        let Some(next) = waiting.iter().position(is_ready) else {
            report_cycle(cx, &waiting);
            return None;
        };
        let UnresolvedParameter { parameter, conditions } = waiting.remove(next);
        let mut all = parameter.when.clone();
        for (name, values) in parameter.when.keys().filter_map(|name| implied.get(name)).flatten() {
            restrict(&mut all, name, values);
        }
        if let Some((other, _)) = all.iter().find(|(_, values)| values.is_empty()) {
            let message = format!(
                "no trial can have `{}`: its conditions require different values of `{other}`",
                parameter.name
            );
            cx.error(Code::BadSearchSpace, &conditions.last()?.span, message);
            cx.help(
                "a trial must also meet the conditions of the hyperparameters that `when` names",
            );
            return None;
        }
        implied.insert(parameter.name.clone(), all);
        ordered.push(parameter);
    }
    Some(ordered)
}

/// Adds the requirement that `name` has one of `values`.
fn restrict(condition: &mut Condition, name: &Name, values: &[String]) {
    let allowed: BTreeSet<&String> = values.iter().collect();
    let known = condition.entry(name.clone()).or_insert_with(|| values.to_vec());
    known.retain(|value| allowed.contains(value));
}

fn condition(
    cx: &mut ReadContext<'_>,
    of: &UnresolvedParameter<'_>,
    all: &[UnresolvedParameter<'_>],
) -> Option<Condition> {
    let parameters = || all.iter().map(|one| &one.parameter);
    let mut condition = Condition::new();
    for node in &of.conditions {
        let Some(entries) = cx.entries(node, "`when`") else {
            cx.help("name a hyperparameter and its values: `when: { optimizer: [sgd, rmsprop] }`");
            return None;
        };
        for entry in entries {
            let name = hyperparameter_name(cx, &entry.key, &entry.key_span)?;
            let Some(parent) = parameters().find(|parameter| parameter.name == name) else {
                report_unknown(cx, entry, parameters());
                return None;
            };
            if matches!(
                parent.distribution,
                Distribution::Uniform { step: None, .. }
                    | Distribution::Normal { step: None, .. }
                    | Distribution::Beta { step: None, .. }
            ) {
                let message = format!("`{name}` is continuous, so it never has an exact value");
                cx.error(Code::BadSearchSpace, &entry.key_span, message);
                cx.help("`when` can name a hyperparameter with `values`, integers or a `q`");
                return None;
            }
            let items = match &entry.node.value {
                YamlValue::List(_) => cx.one_or_many(&entry.node, "the list in `when`", usize::MAX),
                _ => std::slice::from_ref(&entry.node),
            };
            let values: Option<Vec<_>> = items.iter().map(|v| value_in(cx, v, parent)).collect();
            restrict(&mut condition, &name, &values.filter(|values| !values.is_empty())?);
        }
    }
    Some(condition)
}

/// Reports a cycle among `waiting`, each of which names another of them.
fn report_cycle(cx: &mut ReadContext<'_>, waiting: &[UnresolvedParameter<'_>]) {
    let (mut path, mut at) = (Vec::new(), 0);
    while !path.contains(&at) {
        path.push(at);
        let when = &waiting[at].parameter.when;
        at = waiting.iter().position(|one| when.contains_key(&one.parameter.name)).unwrap_or(at);
    }
    let cycle = path.into_iter().skip_while(|index| *index != at).chain([at]);
    let names: Vec<_> = cycle.map(|index| waiting[index].parameter.name.as_str()).collect();
    let span = waiting[at].conditions.last().map_or(0..0, |node| node.span.clone());
    let message = format!("the conditions form a cycle: {}", names.join(" → "));
    cx.error(Code::BadSearchSpace, &span, message);
    cx.help("remove one of these conditions");
}
