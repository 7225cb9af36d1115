//! Tests the sentences that interpret a decision.

use runyard_evaluation::gate::{CheckSpec, Goal, Standing, Verdict};

use super::{assert_says, compare, condition, judge_seeds, margin, models};
use crate::gate::{accuracy, gate, twin};

#[test]
fn one_seed_compares_weights_and_adds_no_seed_figures() {
    let record = compare(&margin(0.0), &[88.0], &[82.0]);
    assert_says(&record, "With one seed, this compares two sets of weights, not two recipes");
    assert_eq!(record.findings, record.statistical_remarks());
    assert!(record.seed_method.is_none() && condition(&record).seeds.is_none());

    let mut same_weights = record;
    same_weights.candidate.model = same_weights.champion.clone().expect("a champion").model;
    assert!(same_weights.statistical_remarks().iter().all(|it| it.title != "one seed"));

    for claims_no_gain in [82.1, 75.0] {
        let findings = compare(&margin(0.02), &[claims_no_gain], &[82.0]).findings;
        assert!(findings.iter().all(|it| it.title != "one seed"), "{findings:?}");
    }

    let floor = gate([CheckSpec { min: Some(0.5), ..accuracy() }]);
    assert_eq!(compare(&floor, &[88.0], &[]).findings, []);
}

#[test]
fn equal_model_is_called_equal() {
    let champion = models("old", &[85.0]);
    let record = judge_seeds(&margin(0.01), &champion, &champion);
    assert_says(&record, "equal to the champion: it is the same model");

    let record = judge_seeds(&margin(0.01), &[twin(&champion[0])], &champion);
    assert_eq!(record.standing(), Some(Standing::Equal));
    assert_says(&record, "equal to the champion in accuracy");

    // These two are right on different examples.
    let tie = compare(&margin(0.05), &[85.0], &[85.0]);
    assert_eq!(tie.standing(), Some(Standing::NoClearDifference));
}

#[test]
fn passing_model_that_is_worse_is_called_worse() {
    let record = compare(&margin(0.1), &[80.0], &[85.0]);
    assert_eq!(
        (record.verdict, record.standing()),
        (Verdict::Pass, Some(Standing::WorseWithinMargin))
    );
    assert_says(&record, "worse than the champion in accuracy (-5.00 pt), but within the margin");
    let summary = record.summary();
    assert!(summary.contains("margin 10.00 pt; worse, but within the margin"), "{summary}");
    assert!(!compare(&margin(0.1), &[85.0], &[80.0]).summary().contains("worse"));
    assert_eq!(compare(&margin(0.05), &[80.0], &[85.0]).standing(), Some(Standing::Worse));

    let loss = gate([CheckSpec { goal: Goal::Min, margin: Some(0.1), ..accuracy() }]);
    assert_eq!(compare(&loss, &[80.0], &[85.0]).standing(), Some(Standing::Better));
    assert_eq!(compare(&loss, &[85.0], &[80.0]).standing(), Some(Standing::WorseWithinMargin));
}

#[test]
fn inconclusive_gate_says_whether_seeds_or_examples_would_decide() {
    let floor = gate([CheckSpec { min: Some(0.8), ..accuracy() }]);
    let record = compare(&floor, &[90.0, 86.0], &[]);
    assert_says(&record, "More seeds would decide accuracy: about ");
    assert_says(&record, "More examples would not.");

    let record = compare(&floor, &[81.0, 81.1, 80.9], &[]);
    assert_says(&record, "More examples would decide accuracy: about ");
    assert_says(&record, "More seeds would not.");

    assert_says(&compare(&floor, &[81.0], &[]), "More examples would decide accuracy");
    assert_says(&compare(&margin(0.0), &[92.0, 86.0, 89.0], &[84.0]), "for the champion too");
    assert_says(&compare(&margin(0.0), &[88.0, 82.0], &[83.0, 86.5]), "More seeds would help most");
}

#[test]
fn gain_in_the_first_check_does_not_hide_a_loss_in_another() {
    let gain = CheckSpec { margin: Some(0.1), ..accuracy() };
    let loss = CheckSpec { name: "loss".into(), goal: Goal::Min, ..gain.clone() };
    let record = compare(&gate([gain, loss]), &[85.0], &[80.0]);
    assert_eq!(record.standing(), Some(Standing::WorseWithinMargin));
}
