//! Joins the series of a task's attempts and workers into one curve per metric and source.
//!
//! A *stream* is all that one worker logged, and a *series* is one source's metric in it. A *sample*
//! is a bounded selection of points. A stream's *summary* has a sample of each series.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use runyard_blobs::BlobStore;
use runyard_blobs::manifest_chain::segments_from;
use runyard_evaluation::metrics::gpu_curve_name;
use runyard_state::State;
use runyard_state::entity::{Attempt, ResumePoint, Task};
use runyard_types::{AttemptKey, RunName, WorkerKey};

use super::cache::SummaryCache;
use super::sample::CurveSample;
use super::sources::{CurveLinker, SeriesLink};
use super::stream::{
    CurveError, MetricStream, ResumeCut, is_gpu_metric, metric_name, series_key, split_key,
};

/// A point's time is when the agent read it, which it does once a second. A point that was written
/// just before a checkpoint may therefore have a time up to this much later.
const READ_DELAY_MS: u64 = 2_000;
/// Maximum number of runs that one curve continues through.
const RUNS_MAX: usize = 32;

/// The attempts and workers whose series make up a task's curves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptSelection {
    /// The last attempt, and those whose work it continues.
    Latest,
    /// This attempt, and those whose work it continues.
    EndingWith(u32),
    Only(u32),
    /// One rank of one attempt.
    Worker(u32, u32),
}

impl AttemptSelection {
    /// Returns the attempt of `task` with which the curves end.
    pub fn newest_attempt(self, task: &Task) -> Option<&Attempt> {
        match self {
            Self::Latest => task.attempts.last(),
            Self::EndingWith(number) | Self::Only(number) | Self::Worker(number, _) => {
                task.attempt(number)
            }
        }
    }
}

/// One metric of a task.
#[derive(Debug, Default)]
pub struct Curve {
    pub sample: CurveSample,
    /// The first step of each attempt but the first.
    pub resumed_at: Vec<i64>,
    /// The directory or run that logged it, if its metric has several curves.
    pub source: String,
    /// The series that it is made of: their stream's index, their key, and their step offset.
    parts: Vec<(usize, String, i64)>,
}

/// The curves of a task.
#[derive(Debug, Default)]
pub struct TaskCurves {
    /// The curve with the task's last value of a metric has the metric's name as its key. For other
    /// keys, see [`metric_name`].
    pub metrics: BTreeMap<String, Curve>,
    /// By names such as `gpu0/utilization`, or `rank1/gpu0/utilization` for a gang's other workers.
    pub gpus: BTreeMap<String, Curve>,
    /// Why the series of an attempt are missing. It completes a sentence "the metrics have …".
    pub expiry_reason: Option<String>,
    /// Whether an agent has thinned out points.
    pub is_thinned: bool,
    /// Whether a worker has logged more curves than the limit.
    pub has_omitted_curves: bool,
    /// Oldest attempt first.
    streams: Vec<MetricStream>,
}

/// Reads curves. Its methods block.
#[derive(Debug, Clone, Copy)]
pub struct CurveReader<'a> {
    pub store: &'a BlobStore,
    pub cache: &'a SummaryCache,
}

