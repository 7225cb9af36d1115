//! Checks that every digest in the stored types is known to be a root, or known not to be one.

use std::collections::BTreeSet;
use std::path::Path;

/// The fields that `blob_refs.rs` and `sources.rs` visit.
const ROOTS: &[&str] = &[
    "AgentBinary.root",
    "Ancestor.File",
    "Ancestor.Remote",
    "Archive.manifest",
    "AutomaticAnchor.released_by",
    "AutomaticAnchor.scored_by",
    "CheckpointPart.root",
    "DatasetVersion.root",
    "GateOutcome.record",
    "LiveLook.report",
    "ModelVersion.gate_record",
    "ModelVersion.root",
    "OutputRoot.root",
    "PendingSegment.blob",
    "PinnedVersion.root",
    "ReleaseEvaluation.record",
    "ReleasedStage.code_root",
    "ReleasedStage.server_code_root",
    "ReplayDetailsBlob.digest",
    "ResolvedSource.Tree",
    "ReusedStage.code_root",
    "RevisionProgress.training_summary",
    "RevisionSpec.code_root",
    "RevisionSpec.model_root",
    "Run.code_root",
    "Run.files",
    "RunTemplate.code_root",
    "RunTemplate.files",
    "SealProgress.manifest",
    "ShellOverlay.root",
    "SiblingModel.root",
    "State.tracking_roots",
    "Task.shard",
    "Task.variant",
    "WaitingLabels.blob",
];

/// The fields that keep nothing, with the reason.
const NOT_ROOTS: &[(&str, &str)] = &[
    ("ApiKey.hash", "the hash of a secret"),
    ("BrowserSession.hash", "the hash of a secret"),
    ("ComparedChampion.candidate", "it only identifies a model"),
    ("ComparedChampion.champion", "it only identifies a model"),
    ("GateOutcome.champion", "a model version has it"),
    ("ComparedChampion.candidate_evaluation", "the key of an evaluation"),
    ("ComparedChampion.champion_evaluation", "the key of an evaluation"),
    ("GateOutcome.champion_evaluation", "the key of an evaluation"),
    ("JudgedEvaluation.key", "the key of an evaluation"),
    ("ReleaseEvaluation.key", "the key of an evaluation"),
    ("Node.fingerprint", "the hash of a key"),
    ("PullRequestSeen.labels", "the hash of label names"),
    ("RecordedOutput.root", "the run that is reproduced made a version, which keeps it"),
    ("Release.root", "a model version has it, or it only identifies a rejected model"),
    ("ReleaseIdentity.root", "it only identifies a model"),
    ("ReleaseIdentity.evaluation", "the key of an evaluation"),
    ("ReleaseOutcome.Staged", "it only identifies a code snapshot"),
    ("BranchVerdict.stopped_weights", "it only identifies a model"),
    ("ObjectionKind.HoldoutOutdated", "a model version has it"),
    ("ObjectionKind.RolledBackWeights", "a model version has it"),
    ("ObjectionKind.SkippedSteps", "it only identifies a setup"),
    ("ReleaseState.accepted_setups", "it only identifies a setup"),
    ("ReleaseState.alias_rollbacks", "a model version has it"),
    ("ReleaseState.cancelled_canaries", "a model version has it"),
    ("Repository.started", "the keys of trigger events"),
    ("Repository.started_order", "the keys of trigger events"),
    (
        "ResolvedSource.Mount",
        "the fingerprint of a host directory, and the manifest that its dataset version keeps",
    ),
    ("RollbackHold.restored_root", "a model version has it"),
    ("RollbackHold.root", "a model version has it"),
    ("Selection.root", "it is an output of the run that made the version, until its rows expire"),
    ("State.answers", "idempotency keys"),
    ("State.model_rollbacks", "a model version has it"),
    ("SubmissionRecord.request", "the hash of a request"),
    ("SweepOrigin.cache_key", "the key of an action object"),
    ("Task.content_key", "the key of an action object"),
    ("Token.hash", "the hash of a secret"),
    ("VerdictAnswer.comparison", "it only identifies a verdict"),
    ("VerdictAnswer.replaced", "it only identifies models"),
    ("VerdictBasis.candidate", "it only identifies a verdict"),
    ("VerdictBasis.comparison", "it only identifies a verdict"),
    ("VerdictBasis.setups", "it only identifies setups"),
];

/// Returns `Type.field` or `Enum.Variant` for each member of a type in `source` that has a digest.
/// It relies on rustfmt's layout.
fn digest_fields(source: &str) -> Vec<String> {
    let words = |line: &str| -> Vec<String> {
        let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        let is_name = |word: &&str| !matches!(*word, "" | "pub" | "crate" | "super");
        words.filter(is_name).map(str::to_owned).collect()
    };

    let mut fields = Vec::new();
    let mut owner = None;
    let mut member = String::new();
    for line in source.lines().filter(|line| !line.trim_start().starts_with(['/', '#'])) {
        let words = words(line);
        match (line.len() - line.trim_start().len(), words.as_slice()) {
            (0, [keyword, name, ..]) if matches!(keyword.as_str(), "struct" | "enum" | "type") => {
                (owner, member) = (Some(name.clone()), "0".to_owned());
            }
            (0, [keyword]) if keyword == "event_kinds" => owner = Some("EventKind".to_owned()),
            (0, _) if !line.is_empty() => owner = None,
            (4, [name, ..]) => member.clone_from(name),
            _ => {}
        }
        if let Some(owner) = &owner
            && words.iter().any(|word| word == "Digest")
        {
            fields.push(format!("{owner}.{member}"));
        }
    }
    fields
}

fn scan(path: &Path, fields: &mut BTreeSet<String>) {
    if path.is_file() {
        return fields.extend(digest_fields(&fs_err::read_to_string(path).expect("it reads")));
    }
    for entry in fs_err::read_dir(path).expect("a directory") {
        scan(&entry.expect("an entry").path(), fields);
    }
}

#[test]
fn every_stored_digest_is_a_root_or_listed_as_none() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut fields = BTreeSet::new();
    for path in [
        "coordinator/state/src/entity",
        "coordinator/state/src/event",
        "coordinator/state/src/state.rs",
        "libs/pipeline-model/src",
        "libs/pipeline/src",
    ] {
        scan(&workspace.join(path), &mut fields);
    }

    let listed_fields = ROOTS.iter().chain(NOT_ROOTS.iter().map(|(field, _)| field));
    let listed_fields: BTreeSet<String> = listed_fields.map(ToString::to_string).collect();
    assert_eq!(
        fields.symmetric_difference(&listed_fields).collect::<Vec<_>>(),
        Vec::<&String>::new(),
        "if a new field names a blob, visit it in blob_refs.rs, or collection deletes that blob; then \
         update the lists here"
    );
}
