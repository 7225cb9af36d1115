//! The job of the gate's child process: its encoding, and the decision that it computes.
//!
//! The child's input is the length of the encoded [`GateJob`], the job, and then the raw contents of
//! all results files in the job's order. The child therefore holds one file at a time, and keeps of
//! each model's results only what the gate reads.

use std::io::Read;

use runyard_blobs::tree::ContentRef;
use runyard_evaluation::gate::{
    Against, AnchorSources, BaselineEvaluation, FurtherAnchor, GateInput, GateSpec,
    ReleasedResults, ResultsSource, ResultsSources, SiblingSources, Siblings, Side, SinceRelease,
    Verdict, decide_with_anchors,
};
use runyard_evaluation::results::{ResultsError, ResultsOptions, ResultsReader};
use runyard_state::entity::{GateVerdict, TestUse};
use runyard_types::{decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::wear::test_use;

/// Maximum size of an encoded job, which is mostly file names. A search for a test lists millions.
const JOB_BYTES_MAX: usize = 512 << 20;

/// A gate's settings and the results to judge.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GateJob {
    pub(super) spec: GateSpec,
    pub(super) options: ResultsOptions,
    pub(super) candidate: JobSide,
    pub(super) champion: JobBaseline,
    /// The first one serves every check that no other names.
    pub(super) anchors: Vec<JobAnchor>,
    /// The champion's released results, or why there are none.
    pub(super) released: Option<Result<JobRelease, String>>,
    pub(super) seed: u64,
}

/// A model that the candidate is compared with: the champion, or a second baseline, the anchor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum JobBaseline {
    Nothing,
    /// The model could not be evaluated, for this reason.
    Broken(String),
    Model(JobSide),
}

/// The anchor of some checks.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JobAnchor {
    pub(super) checks: Vec<String>,
    pub(super) model: JobBaseline,
    pub(super) evaluation: BaselineEvaluation,
}

/// The results with which the champion was released.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JobRelease {
    pub(super) side: JobSide,
    /// How its own gate read them.
    pub(super) options: ResultsOptions,
    /// Whether the test still has the same dataset versions and row selections.
    pub(super) has_same_data: bool,
    pub(super) since: SinceRelease,
}

/// One model and its results.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct JobSide {
    /// The model's name in messages.
    pub(super) label: String,
    /// The digest of the model's artifact.
    pub(super) model: String,
    /// The cache key of the evaluation, excluding the model under test.
    pub(super) evaluation_key: String,
    pub(super) parts: Vec<JobPart>,
    /// The models that the same training made with further seeds. They have no siblings themselves.
    pub(super) siblings: Vec<JobSide>,
}

/// The results of one task.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct JobPart {
    pub(super) source: ResultsSource,
    pub(super) files: Vec<JobFile>,
}

/// A results file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct JobFile {
    /// The source's prefix and the file's path.
    pub(super) name: String,
    pub(super) size: u64,
    /// Where the coordinator finds the contents. The child does not need this.
    #[serde(skip)]
    pub(super) content: Option<ContentRef>,
}

/// The child's output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GateJobResult {
    /// The decision record, as JSON.
    pub(super) record: String,
    pub(super) verdict: GateVerdict,
    pub(super) summary: String,
    pub(super) test_use: Option<TestUse>,
}

impl JobBaseline {
    fn siblings(&self) -> &[JobSide] {
        match self {
            Self::Model(side) => &side.siblings,
            Self::Nothing | Self::Broken(_) => &[],
        }
    }

    fn parts(&self) -> &[JobPart] {
        match self {
            Self::Model(side) => &side.parts,
            Self::Nothing | Self::Broken(_) => &[],
        }
    }

    fn read(&self, input: &mut impl Read, job: &GateJob) -> Result<Against, String> {
        Ok(match self {
            Self::Nothing => Against::Nothing,
            Self::Broken(reason) => Against::Broken(reason.clone()),
            Self::Model(side) => Against::Model(side.read(input, job)?),
        })
    }
}

