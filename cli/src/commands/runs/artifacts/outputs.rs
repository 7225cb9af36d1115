//! Lists, selects and shows a run's outputs.

use runyard_client::RunTarget;
use runyard_errors::{CliError, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, count, json_of};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use serde_json::{Value, json};

use super::kept::{self, KeptEntry};
use super::kept_list::KeptList;

/// An output and the task that produced it.
pub(super) struct ArtifactEntry {
    pub(super) task: String,
    /// The task's matrix values, such as `seed=0`, or empty if it has none.
    pub(super) label: String,
    pub(super) output: v1::Output,
    /// Set if these are kept files. `output` is then named for their directory.
    pub(super) kept: Option<v1::KeptFiles>,
}

impl ArtifactEntry {
    pub(super) fn for_kept(KeptEntry { task, label, files }: KeptEntry, directory: String) -> Self {
        let (root, expired) = (files.root.clone(), files.expired.clone());
        let output = v1::Output { name: directory, root, expired, ..v1::Output::default() };
        Self { task, label, output, kept: Some(files) }
    }

    pub(super) fn name(&self) -> &String {
        self.kept.as_ref().map_or(&self.output.name, |files| &files.name)
    }
}

pub(super) fn list_outputs(run: &v1::Run, target: &RunTarget) -> Vec<ArtifactEntry> {
    let entries = kept::tasks(run, target).flat_map(|task| {
        task.outputs.iter().map(move |output| ArtifactEntry {
            task: task.key.clone(),
            label: task.label.clone(),
            output: output.clone(),
            kept: None,
        })
    });
    entries.collect()
}

/// Says whether `target` has no outputs because it is unfinished, did not succeed or declares none.
fn explain_lack_of_outputs(
    run: &v1::Run,
    target: &RunTarget,
    kept_hint: Option<String>,
) -> CliError {
    let name = target.key();
    let states =
        Vec::from_iter(kept::tasks(run, target).map(|task| TaskStatus::parse(&task.state)));
    let is_over = |state: &Option<TaskStatus>| state.is_some_and(TaskStatus::is_final);
    let has_ended =
        runyard_client::is_finished(&run.state) || !states.is_empty() && states.iter().all(is_over);

    let (message, help) = if !has_ended {
        ("has no outputs yet", format!("`runyard describe {}` shows its progress", target.run))
    } else if states.iter().all(|state| *state == Some(TaskStatus::Succeeded)) {
        ("has no outputs", "it left no files in its working directory".to_owned())
    } else {
        ("has no outputs, because it did not succeed", format!("`runyard why {name}` says why"))
    };
    CliError::not_found(format!("{name} {message}")).help(kept_hint.unwrap_or(help))
}

/// Selects the outputs in `names`, or all if it is empty. Fails if a name does not exist or there
/// are no outputs; `kept_hint` then says how to get other files.
pub(super) fn select_outputs(
    items: Vec<ArtifactEntry>,
    run: &v1::Run,
    target: &RunTarget,
    names: &[String],
    kept_hint: Option<String>,
) -> Result<Vec<ArtifactEntry>> {
    if items.is_empty() {
        return Err(explain_lack_of_outputs(run, target, kept_hint));
    }

    for name in names {
        if !items.iter().any(|item| item.name() == name) {
            let mut available: Vec<&str> = items.iter().map(|item| item.name().as_str()).collect();
            available.sort_unstable();
            available.dedup();
            let help =
                kept_hint.unwrap_or_else(|| format!("available outputs: {}", available.join(", ")));
            let message = format!("{} has no output `{name}`", target.key());
            return Err(CliError::not_found(message).help(help));
        }
    }

    Ok(items.into_iter().filter(|item| names.is_empty() || names.contains(item.name())).collect())
}

/// Describes the outputs among `items` that are no longer kept, if there are any.
pub(super) fn expiry_message(items: &[ArtifactEntry]) -> Option<String> {
    let mut expired = items.iter().filter_map(|item| Some((item, item.output.expired.as_ref()?)));
    let (first, reason) = expired.next()?;
    let subject = match expired.count() as u64 {
        0 => "has".to_owned(),
        others => format!("and {} have", count(others, "other output")),
    };
    Some(format!("{}:{} {subject} {reason}", first.task, first.output.name))
}

/// The outputs. Only JSON has the kept files too, under a key of their own.
pub(super) struct ArtifactList<'a> {
    pub(super) items: Vec<ArtifactEntry>,
    pub(super) kept: &'a KeptList,
}

impl Printable for ArtifactList<'_> {
    fn json(&self) -> Result<Value> {
        let mut items = Vec::new();
        for item in &self.items {
            let mut value = json_of("Output", &item.output)?;
            if let Some(map) = value.as_object_mut() {
                map.insert("task".into(), json!(item.task));
                map.insert("label".into(), json!(item.label));
            }
            items.push(value);
        }
        Ok(
            json!({ "api_version": "runyard.v1", "index": 0, "items": items, "kept": self.kept.json()? }),
        )
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(|item| item.output.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("TASK"),
            Column::new("OUTPUT"),
            Column::new("TYPE"),
            Column::new("SIZE"),
            Column::new("FILES"),
            Column::wide_only("ROOT"),
            Column::wide_only_if(
                "EXPIRED",
                self.items.iter().all(|item| item.output.expired.is_none()),
            ),
        ];

        let mut table = Table::new(columns, "No outputs.");
        for item in &self.items {
            table.row([
                Cell::new(&item.task),
                Cell::new(&item.output.name),
                Cell::new(&item.output.kind),
                Cell::bytes(item.output.bytes),
                Cell::new(item.output.files),
                Cell::new(&item.output.root),
                Cell::new(if item.output.expired.is_some() { "yes" } else { "no" }),
            ]);
        }
        table
    }
}

#[cfg(test)]
pub(super) mod tests {
    use runyard_errors::CliErrorKind;

    use super::*;

    pub(in super::super) fn item(task: &str, label: &str, name: &str) -> ArtifactEntry {
        let output = v1::Output { name: name.into(), ..Default::default() };
        ArtifactEntry { task: task.into(), label: label.into(), output, kept: None }
    }

    #[test]
    fn only_an_unfinished_run_has_no_outputs_yet() {
        for (state, expected) in [
            ("running", "d-1 has no outputs yet"),
            ("failed", "d-1 has no outputs, because it did not succeed"),
            ("succeeded", "it left no files in its working directory"),
        ] {
            let task = v1::Task { key: "d-1/a".into(), state: state.into(), ..Default::default() };
            let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
            let run = v1::Run { state: state.into(), stages, ..Default::default() };
            let target = RunTarget { run: "d-1".into(), subpath: String::new() };

            let text = explain_lack_of_outputs(&run, &target, None).render();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn missing_output_error_lists_available_outputs() {
        let target = RunTarget { run: "d-1".into(), subpath: "train".into() };
        let items = || vec![item("d-1/train", "", "model"), item("d-1/train", "", "log")];
        let run = v1::Run::default();
        let select = |name: &str| select_outputs(items(), &run, &target, &[name.into()], None);
        let chosen = select("log").expect("is there");
        assert_eq!(chosen.len(), 1);
        assert_eq!(chosen[0].output.name, "log");
        let error = select("nope").err().expect("is not");
        assert_eq!(error.kind, CliErrorKind::NotFound);
        assert!(error.render().contains("log, model"), "{}", error.render());
    }
}
