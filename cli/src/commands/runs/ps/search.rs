//! The form of `runyard ps` that filters and sorts by parameters and metrics.

use runyard_client::Client;
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, duration, json_of, number};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::{add_label_columns, run_table};

const PAGE_SIZE: u32 = 1_000;

/// The flags of `runyard ps` that search.
#[derive(Debug, clap::Args)]
pub(super) struct SearchArgs {
    /// Show the runs that match, such as 'params.lr < 0.01 and metrics.val/acc >= 0.9 and branch =
    /// main'; implies --all
    ///
    /// The operators are `=`, `!=`, `<`, `<=`, `>`, `>=` and `~` (contains, ignoring case).
    ///
    /// The fields are `params.NAME`, `metrics.NAME`, `tags.NAME`, `name`, `user`, `state`,
    /// `created` (a UTC day or time), `age` and `duration` (such as 7d). A pipeline run also has
    /// `pipeline`, `title`, `tags`, `branch`, `commit`, `message`, `pr` and `trigger`. With
    /// --mlflow, a run has `experiment`, `task` and `parent` instead.
    #[arg(long = "where", value_name = "FILTER")]
    filters: Vec<String>,
    /// Show the runs whose name, title, tags, command, branch, commit, commit message or user contains TEXT;
    /// implies --all
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Sort by these fields, such as `metrics.loss`, or `-metrics.acc` for the highest first;
    /// implies --all
    #[arg(long, value_name = "FIELD,…", allow_hyphen_values = true)]
    sort: Vec<String>,
    /// Show these fields, such as `state,branch,params.lr,metrics.loss`
    #[arg(long, value_name = "FIELD,…")]
    columns: Vec<String>,
    /// List the runs that were logged through MLflow instead of pipeline runs; implies --all
    #[arg(long)]
    mlflow: bool,
    /// Leave out finished runs, even if another flag implies --all
    #[arg(long, conflicts_with = "all")]
    active: bool,
}

impl SearchArgs {
    pub(super) fn is_given(&self) -> bool {
        self.implies_all() || !self.columns.is_empty()
    }

    fn implies_all(&self) -> bool {
        self.mlflow || self.search.is_some() || !self.filters.is_empty() || !self.sort.is_empty()
    }