impl JobAnchor {
    fn read(&self, input: &mut impl Read, job: &GateJob) -> Result<FurtherAnchor, String> {
        let model = self.model.read(input, job)?;
        let siblings = self.model.siblings().iter().map(|side| side.read(input, job));
        Ok(FurtherAnchor {
            checks: self.checks.clone(),
            model,
            siblings: siblings.collect::<Result<_, _>>()?,
            evaluation: self.evaluation,
        })
    }
}

impl JobSide {
    /// Reads the contents of this side's files from `input`, and parses them.
    fn read(&self, input: &mut impl Read, job: &GateJob) -> Result<Side, String> {
        self.read_with(input, &job.options, &job.spec)
    }

    fn read_with(
        &self,
        input: &mut impl Read,
        options: &ResultsOptions,
        spec: &GateSpec,
    ) -> Result<Side, String> {
        let mut reader = ResultsReader::new(options);
        // The files after a faulty one are still read, because the next side's follow them.
        let mut outcome = Ok(());
        for part in &self.parts {
            if part.files.is_empty() {
                outcome = outcome.and(Err(ResultsError::NoFile));
            }
            for file in &part.files {
                let bytes = read_exactly(input, file.size as usize)?;
                // `axes` are the matrix values of the task that wrote the part.
                outcome =
                    outcome.and_then(|()| reader.add_file(&file.name, &bytes, &part.source.axes));
            }
        }

        let side = Side {
            label: self.label.clone(),
            model: self.model.clone(),
            evaluation_key: self.evaluation_key.clone(),
            results: outcome.and_then(|()| reader.finish()).map_err(|error| error.to_string()),
        };
        Ok(side.narrowed_to(spec))
    }
}

impl GateJob {
    /// Returns all files in the order in which their contents follow the job.
    pub(super) fn files(&self) -> impl Iterator<Item = &JobFile> {
        let anchors = self.anchors.iter().flat_map(|JobAnchor { model, .. }| {
            model.parts().iter().chain(model.siblings().iter().flat_map(|side| &side.parts))
        });
        let baselines = self.champion.parts().iter().chain(anchors);
        let siblings = self.siblings().into_iter().flatten().flat_map(|side| &side.parts);
        let released = self.released.iter().flatten().map(|released| &released.side);
        let released = released.flat_map(|side| [side].into_iter().chain(&side.siblings));
        let parts = self.candidate.parts.iter().chain(baselines).chain(siblings);
        parts.chain(released.flat_map(|side| &side.parts)).flat_map(|part| &part.files)
    }

    fn read_released(&self, input: &mut impl Read) -> Result<Option<ReleasedResults>, String> {
        Ok(match &self.released {
            None => None,
            Some(Err(reason)) => {
                let (label, model, evaluation_key) = Default::default();
                let side = Side { label, model, evaluation_key, results: Err(reason.clone()) };
                Some(ReleasedResults {
                    side,
                    siblings: Vec::new(),
                    has_same_data: false,
                    since: SinceRelease::default(),
                })
            }
            Some(Ok(JobRelease { side, options, has_same_data, since })) => {
                let mut read = |side: &JobSide| side.read_with(input, options, &self.spec);
                Some(ReleasedResults {
                    side: read(side)?,
                    siblings: side.siblings.iter().map(read).collect::<Result<_, _>>()?,
                    has_same_data: *has_same_data,
                    since: since.clone(),
                })
            }
        })
    }

    /// Returns the siblings of the candidate and the champion.
    fn siblings(&self) -> [&[JobSide]; 2] {
        [&self.candidate.siblings, self.champion.siblings()]
    }

    fn read_siblings(&self, input: &mut impl Read) -> Result<Siblings, String> {
        let [candidate, champion] = self.siblings().map(|sides| {
            sides.iter().map(|side| side.read(&mut *input, self)).collect::<Result<Vec<_>, _>>()
        });
        Ok(Siblings { candidate: candidate?, champion: champion?, anchor: Vec::new() })
    }

    /// Returns the part of the child's input that precedes the files' contents.
    pub(super) fn to_header(&self) -> Result<Vec<u8>, String> {
        job_header(self, self.files().count())
    }

