//! Compares JSON answers with recorded ones. Added fields are allowed.

use runyard_harness::wait_for;
use serde::Deserialize;
use serde_json::Value;

use crate::cluster::{RecordedCluster, TIMEOUT};

/// Fields whose value may differ, by the start of the command. Their type is still compared.
///
/// Text that a release stored, such as the reason of a task, must not be listed here.
const MASKED: &[(&str, &str)] = &[
    // Prose that the binary composes when it answers.
    ("", "error.message"),
    ("", "error.help"),
    ("", "error.causes"),
    ("events", "items.message"),
    ("why", "events.message"),
    ("why", "items.sentence"),
    ("why", "items.next"),
    ("gate show", "text"),
    ("gate show", "markdown"),
    ("deploy get", "rollout.status"),
    ("deploy get", "pins.message"),
    ("deploy get", "hotfix_advice"),
    ("pin", "items.message"),
    ("results check", "notes"),
    ("whoami", "origin"),
    // Without its agent, the node turns from `ready` to `unreachable` some seconds after the coordinator starts.
    ("nodes ls", "items.liveness"),
    ("nodes get", "liveness"),
    // Its deployments are then down.
    ("deploy ls", "items.health"),
    ("deploy ls", "items.health_reason"),
    ("deploy ls", "items.status"),
    ("deploy get", "health"),
    ("deploy get", "health_reason"),
    ("deploy get", "status"),
    // An added warning: pending rows wait for an agent, and none runs here.
    ("deploy get", "capture.problem"),
    // These triggers' files have version 1 or 2. `wait_refused_firing` checks that the problem has the remedy.
    ("triggers ls", "items.problem"),
    // The hold of a step runs while a coordinator does.
    ("deploy get", "rollout.hold_left_ms"),
    // The port and the temporary folder of this test run.
    ("whoami", "addresses"),
    ("backup ls", "items.file"),
];

/// Further such fields of the recordings before a release, whose agents do not run here and so stay outdated.
const MASKED_BEFORE: &[(&str, &str, &str)] = &[
    // An outdated agent gets no new work, and its health says so.
    ("0.6.0", "nodes ls", "items.health"),
    ("0.6.0", "nodes get", "health"),
    // A gateway of 0.1.0 gets no routes, so its URL is not listed.
    ("0.2.0", "deploy ls", "items.addresses"),
    ("0.2.0", "deploy get", "addresses"),
];

/// An entry of `answers.json`.
#[derive(Debug, Deserialize)]
pub(crate) struct RecordedAnswer {
    pub(crate) command: String,
    exit_code: i32,
    pub(crate) json: Value,
}

