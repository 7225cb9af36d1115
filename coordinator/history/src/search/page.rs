//! Collects one page of a search from all of a project's runs.

use std::cmp::Reverse;
use std::collections::HashMap;

use prost::Message as _;
use runyard_proto::v1::{ExperimentRun, SearchRunsRequest, SearchRunsResponse};
use runyard_search::{FieldValue, SearchPage};
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::RunState;

use super::SearchError;
use super::comparison::FieldComparison;
use super::field::{RunField, closest_match};
use super::order::{SearchOrder, SortPosition};
use super::row::SearchRow;
use super::syntax::split_filter;
use crate::run_values::{ValuesByName, is_same_param};

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;
/// A page ends early once its runs exceed this size.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a filter, a search text or a field's name.
const TEXT_BYTES_MAX: usize = 4_096;
/// Maximum number of comparisons, of fields to sort by, and of columns.
const TERMS_MAX: usize = 100;
const NAMES_RETURNED_MAX: usize = 1_000;
/// Maximum number of distinct names that are counted.
const NAMES_COUNTED_MAX: usize = 20_000;

/// A search in progress. Offer it every run, then finish it.
#[derive(Debug)]
pub struct RunSearch {
    comparisons: Vec<FieldComparison>,
    lowercase_text: String,
    is_active_only: bool,
    order: SearchOrder,
    /// Where the previous page ended.
    after: Option<SortPosition>,
    limit: usize,
    columns: Vec<RunField>,
    now_ms: u64,
    /// The request's parameters, metrics and tags that no run has had so far.
    unseen_fields: Vec<RunField>,
    /// The field names in all runs, for suggestions; counted only while a field is unseen.
    all_names: NameCounts,
    /// The field names in the runs that match.
    matching_names: NameCounts,
    total: u64,
    rows: Vec<(SortPosition, SearchRow)>,
}

impl RunSearch {
    /// Checks and parses a request.
    pub fn new(request: &SearchRunsRequest, now_ms: u64) -> Result<Self, SearchError> {
        let fields = || request.order_by.iter().chain(&request.columns);
        if fields().chain([&request.filter, &request.text]).any(|text| text.len() > TEXT_BYTES_MAX)
        {
            return Err(SearchError(format!(
                "a filter, a search text or a field is longer than {TEXT_BYTES_MAX} bytes; shorten it"
            )));
        }
        let terms = split_filter(&request.filter)?;
        if terms.len().max(request.order_by.len()).max(request.columns.len()) > TERMS_MAX {
            return Err(SearchError(format!(
                "a search has at most {TERMS_MAX} comparisons, sort fields and columns each"
            )));
        }

        let field = |text: &str| RunField::parse(text.trim(), request.mlflow);
        let comparisons = terms
            .into_iter()
            .map(|(name, operator, value)| FieldComparison::new(field(name)?, operator, value))
            .collect::<Result<Vec<_>, _>>()?;
        let order = SearchOrder::parse(&request.order_by, request.mlflow)?;
        let requested_columns: Vec<RunField> =
            request.columns.iter().map(|text| field(text)).collect::<Result<_, _>>()?;

        let used_fields =
            order.fields().chain(comparisons.iter().map(|comparison| &comparison.field));
        let unseen_fields = distinct(
            used_fields.chain(&requested_columns).filter(|field| field.kind_and_key().is_some()),
        );
        let token = Some(&request.page_token).filter(|token| !token.is_empty());
        Ok(Self {
            columns: if requested_columns.is_empty() {
                unseen_fields.clone()
            } else {
                distinct(requested_columns.iter())
            },
            unseen_fields,
            comparisons,
            lowercase_text: request.text.trim().to_lowercase(),
            is_active_only: request.active_only,
            after: token.map(|token| order.parse_token(token)).transpose()?,
            order,
            limit: match request.limit as usize {
                0 => PAGE_DEFAULT,
                limit => limit.min(PAGE_MAX),
            },
            now_ms,
            all_names: NameCounts::default(),
            matching_names: NameCounts::default(),
            total: 0,
            rows: Vec::new(),
        })
    }

    /// Returns whether finished runs can still change the answer.
    pub fn needs_finished_runs(&self) -> bool {
        !self.is_active_only || !self.unseen_fields.is_empty()
    }

    /// Considers one run.
    pub fn offer(&mut self, row: SearchRow) {
        self.unseen_fields.retain(|field| field.values(&row, self.now_ms).is_empty());
        if !self.unseen_fields.is_empty() {
            self.all_names.count(&row);
        }

        let is_match = (!self.is_active_only
            || RunState::parse(&row.message.state).is_some_and(|state| !state.is_final()))
            && self.comparisons.iter().all(|comparison| comparison.holds(&row, self.now_ms))
            && (self.lowercase_text.is_empty() || row.contains(&self.lowercase_text));
        if !is_match {
            return;
        }

        self.total += 1;
        self.matching_names.count(&row);
        let position = self.order.position(&row, self.now_ms);
        if self.after.as_ref().is_none_or(|after| self.order.compare(&position, after).is_gt()) {
            self.rows.push((position, row));
        }
        if self.rows.len() > 2 * (self.limit + 1) {
            self.keep_first_rows();
        }
    }

    /// Keeps the page, and one more row that shows whether another page follows.
    fn keep_first_rows(&mut self) {
        self.rows.sort_by(|(a, _), (b, _)| self.order.compare(a, b));
        self.rows.truncate(self.limit + 1);
    }

