//! The job that compares the stored results behind a gate's decision, example by example.
//!
//! A *side* is one of the two compared models: the candidate, or its baseline.

use runyard_blobs::tree::{ChunkSource, TreeLimits, read_file, read_tree};
use runyard_evaluation::gate::{
    CheckSpec, DecisionRecord, Diff, DiffReport, Goal, ResultsSource, SideRecord,
};
use runyard_evaluation::results::{Results, ResultsOptions, ResultsPart, Table, parse_recorded};
use runyard_proto::v1::GateView;
use runyard_requests::grpc_status;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::Status;

use super::job::PreviewFailure;
use super::media_cells::{DiffAnswer, media_cells};

/// The default and the maximum number of entries in each list.
const LIMIT_DEFAULT: usize = 10;
const LIMIT_MAX: usize = 1_000;

/// The query parameters, which are the options of `runyard gate diff`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DiffQuery {
    pub(super) project: String,
    check: Option<String>,
    /// A column to compare instead of a check, and its better direction.
    score: Option<String>,
    goal: Option<Goal>,
    /// Whether to compare with the check's anchor instead of the champion.
    anchor: bool,
    limit: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GateDiffJob {
    task: String,
    /// `champion` or `anchor`.
    role: String,
    baseline: (SideRecord, Vec<ResultsSource>),
    candidate: (SideRecord, Vec<ResultsSource>),
    options: ResultsOptions,
    /// The first of these that has a score per example is compared.
    checks: Vec<CheckSpec>,
    /// Whether the request names what to compare. If not, a changed column follows `checks`.
    is_chosen: bool,
    limit: usize,
}

impl GateDiffJob {
    pub(super) fn new(gate: &GateView, query: &DiffQuery) -> Result<Self, Status> {
        let task = gate.task.clone();
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(Status::invalid_argument(format!("`limit` must be 1 to {LIMIT_MAX}")));
        }
        if gate.record_json.is_empty() {
            return Err(Status::not_found(format!("{task} has no decision record")));
        }

        let record = DecisionRecord::from_bytes(gate.record_json.as_bytes());
        let record = record.map_err(|error| grpc_status::internal(&error))?;
        if record.spec.is_holdout {
            let problem = format!("{task} is a holdout, which shows no examples");
            return Err(Status::failed_precondition(problem));
        }

        let name = query.check.as_deref().filter(|name| !name.is_empty());
        let record = if query.anchor { record.for_anchor_of(name) } else { record };
        let checks = record.checks_to_diff(name).ok_or_else(|| {
            Status::not_found(format!("{task} has no check `{}`", name.unwrap_or_default()))
        })?;
        let checks = match (&query.score, name, query.goal) {
            (Some(score), None, goal) => vec![CheckSpec::for_score(score, goal)],
            (None, _, None) => checks.into_iter().cloned().collect(),
            _ => {
                let problem = "pass either `check`, or `score` with an optional `goal`";
                return Err(Status::invalid_argument(problem));
            }
        };

        let sources = record.sources.ok_or_else(|| {
            Status::not_found(format!(
                "an earlier version decided {task} and did not record its results; run the pipeline \
                 again"
            ))
        })?;
        let (role, baseline, failure_reason, results) = if query.anchor {
            ("anchor", record.anchor, record.anchor_broken, sources.anchor)
        } else {
            (record.spec.champion_role(), record.champion, record.champion_broken, sources.champion)
        };
        let baseline = baseline.ok_or_else(|| {
            Status::not_found(match failure_reason {
                Some(reason) => format!("the {role} could not be evaluated: {reason}"),
                None => format!("{task} had no {role} to compare with"),
            })
        })?;