    fn sources(&self) -> ResultsSources {
        let sources_of = |parts: &[JobPart]| -> Vec<ResultsSource> {
            parts.iter().map(|part| part.source.clone()).collect()
        };
        let sources_of_each =
            |sides: &[JobSide]| Vec::from_iter(sides.iter().map(|side| sources_of(&side.parts)));
        let [candidate, champion] = self.siblings().map(sources_of_each);
        let mut anchors = self.anchors.iter().map(|anchor| AnchorSources {
            first: sources_of(anchor.model.parts()),
            siblings: sources_of_each(anchor.model.siblings()),
        });
        let anchor = anchors.next().unwrap_or_default();
        let released = self.released.iter().flatten().next().map(|released| ResultsSources {
            options: released.options.clone(),
            candidate: sources_of(&released.side.parts),
            siblings: SiblingSources {
                candidate: sources_of_each(&released.side.siblings),
                ..SiblingSources::default()
            },
            ..ResultsSources::default()
        });

        ResultsSources {
            options: self.options.clone(),
            candidate: sources_of(&self.candidate.parts),
            champion: sources_of(self.champion.parts()),
            anchor: anchor.first,
            further_anchors: anchors.collect(),
            siblings: SiblingSources { candidate, champion, anchor: anchor.siblings },
            released: released.map(Box::new),
        }
    }
}

/// Encodes a job that lists `file_count` files, preceded by its length.
pub(super) fn job_header(job: &impl Serialize, file_count: usize) -> Result<Vec<u8>, String> {
    let job = encode(job);
    if job.len() > JOB_BYTES_MAX {
        return Err(format!(
            "the names of the {file_count} results files exceed the gate's input limit of {} MiB; \
             write the rows to fewer files",
            JOB_BYTES_MAX >> 20
        ));
    }
    Ok([&(job.len() as u32).to_le_bytes()[..], &job].concat())
}

/// Reads what [`job_header`] wrote.
pub(super) fn read_job<T: DeserializeOwned>(input: &mut impl Read) -> Result<T, String> {
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(input_error)?;
    let length = (u32::from_le_bytes(length) as usize).min(JOB_BYTES_MAX);
    decode("a gate's job", &read_exactly(input, length)?).map_err(|error| error.to_string())
}

/// Reads a job and its files from `input`, and decides the gate.
pub(super) fn judge(mut input: impl Read) -> Result<GateJobResult, String> {
    let mut job: GateJob = read_job(&mut input)?;

    let candidate = job.candidate.read(&mut input, &job)?;
    let champion = job.champion.read(&mut input, &job)?;
    let anchors = job.anchors.iter().map(|anchor| anchor.read(&mut input, &job));
    let mut anchors = anchors.collect::<Result<Vec<_>, _>>()?.into_iter();
    let mut siblings = job.read_siblings(&mut input)?;
    let released = job.read_released(&mut input)?;

    let mut anchor = Against::Nothing;
    if let Some(first) = anchors.next() {
        (anchor, siblings.anchor) = (first.model, first.siblings);
        job.spec.anchor_evaluation = first.evaluation;
    }

    let first_seeds = GateInput {
        spec: &job.spec,
        candidate: &candidate,
        champion: &champion,
        anchor: &anchor,
        seed: job.seed,
        // The controller counts them, by this job's result.
        set_uses: 0,
    };
    let mut record =
        decide_with_anchors(&first_seeds, &siblings, released.as_ref(), anchors.as_slice())
            .map_err(|error| error.to_string())?;
    record.sources = Some(job.sources());

    Ok(GateJobResult {
        verdict: match record.verdict {
            Verdict::Pass => GateVerdict::Pass,
            Verdict::Fail => GateVerdict::Fail,
            Verdict::Inconclusive => GateVerdict::Inconclusive,
            Verdict::CannotTest => GateVerdict::CannotTest,
        },
        summary: record.summary(),
        test_use: test_use(&candidate, &record),
        record: String::from_utf8(record.to_bytes()).map_err(|error| error.to_string())?,
    })
}

