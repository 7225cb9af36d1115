//! Generates the text of a pipeline file from an analysed repository.

mod command;
mod dvc;
mod from_run;
mod stages;
mod triggers;
mod yaml;

use std::collections::BTreeSet;
use std::path::Path;

use runyard_pipeline::WandbSweep;

pub(super) use dvc::compose as from_dvc;
pub(super) use from_run::{check as check_from_run, compose as from_run};

use crate::gap::PipelineGap;
use crate::job::Job;
use crate::options::ScriptOption;
use crate::random_text::possible_keys;
use crate::repository::Repository;

/// Data of this many bytes or more is suggested as a `mount:` input.
pub(super) const MOUNT_THRESHOLD_BYTES: u64 = 20 << 30;

/// The generated pipeline file, with notes for the user.
#[derive(Debug)]
pub(crate) struct GeneratedPipeline {
    pub(super) text: String,
    pub(super) notes: Vec<String>,
    /// What the user must fill in or check. Each gap is also a `TODO` comment in the file.
    pub(super) gaps: Vec<PipelineGap>,
    /// The names of the stages that come from `dvc.yaml`.
    pub(super) imported_stages: Vec<String>,
}

impl GeneratedPipeline {
    /// Adds a gap if the finished text may hold a credential that nothing recognized by its name.
    pub(super) fn report_possible_keys(&mut self, root: &Path, repository: &Repository) {
        let root = root.to_string_lossy();
        let is_in_path = |run: &str| {
            let data = repository.data.iter().map(|data| data.path.as_str());
            repository.files.paths().chain(data).chain([&*root]).any(|path| path.contains(run))
        };
        let keys = possible_keys(&self.text).filter(|run| !is_in_path(run));
        let beginnings: BTreeSet<String> = keys.map(|key| format!("`{}…`", &key[..4])).collect();
        if beginnings.is_empty() {
            return;
        }

        let message = format!(
            "this file has text that looks like a key ({}): if it is one, replace it by a variable from \
             `secrets:` before you commit the file",
            Vec::from_iter(beginnings).join(", ")
        );
        let (stage, indent) = (None, 0);
        let gap = PipelineGap::new(stage, &message);
        let marked = format!("\n{}stages:\n", gap.todo_comment(indent));
        self.text = self.text.replacen("\nstages:\n", &marked, 1);
        self.gaps.push(gap);
    }
}

/// Generates the pipeline file. `root` is the repository's absolute path, used for mounts.
/// `job` is the training command, if the user or the project names one.
pub(super) fn compose(
    repository: &Repository,
    job: Option<&Job>,
    name: &str,
    root: &Path,
) -> GeneratedPipeline {
    let mut composer = stages::PipelineComposer::new(repository, name, root);
    composer.write_stages(job);
    let is_sweep = false;
    assemble(composer, repository, name, is_sweep)
}

/// Generates a pipeline file whose only stage is a sweep of `repository.train`.
pub(super) fn from_wandb(
    sweep: &WandbSweep,
    repository: &Repository,
    name: &str,
    root: &Path,
) -> GeneratedPipeline {
    let mut composer = stages::PipelineComposer::new(repository, name, root);
    composer.write_sweep(sweep);
    let is_sweep = true;
    assemble(composer, repository, name, is_sweep)
}

/// Puts the header before the generated stages.
fn assemble(
    mut composer: stages::PipelineComposer<'_>,
    repository: &Repository,
    name: &str,
    is_sweep: bool,
) -> GeneratedPipeline {
    let mut gaps = std::mem::take(&mut composer.pipeline_gaps);
    let header = PipelineHeader {
        repository,
        name,
        uploads: composer.uploads(),
        params: composer.params(),
        secrets: &composer.secrets,
        needs_python: is_sweep || repository.train.is_some(),
        has_triggers: !is_sweep,
    };

    let text = header.text(&mut gaps) + &composer.text();
    gaps.append(&mut composer.stage_gaps);
    GeneratedPipeline { text, notes: composer.notes(), gaps, imported_stages: Vec::new() }
}

/// The stage of a pipeline for which none could be generated. It fails, so that a run of the
/// unfinished file does not look like a success.
const PLACEHOLDER_STAGE: &str = "  todo:\n    run: echo \"no training command; run runyard init --force -- COMMAND\" >&2 && exit 1\n";

/// The part of the file before the stages.
struct PipelineHeader<'a> {
    repository: &'a Repository,
    name: &'a str,
    /// The paths of the `file:` inputs.
    uploads: &'a BTreeSet<String>,
    params: &'a [ScriptOption],
    secrets: &'a [String],
    needs_python: bool,
    /// False for a sweep, which is too costly to run on every push.
    has_triggers: bool,
}

impl PipelineHeader<'_> {
    /// Formats the header. `gaps` are those of the whole pipeline; the header's own are added.
    fn text(&self, gaps: &mut Vec<PipelineGap>) -> String {
        let name = self.name;
        let environment = &self.repository.environment;
        let is_incomplete =
            environment.dependency_file.is_none() || environment.conversion_advice.is_some();
        if self.needs_python && is_incomplete && !self.repository.is_installed_by_command {
            let message = environment.conversion_advice.as_deref().unwrap_or(
                "no dependency file was found, so stages use the packages of the node's Python: list them in \
                 requirements.txt and set `defaults: { python: requirements.txt }`",
            );
            let stage = None;
            gaps.push(PipelineGap::new(stage, message));
        }

        let mut text = format!(
            "# The pipeline for {name}. Check it with `runyard validate`, preview it with `runyard plan`, and \
             run it\n# with `runyard run`. Generated by `runyard init`; edit it as needed.\nversion: 3\nname: \
             {}\n",
            yaml::string(name)
        );
        if !gaps.is_empty() {
            text.push('\n');
            let indent = 0;
            text.extend(gaps.iter().map(|gap| gap.todo_comment(indent)));
        }
        if self.has_triggers {
            text.push_str(&triggers::block(self.repository, self.uploads, self.params));
        }
        text.push_str(&yaml::params(self.params));
        if !self.secrets.is_empty() {
            text.push_str(&format!("\nsecrets: {}\n", yaml::list(self.secrets)));
        }
        if let Some(file) = environment.dependency_file.as_deref().map(yaml::string)
            && !self.repository.is_installed_by_command
        {
            let python = match &environment.version {
                Some(version) => {
                    format!("{{ {}: {file}, version: \"{version}\" }}", environment.key())
                }
                None => file,
            };
            text.push_str(&format!(
                "\n# The environment for all stages. It is built once per node and reused until the file \
                 changes.\ndefaults:\n  python: {python}\n"
            ));
        }

        text + "\nstages:\n"
    }
}

/// A Python snippet, suggested to the user, that writes one result row per example.
pub(super) const RESULTS_SNIPPET: [&str; 3] = [
    "import csv, os",
    r#"rows = csv.writer(open(os.path.join(os.environ.get("RUNYARD_RESULTS", "/tmp"), "rows.csv"), "w", newline=""))"#,
    r#"rows.writerows([("example_id", "y_true", "y_pred"), *zip(ids, y_true, y_pred)])"#,
];
