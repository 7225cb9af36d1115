//! Selects among a run's kept files: those that can be downloaded, but are not outputs. Most kinds are
//! behind a flag, so that no script takes a partial model for a whole one.

use std::collections::{BTreeMap, BTreeSet};

use runyard_client::RunTarget;
use runyard_errors::{CliError, Result};
use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_proto::v1;
use runyard_types::states::TaskStatus;

/// The flags of `artifacts get` that select a kind of kept files.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub(super) struct KeptFlags {
    /// Download what an unsuccessful attempt wrote at its output paths, to STAGE/OUTPUT.partial, and
    /// the other files that it kept, to STAGE/_undeclared.partial
    #[arg(long, visible_alias = "failed")]
    partial: bool,
    /// Download the newest checkpoint, to STAGE/NAME.checkpoint
    #[arg(long)]
    checkpoint: bool,
    /// Download the offline runs of W&B, to STAGE/wandb
    #[arg(long)]
    wandb: bool,
    /// Download TensorBoard's event files with images or audio, to STAGE/tensorboard
    #[arg(long)]
    tensorboard: bool,
    /// Download the models from MLflow's `log_model`, to STAGE/NAME.logged_model
    #[arg(long)]
    logged_models: bool,
}

impl KeptFlags {
    pub(super) fn kind(&self) -> Option<KeptKind> {
        let flags = [
            (self.partial, KeptKind::Partial),
            (self.checkpoint, KeptKind::Checkpoint),
            (self.wandb, KeptKind::Wandb),
            (self.tensorboard, KeptKind::Tensorboard),
            (self.logged_models, KeptKind::LoggedModel),
        ];
        flags.into_iter().find_map(|(is_set, kind)| is_set.then_some(kind))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeptKind {
    Partial,
    Checkpoint,
    Changes,
    Wandb,
    Tensorboard,
    LoggedModel,
    Undeclared,
}

impl KeptKind {
    pub(super) const ALL: [Self; 7] = [
        Self::Partial,
        Self::Checkpoint,
        Self::Changes,
        Self::Wandb,
        Self::Tensorboard,
        Self::LoggedModel,
        Self::Undeclared,
    ];

    /// Returns the name in the protocol, the name for users, and the flag that selects the kind.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Partial => ("partial", "partial outputs", "--partial"),
            Self::Checkpoint => ("checkpoint", "checkpoints", "--checkpoint"),
            Self::Changes => ("changes", "changed files", ""),
            Self::Wandb => ("wandb", "W&B runs", "--wandb"),
            Self::Tensorboard => ("tensorboard", "TensorBoard files", "--tensorboard"),
            Self::LoggedModel => ("logged_model", "logged models", "--logged-models"),
            Self::Undeclared => ("undeclared", "undeclared files", ""),
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        self.words().0
    }

    fn noun(self) -> &'static str {
        self.words().1
    }

    /// Returns the flag of `artifacts get`, which is empty if the kind needs none.
    pub(super) fn flag(self) -> &'static str {
        self.words().2
    }
}

/// Kept files and their task.
#[derive(Debug, Clone)]
pub(super) struct KeptEntry {
    pub(super) task: String,
    /// The task's matrix values, or empty if it has none.
    pub(super) label: String,
    pub(super) files: v1::KeptFiles,
}

impl KeptEntry {
    pub(super) fn is(&self, kind: KeptKind) -> bool {
        self.files.kind == kind.as_str()
    }

    pub(super) fn describe_note(&self) -> String {
        format!("{} of {}: {}", self.files.name, self.files.attempt, self.files.note)
    }
}

/// Returns the tasks that `target` selects.
pub(super) fn tasks<'a>(
    run: &'a v1::Run,
    target: &'a RunTarget,
) -> impl Iterator<Item = &'a v1::Task> {
    let tasks = run.stages.iter().flat_map(|stage| &stage.tasks);
    tasks.filter(|task| target.overlaps_task(&task.key))
}

/// Returns the kept files of the tasks, or of the attempt, that `target` selects.
pub(super) fn list(run: &v1::Run, target: &RunTarget) -> Vec<KeptEntry> {
    let entries = tasks(run, target).flat_map(|task| {
        // A cached task has the logged models and undeclared files of another run's attempt.
        let selected = task
            .kept
            .iter()
            .filter(|it| !it.attempt.starts_with(&task.key) || target.overlaps_task(&it.attempt));
        selected.map(move |files| KeptEntry {
            task: task.key.clone(),
            label: task.label.clone(),
            files: files.clone(),
        })
    });
    entries.collect()
}