    /// Returns the page.
    ///
    /// # Errors
    /// Fails if the request names a parameter, metric or tag that no run has.
    pub fn finish(mut self) -> Result<SearchRunsResponse, SearchError> {
        if let Some(field) = self.unseen_fields.first() {
            return Err(self.all_names.not_found(field));
        }

        self.keep_first_rows();
        let top_names = |counts| by_frequency(counts).take(NAMES_RETURNED_MAX).map(str::to_owned);
        let param_names: Vec<String> = top_names(&self.matching_names.params).collect();
        let metric_names: Vec<String> = top_names(&self.matching_names.metrics).collect();
        let runs = self.rows.into_iter().map(|(position, mut row)| {
            let cell =
                |field: &RunField| (field.to_string(), column_text(field, &row, self.now_ms));
            row.message.columns = self.columns.iter().map(cell).collect();
            // A run lists `train:loss` as `loss` if no other task has it, but other runs may not.
            let params = sole_values(&row.values.params, &param_names, |a, b| is_same_param(a, b));
            let metrics = sole_values(&row.values.metrics, &metric_names, |_, _| false);
            let mut message = row.into_message();
            message.params.extend(params);
            message.metrics.extend(metrics);
            (position, message)
        });
        let mut page_bytes = 0;
        let is_full = |items: &[ExperimentRun]| {
            page_bytes += items.last().map_or(0, ExperimentRun::encoded_len);
            items.len() == self.limit || page_bytes > PAGE_BYTES_MAX
        };
        let page = SearchPage::fill(runs, is_full, |position| position.token());

        Ok(SearchRunsResponse {
            items: page.items,
            next_page_token: page.next_token.unwrap_or_default(),
            total: self.total,
            param_names,
            metric_names,
            columns: self.columns.iter().map(ToString::to_string).collect(),
            ..SearchRunsResponse::default()
        })
    }
}

/// Returns the value that a filter finds under each of `keys` that names a task, unless it finds
/// different ones.
fn sole_values<T: Clone>(
    values: &ValuesByName<T>,
    keys: &[String],
    is_same: fn(&T, &T) -> bool,
) -> Vec<(String, T)> {
    let sole_value = |key: &String| {
        let found = values.get(key);
        let (&first, others) = found.split_first()?;
        others.iter().all(|&other| is_same(first, other)).then(|| (key.clone(), first.clone()))
    };
    keys.iter().filter(|key| key.contains(':')).filter_map(sole_value).collect()
}

fn distinct<'a>(fields: impl Iterator<Item = &'a RunField>) -> Vec<RunField> {
    let mut distinct = Vec::new();
    for field in fields {
        if !distinct.contains(field) {
            distinct.push(field.clone());
        }
    }
    distinct
}

fn column_text(field: &RunField, row: &SearchRow, now_ms: u64) -> String {
    let texts = field.values(row, now_ms).into_iter().map(|value| match value {
        FieldValue::Missing => String::new(),
        FieldValue::Number(number) => number.to_string(),
        FieldValue::Text(text) => text.to_owned(),
    });
    let mut texts: Vec<String> = texts.collect();
    texts.dedup_by(|a, b| matches!(field, RunField::Param(_)) && is_same_param(a, b));
    texts.join(", ")
}

/// How many runs have each parameter, metric and tag.
#[derive(Debug, Default)]
struct NameCounts {
    params: HashMap<String, u64>,
    metrics: HashMap<String, u64>,
    tags: HashMap<String, u64>,
}

impl NameCounts {
    fn count(&mut self, row: &SearchRow) {
        let add = |counts: &mut HashMap<String, u64>, name: &str| {
            if let Some(count) = counts.get_mut(name) {
                *count += 1;
            } else if counts.len() < NAMES_COUNTED_MAX {
                counts.insert(name.to_owned(), 1);
            }
        };
        row.values.params_by_key().for_each(|(key, _)| add(&mut self.params, &key));
        row.values.metrics_by_key().for_each(|(key, _)| add(&mut self.metrics, &key));
        row.tags().for_each(|(key, _)| add(&mut self.tags, key));
    }

    /// Returns the error for a field that none of the counted runs has.
    fn not_found(&self, field: &RunField) -> SearchError {
        let (kind, name) = field.kind_and_key().unwrap_or_default();
        let (group_counts, group) = match field {
            RunField::Param(_) => (&self.params, "params"),
            RunField::Metric(_) => (&self.metrics, "metrics"),
            _ => (&self.tags, "tags"),
        };

        let (verb, hint) = match field {
            RunField::Metric(_) => ("logged ", " (gates' scores are in `runyard gate show RUN`)"),
            _ => ("", ""),
        };

        let groups = [("params", &self.params), ("metrics", &self.metrics), ("tags", &self.tags)];
        let other_group = groups.into_iter().find(|(_, counts)| counts.contains_key(name));
        let suggestion = other_group.map(|(group, _)| (group, name));
        let remedy = match suggestion
            .or_else(|| Some((group, closest_match(name, by_frequency(group_counts))?)))
        {
            Some((group, name)) => format!("did you mean `{group}.{name}`?"),
            None if group_counts.is_empty() => format!("no run has {verb}any {kind} yet"),
            None => {
                let common_names: Vec<&str> = by_frequency(group_counts).take(10).collect();
                format!("the most common are {}", common_names.join(", "))
            }
        };
        SearchError(format!(
            "no run has {verb}the {kind} `{}`{hint}; {remedy}",
            truncate_with_ellipsis(name, 100)
        ))
    }
}

fn by_frequency(counts: &HashMap<String, u64>) -> impl Iterator<Item = &str> {
    let mut names: Vec<_> = counts.iter().map(|(name, count)| (Reverse(*count), name)).collect();
    names.sort_unstable();
    names.into_iter().map(|(_, name)| name.as_str())
}