    /// Returns up to `limit` runs, or all of them if `limit` is 0.
    pub(super) async fn find_runs(
        &self,
        client: &Client,
        include_finished: bool,
        limit: u32,
    ) -> Result<FoundRuns> {
        let mut request = v1::SearchRunsRequest {
            project: client.project.clone(),
            filter: self.filters.join(" and "),
            order_by: split_fields(&self.sort),
            columns: split_fields(&self.columns),
            text: self.search.clone().unwrap_or_default(),
            active_only: self.active || !include_finished && !self.implies_all(),
            mlflow: self.mlflow,
            ..v1::SearchRunsRequest::default()
        };

        let mut items = Vec::new();
        loop {
            let remaining = limit.saturating_sub(items.len() as u32);
            request.limit = if limit == 0 { PAGE_SIZE } else { remaining.min(PAGE_SIZE) };
            let read = client.read(|client| {
                let (mut experiments, request) = (client.experiments(), request.clone());
                async move { experiments.search_runs(request).await }
            });
            let mut page = read.await?;
            items.append(&mut page.items);

            if page.next_page_token.is_empty() || limit > 0 && items.len() >= limit as usize {
                let empty_message =
                    match (self.filters.is_empty() && self.search.is_none(), request.active_only) {
                        (true, true) => "No active runs; `runyard ps -a` shows finished ones.",
                        (true, false) => "No runs yet.",
                        (false, _) => "No run matches.",
                    };
                let (is_mlflow, has_chosen_columns) = (self.mlflow, !self.columns.is_empty());
                let response = v1::SearchRunsResponse { items, ..page };
                return Ok(FoundRuns { response, is_mlflow, has_chosen_columns, empty_message });
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// Splits lists of fields at their commas, except within quotes, as in `metrics."acc,none"`.
fn split_fields(lists: &[String]) -> Vec<String> {
    let split = |list: &String| {
        let mut quote = None;
        let is_separator = move |c: char| {
            match quote {
                Some(open) if open == c => quote = None,
                None if matches!(c, '"' | '\'' | '`') => quote = Some(c),
                _ => {}
            }
            c == ',' && quote.is_none()
        };
        list.split(is_separator).map(str::to_owned).collect::<Vec<_>>()
    };
    lists.iter().flat_map(split).collect()
}

/// The printable result of a search.
pub(super) struct FoundRuns {
    pub(super) response: v1::SearchRunsResponse,
    is_mlflow: bool,
    /// Whether the response's columns replace the default ones.
    has_chosen_columns: bool,
    empty_message: &'static str,
}

impl Printable for FoundRuns {
    fn json(&self) -> Result<Value> {
        let item = |item: &v1::ExperimentRun| {
            let mut document = json_of("ExperimentRun", item)?;
            // A pipeline run keeps the fields that it has in any other list.
            let Some(mut run) = document.get_mut("run").map(Value::take) else {
                return Ok(document);
            };
            for field in ["params", "metrics", "columns"] {
                run[field] = document[field].take();
            }
            Ok(run)
        };

        let items: Vec<Value> = self.response.items.iter().map(item).collect::<Result<_>>()?;
        Ok(json!({ "index": self.response.index, "items": items, "total": self.response.total }))
    }

    fn names(&self) -> Vec<String> {
        // `target` is a pipeline run's name or an MLflow run's ID.
        self.response.items.iter().map(|item| item.target.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let (items, fields) = (&self.response.items, &self.response.columns);
        if fields.is_empty() && !self.is_mlflow {
            return run_table(items.iter().flat_map(|item| &item.run), self.empty_message, options);
        }

        let mut columns = vec![Column::untruncated(if self.is_mlflow { "ID" } else { "NAME" })];
        let default_titles: &[&'static str] = match (self.has_chosen_columns, self.is_mlflow) {
            (true, _) => &[],
            (false, true) => &["NAME", "EXPERIMENT", "STATE", "AGE", "TOOK", "BY"],
            (false, false) => &["STATE", "AGE", "TOOK", "BRANCH"],
        };
        columns.extend(default_titles.iter().map(|title| Column::new(title)));
        columns.extend(fields.iter().map(|field| {
            if field.contains('.') {
                Column::with_csv_title(field, field)
            } else {
                Column::with_csv_title(&field.to_uppercase(), field)
            }
        }));

        let mut table = Table::new(columns, self.empty_message);
        for item in items {
            let mut cells = vec![Cell::new(&item.target)];
            cells.extend(default_titles.iter().map(|title| default_cell(title, item, options)));
            cells.extend(fields.iter().map(|field| match field.as_str() {
                "state" => default_cell("STATE", item, options),
                _ => field_cell(field, item.columns.get(field).map_or("", String::as_str), options),
            }));
            table.row(cells);
        }
        if !self.has_chosen_columns {
            add_label_columns(&mut table, &Vec::from_iter(items.iter().flat_map(|item| &item.run)));
        }
        table
    }
}

fn default_cell(title: &str, item: &v1::ExperimentRun, options: &RenderOptions) -> Cell {
    let (run, mlflow) = (item.run.as_ref(), item.mlflow.as_ref());
    match title {
        "NAME" => Cell::new(&item.label),
        "EXPERIMENT" => Cell::new(mlflow.map_or("", |info| &info.experiment)),
        "STATE" => run.map_or_else(|| Cell::state(&item.state), Cell::run_state),
        "AGE" => Cell::age(options, item.created_ms),
        "TOOK" => Cell::duration(
            options,
            run.map_or(item.created_ms, v1::Run::duration_start_ms),
            item.ended_ms,
        ),
        "BY" => Cell::new(mlflow.map_or("", |info| &info.user)),
        _ => Cell::new(run.and_then(|run| run.git.as_ref()).map_or("", |git| &git.branch)),
    }
}

/// Formats the coordinator's text for a field.
fn field_cell(field: &str, text: &str, options: &RenderOptions) -> Cell {
    match (field, text.parse::<u64>()) {
        ("commit", _) => Cell::with_csv(text.get(..8).unwrap_or(text), text),
        ("created", Ok(ms)) => Cell::time(options, ms),
        // `duration` treats a start time of 0 as unknown, so shift both ends by 1 ms.
        ("age" | "duration", Ok(ms)) => Cell::with_csv(duration(0, 1, ms.saturating_add(1)), ms),
        _ if field.starts_with("metrics.") => {
            let numbers: Vec<String> = text.split(", ").flat_map(str::parse).map(number).collect();
            Cell::with_csv(numbers.join(", "), text)
        }
        _ => Cell::new(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(has_chosen_columns: bool) -> FoundRuns {
        let columns = [
            ("duration", "90000"),
            ("params.note", "a\u{1b}[31m"),
            ("metrics.loss", "0.123456, 2"),
        ];
        let item = v1::ExperimentRun {
            target: "t-1".into(),
            state: "failed".into(),
            run: Some(v1::Run { name: "t-1".into(), state: "failed".into(), ..Default::default() }),
            metrics: [("loss".into(), 0.5)].into(),
            columns: columns.map(|(field, text)| (field.into(), text.into())).into(),
            ..Default::default()
        };
        let columns = columns.map(|(field, _)| field.into()).into();
        let response = v1::SearchRunsResponse { items: vec![item], columns, ..Default::default() };
        FoundRuns { response, is_mlflow: false, has_chosen_columns, empty_message: "" }
    }

    #[test]
    fn columns_are_rounded_in_tables_and_exact_in_csv() {
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = found(false).table(&options).render(&options);
        assert!(text.contains("✗ failed") && text.contains("0.1235, 2"), "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
        let csv = found(true).table(&options).csv();
        assert!(csv.starts_with("name,duration,params.note,metrics.loss\nt-1,90000,"), "{csv}");
        assert!(csv.ends_with("\"0.123456, 2\"\n"), "{csv}");
    }

    #[test]
    fn json_item_is_a_run_with_its_metrics() {
        let item = &found(false).json().expect("JSON")["items"][0];
        assert_eq!((&item["name"], &item["metrics"]["loss"]), (&json!("t-1"), &json!(0.5)));
    }

    #[test]
    fn lists_of_fields_are_split_outside_quotes() {
        let lists = ["state,metrics.\"acc,none\"".to_owned(), "-age".to_owned()];
        assert_eq!(split_fields(&lists), ["state", "metrics.\"acc,none\"", "-age"]);
    }
}