/// Says how to download those of `entries` that have one of `names`, or any if it is empty.
pub(super) fn hint(entries: &[KeptEntry], target: &RunTarget, names: &[String]) -> Option<String> {
    let is_wanted = |entry: &&KeptEntry| {
        !entry.files.root.is_empty()
            && entry.files.expired.is_none()
            && (names.is_empty() || names.contains(&entry.files.name))
    };
    let kinds = KeptKind::ALL.into_iter().filter(|kind| {
        !kind.flag().is_empty() && entries.iter().filter(is_wanted).any(|entry| entry.is(*kind))
    });
    let hints: Vec<String> =
        kinds.map(|kind| format!("its {} with `{}`", kind.noun(), kind.flag())).collect();
    (!hints.is_empty())
        .then(|| format!("{} has other files: download {}", target.key(), hints.join(", and ")))
}

/// Says how to download the kept files of the unsuccessful tasks that `target` selects. Failed and
/// stopped trials are part of any sweep, and do not count.
pub(super) fn unsuccessful_hint(run: &v1::Run, target: &RunTarget) -> Option<String> {
    let unsuccessful = tasks(run, target).filter(|task| {
        task.trial.is_empty()
            && TaskStatus::parse(&task.state)
                .is_some_and(|state| state.is_failure() || state == TaskStatus::Cancelled)
    });
    let keys: Vec<&String> = unsuccessful.map(|task| &task.key).collect();

    let mut entries = list(run, target);
    entries.retain(|entry| keys.contains(&&entry.task));
    hint(&entries, target, &[])
}

/// Selects the entries of `kind` that have one of `names`, or any if it is empty, each with the name
/// of its directory. Of partial outputs and checkpoints, only each task's newest count.
///
/// # Errors
/// Fails if a name does not exist, or if nothing is stored.
pub(super) fn select(
    mut entries: Vec<KeptEntry>,
    kind: KeptKind,
    target: &RunTarget,
    names: &[String],
) -> Result<Vec<(KeptEntry, String)>> {
    let not_found = |what: String| {
        let help = format!("`runyard artifacts ls {}` shows what is kept", target.run);
        CliError::not_found(format!("{} has no {what}", target.key())).help(help)
    };
    entries
        .retain(|entry| entry.is(kind) && (names.is_empty() || names.contains(&entry.files.name)));
    if let Some(name) = names.iter().find(|name| !entries.iter().any(|it| it.files.name == **name))
    {
        return Err(not_found(format!("`{name}` among its {}", kind.noun())));
    }

    // Entries come newest first. A checkpoint's parts have the same time.
    let mut newest = BTreeMap::new();
    entries.retain(|KeptEntry { task, files, .. }| {
        // A later attempt's undeclared files do not hide an earlier one's partial outputs.
        let name = if names.is_empty() && files.name != UNDECLARED_FILES {
            ""
        } else {
            files.name.as_str()
        };
        let version = (files.attempt.clone(), files.saved_ms);
        !matches!(kind, KeptKind::Partial | KeptKind::Checkpoint)
            || *newest.entry((task.clone(), name.to_owned())).or_insert(version.clone()) == version
    });
    if entries.iter().all(|entry| entry.files.root.is_empty()) {
        let note = entries.first().map(|entry| format!(": {}", entry.files.note));
        return Err(not_found(format!("{}{}", kind.noun(), note.unwrap_or_default())));
    }

    let directories = directory_names(&entries, kind);
    Ok(entries.into_iter().zip(directories).collect())
}