pub(super) fn read_exactly(input: &mut impl Read, length: usize) -> Result<Vec<u8>, String> {
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).map_err(input_error)?;
    Ok(bytes)
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn input_error(error: std::io::Error) -> String {
    format!("the gate process failed to read its input: {error}")
}

#[cfg(test)]
mod tests {
    use runyard_evaluation::gate::{CheckSpec, DecisionRecord};

    use super::*;

    /// Returns a model with two shards of 300 examples, of which every `nth` is wrong. Appends the
    /// files to `contents`.
    fn side(label: &str, nth: usize, contents: &mut Vec<u8>) -> JobSide {
        let mut part = |shard: &str| {
            let row = |i: usize| format!("{shard}{i},{}\n", u8::from(!i.is_multiple_of(nth)));
            let text = format!("id,score\n{}", (0..300).map(row).collect::<String>());
            contents.extend(text.as_bytes());
            let (name, size) = (format!("{shard}/rows.csv"), text.len() as u64);
            JobPart {
                source: ResultsSource { task: format!("{label}/{shard}"), ..Default::default() },
                files: vec![JobFile { name, size, content: None }],
            }
        };
        let parts = vec![part("a"), part("b")];
        let (model, siblings) = (label.into(), Vec::new());
        JobSide { label: label.into(), model, evaluation_key: "eval".into(), parts, siblings }
    }

    /// Returns the input for a candidate that is as good as the champion.
    fn input(anchor_nth: usize) -> Vec<u8> {
        let check = CheckSpec {
            name: "score".into(),
            metric: "score".into(),
            margin: Some(0.05),
            ..CheckSpec::default()
        };
        let mut contents = Vec::new();
        let job = GateJob {
            spec: GateSpec { checks: vec![check], anchor_margin: Some(0.05), ..Default::default() },
            options: ResultsOptions::default(),
            candidate: side("new", 5, &mut contents),
            champion: JobBaseline::Model(side("champion", 5, &mut contents)),
            anchors: vec![JobAnchor {
                checks: Vec::new(),
                model: JobBaseline::Model(side("anchor", anchor_nth, &mut contents)),
                evaluation: BaselineEvaluation::Shared,
            }],
            released: None,
            seed: 7,
        };
        assert_eq!(job.files().map(|file| file.size).sum::<u64>(), contents.len() as u64);
        [job.to_header().expect("a small job"), contents].concat()
    }

    #[test]
    fn each_model_is_judged_by_its_own_files_and_the_record_names_them() {
        let passed = judge(input(5).as_slice()).expect("a valid job");
        assert_eq!(passed.verdict, GateVerdict::Pass, "{}", passed.summary);
        let failed = judge(input(100).as_slice()).expect("a valid job");
        assert_eq!(failed.verdict, GateVerdict::Fail, "{}", failed.summary);
        let record = DecisionRecord::from_bytes(failed.record.as_bytes()).expect("a record");
        assert_eq!(record.candidate.examples, Some(600));
        let sources = record.sources.expect("they are recorded");
        let tasks = [sources.candidate, sources.champion, sources.anchor].concat();
        let tasks: Vec<_> = tasks.iter().map(|source| source.task.as_str()).collect();
        assert_eq!(tasks, ["new/a", "new/b", "champion/a", "champion/b", "anchor/a", "anchor/b"]);
    }

    #[test]
    fn unreadable_shard_does_not_shift_the_next_models_files() {
        let mut input = input(5);
        let header = input.windows(9).position(|bytes| bytes == b"id,score\n").expect("a file");
        input[header] = b'x';

        let result = judge(input.as_slice()).expect("a valid job");
        let record = DecisionRecord::from_bytes(result.record.as_bytes()).expect("a record");
        assert!(record.reasons[0].contains("a/rows.csv: no id column"), "{:?}", record.reasons);
        assert_eq!(record.champion.and_then(|side| side.examples), Some(600));
    }

    #[test]
    fn truncated_input_is_not_judged() {
        let input = input(5);
        for length in [0, 10, input.len() - 1] {
            let error = judge(&input[..length]).expect_err("a part is missing");
            assert!(error.contains("failed to read its input"), "{error}");
        }
    }
}
