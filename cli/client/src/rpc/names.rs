//! Resolves the shorthand that users type for runs and tasks to the names that the coordinator
//! uses.

use runyard_errors::{CliError, Result};
use runyard_proto::v1;
use runyard_types::RunName;

use super::Client;

/// A run, or a stage, task, attempt or worker in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunTarget {
    /// The run's name.
    pub run: String,
    /// The part after the run name: `train`, `train[3]`, `train[3].2` or `train[3].2:0`. Empty for
    /// the run itself.
    pub subpath: String,
}

impl RunTarget {
    /// Returns the full key, including the run name.
    pub fn key(&self) -> String {
        match self.subpath.as_str() {
            "" => self.run.clone(),
            rest => format!("{}/{rest}", self.run),
        }
    }

    /// Returns the stage's name, if the target names one.
    pub fn stage(&self) -> Option<&str> {
        let stage = self.subpath.split(['[', ':']).next().unwrap_or_default();
        // `train.2` is an attempt of `train`, but stage names may also contain dots.
        let has_index = self.subpath.contains('[');
        let stage = match stage.rsplit_once('.') {
            Some((name, number)) if !has_index && number.bytes().all(|b| b.is_ascii_digit()) => {
                name
            }
            _ => stage,
        };
        (!stage.is_empty()).then_some(stage)
    }

    /// Returns whether the task with `key` is inside this target or contains it.
    pub fn overlaps_task(&self, key: &str) -> bool {
        let target_key = self.key();
        key == target_key
            || key
                .strip_prefix(&target_key)
                .is_some_and(|tail| tail.starts_with(['/', '[', '.', ':']))
            || target_key.strip_prefix(key).is_some_and(|tail| tail.starts_with(['.', ':']))
    }
}

/// Returns whether `text` is syntactically a run name.
pub fn is_run_name(text: &str) -> bool {
    text.parse::<RunName>().is_ok()
}

/// Minimum length of a prefix of a run's unique ID (`uid`).
const PREFIX_MIN: usize = 4;

impl Client {
    /// Resolves a run name (`digits-42`), `@last` or a unique uid prefix, optionally followed by
    /// `/STAGE` and `[INDEX]` or `[LABEL]`.
    pub async fn resolve_target(&self, text: &str) -> Result<RunTarget> {
        let (head, rest) = text.split_once('/').unwrap_or((text, ""));
        let run = self.resolve_run_name(head).await?;
        let rest = match split_label(rest) {
            None => rest.to_owned(),
            Some((stage, label, tail)) => {
                let index = task_index(&self.get_run(&run).await?, stage, label)?;
                format!("{stage}[{index}]{tail}")
            }
        };
        Ok(RunTarget { run, subpath: rest })
    }

    async fn resolve_run_name(&self, head: &str) -> Result<String> {
        if is_run_name(head) {
            return Ok(head.to_owned());
        }

        if head == "@last" {
            let (_, runs) = self.list_runs(/* include_finished */ true, /* limit */ 1).await?;
            let last = runs.into_iter().max_by_key(|run| run.created_ms);
            return last.map(|run| run.name).ok_or_else(|| {
                CliError::not_found("no runs yet").help("start one with `runyard run`")
            });
        }

        let prefix = head.to_ascii_uppercase();
        if prefix.len() < PREFIX_MIN || !prefix.bytes().all(|b| b.is_ascii_alphanumeric()) {
            return Err(CliError::usage(format!("invalid run name `{head}`"))
                .help("run names look like digits-42; list them with `runyard ps -a`"));
        }

        let (include_finished, no_limit) = (true, 0);
        let (_, runs) = self.list_runs(include_finished, no_limit).await?;
        let matching_runs: Vec<&v1::Run> =
            runs.iter().filter(|run| run.uid.starts_with(&prefix)).collect();
        match matching_runs.as_slice() {
            [run] => Ok(run.name.clone()),
            [] => {
                let pipeline_runs = runs.iter().filter(|run| run.pipeline == head);
                let newest = pipeline_runs.max_by_key(|run| run.created_ms);
                let help = match newest {
                    Some(run) => format!("the latest run of this pipeline is {}", run.name),
                    None => {
                        "list runs with `runyard ps -a`; add -o wide to show their uids".to_owned()
                    }
                };
                Err(CliError::not_found(format!("run `{head}` not found")).help(help))
            }
            several => {
                let names: Vec<&str> =
                    several.iter().take(5).map(|run| run.name.as_str()).collect();
                Err(CliError::usage(format!(
                    "ambiguous uid prefix: {} runs match `{head}`",
                    several.len()
                ))
                .help(format!("use a longer prefix or the run's name: {}", names.join(", "))))
            }
        }
    }
}

