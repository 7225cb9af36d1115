//! `runyard usage --by key`: the deployments' requests and tokens by API key and model.

use std::collections::BTreeMap;

use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of, time_to_minute};
use runyard_proto::v1;
use serde_json::Value;

use crate::commands::inspect::describe::token_sum;

#[derive(Debug)]
pub(super) struct RequestsView {
    /// It has `requests`.
    response: v1::UsageResponse,
    has_keys: bool,
}

impl RequestsView {
    /// Without `has_keys`, adds up the keys of each model.
    pub(super) fn new(mut response: v1::UsageResponse, has_keys: bool) -> Self {
        let requests = response.requests.get_or_insert_default();
        if !has_keys {
            requests.items = sum_by_model(std::mem::take(&mut requests.items));
        }
        Self { response, has_keys }
    }

    pub(super) fn show(&self, env: &CommandContext) -> Result<()> {
        env.printer.show(self)?;
        if let Some(since) = self.response.requests.as_ref().and_then(|it| it.complete_since_ms) {
            let since = time_to_minute(since);
            env.printer.warn(&format!("requests before {since} are no longer on record"));
        }
        if env.printer.is_structured_format() {
            return Ok(());
        }

        let [from, to] = [self.response.since_ms, self.response.until_ms].map(time_to_minute);
        env.printer.note(&format!("From {from} to {to}."));
        if self.items().any(|item| item.uncounted_answers > 0) {
            env.printer.note(
                "The tokens leave out the UNCOUNTED answers, whose server reported none. A stream \
                 needs `stream_options.include_usage`, and must be read to its end.",
            );
        }
        Ok(())
    }

    fn items(&self) -> impl Iterator<Item = &v1::RequestUsage> {
        self.response.requests.iter().flat_map(|requests| &requests.items)
    }

    /// Returns a row's leading values.
    fn grouping_keys<T>(&self, project: T, key: T, model: T) -> Vec<T> {
        if self.has_keys { vec![project, key, model] } else { vec![project, model] }
    }
}

fn sum_by_model(items: Vec<v1::RequestUsage>) -> Vec<v1::RequestUsage> {
    let mut sums = BTreeMap::new();
    for item in items {
        sums.entry((item.project.clone(), model_name(&item)))
            .and_modify(|sum: &mut v1::RequestUsage| {
                sum.requests = sum.requests.saturating_add(item.requests);
                sum.prompt_tokens = sum.prompt_tokens.saturating_add(item.prompt_tokens);
                sum.completion_tokens =
                    sum.completion_tokens.saturating_add(item.completion_tokens);
                sum.uncounted_answers =
                    sum.uncounted_answers.saturating_add(item.uncounted_answers);
            })
            .or_insert(v1::RequestUsage { key: String::new(), ..item });
    }
    sums.into_values().collect()
}

fn model_name(item: &v1::RequestUsage) -> String {
    match item.adapter.as_str() {
        "" => item.deployment.clone(),
        adapter => format!("{}:{adapter}", item.deployment),
    }
}

impl Printable for RequestsView {
    fn json(&self) -> Result<Value> {
        json_of("UsageResponse", &self.response)
    }

    fn names(&self) -> Vec<String> {
        let name = |item: &v1::RequestUsage| {
            self.grouping_keys(item.project.clone(), item.key.clone(), model_name(item)).join("/")
        };
        self.items().map(name).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut columns =
            self.grouping_keys(Column::new("PROJECT"), Column::new("KEY"), Column::new("MODEL"));
        let counts = ["REQUESTS", "PROMPT-TOKENS", "COMPLETION-TOKENS", "UNCOUNTED"];
        columns.extend(counts.map(Column::untruncated));

        let mut table = Table::new(columns, "No deployment answered a request in this period.");
        for item in self.items() {
            let key = match item.key.as_str() {
                "" => Cell::with_csv("(none)", ""),
                key => Cell::new(key),
            };
            let mut cells =
                self.grouping_keys(Cell::new(&item.project), key, Cell::new(model_name(item)));
            let (sums, uncounted) =
                ([item.prompt_tokens, item.completion_tokens], item.uncounted_answers);
            cells.push(Cell::new(item.requests));
            cells.extend(sums.map(|sum| match (sums, uncounted) {
                // No request had a path whose answers have tokens.
                ([0, 0], 0) => Cell::with_csv("-", sum),
                _ => token_sum(sum, uncounted),
            }));
            cells.push(Cell::new(uncounted));
            table.row(cells);
        }
        table
    }
}
