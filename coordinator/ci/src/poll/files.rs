//! Reads and parses the pipeline files of a commit, and names their commit statuses.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_git::GitError;
use runyard_pipeline::{
    Diagnostic, Parsed, Pipeline, PipelineText, Severity, parse, parse_with_params,
    resolve_import_path,
};
use runyard_state::PollUpdate;
use runyard_support::truncate_with_ellipsis;
use runyard_text::decode_text;
use runyard_transport::task::blocking;

use super::pass::Poll;
use crate::repositories::problem::Problem;

/// Size limit of a pipeline file, the same as the parser's.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of the diagnostics that are kept for an invalid file.
const DIAGNOSTICS_BYTES_MAX: usize = 8 << 10;

/// A pipeline file at one commit.
#[derive(Debug)]
pub(super) enum PipelineFile {
    Missing,
    /// Holds the rendered diagnostics.
    Invalid(String),
    Valid(Arc<ValidFile>),
}

/// Which submodules a commit's imports may come from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Submodules<'a> {
    All,
    /// For a fork's commit: those that this commit of the repository has too.
    TrustedBy(&'a str),
    /// For an old commit, whose submodule may be gone for good. Its file then counts as invalid.
    Reachable,
}

impl<'a> Submodules<'a> {
    pub(super) fn of_pull_request(is_fork: bool, base_commit: &'a str) -> Self {
        if is_fork { Self::TrustedBy(base_commit) } else { Self::All }
    }
}

/// A pipeline file that parses.
#[derive(Debug)]
pub(super) struct ValidFile {
    /// The file's text, followed by the files that it imports.
    pub(super) text: String,
    pub(super) parsed: Parsed,
}

impl ValidFile {
    /// Returns the file with the paths that `params` choose, or else what is wrong with them. Blocks.
    pub(super) fn with_params(
        self: Arc<Self>,
        path: &str,
        params: &BTreeMap<String, String>,
    ) -> Result<Arc<Self>, String> {
        let pipeline = &self.parsed.pipeline;
        if pipeline.stages.iter().all(|stage| stage.chosen_by.files.is_empty()) {
            return Ok(self);
        }

        let mut parsed = parse_with_params(path, &self.text, params)
            .map_err(|diagnostics| render_errors(&diagnostics, &self.text))?;
        // A pull request has the list of its base.
        parsed.pipeline.ignored_warnings.clone_from(&pipeline.ignored_warnings);
        Ok(Arc::new(Self { text: self.text.clone(), parsed }))
    }
}

/// The repository's pipeline files at one commit, by path.
pub(super) type PipelineFiles = BTreeMap<String, PipelineFile>;

impl PipelineFile {
    pub(super) fn pipeline(&self) -> Option<&Pipeline> {
        match self {
            Self::Valid(file) => Some(&file.parsed.pipeline),
            Self::Missing | Self::Invalid(_) => None,
        }
    }

    /// Returns the file, or why it cannot run.
    pub(super) fn valid(&self, path: &str) -> Result<&Arc<ValidFile>, String> {
        match self {
            Self::Valid(file) => Ok(file),
            Self::Invalid(diagnostics) => Err(diagnostics.clone()),
            Self::Missing => Err(format!(
                "{path} does not exist in this commit; commit it, or name another file with \
                 `runyard repos set NAME --file PATH`"
            )),
        }
    }

    fn parse(path: &str, text: String) -> Self {
        match parse(path, &text) {
            Ok(parsed) => Self::Valid(Arc::new(ValidFile { text, parsed })),
            Err(diagnostics) => Self::Invalid(render_errors(&diagnostics, &text)),
        }
    }
}

fn text_of(
    path: &str,
    read: Result<Option<Vec<u8>>, GitError>,
) -> Result<Option<Result<String, String>>, Problem> {
    let not_text = |error| format!("{path}: {error}");
    match read {
        Ok(bytes) => Ok(bytes.map(|bytes| decode_text(&bytes).map_err(not_text))),
        Err(error) if error.is_permanent() => Ok(Some(Err(format!("{error}; {}", error.remedy())))),
        Err(error) => Err(error.into()),
    }
}