impl RecordedAnswer {
    /// Runs the command again and returns how its answer differs.
    fn differences(&self, cluster: &RecordedCluster) -> Vec<String> {
        // Before 0.7.0, the JSON of `gate diff` had the table's limit.
        let has_old_limit =
            self.command.starts_with("gate diff") && !cluster.release.is_since("0.7.0");
        let limit = if has_old_limit { " -n 10" } else { "" };
        let output = cluster.cli(&format!("{}{limit} -o json", self.command));
        let document = match output.stdout.as_str() {
            "" => output.stderr.lines().last().unwrap_or_default(),
            stdout => stdout,
        };
        let mut current: Value = match serde_json::from_str(document) {
            Ok(current) if output.code == Some(self.exit_code) => current,
            _ => {
                return vec![format!("expected JSON and exit code {} of {output}", self.exit_code)];
            }
        };
        let outdated = (MASKED_BEFORE.iter())
            .filter(|(release, ..)| !cluster.release.is_since(release))
            .map(|&(_, start, field)| (start, field));
        let mut masked: Vec<&str> = (MASKED.iter().copied().chain(outdated))
            .filter(|(start, _)| self.command.starts_with(start))
            .map(|(_, field)| field)
            .collect();
        // A list names the raft index at which it was read, and every start of a coordinator raises that.
        if self.json["items"].is_array() {
            masked.push("index");
        }
        // The audit log grows with every call, so the recorded entries are only its beginning.
        let mut recorded = self.json.clone();
        if self.command.starts_with("audit")
            && let Some(items) = current["items"].as_array_mut()
            && let Some(recorded) = recorded["items"].as_array_mut()
        {
            // An answer may list its own call, which came after the log was stored.
            recorded.pop_if(|entry| entry["call"] == "Fleet/Audit");
            items.truncate(recorded.len());
        }
        // No agent runs here, so the deployments are reported as down if the test takes long enough.
        if self.command.starts_with("events")
            && let Some(items) = current.get_mut("items").and_then(Value::as_array_mut)
        {
            items.retain(|event| event["kind"] != "deployment.down");
        }
        // An added variant: partial outputs have a retention of their own.
        let is_partial = |rule: &Value| rule["kind"] == "partial";
        if self.command.starts_with("storage retention")
            && !self.json["rules"].as_array().into_iter().flatten().any(is_partial)
            && let Some(rules) = current.get_mut("rules").and_then(Value::as_array_mut)
        {
            rules.retain(|rule| !is_partial(rule));
        }
        // A corrected result: if projects shared a name, 0.2.0 showed a URL that answered 300.
        let project_suffix = format!("@{}/", current["project"].as_str().unwrap_or_default());
        if self.command.starts_with("deploy get")
            && !self.json["addresses"].to_string().contains(&project_suffix)
            && let Some(addresses) = current.get_mut("addresses").and_then(Value::as_array_mut)
        {
            for address in addresses {
                *address =
                    address.as_str().unwrap_or_default().replace(&project_suffix, "/").into();
            }
        }
        // An added warning: before 0.7.0, a deploy task did not mention a later rollback.
        if self.command.starts_with("describe") && !cluster.release.is_since("0.7.0") {
            let stages = current.get_mut("stages").and_then(Value::as_array_mut);
            let tasks = (stages.into_iter().flatten())
                .filter_map(|stage| stage.get_mut("tasks").and_then(Value::as_array_mut))
                .flatten();
            for warning in tasks.filter_map(|task| task.get_mut("warning")) {
                let notes = ["was later rolled back", "is being rolled back"];
                if warning.as_str().is_some_and(|text| notes.iter().any(|it| text.contains(it))) {
                    *warning = "".into();
                }
            }
        }
        // A corrected result: before 0.7.0, a revision that a rollback restarted named no run.
        if self.command.starts_with("deploy get")
            && !cluster.release.is_since("0.7.0")
            && let Some(revisions) = recorded.get_mut("revisions").and_then(Value::as_array_mut)
            && let Some(first_run) = revisions.first().map(|first| first["run"].clone())
        {
            for (at, revision) in revisions.iter_mut().enumerate() {
                if revision["run"] == "" && current["revisions"][at]["run"] == first_run {
                    revision["run"] = first_run.clone();
                }
            }
        }
        reword(&mut recorded, "");
        let differences = value_differences(&recorded, &current, "", &masked).into_iter();
        differences.map(|difference| format!("`{}`: {difference}", self.command)).collect()
    }
}

/// Makes the changes that the changelog of 0.7.0 lists to the prose that the binary composes when it
/// answers. The rest of such a field is still compared, and so are stored texts. `key` names `value`.
fn reword(value: &mut Value, key: &str) {
    match (value, key) {
        (Value::Object(fields), _) => fields.iter_mut().for_each(|(key, value)| reword(value, key)),
        (Value::Array(notes), "status_notes") => notes.retain(|note| note != "unproven"),
        (Value::Array(items), _) => items.iter_mut().for_each(|item| reword(item, key)),
        (Value::String(text), "notes") => {
            *text = text.replace(
                "Give related examples, such as one speaker's or one month's, the same `cluster_id`.",
                "To say which examples are related, give them the same `cluster_id`, and each independent one its own. With `examples:`, name the column that groups them in `cluster:`.",
            );
        }
        (Value::String(text), "reason") => {
            *text = text.replace(", unproven until it has answered enough requests well", "");
        }
        (Value::String(text), "override_command") => {
            *text = text.replace("gate approve", "approve")
        }
        _ => {}
    }
}

