//! Uses a baseline's released results instead of its evaluation, if the test data has only gained or
//! renamed columns since. A server often refuses a feature that its model was not trained on.

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ContentReader;
use runyard_evaluation::gate::{BaselineEvaluation, DecisionRecord, Remark, SideRecord};
use runyard_evaluation::results::{COLUMN_DIGESTS_FILE, only_added_columns};
use runyard_types::ProjectName;

use super::job::{GateJob, JobBaseline, JobPart, JobSide};

/// Maximum size of a list of digests that is compared.
const DIGESTS_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of columns that the note names.
const NAMES_MAX: usize = 5;

/// Released results whose test data is today's, without some columns.
pub(super) struct NarrowerResults {
    results: JobSide,
    added_columns: Vec<String>,
}

impl NarrowerResults {
    /// Returns `None` unless every task of `candidate` has only added columns. Blocks.
    pub(super) fn of(
        (store, project): (&BlobStore, &ProjectName),
        candidate: &JobSide,
        released: JobSide,
    ) -> Option<Self> {
        if candidate.parts.len() != released.parts.len() {
            return None;
        }

        let digests = |part: &JobPart| {
            let name = format!("{}{COLUMN_DIGESTS_FILE}", part.source.prefix);
            let file =
                part.files.iter().find(|it| it.name == name && it.size <= DIGESTS_BYTES_MAX)?;
            let mut reader = ContentReader::new(file.content?);
            String::from_utf8(reader.read(&store.chunk_source(project), 0, file.size).ok()?).ok()
        };
        let mut added_columns = Vec::new();
        for (then, now) in released.parts.iter().zip(&candidate.parts) {
            let (now, then) = (digests(now)?, digests(then)?);
            added_columns = only_added_columns(&then, &now)?.into_iter().map(Into::into).collect();
        }
        Some(Self { results: released, added_columns })
    }

    fn note(&self) -> Remark {
        let shown = self.added_columns.iter().take(NAMES_MAX).map(|name| format!("`{name}`"));
        let more = (self.added_columns.len() > NAMES_MAX).then(|| "more".to_owned());
        Remark::note(format!(
            "{} could not be evaluated, so the candidate is compared with the results of its release. \
             Since then, the test data has only gained or renamed columns: {}.",
            self.results.label,
            shown.chain(more).collect::<Vec<_>>().join(", ")
        ))
    }
}

/// Gives `job` the `narrower` results of its champion and its anchors, where `record` shows that they
/// answered no example today. Returns a note for each such model.
pub(super) fn replace_failed_baselines(
    job: &mut GateJob,
    record: &DecisionRecord,
    champion: Option<NarrowerResults>,
    anchors: impl Iterator<Item = Option<NarrowerResults>>,
) -> Vec<Remark> {
    let has_answers =
        |side: &SideRecord| side.examples.is_some_and(|count| side.error_rows < count);
    let mut notes = Vec::new();

    if let Some(champion) = champion
        && !record.champion.as_ref().is_some_and(has_answers)
    {
        notes.push(champion.note());
        job.champion = JobBaseline::Model(champion.results);
        job.spec.champion_evaluation = BaselineEvaluation::AsReleased;
        // The digests show that the examples are the same, even in a new version of a dataset.
        if let Some(Ok(released)) = &mut job.released {
            released.has_same_data = true;
        }
    }
    for ((anchor, narrower), part) in job.anchors.iter_mut().zip(anchors).zip(record.by_anchor()) {
        if let Some(narrower) = narrower
            && !part.anchor.as_ref().is_some_and(has_answers)
        {
            notes.push(narrower.note());
            anchor.model = JobBaseline::Model(narrower.results);
            anchor.evaluation = BaselineEvaluation::AsReleased;
        }
    }

    // The first anchor may be the champion.
    notes.dedup();
    notes
}