impl CurveReader<'_> {
    /// Returns the curves of `task`, from cached summaries where possible.
    pub fn read(
        &self,
        state: &State,
        task: &Task,
        selection: AttemptSelection,
    ) -> Result<TaskCurves, CurveError> {
        self.read_across_runs(state, task, selection, &|_| None)
    }

    /// Like [`Self::read`], for a task that may have resumed from runs that `state` lacks. `state_with`
    /// returns a state that includes such a run.
    pub fn read_across_runs<'a>(
        &self,
        state: &'a State,
        task: &'a Task,
        selection: AttemptSelection,
        state_with: &dyn Fn(&RunName) -> Option<&'a State>,
    ) -> Result<TaskCurves, CurveError> {
        let (chain, missing) = attempts_across_runs(state, task, selection, state_with);
        let expiry_reason = missing.map(|key| format!("been lost with {}", key.task));
        let mut curves = TaskCurves { expiry_reason, ..TaskCurves::default() };

        // Read the newest attempt first, because its steps say where the one before it ends.
        let mut series_by_stream = Vec::new();
        let mut linker = CurveLinker::default();
        // When the attempt's series end, because a later attempt resumed from there.
        let mut cut_ms = None;
        for (state, task, attempt) in chain {
            let mut streams = streams(task, attempt, selection);
            if let Some(reason) = state.log_expiry_reason(&task.key, attempt)
                && !streams.is_empty()
            {
                curves.expiry_reason = Some(reason);
                streams.clear();
            }

            let mut reported_names = BTreeSet::new();
            for mut stream in streams {
                let mut summary = self.cache.summary(self.store, &stream)?;
                // As for the task's last values, the lowest rank that reports a metric counts.
                let series = &mut summary.series;
                series.retain(|key, _| {
                    is_gpu_metric(key) || !reported_names.contains(metric_name(key))
                });
                reported_names.extend(series.keys().map(|key| metric_name(key).to_owned()));

                let links = linker.link(series);
                if let Some(until_ms) = cut_ms {
                    let steps = links
                        .iter()
                        .filter_map(|(key, link)| Some((key.clone(), link.resume_step?)));
                    stream.resume_cut = Some(ResumeCut { steps: steps.collect(), until_ms });
                    summary = self.cache.summary(self.store, &stream)?;
                }
                curves.is_thinned |= summary.is_thinned;
                curves.has_omitted_curves |= summary.has_omitted_series;
                series_by_stream.push((stream, summary.series, links));
            }

            let checkpoint =
                attempt.checkpoints.as_ref().and_then(|progress| progress.resumed_from.as_ref());
            let until_ms = checkpoint
                .map_or(0, |checkpoint| checkpoint.saved_at.0.saturating_add(READ_DELAY_MS));
            cut_ms = Some(until_ms);
        }

        for (stream, series, links) in series_by_stream.into_iter().rev() {
            curves.append(stream, series, &links);
        }
        curves.label_sources(&task.result.metrics);
        Ok(curves)
    }

    /// Parses the series of `curves` again, for more detail than summaries have. Returns a sample
    /// of each curve whose key is in `names` within `steps`, from which `limit` points can be selected.
    pub fn read_detail(
        &self,
        curves: &TaskCurves,
        names: &[&str],
        steps: &RangeInclusive<i64>,
        limit: usize,
    ) -> Result<BTreeMap<String, CurveSample>, CurveError> {
        let mut samples: BTreeMap<String, CurveSample> =
            names.iter().map(|name| ((*name).to_owned(), CurveSample::default())).collect();

        for (index, stream) in curves.streams.iter().enumerate() {
            // By series key: the sample, and the step that its next point gets if it has none.
            let mut stream_samples: BTreeMap<&str, (&mut CurveSample, i64)> = BTreeMap::new();
            for (name, sample) in &mut samples {
                let parts = curves.metrics.get(name).map_or(&[][..], |curve| &curve.parts);
                if let Some((_, key, offset)) = parts.iter().find(|(stream, ..)| *stream == index) {
                    stream_samples.insert(key, (sample, *offset));
                }
            }
            if stream_samples.is_empty() {
                continue;
            }

            let project = &stream.worker.attempt.task.project;
            let segments = segments_from(self.store, project, Some(stream.manifest), 0)?;
            stream.scan(self.store, &segments, 0, |key, line, at_ms, value| {
                let Some((sample, next_step)) = stream_samples.get_mut(key) else { return };
                *next_step = next_step.saturating_add(line.skipped.into());
                let step = line.step.unwrap_or(*next_step);
                *next_step = next_step.saturating_add(1);
                if steps.contains(&step) {
                    sample.push(Some(step), at_ms, value, limit.saturating_mul(4));
                }
            })?;
        }
        Ok(samples)
    }
}

impl TaskCurves {
    /// Returns the size of the series, which [`CurveReader::read_detail`] has to parse.
    pub fn bytes(&self) -> u64 {
        self.streams.iter().map(|stream| stream.bytes).sum()
    }

    /// Orders keys by metric, with the curve that has the task's last value last.
    pub fn display_order(key: &str) -> (String, bool) {
        let (name, source) = split_key(key);
        (name.to_owned(), source.is_empty())
    }

    /// Gives each curve its source and its final key.
    fn label_sources(&mut self, last_values: &BTreeMap<String, f64>) {
        let mut by_metric: BTreeMap<String, Vec<Curve>> = BTreeMap::new();
        for (key, curve) in std::mem::take(&mut self.metrics) {
            let (name, source) = split_key(&key);
            let source = if source.is_empty() { "$RUNYARD_METRICS" } else { source }.to_owned();
            by_metric.entry(name.to_owned()).or_default().push(Curve { source, ..curve });
        }

        for (name, mut curves) in by_metric {
            let last_value = last_values.get(&name).map(|value| *value as f32);
            curves.sort_by_key(|Curve { sample, .. }| {
                let has_last_value = sample.last().map(|point| point.value as f32) == last_value;
                (has_last_value, sample.points.first().map(|point| point.at_ms))
            });
            if let [only] = &mut curves[..] {
                only.source.clear();
            }
            self.metrics.extend(curves.pop().map(|curve| (name.clone(), curve)));
            for curve in curves {
                self.metrics.insert(series_key(&name, &curve.source).into_owned(), curve);
            }
        }
    }

