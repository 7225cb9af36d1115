//! Derives each package's environment marker for the lock files of Poetry 1, which record markers
//! only on dependencies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use toml::{Table, Value};

use super::snapshot_reader::{items, strings, text_of};
use super::spec::{normalize_package_name, requirement_name};

/// Markers that stand for constants, which the marker syntax lacks.
const TRUE: &str = "python_version >= \"0\"";
const FALSE: &str = "python_version < \"0\"";
/// Maximum number of different conditions under which one package is needed.
const CONDITIONS_MAX: usize = 256;
const REMEDY: &str =
    "run `poetry lock` with Poetry 2, or use the output of `poetry export` as a requirements file";

/// The markers along one path through the graph, which must all hold.
type Condition = BTreeSet<String>;
/// A package, or one of its extras.
type GraphNode = (String, Option<String>);

/// Returns the packages that `roots` need, each with its marker, which is empty if there is none.
pub(super) fn markers_from_graph<'p>(
    roots: &[(&String, &Value)],
    packages: &[&'p Table],
) -> Result<Vec<(&'p Table, String)>, String> {
    let mut by_name: BTreeMap<String, Vec<&Table>> = BTreeMap::new();
    for package in packages {
        let name = normalize_package_name(text_of(package, "name").unwrap_or_default());
        by_name.entry(name).or_default().push(package);
    }

    let mut pending = VecDeque::new();
    for (name, entries) in roots {
        for entry in items(Some(entries)).filter(|entry| !is_optional(entry)) {
            pending.extend(follow(name, entry, None, &Condition::new())?);
        }
    }

    let mut needed: BTreeMap<GraphNode, Vec<Condition>> = BTreeMap::new();
    while let Some(((name, extra), condition)) = pending.pop_front() {
        let package = match by_name.get(&name).map(Vec::as_slice) {
            Some([package]) => *package,
            Some(_) => {
                return Err(format!(
                    "it has several versions of `{name}`, and no markers to choose by; {REMEDY}"
                ));
            }
            // Poetry locks nothing that the project's range of Python versions rules out.
            None => continue,
        };

        let alternatives = needed.entry((name.clone(), extra.clone())).or_default();
        if alternatives.iter().any(|weaker| weaker.is_subset(&condition)) {
            continue;
        }
        alternatives.retain(|stronger| !condition.is_subset(stronger));
        alternatives.push(condition.clone());
        if alternatives.len() > CONDITIONS_MAX {
            return Err(format!("`{name}` is needed under too many different markers; {REMEDY}"));
        }

        let extras = package.get("extras").and_then(Value::as_table).into_iter().flatten();
        let in_extra: Vec<String> = extras
            .filter(|(name, _)| Some(normalize_package_name(name)) == extra)
            .flat_map(|(_, lines)| strings(Some(lines)).filter_map(requirement_name))
            .collect();
        for (name, entries) in
            package.get("dependencies").and_then(Value::as_table).into_iter().flatten()
        {
            let is_in_extra = in_extra.contains(&normalize_package_name(name));
            for entry in items(Some(entries)).filter(|entry| is_in_extra || !is_optional(entry)) {
                pending.extend(follow(name, entry, extra.as_deref(), &condition)?);
            }
        }
    }

    let selected = needed.into_iter().filter(|((_, extra), _)| extra.is_none());
    let with_marker = |((name, _), conditions): (GraphNode, Vec<Condition>)| {
        let markers =
            conditions.into_iter().map(|condition| join(condition.into_iter().collect(), " and "));
        Some((*by_name.get(&name)?.first()?, any_of_markers(markers.collect())?))
    };
    Ok(selected.filter_map(with_marker).collect())
}

fn is_optional(entry: &Value) -> bool {
    entry.get("optional").and_then(Value::as_bool) == Some(true)
}

/// Returns what a dependency adds, if its dependent is needed with `extra` under `condition`.
fn follow(
    name: &str,
    entry: &Value,
    extra: Option<&str>,
    condition: &Condition,
) -> Result<Vec<(GraphNode, Condition)>, String> {
    let text = |key: &str| entry.get(key).and_then(Value::as_str);
    let Some(marker) = evaluate_extra_terms(text("markers").unwrap_or_default(), extra) else {
        return Ok(Vec::new());
    };

    let python = text("python").map(|range| {
        python_marker(range)
            .ok_or_else(|| format!("cannot read `python = \"{range}\"` of `{name}`; {REMEDY}"))
    });
    let platform = text("platform").map(|platform| match platform.strip_prefix("!=") {
        Some(other) => format!("sys_platform != \"{}\"", other.trim()),
        None => format!("sys_platform == \"{platform}\""),
    });

    let markers = [Some(marker), python.transpose()?, platform].into_iter().flatten();
    let condition: Condition =
        markers.filter(|marker| !marker.is_empty()).chain(condition.iter().cloned()).collect();
    let extras = strings(entry.get("extras")).map(|extra| Some(normalize_package_name(extra)));
    let nodes = extras.chain([None]).map(|extra| (normalize_package_name(name), extra));
    Ok(nodes.map(|node| (node, condition.clone())).collect())
}