fn render_errors(diagnostics: &[Diagnostic], text: &str) -> String {
    let errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
    let errors: Vec<String> = errors.take(10).map(|diagnostic| diagnostic.render(text)).collect();
    truncate_with_ellipsis(&errors.join("\n"), DIAGNOSTICS_BYTES_MAX)
}

/// Returns the files that the pipeline file `path` imports at either of two commits.
pub(super) fn imported_paths(commits: [&PipelineFiles; 2], path: &str) -> Vec<String> {
    let pipelines = commits.into_iter().filter_map(|files| files.get(path)?.pipeline());
    pipelines.flat_map(|pipeline| runyard_pipeline::imported_paths(pipeline, path)).collect()
}

/// Returns the name of each file's commit status: `runyard/NAME` and `suffix`. The name is that of
/// the pipeline in the first of `sources` where the file is valid, or else its `earlier_name`, or else its path.
fn commit_status_names(
    paths: &[String],
    sources: &[&PipelineFiles],
    suffix: &str,
    earlier_name: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let mut status_names = BTreeMap::new();
    for path in paths {
        let pipeline = sources.iter().find_map(|files| files.get(path)?.pipeline());
        let name = pipeline.map(|pipeline| pipeline.name.to_string());
        let name = name.or_else(|| earlier_name(path)).unwrap_or_else(|| path.clone());
        let mut status_name = format!("runyard/{name}{suffix}");
        // Two pipelines of the same name must not overwrite each other's status.
        if status_names.values().any(|taken| *taken == status_name) {
            status_name = format!("runyard/{name} [{path}]{suffix}");
        }
        status_names.insert(path.clone(), status_name);
    }
    status_names
}