        Ok(Self {
            task,
            role: role.to_owned(),
            baseline: (baseline, results),
            candidate: (record.candidate, sources.candidate),
            options: sources.options,
            checks,
            is_chosen: name.is_some() || query.score.is_some(),
            limit,
        })
    }

    /// Reads both models' results from `store` and compares them. Returns a [`DiffAnswer`].
    pub(super) fn run(
        &self,
        store: &impl ChunkSource<Error = PreviewFailure>,
    ) -> Result<Value, PreviewFailure> {
        let candidate_table = self.read(store, &self.candidate)?;
        let baseline_table = self.read(store, &self.baseline)?;
        let (baseline, baseline_sources) = &self.baseline;
        let (candidate, candidate_sources) = &self.candidate;
        let role = &self.role;

        let scores = Diff::changed_scores(&candidate_table, &baseline_table);
        let fallback = if self.is_chosen { None } else { closest_score(&scores, &self.checks) };
        let fallback = fallback.map(|score| CheckSpec::for_score(score, None));
        let checks: Vec<&CheckSpec> = self.checks.iter().chain(&fallback).collect();
        let (check, diff) =
            Diff::first_of(&candidate_table, &baseline_table, &checks).map_err(|problem| {
                PreviewFailure(format!(
                    "cannot compare {} with the {role}: {problem}",
                    candidate.label
                ))
            })?;

        let columns = diff.columns();
        let slices = diff.slices(self.limit);
        let report = DiffReport {
            task: &self.task,
            role,
            labels: [&baseline.label, &candidate.label],
            check,
            diff,
            columns: &columns,
            slices: &slices,
            limit: self.limit,
        };

        let mut json = report.to_json();
        json["scores"] = scores.into();
        json["is_goal_assumed"] = check.is_goal_assumed.into();
        let sides = [(&candidate_table, candidate), (&baseline_table, baseline)];
        if sides.iter().any(|(table, side)| table.digest().to_string() != side.results_digest) {
            json["warning"] = "this version reads the results differently than the gate did, so \
                               figures may differ"
                .into();
        }

        // In the order of the report's items.
        let changes = [diff.worse(self.limit), diff.better(self.limit)].concat();
        let examples = Vec::from_iter(changes.iter().map(|change| change.example));
        let mut cells = media_cells("baseline", &baseline_table, baseline_sources, &examples);
        cells.extend(media_cells("candidate", &candidate_table, candidate_sources, &examples));
        Ok(json!(DiffAnswer { report: json, cells }))
    }

    /// Parses a model's results as the gate did.
    fn read(
        &self,
        store: &impl ChunkSource<Error = PreviewFailure>,
        (side, sources): &(SideRecord, Vec<ResultsSource>),
    ) -> Result<Table, PreviewFailure> {
        let failure = |problem: String| {
            PreviewFailure(format!("failed to read the results of {}: {problem}", side.label))
        };

        let mut trees = Vec::new();
        for source in sources {
            let root = Digest::parse(&source.root).map_err(|error| failure(error.to_string()))?;
            let mut files = Vec::new();
            for file in read_tree(store, root, TreeLimits::default())?.files {
                let name = format!("{}{}", source.prefix, file.path);
                files.push((name, read_file(store, &file, u64::MAX)?));
            }
            trees.push(files);
        }

        let files: Vec<Vec<(&str, &[u8])>> = trees
            .iter()
            .map(|files| files.iter().map(|(name, bytes)| (name.as_str(), &bytes[..])).collect())
            .collect();
        let parts = sources.iter().zip(&files);
        let parts: Vec<_> =
            parts.map(|(source, files)| ResultsPart { files, axes: &source.axes }).collect();
        let results = parse_recorded(&parts, &self.options, &side.results_digest);
        match results.map_err(|error| failure(error.to_string()))? {
            Results::Rows(table) => Ok(table),
            _ => Err(PreviewFailure(format!(
                "{} has no per-example rows; write one row per example, with its ID, to the stage's \
                 `results`",
                side.label
            ))),
        }
    }
}

/// Returns the score to open with: one whose name resembles a check's metric, as `iou` does `mIoU`.
/// Among the others, losses and costs such as latency come last.
pub(super) fn closest_score<'a>(scores: &'a [String], checks: &[CheckSpec]) -> Option<&'a String> {
    scores.iter().min_by_key(|score| {
        let name = score.to_lowercase();
        let mut metrics = checks.iter().map(|check| check.metric.to_lowercase());
        let is_related = metrics.any(|metric| metric.contains(&name) || name.contains(&metric));
        (!is_related, CheckSpec::for_score(score, None).goal == Goal::Min)
    })
}
