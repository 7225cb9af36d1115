//! The fields of a run by which a search filters and sorts.

use std::fmt;

use runyard_search::FieldValue;
use runyard_state::entity::TriggerKind;
use runyard_support::truncate_with_ellipsis;

use super::SearchError;
use super::row::SearchRow;

/// A property of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RunField {
    Name,
    State,
    User,
    Created,
    Age,
    Duration,
    Pipeline,
    Title,
    TagNames,
    Branch,
    Commit,
    Message,
    PullRequest,
    Trigger,
    Experiment,
    Task,
    Parent,
    Param(String),
    Metric(String),
    Tag(String),
}

const COMMON_FIELDS: &[(&str, RunField)] = &[
    ("name", RunField::Name),
    ("state", RunField::State),
    ("user", RunField::User),
    ("created", RunField::Created),
    ("age", RunField::Age),
    ("duration", RunField::Duration),
];
const PIPELINE_FIELDS: &[(&str, RunField)] = &[
    ("pipeline", RunField::Pipeline),
    ("branch", RunField::Branch),
    ("commit", RunField::Commit),
    ("message", RunField::Message),
    ("pr", RunField::PullRequest),
    ("trigger", RunField::Trigger),
    ("title", RunField::Title),
    ("tags", RunField::TagNames),
];
const MLFLOW_FIELDS: &[(&str, RunField)] =
    &[("experiment", RunField::Experiment), ("task", RunField::Task), ("parent", RunField::Parent)];

impl RunField {
    /// Parses a field of MLflow runs or of pipeline runs, such as `branch` or `params."a b"`.
    pub(super) fn parse(text: &str, is_mlflow: bool) -> Result<Self, SearchError> {
        let named_fields =
            COMMON_FIELDS.iter().chain(if is_mlflow { MLFLOW_FIELDS } else { PIPELINE_FIELDS });
        let (group, key) = text.split_once('.').unwrap_or((text, ""));
        let unquoted = ['"', '\'', '`']
            .into_iter()
            .find_map(|quote| key.strip_prefix(quote)?.strip_suffix(quote))
            .unwrap_or(key);
        match (group, unquoted) {
            ("pull_request", "") if !is_mlflow => return Ok(Self::PullRequest),
            (_, "") => {}
            ("params" | "param", key) => return Ok(Self::Param(key.to_owned())),
            ("metrics" | "metric", key) => return Ok(Self::Metric(key.to_owned())),
            ("tags" | "tag", key) => return Ok(Self::Tag(key.to_owned())),
            _ => {}
        }
        if let Some((_, field)) = named_fields.clone().find(|(name, _)| *name == text) {
            return Ok(field.clone());
        }

        let groups = ["params", "metrics", "tags"];
        let names = named_fields.map(|(name, _)| *name);
        let short_text = truncate_with_ellipsis(text, 100);
        let suggestion = match key {
            "" => closest_match(text, names.clone()).map(str::to_owned),
            _ => closest_match(group, groups.iter().copied())
                .map(|group| format!("{group}.{}", truncate_with_ellipsis(key, 100))),
        };
        let remedy = match suggestion {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => format!(
                "a parameter is written `params.{short_text}`, a metric `metrics.{short_text}`."
            ),
        };
        let names: Vec<&str> = names.collect();
        Err(SearchError(format!(
            "unknown field `{short_text}`; {remedy} The fields are {}, {}.NAME",
            names.join(", "),
            groups.join(".NAME, ")
        )))
    }