/// Returns a marker that holds if any of `markers` does, or `None` if there are none. An empty
/// marker always holds.
pub(super) fn any_of_markers(markers: BTreeSet<String>) -> Option<String> {
    if markers.contains("") {
        return Some(String::new());
    }
    (!markers.is_empty()).then(|| join(markers.into_iter().collect(), " or "))
}

fn join(markers: Vec<String>, operator: &str) -> String {
    match markers.len() {
        0 | 1 => markers.concat(),
        _ => markers.iter().map(|marker| format!("({marker})")).collect::<Vec<_>>().join(operator),
    }
}

/// Evaluates the `extra == "NAME"` terms of a marker, which installers do not accept in a list.
/// Returns `None` if the marker is then plainly false.
pub(super) fn evaluate_extra_terms(marker: &str, extra: Option<&str>) -> Option<String> {
    let evaluate = |rest: &str| {
        let (operator, value) = rest.split_once(['"', '\''])?;
        let (value, after) = value.split_once(['"', '\''])?;
        let is_equal = extra == Some(normalize_package_name(value).as_str());
        let holds = match operator.trim() {
            "==" => is_equal,
            "!=" => !is_equal,
            _ => return None,
        };
        Some((if holds { TRUE } else { FALSE }, rest.len() - after.len()))
    };

    let mut result = String::new();
    let mut rest = marker;
    while let Some((before, after)) = rest.split_once("extra") {
        let (replacement, length) = evaluate(after).unwrap_or(("extra", 0));
        result.extend([before, replacement]);
        rest = &after[length..];
    }

    match (result + rest).as_str() {
        FALSE => None,
        TRUE => Some(String::new()),
        marker => Some(marker.to_owned()),
    }
}

/// Converts a range of Python versions in Poetry's notation, such as `^3.9` or `>=3.8,<3.11`.
fn python_marker(range: &str) -> Option<String> {
    let alternative = |text: &str| {
        let mut terms = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() && rest != "*" {
            let (operator, tail) = rest.split_at(rest.find(|c: char| c.is_ascii_digit())?);
            let (version, tail) = tail.split_once([',', ' ']).unwrap_or((tail, ""));
            terms.push(python_term(operator.trim(), version.trim_end_matches(".*"))?);
            rest = tail.trim_start_matches([',', ' ']);
        }
        Some(terms.join(" and "))
    };

    let alternatives = range.split('|').filter(|text| !text.is_empty()).map(alternative);
    any_of_markers(alternatives.collect::<Option<_>>()?)
}

fn python_term(operator: &str, version: &str) -> Option<String> {
    let parts: Vec<u16> =
        version.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let compare =
        |operator: &str, version: &str| format!("python_full_version {operator} \"{version}\"");
    let range = |end: String| format!("{} and {}", compare(">=", version), compare("<", &end));

    Some(match (operator, parts.as_slice()) {
        ("~" | "~=", [major, minor, _]) | ("~", [major, minor]) => {
            range(format!("{major}.{}", u32::from(*minor) + 1))
        }
        ("^" | "~" | "~=", [major, ..]) | ("" | "==", [major]) => {
            range((u32::from(*major) + 1).to_string())
        }
        ("" | "==", [_, _]) => format!("python_version == \"{version}\""),
        ("!=", [_, _]) => format!("python_version != \"{version}\""),
        ("", _) => compare("==", version),
        ("==" | "!=" | "<" | "<=" | ">" | ">=", _) => compare(operator, version),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn python_ranges_become_markers() {
        for (range, marker) in [
            ("^3.9", Some("V >= \"3.9\" and V < \"4\"")),
            ("~3.9", Some("V >= \"3.9\" and V < \"3.10\"")),
            (">= 3.8, <3.11", Some("V >= \"3.8\" and V < \"3.11\"")),
            ("<3.8 || 3.10.*", Some("(V < \"3.8\") or (python_version == \"3.10\")")),
            ("*", Some("")),
            ("newest", None),
        ] {
            let marker = marker.map(|template| template.replace('V', "python_full_version"));
            assert_eq!(python_marker(range), marker, "{range}");
        }
    }

    #[test]
    fn extra_terms_are_evaluated() {
        assert_eq!(evaluate_extra_terms("extra == \"a\"", None), None);
        assert_eq!(
            evaluate_extra_terms("extra=='My_extra'", Some("my-extra")).as_deref(),
            Some("")
        );
        let mixed = evaluate_extra_terms("os_name == \"extra\" or extra != \"a\"", None);
        assert_eq!(mixed, Some(format!("os_name == \"extra\" or {TRUE}")));
    }
}
