//! Changes the titles and tags of runs, within limits that bound their share of the state.

use runyard_types::{ProjectName, RunName};

use crate::command::{LabelRun, RunLabelChange};
use crate::entity::{Run, RunLabels};
use crate::error::CommandError;
use crate::state::{CommandReply, State};
use crate::version::V6;

const TITLE_CHARS_MAX: usize = 200;
const TAGS_MAX: usize = 20;
/// Size limit of all keys and values of a run's tags.
const TAGS_BYTES_MAX: usize = 1024;
/// Maximum number of a project's runs that have a title or tags.
const LABELED_RUNS_MAX: usize = 50_000;

impl State {
    /// Returns the title and tags of a run, if it has any.
    pub fn labels_of(&self, project: &ProjectName, run: &RunName) -> Option<&RunLabels> {
        self.run_labels.get(project)?.get(run)
    }

    /// Returns the labels that `run`, or a new run, would have after `change`.
    ///
    /// # Errors
    /// Fails if they are invalid, exceed a limit, or need a newer state version.
    pub fn changed_labels(
        &self,
        project: &ProjectName,
        run: Option<&RunName>,
        change: &RunLabelChange,
    ) -> Result<RunLabels, CommandError> {
        if self.version < V6 {
            return Err(CommandError::precondition(
                "titles and tags need state version 6; upgrade all coordinators, then run \
                 `runyard cluster finalize`",
            ));
        }

        let current = run.and_then(|run| self.labels_of(project, run));
        let mut labels = current.cloned().unwrap_or_default();
        if let Some(title) = &change.title {
            title.trim_ascii().clone_into(&mut labels.title);
        }
        for (key, value) in &change.tags {
            match value {
                Some(value) => labels.tags.insert(key.clone(), value.clone()),
                None => labels.tags.remove(key),
            };
        }
        check_labels(&labels).map_err(|what| CommandError::Invalid { what })?;

        if current.is_none() && labels != RunLabels::default() && self.is_at_label_limit(project) {
            let what = format!(
                "{LABELED_RUNS_MAX} runs of project {project} have a title or tags, which is the \
                 limit; remove those of old runs with `runyard label`, or delete the runs"
            );
            return Err(CommandError::precondition(what));
        }
        Ok(labels)
    }

    pub(crate) fn label_run(&mut self, command: LabelRun) -> Result<CommandReply, CommandError> {
        let LabelRun { project, run, change } = command;
        if self.is_deleted(&project, &run) {
            return Err(CommandError::not_found("run", run));
        }

        let labels = self.changed_labels(&project, Some(&run), &change)?;
        self.set_run_labels(&project, &run, labels);
        Ok(CommandReply::Done)
    }

    /// Gives the retry of an archived run that run's labels, as any other retry keeps them.
    pub(super) fn inherit_run_labels(&mut self, run: &Run) {
        let labels = run.resubmits.as_ref().and_then(|name| self.labels_of(&run.project, name));
        if let Some(labels) = labels.filter(|_| !self.is_at_label_limit(&run.project)).cloned() {
            self.set_run_labels(&run.project, &run.name, labels);
        }
    }

    /// Replaces a run's labels. Empty labels leave no entry.
    pub(super) fn set_run_labels(
        &mut self,
        project: &ProjectName,
        run: &RunName,
        labels: RunLabels,
    ) {
        let mut runs = self.run_labels.get(project).cloned().unwrap_or_default();
        if labels == RunLabels::default() {
            runs.remove_mut(run);
        } else {
            runs.insert_mut(run.clone(), labels);
        }

        if runs.is_empty() {
            self.run_labels.remove_mut(project);
        } else {
            self.run_labels.insert_mut(project.clone(), runs);
        }
    }

    fn is_at_label_limit(&self, project: &ProjectName) -> bool {
        self.run_labels.get(project).is_some_and(|runs| runs.size() >= LABELED_RUNS_MAX)
    }
}

fn check_labels(RunLabels { title, tags }: &RunLabels) -> Result<(), String> {
    let chars = title.chars().count();
    if chars > TITLE_CHARS_MAX {
        return Err(format!("the title has {chars} characters; shorten it to {TITLE_CHARS_MAX}"));
    }
    let bytes: usize = tags.iter().map(|(key, value)| key.len() + value.len()).sum();
    if tags.len() > TAGS_MAX || bytes > TAGS_BYTES_MAX {
        return Err(format!(
            "a run can have {TAGS_MAX} tags of {TAGS_BYTES_MAX} bytes in all, but this one would \
             have {} of {bytes} bytes; remove or shorten some",
            tags.len()
        ));
    }
    if tags.keys().chain(tags.values()).chain([title]).any(|text| text.contains(char::is_control)) {
        return Err("the title or a tag has a control character; write one line of text".into());
    }

    // Unicode's letters are not looked up, because they may differ between the peers' binaries.
    let is_allowed = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "_-./:".contains(c);
    match tags.keys().find(|key| key.is_empty() || !key.chars().all(is_allowed)) {
        Some(key) => Err(format!(
            "invalid tag name `{key}`; use letters, digits and `_-./:`, and one `--tag` for each tag"
        )),
        None => Ok(()),
    }
}
