//! Opens a release's gate decisions, and decides them again from the stored results.

use runyard_evaluation::gate::{
    Against, DecisionRecord, GateInput, ReleasedResults, Remark, Siblings, Side, SideRecord,
    decide_with_release,
};
use runyard_evaluation::results::{ResultsOptions, parse};
use serde_json::Value;

use crate::answers::{RecordedAnswer, value_differences};
use crate::cluster::RecordedCluster;
use crate::release::Release;

/// What a later format may compute differently: the sentences, the results' digest, and the figures that depend on the interval's method.
const CHANGEABLE: &[&str] = &[
    "format",
    "champion_method",
    "reasons",
    "candidate.results_digest",
    "champion.results_digest",
    "released.side.results_digest",
    "checks.conditions.reason",
    "checks.conditions.method",
    "checks.conditions.detectable",
    "checks.conditions.low",
    "checks.conditions.high",
    "checks.conditions.p_pass",
    "checks.conditions.p_fail",
    "checks.conditions.p_fail_adjusted",
    "checks.conditions.examples_needed",
];

/// Checks that every recorded decision keeps its figures, and that the results in the cluster's folder `outputs` still give its
/// evaluation set, estimates and verdicts.
pub(crate) fn assert_decisions_recompute(
    cluster: &RecordedCluster,
    release: &Release,
    answers: &[RecordedAnswer],
) {
    // Only the runs of `churn` have their results among the recorded outputs.
    let gates = answers.iter().filter(|answer| answer.command.contains(" churn"));
    let records: Vec<&str> =
        gates.filter_map(|answer| answer.json["record_json"].as_str()).collect();
    assert!(!records.is_empty(), "release {} has no decision records", release.version);
    for text in records {
        let recorded: Value = serde_json::from_str(text).expect("JSON");
        let differences = |record: &DecisionRecord, ignored| {
            let current: Value = serde_json::from_slice(&record.to_bytes()).expect("JSON");
            value_differences(&recorded, &current, "", ignored)
        };
        let stored = DecisionRecord::from_bytes(text.as_bytes()).expect("a readable record");
        release.assert_no_differences(&differences(&stored, &[]));

        let champion = match &stored.champion {
            Some(champion) => Against::Model(side(cluster, champion)),
            None => Against::Nothing,
        };
        let released = stored.released.as_ref().map(|released| ReleasedResults {
            side: side(cluster, &released.side),
            siblings: Vec::new(),
            has_same_data: released.has_same_data,
            since: released.since.clone(),
        });
        let input = GateInput {
            spec: &stored.spec,
            candidate: &side(cluster, &stored.candidate),
            champion: &champion,
            anchor: &Against::Nothing,
            seed: stored.seed,
            set_uses: stored.set_uses,
        };
        let again = decide_with_release(&input, &Siblings::default(), released.as_ref());
        let mut again = again.expect("a valid gate");
        // The coordinator adds where the results are stored, what differs from the champion, and its remarks.
        again.sources = stored.sources;
        again.differences = stored.differences;
        again.remarks = stored.remarks;
        // Today's rules may add findings of other kinds, and have changed when and how two notes appear.
        let finding_today = |old: &Remark| match old.title.as_str() {
            Remark::CORRELATION | Remark::ONE_SEED => Some(old.clone()),
            title => again.findings.iter().find(|new| new.title == title).cloned(),
        };
        again.findings = stored.findings.iter().filter_map(finding_today).collect();
        let mut changed = differences(&again, CHANGEABLE);
        // A method that does not resample has no such count.
        changed.retain(|change| !change.starts_with("checks.conditions.resamples "));
        release.assert_no_differences(&changed);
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