/// Splits `train[seed=0,suite=ood].2` into (`train`, `seed=0,suite=ood`, `.2`). Returns `None` if
/// there is no label.
fn split_label(rest: &str) -> Option<(&str, &str, &str)> {
    let (stage, tail) = rest.split_once('[')?;
    let (label, tail) = tail.rsplit_once(']')?;
    label.contains('=').then_some((stage, label, tail))
}

/// Returns the index of the task with `label`. The matrix axes may be in any order.
fn task_index(run: &v1::Run, stage_name: &str, label: &str) -> Result<u32> {
    let sort_axes = |text: &str| {
        let mut axes: Vec<&str> = text.split(',').map(str::trim).collect();
        axes.sort_unstable();
        axes.join(",")
    };
    let Some(stage) = run.stages.iter().find(|stage| stage.name == stage_name) else {
        return Err(CliError::not_found(format!("{} has no stage `{stage_name}`", run.name)));
    };

    let sorted_label = sort_axes(label);
    // A shard's label is its name, which alone may look like an index.
    let task = match label.strip_prefix("shard=") {
        Some(shard) if stage.has_shards => stage.tasks.iter().find(|task| task.label == shard),
        _ => stage.tasks.iter().find(|task| sort_axes(&task.label) == sorted_label),
    };
    let index = task.and_then(|task| task.key.rsplit_once('[')?.1.strip_suffix(']')?.parse().ok());
    index.ok_or_else(|| {
        let labels: Vec<&str> =
            stage.tasks.iter().take(5).map(|task| task.label.as_str()).collect();
        CliError::not_found(format!("{}/{stage_name} has no task `{label}`", run.name))
            .help(format!("task labels: {}", labels.join(" · ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(rest: &str) -> RunTarget {
        RunTarget { run: "digits-42".into(), subpath: rest.into() }
    }

    #[test]
    fn stage_name_is_extracted_from_target_key() {
        for (rest, stage) in [
            ("", None),
            ("train", Some("train")),
            ("train[3]", Some("train")),
            ("train[3].2", Some("train")),
            ("train.2:0", Some("train")),
            ("v1.5-train", Some("v1.5-train")),
        ] {
            assert_eq!(target(rest).stage(), stage, "{rest}");
        }
    }

    #[test]
    fn run_target_covers_its_tasks_but_not_names_with_same_prefix() {
        assert!(target("").overlaps_task("digits-42/train[3]"));
        assert!(target("train").overlaps_task("digits-42/train[3]"));
        assert!(target("train[3].2").overlaps_task("digits-42/train[3]"));
        assert!(!target("train").overlaps_task("digits-42/train2"));
        assert!(
            !RunTarget { run: "digits-4".into(), subpath: String::new() }
                .overlaps_task("digits-42/train")
        );
    }

    #[test]
    fn matrix_labels_resolve_task_in_any_order() {
        let task = |key: &str, label: &str| v1::Task {
            key: key.into(),
            label: label.into(),
            ..Default::default()
        };
        let stage = v1::Stage {
            name: "eval".into(),
            tasks: vec![
                task("d-1/eval[0]", "seed=0,suite=clean"),
                task("d-1/eval[1]", "seed=0,suite=ood"),
            ],
            ..Default::default()
        };
        let run = v1::Run { name: "d-1".into(), stages: vec![stage], ..Default::default() };
        assert_eq!(
            split_label("eval[suite=ood, seed=0].2"),
            Some(("eval", "suite=ood, seed=0", ".2"))
        );
        assert_eq!(split_label("eval[3]"), None);
        assert_eq!(task_index(&run, "eval", "suite=ood, seed=0").expect("is there"), 1);
        assert!(
            task_index(&run, "eval", "suite=x")
                .expect_err("is not")
                .render()
                .contains("suite=clean")
        );
        assert!(task_index(&run, "train", "suite=x").is_err());
    }
}
