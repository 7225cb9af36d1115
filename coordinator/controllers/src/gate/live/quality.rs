//! Tests the sampled rows of a deployment's models for a fall, and writes the report on live quality.

use std::collections::{BTreeMap, BTreeSet};

use runyard_evaluation::gate::{
    DeploymentLook, Goal, LIVE_LEVEL, LiveEstimate, MetricLook, PromotedMetric, UnexpectedLabels,
    look_at_deployment,
};
use runyard_proto::v1;
use runyard_state::entity::ReplacedFall;
use serde::{Deserialize, Serialize};

use super::series::Series;

/// Maximum number of models named in one sentence.
const NAMED_MODELS_MAX: usize = 5;

const CONFIDENCE_NOTE: &str = "the answers' score is not used, because it looks like the confidence in \
     the prediction and not the probability of class 1";

/// A model that serves or has served.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WatchedModel {
    /// Such as `churn@3`.
    pub(super) name: String,
    /// The revisions whose rows count for it.
    pub(super) revisions: BTreeSet<u32>,
    /// The metrics of its gate, or why its rows are only shown.
    pub(super) metrics: Result<Vec<PromotedMetric>, String>,
}

impl WatchedModel {
    fn tested_metrics(&self) -> &[PromotedMetric] {
        self.metrics.as_deref().unwrap_or_default()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct QualityTest {
    /// The serving model, and then those that it replaced, the newest first.
    pub(super) models: Vec<WatchedModel>,
    /// The sequence number of this look within the deployment.
    pub(super) look: u64,
    /// The total false-alarm rate over all looks.
    pub(super) false_alarm_rate: f64,
}

impl QualityTest {
    /// Returns the metrics of the report, which are the serving model's.
    pub(super) fn metrics(&self) -> &[PromotedMetric] {
        self.models.first().map(WatchedModel::tested_metrics).unwrap_or_default()
    }

    pub(super) fn run(&self, series: &Series<'_>) -> (v1::LiveQuality, Option<ReplacedFall>) {
        let unexpected = series.tested.unexpected_labels(self.metrics());
        let rows = series.tested.rows(unexpected.as_ref());
        let gates: Vec<_> = self.models.iter().map(WatchedModel::tested_metrics).collect();
        let looks = look_at_deployment(&gates, &rows, self.false_alarm_rate, self.look);

        let mut metrics = Vec::new();
        let mut replaced_fall = None;
        for (metric, look) in self.metrics().iter().zip(looks) {
            let fall = self.replaced_fall(&look);
            let mut view =
                metric_view(metric, look.metric, series.unanswered_rows, series.has_confidence);
            if let Some(fall) = fall {
                (view.has_fallen, view.has_replaced_fall) = (false, true);
                view.detail.clone_from(&fall.reason);
                replaced_fall = replaced_fall.or(Some(fall));
            }
            if let Some(note) = &look.note {
                add_detail(&mut view, note);
            }
            if let Some(unexpected) = &unexpected
                && metric.unavailable_reason.is_none()
            {
                mention_labels(&mut view, unexpected);
            }
            metrics.push(view);
        }

        for (start_ms, period) in &series.periods {
            let rows = period.sample.rows(unexpected.as_ref());
            for (view, metric) in metrics.iter_mut().zip(self.metrics()) {
                view.series.push(v1::LivePeriod {
                    start_ms: *start_ms,
                    end_ms: start_ms.saturating_add(series.period_ms),
                    rows: period.rows,
                    labelled_rows: period.labelled_rows,
                    estimate: rows.estimate(metric, usize::MAX).ok().map(estimate_view),
                    models: self.names(&period.models),
                });
            }
        }

        let periods = || series.periods.values();
        let shown = periods().flat_map(|period| &period.models).copied();
        let replaced: BTreeSet<usize> = shown.filter(|model| *model > 0).collect();
        let quality = v1::LiveQuality {
            unavailable_reason: String::new(),
            rows: periods().map(|period| period.rows).sum(),
            labelled_rows: periods().map(|period| period.labelled_rows).sum(),
            waiting_rows: series.waiting_rows,
            level: LIVE_LEVEL,
            metrics,
            replaced_models: self.names(&replaced),
            notes: self.describe_untested(&replaced),
        };
        (quality, replaced_fall)
    }

    /// Returns the fall of replaced models, or `None` if the fall is the serving model's own.
    fn replaced_fall(&self, look: &DeploymentLook) -> Option<ReplacedFall> {
        let fall = look.metric.fall.as_ref().filter(|_| look.fallen_models != [0])?;
        let fallen = look.fallen_models.iter().filter_map(|model| self.models.get(*model));
        Some(ReplacedFall {
            revisions: fallen.filter_map(|model| model.revisions.last().copied()).collect(),
            reason: format!("{} (replaced): {fall}", self.list(&look.fallen_models)),
        })
    }

    fn describe_untested(&self, shown: &BTreeSet<usize>) -> Vec<String> {
        let mut by_reason: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, model) in self.models.iter().enumerate() {
            if let Err(reason) = &model.metrics
                && shown.contains(&index)
            {
                by_reason.entry(reason.as_str()).or_default().push(index);
            }
        }
        let describe = |(reason, models): (&str, Vec<usize>)| {
            format!("the rows of {} are shown but not tested: {reason}", self.list(&models))
        };
        by_reason.into_iter().map(describe).collect()
    }

    fn names<'a>(&self, models: impl IntoIterator<Item = &'a usize>) -> Vec<String> {
        models.into_iter().filter_map(|model| Some(self.models.get(*model)?.name.clone())).collect()
    }