    fn append(
        &mut self,
        stream: MetricStream,
        series: BTreeMap<String, CurveSample>,
        links: &BTreeMap<String, SeriesLink>,
    ) {
        for (key, sample) in series {
            let Some(link) = links.get(&key) else { continue };
            let device = gpu_curve_name(&key);
            let curve = match (device, stream.worker.rank) {
                (Some(device), 0) => self.gpus.entry(device.to_owned()),
                (Some(device), rank) => self.gpus.entry(format!("rank{rank}/{device}")),
                (None, _) => self.metrics.entry(link.curve.clone()),
            }
            .or_default();

            let previous = curve.sample.last();
            let offset = match (sample.lowest_step(), previous) {
                (None, Some(previous)) => previous.step.saturating_add(1),
                _ => 0,
            };
            curve.resumed_at.extend(previous.map(|_| sample.lowest_step().unwrap_or(offset)));
            curve.parts.push((self.streams.len(), key, offset));
            curve.sample.append(&sample, offset);
        }
        self.streams.push(stream);
    }
}

/// Returns the checkpoint of an earlier run that the selected attempts of `task` continue.
fn inherited_point<'a>(
    state: &'a State,
    task: &Task,
    selection: AttemptSelection,
) -> Option<&'a ResumePoint> {
    if matches!(selection, AttemptSelection::Only(_) | AttemptSelection::Worker(..)) {
        return None;
    }

    let oldest = attempts_newest_first(task, selection).last()?;
    oldest.checkpoints.as_ref()?.resumed_from.as_ref().filter(|from| from.is_inherited())?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    run.inherited_checkpoint(task).filter(|_| run.policy.shell.is_none())
}

/// Returns the attempts that make up a curve, newest first, and the newest one that is missing.
fn attempts_across_runs<'a>(
    mut state: &'a State,
    mut task: &'a Task,
    mut selection: AttemptSelection,
    state_with: &dyn Fn(&RunName) -> Option<&'a State>,
) -> (Vec<(&'a State, &'a Task, &'a Attempt)>, Option<&'a AttemptKey>) {
    let mut chain = Vec::new();
    let mut missing = None;
    for _ in 0..RUNS_MAX {
        chain.extend(attempts_newest_first(task, selection).map(|attempt| (state, task, attempt)));
        let Some(point) = inherited_point(state, task, selection) else { break };

        let find = move |key: &AttemptKey| {
            let state = key.task.run().and_then(state_with).unwrap_or(state);
            state.attempt(key).map(|(task, attempt)| (state, task, attempt))
        };
        // If the run that saved the checkpoint was deleted, the runs before it may still exist.
        let found = find(&point.attempt).or_else(|| {
            missing = missing.or(Some(&point.attempt));
            point.saving_attempts().filter_map(find).max_by_key(|(_, _, it)| it.placed_at)
        });
        let Some((earlier_state, earlier, attempt)) = found else { break };
        (state, task) = (earlier_state, earlier);
        selection = AttemptSelection::EndingWith(attempt.number);
    }
    (chain, missing)
}

/// Follows each attempt to the one that saved its checkpoint. An attempt that started from the
/// beginning ends the chain, and one whose work was lost entirely is not in it.
fn attempts_newest_first(
    task: &Task,
    selection: AttemptSelection,
) -> impl Iterator<Item = &Attempt> {
    let newest = selection.newest_attempt(task);
    let includes_earlier =
        matches!(selection, AttemptSelection::Latest | AttemptSelection::EndingWith(_));

    std::iter::successors(newest, move |attempt| {
        let checkpoint = attempt.checkpoints.as_ref()?.resumed_from.as_ref()?;
        task.attempt(checkpoint.attempt)
            .filter(|earlier| includes_earlier && earlier.number < attempt.number)
    })
}

/// Returns the streams of those of the attempt's workers that have sealed a point, by rank.
fn streams(task: &Task, attempt: &Attempt, selection: AttemptSelection) -> Vec<MetricStream> {
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    let workers = attempt.workers.iter().zip(0..);
    workers
        .filter(|(_, rank)| !matches!(selection, AttemptSelection::Worker(_, selected_rank) if selected_rank != *rank))
        .filter_map(|(worker, rank)| {
            Some(MetricStream {
                worker: WorkerKey { attempt: key.clone(), rank },
                manifest: worker.metrics.manifest?,
                bytes: worker.metrics.sealed_to,
                is_complete: worker.metrics.complete,
                resume_cut: None,
            })
        })
        .collect()
}
