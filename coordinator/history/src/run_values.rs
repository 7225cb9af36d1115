//! The parameters and last metric values by which runs are searched and compared.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use runyard_state::entity::{Run, Task, TaskState};
use runyard_types::{AttemptKey, Parent, StageName, TaskKey};
use serde::{Deserialize, Serialize};

/// Maximum number of a stage's tasks whose values a run lists one by one. Of a larger matrix, it
/// lists each metric's lowest and highest value, which decide any inequality and any order.
pub const TASKS_LISTED_MAX: usize = 8;
/// Maximum number of metric names of a run.
const METRIC_NAMES_MAX: usize = 2_000;

/// Parameters or metrics. A name has one value per task that reports it, with the task's name
/// within its run, such as `train[2]`. That is empty for a value of the whole run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ValuesByName<T>(BTreeMap<String, Vec<(String, T)>>);

impl<T> ValuesByName<T> {
    pub fn insert(&mut self, task: &str, name: &str, value: T) {
        self.0.entry(name.to_owned()).or_default().push((task.to_owned(), value));
    }

    /// Returns the values of `loss`, `train:loss` or `train[2]:loss`.
    pub fn get(&self, key: &str) -> Vec<&T> {
        if let Some(values) = self.0.get(key) {
            return values.iter().map(|(_, value)| value).collect();
        }

        // The names of both shards and metrics may contain colons.
        let splits = key.match_indices(':').map(|(at, _)| (&key[..at], &key[at + 1..]));
        let values = splits.flat_map(|(qualifier, name)| {
            let values = self.0.get(name).into_iter().flatten();
            values.filter(move |(task, _)| {
                task == qualifier || task.split('[').next() == Some(qualifier)
            })
        });
        values.map(|(_, value)| value).collect()
    }

    /// Lists each value under its name, or under its task and name unless `is_same` holds for all
    /// values of the name.
    fn by_key(&self, is_same: fn(&T, &T) -> bool) -> impl Iterator<Item = (Cow<'_, str>, &T)> {
        self.0.iter().flat_map(move |(name, values)| {
            let all_equal = values.windows(2).all(|pair| is_same(&pair[0].1, &pair[1].1));
            let listed_values = values.iter().take(if all_equal { 1 } else { usize::MAX });
            listed_values.map(move |(task, value)| {
                let key =
                    if all_equal { Cow::from(name) } else { qualified_name(task, name).into() };
                (key, value)
            })
        })
    }
}

/// Returns the key of one task's value, such as `train:loss`.
pub fn qualified_name(task: &str, name: &str) -> String {
    if task.is_empty() { name.to_owned() } else { format!("{task}:{name}") }
}

/// Orders two texts as numbers, or returns `None` unless both are numbers.
pub fn compare_numbers(a: &str, b: &str) -> Option<Ordering> {
    // Seeds and IDs may have more digits than a float.
    if let (Ok(a), Ok(b)) = (a.parse::<i128>(), b.parse::<i128>()) {
        return Some(a.cmp(&b));
    }
    a.parse::<f64>().ok()?.partial_cmp(&b.parse().ok()?)
}

/// Returns whether two parameter values are equal, as `1e-3` and `0.001` or `True` and `true` are.
pub fn is_same_param(a: &str, b: &str) -> bool {
    let both_are = |word: &str| a.eq_ignore_ascii_case(word) && b.eq_ignore_ascii_case(word);
    a == b
        || compare_numbers(a, b) == Some(Ordering::Equal)
        || both_are("true")
        || both_are("false")
}

/// Returns `RUN/STAGE[shard=NAME]` if the task is a shard. The position in its key changes whenever
/// the input gains or loses an earlier shard, so only the name identifies it across runs.
pub fn shard_task_name(task: &Task) -> Option<String> {
    task.shard.is_some().then(|| format!("{}[shard={}]", task.key.parent, task.label))
}

/// A task, with its name within its run.
#[derive(Debug, Clone)]
pub struct NamedTask<'a> {
    /// Such as `train`, `train[2]` or `embed[shard=cats]`.
    pub name: String,
    pub task: &'a Task,
}

impl<'a> NamedTask<'a> {
    pub fn new(task: &'a Task) -> Self {
        let key = shard_task_name(task).unwrap_or_else(|| task.key.to_string());
        Self { name: key.split_once('/').map_or("", |(_, name)| name).to_owned(), task }
    }
}

/// Returns the tasks that stand for a run, by stage. A sweep is represented by its best trial so
/// far, under the stage's name. Auxiliary stages, such as a gate's evaluation of the champion, are
/// left out because they say nothing about this run.
pub fn representative_tasks<'a>(
    run: &Run,
    tasks: impl IntoIterator<Item = &'a Task>,
) -> Vec<Vec<NamedTask<'a>>> {
    let tasks: Vec<&Task> = tasks.into_iter().collect();
    let stage_representatives = |tasks: &[&'a Task]| {
        let first = tasks.first()?;
        let Parent::Stage { stage, .. } = &first.key.parent else { return None };
        if run.stages.get(stage)?.is_added_by_gate {
            return None;
        }

        Some(match first.sweep() {
            None => tasks.iter().map(|task| NamedTask::new(task)).collect(),
            Some(_) => {
                vec![NamedTask { name: stage.to_string(), task: best_trial(run, stage, tasks)? }]
            }
        })
    };

    tasks.chunk_by(|a, b| a.key.parent == b.key.parent).filter_map(stage_representatives).collect()
}