/// Names a directory for each entry. Entries that would share one get their rank, or a number.
fn directory_names(entries: &[KeptEntry], kind: KeptKind) -> Vec<String> {
    let ranked = entries.iter().filter(|entry| entry.files.rank > 0);
    let tasks_with_ranks: BTreeSet<&String> = ranked.map(|entry| &entry.task).collect();
    let plain_names = entries.iter().map(|KeptEntry { task, files, .. }| {
        let name = match kind {
            KeptKind::Changes | KeptKind::Wandb | KeptKind::Tensorboard => kind.as_str().to_owned(),
            KeptKind::Undeclared => UNDECLARED_FILES.to_owned(),
            _ => format!("{}.{}", files.name.replace('/', "_"), kind.as_str()),
        };
        let has_ranks = tasks_with_ranks.contains(task);
        (task, if has_ranks { format!("{name}.rank-{}", files.rank) } else { name })
    });

    let mut uses = BTreeMap::new();
    let numbered = plain_names.map(|(task, name)| {
        let count = uses.entry((task, name.clone())).and_modify(|count| *count += 1).or_insert(1);
        if *count == 1 { name } else { format!("{name}.{count}") }
    });
    numbered.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(subpath: &str) -> RunTarget {
        RunTarget { run: "d-1".into(), subpath: subpath.into() }
    }

    /// Returns the attempt and the directory of each download.
    fn selected(subpath: &str, kind: KeptKind, names: &[&str]) -> Result<Vec<String>> {
        let files =
            |(kind, name, attempt, rank, saved_ms): (&str, &str, u32, u32, u64)| v1::KeptFiles {
                kind: kind.into(),
                name: name.into(),
                attempt: format!("d-1/t.{attempt}"),
                rank,
                root: "root".into(),
                saved_ms,
                ..Default::default()
            };
        let kept = [
            ("partial", "model", 10, 0, 9),
            ("wandb", "wandb", 10, 0, 9),
            ("checkpoint", "step-2", 10, 0, 8),
            ("checkpoint", "step-2", 10, 1, 8),
            ("checkpoint", "step-1", 10, 0, 7),
            ("partial", "model", 1, 0, 5),
            ("wandb", "wandb", 1, 0, 5),
        ];
        let task =
            v1::Task { key: "d-1/t".into(), kept: kept.map(files).into(), ..Default::default() };
        let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
        let entries = list(&v1::Run { stages, ..Default::default() }, &target(subpath));

        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let chosen = select(entries, kind, &target(subpath), &names)?.into_iter();
        Ok(chosen
            .map(|(entry, directory)| format!("{} {directory}", entry.files.attempt))
            .collect())
    }

    #[test]
    fn cached_task_lists_the_models_that_another_run_logged() {
        let kept = vec![v1::KeptFiles { attempt: "d-0/t.1".into(), ..Default::default() }];
        let task = v1::Task { key: "d-1/t".into(), kept, ..Default::default() };
        let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
        assert_eq!(list(&v1::Run { stages, ..Default::default() }, &target("t")).len(), 1);
    }

    #[test]
    fn newest_files_are_selected_unless_an_attempt_or_a_name_is_given() {
        let found = |subpath, kind, names| selected(subpath, kind, names).expect("found");
        assert_eq!(found("", KeptKind::Partial, &[]), ["d-1/t.10 model.partial"]);
        assert_eq!(found("t.1", KeptKind::Partial, &[]), ["d-1/t.1 model.partial"]);
        assert_eq!(
            found("t", KeptKind::Checkpoint, &[]),
            ["d-1/t.10 step-2.checkpoint.rank-0", "d-1/t.10 step-2.checkpoint.rank-1"]
        );
        assert_eq!(found("t", KeptKind::Checkpoint, &["step-1"]), ["d-1/t.10 step-1.checkpoint"]);
        assert_eq!(found("t", KeptKind::Wandb, &[]), ["d-1/t.10 wandb", "d-1/t.1 wandb.2"]);
    }

    #[test]
    fn missing_kind_or_name_is_not_found() {
        assert!(selected("t", KeptKind::LoggedModel, &[]).is_err());
        assert!(selected("t", KeptKind::Partial, &["model", "other"]).is_err());
    }

    #[test]
    fn files_of_an_unsuccessful_task_get_a_hint() {
        let hint_for = |state: &str| {
            let (kind, root) = ("checkpoint".into(), "root".into());
            let kept = vec![v1::KeptFiles { kind, root, ..Default::default() }];
            let task =
                v1::Task { key: "d-1/t".into(), state: state.into(), kept, ..Default::default() };
            let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
            unsuccessful_hint(&v1::Run { stages, ..Default::default() }, &target(""))
        };
        assert!(hint_for("failed").is_some_and(|text| text.contains("`--checkpoint`")));
        assert_eq!(hint_for("succeeded"), None);
    }
}
