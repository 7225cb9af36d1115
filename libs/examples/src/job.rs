//! Prepares the folder `$RUNYARD_EXAMPLES`: the examples, their settings and the runner.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use runyard_pipeline::{ExampleId, ExampleLayout, Examples, PathPatterns, PatternDialect, Stage};
use runyard_types::{Average, Digest};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::answer::AnswerKind;
use crate::error::ExamplesError;
use crate::example::{Example, LABEL, Value};
use crate::folder::is_media;
use crate::reader::ExampleReader;

/// The stage variable with the prepared folder.
pub const EXAMPLES_VARIABLE: &str = "RUNYARD_EXAMPLES";

/// Increment this when the same data gives other examples, also through a change to `runyard-tables`.
/// Then also rename `ExamplesJob::runner` in the JSON, and raise the leader's `FIRST_WITH_READER`.
const READER_VERSION: u32 = 2;
const RUNNER: [(&str, &str); 4] = [
    ("__main__.py", include_str!("../python/__main__.py")),
    ("runyard_examples.py", include_str!("../python/runyard_examples.py")),
    ("runyard_asking.py", include_str!("../python/runyard_asking.py")),
    ("runyard_rows.py", include_str!("../python/runyard_rows.py")),
];

/// Identifies how this release reads and asks, for an evaluation's cache key.
pub fn runner_digest() -> Digest {
    Digest::of(&runyard_types::encode(&(READER_VERSION, RUNNER)))
}

/// What a node needs to prepare an evaluation's examples. The leader sends it as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExamplesJob {
    pub examples: Examples,
    /// If set, only this many examples are asked about.
    pub limit: Option<u32>,
    /// The number of tasks whose results a gate reads together; 0 if unknown.
    #[serde(default)]
    pub task_count: u32,
    /// The runner's files by name. They come from the leader, whose version is in the cache key.
    /// An agent with an older reader does not know the key, so it refuses the job.
    #[serde(rename = "runner_of_reader_2", alias = "runner")]
    runner: BTreeMap<String, String>,
    /// The patterns for the snapshot's files that are part of the test; all of them if empty.
    test_patterns: Vec<String>,
    excluded_patterns: Vec<String>,
    /// The places of the inputs that `test:` leaves to the model.
    model_inputs: Vec<String>,
    /// Whether the stage has `test:`, so that its command also reads the model's files.
    loads_model: bool,
    /// Whether the stage has `for-each`, so that a task sees only a part of the data.
    #[serde(default)]
    reads_shard: bool,
}

/// Where a job reads and writes.
#[derive(Debug, Clone, Copy)]
pub struct JobFolders<'a> {
    /// The command's working directory.
    pub work: &'a Path,
    /// `$RUNYARD_EXAMPLES`, which must exist.
    pub prepared: &'a Path,
    /// The folder for embedded and returned files, from `work` or absolute. It must exist.
    pub output: &'a Path,
}

impl ExamplesJob {
    /// Returns `None` if the stage has no `examples:`.
    pub fn of(stage: &Stage) -> Option<Self> {
        let mut job = Self {
            examples: *stage.examples.clone()?,
            limit: None,
            task_count: 0,
            runner: RUNNER.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect(),
            test_patterns: stage.code.clone(),
            excluded_patterns: stage.code_exclude.clone(),
            model_inputs: Vec::new(),
            loads_model: stage.test.is_some(),
            reads_shard: stage.fan_out().is_shards(),
        };
        if let Some(test) = &stage.test {
            job.test_patterns = test.files.iter().cloned().collect();
            job.excluded_patterns =
                if test.files.is_empty() { vec!["**".into()] } else { Vec::new() };
            let others = stage.inputs.iter().filter(|(name, _)| !test.inputs.contains(*name));
            job.model_inputs = others.map(|(name, input)| input.place(name)).collect();
        }
        Some(job)
    }

