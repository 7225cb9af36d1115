//! Renders a model version's lineage: how it was produced, and its history since.

use runyard_errors::Result;
use runyard_evaluation::gate::DecisionRecord;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, escape_controls, json_of, number,
    wrap_with_indent,
};
use runyard_proto::v1;
use serde_json::Value;

use crate::commands::inspect::describe::{format_fields, git_line};

#[derive(Debug)]
pub(super) struct LineageView(pub(super) v1::LineageResponse);

impl Printable for LineageView {
    fn json(&self) -> Result<Value> {
        json_of("LineageResponse", &self.0)
    }

    fn names(&self) -> Vec<String> {
        vec![format!("{}@{}", self.0.model, self.0.version)]
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [Column::untruncated("WHEN"), Column::new("WHAT"), Column::new("ABOUT")];
        let mut table = Table::new(columns, "No recorded events.");
        for event in &self.0.events {
            table.row([
                Cell::time(options, event.at_ms),
                Cell::new(if event.message.is_empty() { &event.kind } else { &event.message }),
                Cell::new(&event.subject),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let lineage = &self.0;
        let git = lineage.git.clone().unwrap_or_default();
        let mut params: Vec<String> =
            lineage.params.iter().map(|(name, value)| format!("{name}={value}")).collect();
        params.sort();
        let rows = match lineage.evaluation_rows {
            0 => String::new(),
            rows => format!("{} ({})", count(rows, "row"), short_digest(&lineage.evaluation_root)),
        };

        // A coordinator before 0.7.0 sends only the recorded status.
        let status = if lineage.standing.is_empty() { &lineage.status } else { &lineage.standing };

        let mut out = format_fields(&[
            ("model", format!("{} version {}", lineage.model, lineage.version)),
            ("aliases", lineage.aliases.join(", ")),
            ("status", status.clone()),
            ("run", lineage.run.clone()),
            ("commit", git_line(&git)),
            ("params", params.join(" ")),
            ("by", lineage.principal.clone()),
            ("code", short_digest(&lineage.code_root)),
            ("evaluation", rows),
            ("gate", lineage.gate_task.clone()),
            ("approver", lineage.approver.clone()),
            ("record", short_digest(&lineage.gate_record)),
        ]);

        if !lineage.still_serving.is_empty() {
            out.push('\n');
            for line in &lineage.still_serving {
                out.push_str(&wrap_with_indent(&escape_controls(line), options.width));
            }
        }

        if !lineage.data.is_empty() {
            out.push_str("\ndata\n");
            for data in &lineage.data {
                out.push_str(&format!(
                    "  {}.{}  {}  {}\n",
                    escape_controls(&data.stage),
                    escape_controls(&data.name),
                    escape_controls(&data.source),
                    short_digest(&data.root)
                ));
            }
        }

        let checks = format_checks(&lineage.gate_json);
        if !checks.is_empty() {
            out.push_str("\ngate checks\n");
            checks.lines().for_each(|line| out.push_str(&wrap_with_indent(line, options.width)));
        }
        if !lineage.events.is_empty() {
            out.push_str(&format!("\nhistory\n{}", self.table(options).render(options)));
        }
        Some(out)
    }
}

/// Abbreviates a digest to 12 characters.
fn short_digest(digest: &str) -> String {
    escape_controls(&digest.chars().take(12).collect::<String>())
}

/// Formats the names and figures of the checks in a gate's decision record. Falls back to generic
/// JSON for other versions of the record.
fn format_checks(record: &str) -> String {
    if let Ok(record) = DecisionRecord::from_bytes(record.as_bytes()) {
        let lines = record.checks.iter().flat_map(|check| {
            let name = escape_controls(&check.name);
            check
                .conditions
                .iter()
                .map(move |condition| format!("  {name}: {}\n", escape_controls(&condition.reason)))
        });
        return lines.collect();
    }

    let Ok(record) = serde_json::from_str::<Value>(record) else { return String::new() };
    let named_checks: Vec<(String, &Value)> = match record.get("checks") {
        Some(Value::Object(map)) => map.iter().map(|(name, check)| (name.clone(), check)).collect(),
        Some(Value::Array(items)) => items
            .iter()
            .map(|item| (item["name"].as_str().unwrap_or_default().to_owned(), item))
            .collect(),
        _ => return String::new(),
    };
    named_checks
        .into_iter()
        .map(|(name, check)| format!("  {}: {}\n", escape_controls(&name), format_figures(check)))
        .collect()
}

/// Formats a check's scalar values and numeric intervals, skipping nested and missing values.
fn format_figures(check: &Value) -> String {
    let Some(map) = check.as_object() else { return String::new() };
    let entries = map.iter().filter(|(key, _)| *key != "name").filter_map(|(key, value)| {
        let value = match value {
            Value::Number(value) => number(value.as_f64()?),
            Value::String(text) if !text.is_empty() => escape_controls(text),
            Value::Bool(value) => value.to_string(),
            Value::Array(pair) if pair.len() == 2 && pair.iter().all(Value::is_number) => {
                let [low, high] = [pair[0].as_f64()?, pair[1].as_f64()?];
                format!("[{}, {}]", number(low), number(high))
            }
            _ => return None,
        };
        Some(format!("{key} {value}"))
    });
    entries.collect::<Vec<_>>().join(", ")
}
