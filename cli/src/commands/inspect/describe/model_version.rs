//! Detail view of one version of a model.

use runyard_errors::Result;
use runyard_output::{
    Cell, Printable, RenderOptions, Table, bytes, count, escape_controls, join_lines, number, time,
    wrap_with_indent,
};
use runyard_proto::v1;
use serde_json::Value;

use super::{ModelView, format_fields};

/// Printable details of a model that has only the selected version.
#[derive(Debug)]
pub(crate) struct ModelVersionView(pub(crate) ModelView);

/// Formats tags or parameters as `KEY=VALUE KEY`.
pub(crate) fn format_key_values(pairs: &std::collections::BTreeMap<String, String>) -> String {
    let pair = |(key, value): (&String, &String)| {
        if value.is_empty() { key.clone() } else { format!("{key}={value}") }
    };
    pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Formats a score as a percentage, or with four significant digits.
pub(crate) fn format_score(metric: &v1::ReleaseMetric) -> String {
    if metric.is_share { format!("{:.2}%", metric.value * 100.0) } else { number(metric.value) }
}

/// Lists each check with its score.
pub(crate) fn format_metrics(metrics: &[v1::ReleaseMetric]) -> String {
    let scores = metrics.iter().map(|metric| format!("{} {}", metric.check, format_score(metric)));
    scores.collect::<Vec<_>>().join(", ")
}

/// Returns the suffix for an alias whose version has yet to reach production.
pub(crate) fn pending_alias_suffix(alias: &v1::Alias) -> &'static str {
    if alias.pending { " (pending)" } else { "" }
}

/// Returns the cell for the number of a model's or a dataset's version.
pub(crate) fn version_cell(number: u64, outdated: bool) -> Cell {
    let mark = if outdated { " (outdated)" } else { "" };
    Cell::with_csv(format!("{number}{mark}"), number)
}

/// Returns the field that explains an outdated version of a model or a dataset.
pub(crate) fn outdated_field(outdated: bool) -> (&'static str, String) {
    let text = if outdated { "a newer run had already registered a version" } else { "" };
    ("outdated", text.to_owned())
}

/// Returns a version's standing. A coordinator before 0.7.0 sends only the recorded status.
pub(super) fn status_label(version: &v1::ModelVersion) -> &str {
    if version.standing.is_empty() { &version.status } else { &version.standing }
}

/// Returns a model's findings and their remedies after a blank line, or nothing.
pub(super) fn format_findings(model: &v1::Model, options: &RenderOptions) -> String {
    let lines = model.findings.iter().flat_map(|it| [&it.text, &it.remedy]);
    let lines = lines.filter(|line| !line.is_empty());
    let text: String =
        lines.map(|line| wrap_with_indent(&escape_controls(line), options.width)).collect();
    if text.is_empty() { text } else { format!("\n{text}") }
}

impl Printable for ModelVersionView {
    fn json(&self) -> Result<Value> {
        self.0.json()
    }

    fn names(&self) -> Vec<String> {
        self.0.names()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        self.0.table(options)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let model = &self.0.0;
        let version = model.versions.first()?;
        let aliases = model.aliases.iter().filter(|alias| alias.version == version.version);
        let aliases = aliases.map(|alias| format!("{}{}", alias.name, pending_alias_suffix(alias)));
        let size = (version.files > 0)
            .then(|| format!("{}, {}", count(version.files, "file"), bytes(version.bytes)));
        let siblings = version.siblings.iter().map(|sibling| sibling.task.as_str());

        let fields = format_fields(&[
            ("model", format!("{}@{}", model.name, version.version)),
            ("aliases", aliases.collect::<Vec<_>>().join(",")),
            ("status", status_label(version).to_owned()),
            ("scores", format_metrics(&version.metrics)),
            outdated_field(version.outdated),
            ("description", join_lines(&version.description)),
            ("tags", format_key_values(&version.tags)),
            ("size", size.unwrap_or_default()),
            ("created", time(version.created_ms)),
            ("by", version.principal.clone()),
            ("source", version.source.clone()),
            ("task", version.task.clone()),
            ("other seeds", siblings.collect::<Vec<_>>().join(", ")),
            ("commit", version.commit.clone()),
            ("tuned", format_key_values(&version.tuned_params)),
            ("made from", version.made_from.join(", ")),
            ("gate record", version.gate_record.clone()),
            ("root", version.root.clone()),
        ]);
        Some(format!("{fields}{}", format_findings(model, options)))
    }
}