impl Poll<'_> {
    /// Returns the status name of each file. A file that is valid in none of `sources` keeps
    /// the name of its last run on the default branch, so that its failure is in the usual status.
    pub(super) fn status_names(
        &self,
        sources: &[&PipelineFiles],
        suffix: &str,
    ) -> BTreeMap<String, String> {
        let earlier_name = |path: &str| {
            let (git_ref, _) = self.recorded_default_head()?;
            let mut decisions = self.repository.decisions.iter().rev();
            let recent_run = decisions.find_map(|decision| {
                decision
                    .run
                    .as_ref()
                    .filter(|_| decision.git_ref == git_ref && decision.file == path)
            });
            let last_push_run = self.repository.last_push_run(&git_ref, path).map(|(run, _)| run);
            Some(recent_run.or(last_push_run)?.pipeline.to_string())
        };
        commit_status_names(&self.repository.settings.files, sources, suffix, earlier_name)
    }

    /// Reads the pipeline files of a commit that is in the mirror.
    pub(super) async fn files_at(&self, commit: &str) -> Result<Arc<PipelineFiles>, Problem> {
        let paths = &self.repository.settings.files;
        if let Some((head, files)) = &self.cache.default_branch_files
            && head == commit
            && files.len() == paths.len()
            && paths.iter().all(|path| files.contains_key(path))
        {
            return Ok(Arc::clone(files));
        }

        self.files_with(commit, Submodules::All).await
    }

    /// Like [`Self::files_at`], for a commit that may not use every submodule.
    pub(super) async fn files_with(
        &self,
        commit: &str,
        submodules: Submodules<'_>,
    ) -> Result<Arc<PipelineFiles>, Problem> {
        let mut files = PipelineFiles::new();
        for path in &self.repository.settings.files {
            files.insert(path.clone(), self.read_with_imports(commit, submodules, path).await?);
        }
        Ok(Arc::new(files))
    }

    /// Reads one pipeline file of a commit that is in the mirror, and the files that it imports.
    pub(super) async fn file_at(&self, commit: &str, path: &str) -> Result<PipelineFile, Problem> {
        self.read_with_imports(commit, Submodules::All, path).await
    }

    async fn read_with_imports(
        &self,
        commit: &str,
        submodules: Submodules<'_>,
        path: &str,
    ) -> Result<PipelineFile, Problem> {
        let mut text = match self.text_at(commit, path).await? {
            None => return Ok(PipelineFile::Missing),
            Some(Err(reason)) => return Ok(PipelineFile::Invalid(reason)),
            Some(Ok(text)) => PipelineText::new(path, &text),
        };

        // A hostile file takes a bounded but significant time.
        loop {
            let search = blocking(move || (text.missing_imports(), text));
            let missing;
            (missing, text) = search.await.map_err(Problem::transient)?;
            if missing.is_empty() {
                break;
            }
            for import in missing {
                let import_path = resolve_import_path(path, &import);
                let imported = if import_path.split('/').next() == Some("..") {
                    Some(Err("it is outside the repository".to_owned()))
                } else if let Some(text) = self.text_at(commit, &import_path).await? {
                    Some(text)
                } else {
                    self.submodule_text_at(commit, submodules, &import_path).await?
                };
                let absent = || Err("it is not in this commit or its submodules".to_owned());
                text.add(&import, imported.unwrap_or_else(absent));
            }
        }

        let path = path.to_owned();
        let parsed = blocking(move || PipelineFile::parse(&path, text.into_string()));
        parsed.await.map_err(Problem::transient)
    }

    /// Returns a file's text, or why it is unusable. `None` if the commit has no such file.
    async fn text_at(
        &self,
        commit: &str,
        path: &str,
    ) -> Result<Option<Result<String, String>>, Problem> {
        text_of(path, self.mirror.read_file(commit, path, FILE_BYTES_MAX).await)
    }

    /// Like [`Self::text_at`], for a file in a submodule.
    async fn submodule_text_at(
        &self,
        commit: &str,
        submodules: Submodules<'_>,
        path: &str,
    ) -> Result<Option<Result<String, String>>, Problem> {
        let trusted =
            if let Submodules::TrustedBy(commit) = submodules { Some(commit) } else { None };
        match (
            self.mirror.read_submodule_file(commit, trusted, path, FILE_BYTES_MAX).await,
            submodules,
        ) {
            (Err(error), Submodules::Reachable) => Ok(Some(Err(error.to_string()))),
            (read, _) => text_of(path, read),
        }
    }

    /// Returns the pipeline files at the recorded head of the default branch, or none if there is
    /// no such head or a force push has removed it from the server.
    pub(super) async fn default_branch_files(&mut self) -> Result<Arc<PipelineFiles>, Problem> {
        let Some((git_ref, head)) = self.recorded_default_head() else { return Ok(Arc::default()) };
        let is_cached = self
            .cache
            .default_branch_files
            .as_ref()
            .is_some_and(|(cached_head, _)| *cached_head == head);
        if !is_cached && self.fetch_commit(&git_ref, &head).await?.is_none() {
            return Ok(Arc::default());
        }

        let files = self.files_at(&head).await?;
        self.cache.default_branch_files = Some((head, Arc::clone(&files)));
        Ok(files)
    }

    /// Reserves the secrets that the default branch's `notify:` names, so that no stage can get them,
    /// even before a run has used them.
    pub(super) async fn reserve_notify_secrets(&mut self) -> Result<(), Problem> {
        let files = self.default_branch_files().await?;
        let view = self.ctx.replicated.local_view();
        let webhooks =
            files.values().filter_map(PipelineFile::pipeline).flat_map(|pipeline| &pipeline.notify);
        let secrets: Vec<_> = webhooks
            .flat_map(|webhook| webhook.secrets())
            .filter(|secret| {
                view.state.secret_reservation(&self.repository.project, secret).is_none()
            })
            .cloned()
            .collect();

        if secrets.is_empty() {
            Ok(())
        } else {
            self.record(PollUpdate::NotifySecrets(secrets)).await
        }
    }

    /// Returns the full name of the default branch, and its last handled commit.
    pub(super) fn recorded_default_head(&self) -> Option<(String, String)> {
        let git_ref = format!("refs/heads/{}", self.repository.default_branch.as_ref()?);
        let head = self.repository.heads.get(&git_ref)?.clone();
        Some((git_ref, head))
    }
}
