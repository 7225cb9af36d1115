//! Joins the series of a task's attempts and workers into one curve per metric.
//!
//! A *stream* is all that one worker logged, and a *series* is one metric in it. A *sample* is a
//! bounded selection of points. A stream's *summary* has a sample of each series.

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
use super::stream::{CurveError, MetricStream, ResumeCut, is_gpu_metric};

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
    /// The index of each stream that the curve is made of, and what is added to its steps.
    sources: Vec<(usize, i64)>,
}

/// The curves of a task.
#[derive(Debug, Default)]
pub struct TaskCurves {
    pub metrics: BTreeMap<String, Curve>,
    /// By names such as `gpu0/utilization`, or `rank1/gpu0/utilization` for a gang's other workers.
    pub gpus: BTreeMap<String, Curve>,
    /// Why the series of an attempt are missing. It completes a sentence "the metrics have …".
    pub expiry_reason: Option<String>,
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
        // Where the attempt's series end, because a later attempt resumed from there.
        let mut cut = None::<ResumeCut>;
        for (state, task, attempt) in chain {
            let mut streams = streams(task, attempt, selection, cut.as_ref());
            if let Some(reason) = state.log_expiry_reason(&task.key, attempt)
                && !streams.is_empty()
            {
                curves.expiry_reason = Some(reason);
                streams.clear();
            }

            let mut resume_steps = cut.map(|cut| cut.steps).unwrap_or_default();
            let mut reported_names = BTreeSet::new();
            for stream in streams {
                let mut series = self.cache.summary(self.store, &stream)?.series;
                // As for the task's last values, the lowest rank that reports a metric counts.
                series.retain(|name, _| is_gpu_metric(name) || reported_names.insert(name.clone()));
                for (name, sample) in series.iter().filter(|(name, _)| !is_gpu_metric(name)) {
                    if let Some(lowest) = sample.lowest_step() {
                        let step = resume_steps.entry(name.clone()).or_insert(lowest);
                        *step = lowest.min(*step);
                    }
                }
                series_by_stream.push((stream, series));
            }

            let checkpoint =
                attempt.checkpoints.as_ref().and_then(|progress| progress.resumed_from.as_ref());
            let until_ms = checkpoint
                .map_or(0, |checkpoint| checkpoint.saved_at.0.saturating_add(READ_DELAY_MS));
            cut = Some(ResumeCut { steps: resume_steps, until_ms });
        }

        for (stream, series) in series_by_stream.into_iter().rev() {
            curves.append(stream, series);
        }
        Ok(curves)
    }

    /// Parses the series of `curves` again, for more detail than summaries have. Returns a sample
    /// of each metric in `names` within `steps`, from which `limit` points can be selected.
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
            // By name: the sample, and the step that its next point gets if it has none.
            let mut stream_samples: BTreeMap<&str, (&mut CurveSample, i64)> = BTreeMap::new();
            for (name, sample) in &mut samples {
                let sources = curves.metrics.get(name).map_or(&[][..], |curve| &curve.sources);
                if let Some((_, offset)) =
                    sources.iter().find(|(stream_index, _)| *stream_index == index)
                {
                    stream_samples.insert(name, (sample, *offset));
                }
            }
            if stream_samples.is_empty() {
                continue;
            }

            let project = &stream.worker.attempt.task.project;
            let segments = segments_from(self.store, project, Some(stream.manifest), 0)?;
            stream.scan(self.store, &segments, 0, |name, step, at_ms, value| {
                let Some((sample, next_step)) = stream_samples.get_mut(name) else { return };
                let step = step.unwrap_or(*next_step);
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

    fn append(&mut self, stream: MetricStream, series: BTreeMap<String, CurveSample>) {
        for (name, sample) in series {
            let device = gpu_curve_name(&name);
            let curve = match (device, stream.worker.rank) {
                (Some(device), 0) => self.gpus.entry(device.to_owned()),
                (Some(device), rank) => self.gpus.entry(format!("rank{rank}/{device}")),
                (None, _) => self.metrics.entry(name),
            }
            .or_default();

            let previous = curve.sample.last();
            let offset = match (sample.lowest_step(), previous) {
                (None, Some(previous)) => previous.step.saturating_add(1),
                _ => 0,
            };
            curve.resumed_at.extend(previous.map(|_| sample.lowest_step().unwrap_or(offset)));
            curve.sources.push((self.streams.len(), offset));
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
    run.inherited_checkpoint(task)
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
fn streams(
    task: &Task,
    attempt: &Attempt,
    selection: AttemptSelection,
    cut: Option<&ResumeCut>,
) -> Vec<MetricStream> {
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
                resume_cut: cut.cloned(),
            })
        })
        .collect()
}
