//! The child process's second job: it counts how a test's examples differ from earlier results.
//!
//! Its input has the layout of a gate's job: the length of the encoded job, the job, and then the
//! contents of the files.

use std::io::Read;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{ExampleDifferences, GateSpec, ResultsSource, Side};
use runyard_evaluation::results::{ResultsOptions, ResultsReader};
use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

use super::job::{JobFile, JobPart, read_exactly, read_job};
use super::rows::recorded_parts;

/// Two evaluations whose examples are compared.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExamplesJob {
    pub(super) spec: GateSpec,
    pub(super) earlier: RecordedResults,
    pub(super) current: RecordedResults,
}

/// The results of one model, as a decision record names them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RecordedResults {
    model: String,
    options: ResultsOptions,
    parts: Vec<JobPart>,
}

impl ExamplesJob {
    /// Returns all files in the order in which their contents follow the job.
    pub(super) fn files(&self) -> impl Iterator<Item = &JobFile> {
        self.earlier.files().chain(self.current.files())
    }
}

impl RecordedResults {
    /// Lists the files of `sources`. Returns `None` if the store no longer has them.
    pub(super) fn list(
        store: &BlobStore,
        project: &ProjectName,
        model: &str,
        (options, sources): (&ResultsOptions, &[ResultsSource]),
    ) -> Option<Self> {
        let parts = recorded_parts(store, project, sources)?;
        Some(Self { model: model.to_owned(), options: options.clone(), parts })
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &JobFile> {
        self.parts.iter().flat_map(|part| &part.files)
    }

    pub(super) fn read_whole(&self, input: &mut impl Read) -> Result<Side, String> {
        let mut reader = ResultsReader::new(&self.options);
        // The files after a faulty one are still read, because the next side's follow them.
        let mut outcome = Ok(());
        for part in &self.parts {
            for file in &part.files {
                let bytes = read_exactly(input, file.size as usize)?;
                outcome =
                    outcome.and_then(|()| reader.add_file(&file.name, &bytes, &part.source.axes));
            }
        }

        Ok(Side {
            label: String::new(),
            model: self.model.clone(),
            evaluation_key: String::new(),
            results: outcome.and_then(|()| reader.finish()).map_err(|error| error.to_string()),
        })
    }
}

/// Reads a job and its files from `input`, and compares the examples.
pub(super) fn compare_examples(mut input: impl Read) -> Result<ExampleDifferences, String> {
    let job: ExamplesJob = read_job(&mut input)?;
    let earlier = job.earlier.read_whole(&mut input)?.narrowed_to(&job.spec);
    let current = job.current.read_whole(&mut input)?.narrowed_to(&job.spec);
    ExampleDifferences::between(&earlier, &current, &job.spec)
}
