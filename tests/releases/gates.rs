//! Recomputes a release's gate decisions from its stored records and results.

use runyard_evaluation::gate::{Against, DecisionRecord, Side, SideRecord};
use runyard_evaluation::results::{ResultsOptions, parse};
use serde_json::Value;

use crate::answers::{RecordedAnswer, value_differences};
use crate::cluster::RecordedCluster;
use crate::release::Release;

/// The sentences of a record, which a later version may word differently. Figures and verdicts must be equal.
const PROSE: &[&str] = &["reasons", "checks.conditions.reason"];

/// Recomputes every recorded decision from the results in the cluster's folder `outputs`.
pub(crate) fn assert_decisions_recompute(
    cluster: &RecordedCluster,
    release: &Release,
    answers: &[RecordedAnswer],
) {
    let records: Vec<&str> =
        answers.iter().filter_map(|answer| answer.json["record_json"].as_str()).collect();
    assert!(!records.is_empty(), "release {} has no decision records", release.version);
    for text in records {
        let stored = DecisionRecord::from_bytes(text.as_bytes()).expect("a readable record");
        let candidate = side(cluster, &stored.candidate);
        let champion = match &stored.champion {
            Some(champion) => Against::Model(side(cluster, champion)),
            None => Against::Nothing,
        };
        let recomputed =
            stored.recompute(&candidate, &champion, &Against::Nothing).expect("the same inputs");
        let recorded: Value = serde_json::from_str(text).expect("JSON");
        let current: Value = serde_json::from_slice(&recomputed.to_bytes()).expect("JSON");
        release.assert_no_differences(&value_differences(&recorded, &current, "", PROSE));
    }
}

fn side(cluster: &RecordedCluster, record: &SideRecord) -> Side {
    // In the recorded scenario, the model version `churn@N` comes from the run `churn-N`.
    let run = record.label.replace('@', "-");
    let rows = fs_err::read(cluster.path(&format!("outputs/{run}/eval/rows/rows.csv")));
    let results = parse(&[("rows.csv", &rows.expect("results"))], &ResultsOptions::default());
    Side {
        label: record.label.clone(),
        model: record.model.clone(),
        evaluation_key: record.evaluation_key.clone(),
        results: Ok(results.expect("readable results")),
    }
}