    /// Returns the kind and the name of a field that only some runs have.
    pub(super) fn kind_and_key(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Param(name) => Some(("parameter", name)),
            Self::Metric(name) => Some(("metric", name)),
            Self::Tag(name) => Some(("tag", name)),
            _ => None,
        }
    }

    /// Returns the field's values in `row`: none if the run lacks it, and several if several of its
    /// tasks have it. Times are in milliseconds.
    pub(super) fn values<'a>(&self, row: &'a SearchRow, now_ms: u64) -> Vec<FieldValue<'a>> {
        let summary = &row.message;
        let (run, mlflow) = (summary.run.as_ref(), summary.mlflow.as_ref());
        let git = run.and_then(|run| run.git.as_ref());
        let trigger = run.and_then(|run| run.trigger.as_ref());
        let text =
            |text: Option<&'a String>| vec![FieldValue::Text(text.map_or("", String::as_str))];
        let number = |number: Option<u64>| {
            Vec::from_iter(number.map(|number| FieldValue::Number(number as f64)))
        };

        match self {
            // An MLflow run's `label` is its name, and its `target` is its ID.
            Self::Name => {
                text(Some(if mlflow.is_some() { &summary.label } else { &summary.target }))
            }
            Self::State => text(Some(&summary.state)),
            Self::User => text(run.map(|run| &run.principal).or(mlflow.map(|info| &info.user))),
            Self::Created => number(Some(summary.created_ms)),
            Self::Age => number(Some(now_ms.saturating_sub(summary.created_ms))),
            Self::Duration => {
                let started = run.map_or(summary.created_ms, |run| run.duration_start_ms());
                let ended = if summary.ended_ms == 0 { now_ms } else { summary.ended_ms };
                number((started > 0).then(|| ended.saturating_sub(started)))
            }
            Self::Pipeline => text(run.map(|run| &run.pipeline)),
            Self::Title => text(Some(&summary.title)),
            Self::TagNames => row.tags().map(|(name, _)| FieldValue::Text(name)).collect(),
            Self::Branch => text(git.map(|git| &git.branch)),
            Self::Commit => text(git.map(|git| &git.commit)),
            Self::Message => text(git.map(|git| &git.subject)),
            Self::PullRequest => {
                number(trigger.map(|trigger| trigger.pull_request).filter(|number| *number > 0))
            }
            Self::Trigger => {
                let kind = trigger.map_or(TriggerKind::Manual.name(), |trigger| &trigger.kind);
                vec![FieldValue::Text(kind)]
            }
            Self::Experiment => text(mlflow.map(|info| &info.experiment)),
            Self::Task => text(mlflow.map(|info| &info.task)),
            Self::Parent => text(mlflow.map(|info| &info.parent_id)),
            Self::Param(key) => {
                row.values.params.get(key).iter().map(|value| FieldValue::Text(value)).collect()
            }
            Self::Metric(key) => {
                row.values.metrics.get(key).into_iter().copied().map(FieldValue::Number).collect()
            }
            Self::Tag(key) => {
                let tag = row.tags().find(|(name, _)| *name == key);
                Vec::from_iter(tag.map(|(_, value)| FieldValue::Text(value)))
            }
        }
    }
}

impl fmt::Display for RunField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Param(name) => write!(f, "params.{name}"),
            Self::Metric(name) => write!(f, "metrics.{name}"),
            Self::Tag(name) => write!(f, "tags.{name}"),
            _ => {
                let mut fields = COMMON_FIELDS.iter().chain(PIPELINE_FIELDS).chain(MLFLOW_FIELDS);
                f.write_str(fields.find(|(_, field)| field == self).map_or("", |(name, _)| name))
            }
        }
    }
}

/// Returns the candidate that `word` is most likely a misspelling or a part of.
pub(super) fn closest_match<'a>(
    word: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let word = truncate_with_ellipsis(word, 200).to_lowercase();
    let similarity = |candidate: &str| {
        let candidate = candidate.to_lowercase();
        let is_close = strsim::osa_distance(&word, &candidate) <= 1
            || word.len() > 2 && candidate.contains(&word);
        strsim::jaro_winkler(&word, &candidate).max(if is_close { 0.85 } else { 0.0 })
    };

    let scores = candidates.map(|candidate| (similarity(candidate), candidate));
    let best = scores.reduce(|best, next| if next.0 > best.0 { next } else { best });
    best.filter(|(similarity, _)| *similarity >= 0.8).map(|(_, candidate)| candidate)
}
