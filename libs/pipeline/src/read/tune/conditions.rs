//! Resolves the `when:` of conditional hyperparameters, and orders them after those they name.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::Name;

use super::space::{hyperparameter_name, report_unknown_hyperparameter};
use super::values::read_allowed_value;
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
pub(super) fn resolve_conditions(
    cx: &mut ReadContext<'_>,
    mut pending: Vec<UnresolvedParameter<'_>>,
) -> Option<Vec<TuneParameter>> {
    let conditions: Vec<_> =
        pending.iter().map(|unresolved| read_condition(cx, unresolved, &pending)).collect();
    for (unresolved, condition) in pending.iter_mut().zip(conditions) {
        unresolved.parameter.when = condition?;
    }

    let mut ordered: Vec<TuneParameter> = Vec::new();
    // What must hold for a trial to have each hyperparameter, including its parents' conditions.
    let mut full_conditions: BTreeMap<Name, Condition> = BTreeMap::new();
    while !pending.is_empty() {
        let is_ready = |unresolved: &UnresolvedParameter<'_>| {
            unresolved.parameter.when.keys().all(|name| full_conditions.contains_key(name))
        };
        let Some(ready_index) = pending.iter().position(is_ready) else {
            report_cycle(cx, &pending);
            return None;
        };
        let UnresolvedParameter { parameter, conditions } = pending.remove(ready_index);

        let mut full_condition = parameter.when.clone();
        for (name, values) in
            parameter.when.keys().filter_map(|name| full_conditions.get(name)).flatten()
        {
            restrict(&mut full_condition, name, values);
        }
        if let Some((parent, _)) = full_condition.iter().find(|(_, values)| values.is_empty()) {
            let message = format!(
                "no trial can have `{}`: its conditions require different values of `{parent}`",
                parameter.name
            );
            cx.error(Code::BadSearchSpace, &conditions.last()?.span, message);
            cx.help(
                "a trial must also meet the conditions of the hyperparameters that `when` names",
            );
            return None;
        }

        full_conditions.insert(parameter.name.clone(), full_condition);
        ordered.push(parameter);
    }
    Some(ordered)
}

/// Adds the requirement that `name` has one of `values`.
fn restrict(condition: &mut Condition, name: &Name, values: &[String]) {
    let allowed: BTreeSet<&String> = values.iter().collect();
    let current_values = condition.entry(name.clone()).or_insert_with(|| values.to_vec());
    current_values.retain(|value| allowed.contains(value));
}

fn read_condition(
    cx: &mut ReadContext<'_>,
    dependent: &UnresolvedParameter<'_>,
    declared: &[UnresolvedParameter<'_>],
) -> Option<Condition> {
    let parameters = || declared.iter().map(|unresolved| &unresolved.parameter);
    let mut condition = Condition::new();
    for node in &dependent.conditions {
        let Some(entries) = cx.entries(node, "`when`") else {
            cx.help("name a hyperparameter and its values: `when: { optimizer: [sgd, rmsprop] }`");
            return None;
        };
        for entry in entries {
            let name = hyperparameter_name(cx, &entry.key, &entry.key_span)?;
            let Some(parent) = parameters().find(|parameter| parameter.name == name) else {
                report_unknown_hyperparameter(cx, entry, parameters());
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
            let values: Option<Vec<_>> =
                items.iter().map(|item| read_allowed_value(cx, item, parent)).collect();
            restrict(&mut condition, &name, &values.filter(|values| !values.is_empty())?);
        }
    }
    Some(condition)
}

/// Reports a cycle among `pending`, each of which names another of them.
fn report_cycle(cx: &mut ReadContext<'_>, pending: &[UnresolvedParameter<'_>]) {
    let mut path = Vec::new();
    let mut current = 0;
    while !path.contains(&current) {
        path.push(current);
        let when = &pending[current].parameter.when;
        current = pending
            .iter()
            .position(|unresolved| when.contains_key(&unresolved.parameter.name))
            .unwrap_or(current);
    }

    let cycle = path.into_iter().skip_while(|index| *index != current).chain([current]);
    let names: Vec<_> = cycle.map(|index| pending[index].parameter.name.as_str()).collect();
    let span = pending[current].conditions.last().map_or(0..0, |node| node.span.clone());
    let message = format!("the conditions form a cycle: {}", names.join(" → "));
    cx.error(Code::BadSearchSpace, &span, message);
    cx.help("remove one of these conditions");
}