    fn list(&self, models: &[usize]) -> String {
        let names = self.names(models.iter().take(NAMED_MODELS_MAX)).join(", ");
        match models.len().saturating_sub(NAMED_MODELS_MAX) {
            0 => names,
            others => format!("{names} and {others} more"),
        }
    }
}

fn metric_view(
    metric: &PromotedMetric,
    look: MetricLook,
    unanswered_rows: u64,
    has_confidence: bool,
) -> v1::LiveMetric {
    let left_out = (unanswered_rows > 0).then(|| {
        format!(
            "labelled rows whose answers have no recognized field are left out ({unanswered_rows}); \
             `capture.columns` names the fields"
        )
    });
    let has_fallen = look.fall.is_some();
    let (recent, unavailable_reason, detail) = match look.recent {
        Ok(recent) => {
            let detail = look.fall.or_else(|| metric.limit.clone().err()).or(left_out);
            (Some(estimate_view(recent)), String::new(), detail)
        }
        Err(reason) => {
            let note = has_confidence.then(|| CONFIDENCE_NOTE.to_owned()).or(left_out);
            (None, reason, note.filter(|_| metric.unavailable_reason.is_none()))
        }
    };

    v1::LiveMetric {
        name: metric.name.clone(),
        lower_is_better: metric.goal == Goal::Min,
        is_share: metric.is_share,
        unavailable_reason,
        at_promotion: metric.at_promotion.map(estimate_view),
        recent,
        series: Vec::new(),
        margin: metric.margin,
        has_fallen,
        has_replaced_fall: false,
        detail: detail.unwrap_or_default(),
    }
}

fn mention_labels(view: &mut v1::LiveMetric, unexpected: &UnexpectedLabels<'_>) {
    if view.recent.is_none() && !unexpected.are_left_out {
        view.unavailable_reason = unexpected.describe();
    } else {
        add_detail(view, &unexpected.describe());
    }
}

/// A fall's sentence stays as it is, because it becomes an alarm's reason, which outlives the rows.
fn add_detail(view: &mut v1::LiveMetric, text: &str) {
    if !view.has_fallen {
        let separator = if view.detail.is_empty() { "" } else { "; " };
        view.detail = format!("{}{separator}{text}", view.detail);
    }
}

fn estimate_view(estimate: LiveEstimate) -> v1::LiveEstimate {
    let LiveEstimate { value, low, high, examples } = estimate;
    v1::LiveEstimate { value, low, high, examples }
}