/// Waits until every command gives its recorded answer. A coordinator may first have to rebuild its read model.
#[track_caller]
pub(crate) fn assert_answers<'a>(
    cluster: &RecordedCluster,
    answers: impl IntoIterator<Item = &'a RecordedAnswer>,
) {
    let mut pending: Vec<_> = answers.into_iter().collect();
    assert!(!pending.is_empty(), "no answers to compare");
    wait_for("the recorded answers", TIMEOUT, || {
        let mut report = Vec::new();
        pending.retain(|answer| {
            let differences = answer.differences(cluster);
            report.extend_from_slice(&differences);
            !differences.is_empty()
        });
        if report.is_empty() { Ok(()) } else { Err(format!("\n{}", report.join("\n"))) }
    });
}

fn is_one_seed_note(note: &Value) -> bool {
    note.as_str().is_some_and(|text| text.starts_with("With one seed"))
}

/// Lists the recorded values that `current` lacks or has changed. A path joins keys with dots and omits list indices.
pub(crate) fn value_differences(
    recorded: &Value,
    current: &Value,
    path: &str,
    masked: &[&str],
) -> Vec<String> {
    // Only a verdict that claims a gain has the note on one seed.
    if path.ends_with("notes")
        && let Some((old, new)) = recorded.as_array().zip(current.as_array())
        && !new.iter().any(is_one_seed_note)
        && old.iter().any(is_one_seed_note)
    {
        let rest = old.iter().filter(|note| !is_one_seed_note(note)).cloned().collect();
        return value_differences(&Value::Array(rest), current, path, masked);
    }
    match (recorded, current) {
        _ if masked.contains(&path) && type_name(recorded) == type_name(current) => Vec::new(),
        (Value::Object(recorded), Value::Object(current)) => recorded
            .iter()
            .flat_map(|(key, value)| match current.get(key) {
                Some(now) => value_differences(value, now, &join(path, key), masked),
                None => vec![format!("{} is missing", join(path, key))],
            })
            .collect(),
        (Value::Array(recorded), Value::Array(current)) if recorded.len() == current.len() => {
            let pairs = recorded.iter().zip(current);
            pairs.flat_map(|(value, now)| value_differences(value, now, path, masked)).collect()
        }
        _ if recorded == current => Vec::new(),
        _ => vec![format!("{path} was {recorded}, is {current}")],
    }
}

/// Lists the fields of a recorded shape that none of `values` has with that type.
///
/// A shape is a JSON value with type names in place of scalars, and with one merged item in each list.
pub(crate) fn shape_differences(shape: &Value, values: &[&Value], path: &str) -> Vec<String> {
    let expected = shape.as_str().unwrap_or_else(|| type_name(shape));
    if !values.iter().any(|value| type_name(value) == expected) {
        return vec![format!("{path} is missing, or is no {expected}")];
    }
    match shape {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(key, field)| {
                let found: Vec<_> = values.iter().filter_map(|value| value.get(key)).collect();
                shape_differences(field, &found, &join(path, key))
            })
            .collect(),
        Value::Array(item) => {
            let found: Vec<_> =
                values.iter().filter_map(|value| value.as_array()).flatten().collect();
            item.iter().flat_map(|item| shape_differences(item, &found, path)).collect()
        }
        _ => Vec::new(),
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    }
}

#[test]
fn comparison_allows_added_fields_and_reports_every_other_change() {
    use serde_json::json;

    let recorded = json!({ "items": [{ "name": "a", "text": "old words" }] });
    let shape = json!({ "items": [{ "name": "string", "text": "string" }] });
    for (current, same_values, same_shape) in [
        (json!({ "items": [{ "name": "a", "text": "new words", "added": 1 }] }), true, true),
        (json!({ "items": [{ "name": "b", "text": "old words" }] }), false, true),
        (json!({ "items": [{ "name": "a", "text": 1 }] }), false, false),
        (json!({ "items": [{ "name": "a" }] }), false, false),
        (json!({ "items": [] }), false, false),
    ] {
        let differences = value_differences(&recorded, &current, "", &["items.text"]);
        assert_eq!(differences.is_empty(), same_values, "{current}: {differences:?}");
        let differences = shape_differences(&shape, &[&current], "");
        assert_eq!(differences.is_empty(), same_shape, "{current}: {differences:?}");
    }
}