    /// Writes the prepared folder, and returns the reader's notes. `snapshot` lists the files that the
    /// working directory has from the code snapshot.
    ///
    /// # Errors
    /// Fails if the examples cannot be read, or one names a file that is not part of the test.
    pub fn prepare<'a>(
        &self,
        folders: JobFolders<'_>,
        snapshot: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<String>, ExamplesError> {
        let unlisted = self.unlisted(snapshot);
        let roots = [PathBuf::from(folders.work)];
        let reader =
            ExampleReader { examples: &self.examples, roots: &roots, output: Some(folders.output) };

        let mut lines =
            BufWriter::new(fs_err::File::create(folders.prepared.join("examples.jsonl"))?);
        let mut is_first = true;
        let notes = reader.read(|example| {
            self.check_files(&example, &unlisted, std::mem::take(&mut is_first))?;
            Ok(writeln!(lines, "{}", example.to_json())?)
        });
        let notes = notes.map_err(|mut error| {
            if self.reads_shard && error.lacks_classes {
                error.remedy =
                    "with `for-each`, a task reads only its shard, so shard a table and \
                                not the folders of classes"
                        .to_owned();
            }
            error
        })?;
        lines.flush()?;

        let mut settings = self.settings(folders.output, &unlisted);
        // The runner of release 0.6.0 refuses this key, and its leader sends no count.
        if self.task_count > 0 {
            settings["task_count"] = self.task_count.into();
        }
        fs_err::write(folders.prepared.join("settings.json"), settings.to_string())?;
        for (name, text) in &self.runner {
            fs_err::write(folders.prepared.join(name), text)?;
        }
        Ok(notes)
    }

    fn unlisted<'a>(&self, snapshot: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        let [listed, excluded] = [&self.test_patterns, &self.excluded_patterns]
            .map(|patterns| PathPatterns::lenient(PatternDialect::Code, patterns));
        let is_unlisted = |path: &&str| {
            !self.test_patterns.is_empty() && !listed.matches(path) || excluded.matches(path)
        };
        snapshot.into_iter().filter(is_unlisted).collect()
    }

    /// Fails if `example` names a file outside the test. The first example also shows the columns of
    /// paths that `files` does not list; in a later one, such a text could be a coincidence.
    fn check_files(
        &self,
        example: &Example,
        unlisted: &BTreeSet<&str>,
        is_first: bool,
    ) -> Result<(), ExamplesError> {
        let mut paths = example.values.iter().filter_map(|(_, value)| match value {
            Value::File(path) => Some(path.as_str()),
            Value::Text(text) if is_first => Some(text.trim_start_matches("./")),
            Value::Text(_) | Value::Missing | Value::Json(_) => None,
        });
        let is_outside = |path: &&str| {
            unlisted.contains(path)
                || self.model_inputs.iter().any(|it| Path::new(path).starts_with(it))
        };
        let Some(path) = paths.find(is_outside) else { return Ok(()) };

        let key = if self.loads_model { "`test`" } else { "`code`" };
        Err(ExamplesError::new(
            format!(
                "the example at {} names `{path}`, which is not part of the test",
                example.source
            ),
            format!("add its folder to the evaluation's {key}, so that a change to it is noticed"),
        ))
    }

    fn settings(&self, output: &Path, unlisted: &BTreeSet<&str>) -> serde_json::Value {
        let Examples { layout, metric, in_flight, .. } = &self.examples;
        let (label, cluster, hashed) = match layout {
            ExampleLayout::Files { .. } => (Some(LABEL), None, None),
            ExampleLayout::Script { label } => {
                (Some(label.as_deref().unwrap_or(LABEL)), None, None)
            }
            ExampleLayout::Rows(columns) => {
                let hashed =
                    if let ExampleId::Hash(names) = &columns.id { Some(names) } else { None };
                (columns.label.as_deref(), columns.cluster.as_ref(), hashed)
            }
        };
        let (answer, average) = metric.as_deref().and_then(AnswerKind::of).unzip();
        let class =
            if let Some(Some(Average::Class(class))) = average { Some(class) } else { None };
        // The cache key also has the scripts that the test imports. Of the files that a model may have,
        // only media are surely not its own.
        let is_guarded = |path: &&&str| {
            if self.loads_model {
                is_media(path)
            } else {
                !path.ends_with(".py") && !path.ends_with(".pyc")
            }
        };
        let guarded: Vec<_> = unlisted.iter().filter(is_guarded).collect();
        json!({
            "source": self.examples.from,
            "label": label,
            "cluster": cluster,
            "hashed_columns": hashed,
            "is_read_by_script": matches!(layout, ExampleLayout::Script { .. }),
            "metric": metric,
            "needs_score": metric.is_some() && answer.is_none(),
            "is_probability": answer == Some(AnswerKind::Probability),
            "probability_class": class,
            "in_flight": in_flight,
            "limit": self.limit,
            "output": output.to_string_lossy(),
            "loads_model": self.loads_model,
            "unlisted_files": guarded,
        })
    }
}