fn best_trial<'a>(run: &Run, stage: &StageName, tasks: &[&'a Task]) -> Option<&'a Task> {
    if let Some(best) = tasks.first()?.sweep()?.best {
        return tasks.iter().copied().find(|task| task.key.index == Some(best.number));
    }

    let metric = &run.pipeline.stage(stage.as_str())?.tune.as_ref()?.metric;
    let losses = tasks.iter().filter_map(|task| {
        // A trial that `confirms` another only reruns it with a fresh seed.
        let is_complete = task.state == TaskState::Succeeded && task.trial()?.confirms.is_none();
        let value = task.trial_score(metric).filter(|value| value.is_finite())?;
        is_complete.then_some((metric.loss(value), *task))
    });
    losses.min_by(|(a_loss, _), (b_loss, _)| a_loss.total_cmp(b_loss)).map(|(_, task)| task)
}

/// Returns the attempt that produced a cached task's result: the last word of its `cache_reason`.
pub fn producing_attempt(task: &Task) -> Option<AttemptKey> {
    task.producing_attempt()
}

/// The parameters and last metric values of a run, or of a part of one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunValues {
    pub params: ValuesByName<String>,
    pub metrics: ValuesByName<f64>,
    /// The tasks whose MLflow parameters belong here: the name of each, and its key or, if it was
    /// restored from the cache, the key of the task that produced the result.
    #[serde(rename = "sources")]
    pub mlflow_param_sources: Vec<(String, TaskKey)>,
}

impl RunValues {
    /// Returns the parameters of `stages`, with those that up to `tasks_max` tasks of each logged, and
    /// no metrics.
    pub fn params_of(run: Option<&Run>, stages: &[Vec<NamedTask<'_>>], tasks_max: usize) -> Self {
        let mut values = Self::default();
        let sole_tasks = || stages.iter().filter(|tasks| tasks.len() == 1).flatten();
        for (name, value) in run.into_iter().flat_map(|run| &run.params) {
            // A trial's value replaces the parameter's default.
            if sole_tasks().all(|named_task| named_task.task.param_values.get(name).is_none()) {
                values.params.insert("", name, value.clone());
            }
        }

        for named_task in sole_tasks() {
            for (name, value) in named_task.task.param_values.iter() {
                values.params.insert(&named_task.name, name, value.to_owned());
            }
        }

        for named_task in stages.iter().flat_map(|tasks| tasks.iter().take(tasks_max)) {
            for (name, value) in &named_task.task.result.logged_params {
                if named_task.task.param_values.get(name).is_none() {
                    values.params.insert(&named_task.name, name, value.clone());
                }
            }

            let key_if_started =
                named_task.task.attempts.first().map(|_| named_task.task.key.clone());
            let source =
                producing_attempt(named_task.task).map(|attempt| attempt.task).or(key_if_started);
            values
                .mlflow_param_sources
                .extend(source.map(|source| (named_task.name.clone(), source)));
        }
        values
    }

    /// Returns the values of a whole run. `last_values` gives those of a task.
    pub fn of_run<'a>(
        run: &Run,
        tasks: impl IntoIterator<Item = &'a Task>,
        last_values: impl Fn(&'a Task) -> Cow<'a, BTreeMap<String, f64>>,
    ) -> Self {
        let stages = representative_tasks(run, tasks);
        let mut values = Self::params_of(Some(run), &stages, TASKS_LISTED_MAX);
        // A shell is no experiment, although the stages that it restores have metrics.
        if run.policy.shell.is_some() {
            return values;
        }

        for tasks in &stages {
            let mut stage_metrics = ValuesByName::default();
            for named_task in tasks {
                for (name, value) in last_values(named_task.task).iter() {
                    if stage_metrics.0.len() < METRIC_NAMES_MAX
                        || stage_metrics.0.contains_key(name)
                    {
                        stage_metrics.insert(&named_task.name, name, *value);
                    }
                }
            }

            for (name, mut task_values) in stage_metrics.0 {
                if task_values.len() > TASKS_LISTED_MAX {
                    keep_extremes(&mut task_values);
                }
                let run_metrics = &mut values.metrics.0;
                if run_metrics.len() < METRIC_NAMES_MAX || run_metrics.contains_key(&name) {
                    run_metrics.entry(name).or_default().append(&mut task_values);
                }
            }
        }
        values
    }

    /// Lists the parameters by the keys that users see.
    pub fn params_by_key(&self) -> impl Iterator<Item = (Cow<'_, str>, &String)> {
        self.params.by_key(|a, b| is_same_param(a, b))
    }

    /// Lists the last values by the keys that users see.
    pub fn metrics_by_key(&self) -> impl Iterator<Item = (Cow<'_, str>, &f64)> {
        // Equal metrics of different tasks are still listed separately.
        self.metrics.by_key(|_, _| false)
    }
}

/// Keeps the lowest and the highest value, and one NaN.
fn keep_extremes(values: &mut Vec<(String, f64)>) {
    let nan = values.iter().find(|(_, value)| value.is_nan()).cloned();
    values.retain(|(_, value)| !value.is_nan());
    values.sort_by(|(_, a), (_, b)| a.total_cmp(b));
    if values.len() > 2 {
        values.drain(1..values.len() - 1);
    }
    values.extend(nan);
}

#[cfg(test)]
mod tests;
