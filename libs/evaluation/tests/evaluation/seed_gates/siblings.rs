//! Tests gates on one model for each training seed.

use runyard_evaluation::gate::{
    CheckSpec, DecisionRecord, GateSpec, Inconclusive, MethodName, Side, Standing, Verdict,
};

use super::{assert_says, compare, condition, judge_seeds, margin, models};
use crate::gate::{accuracy, gate, side, twin};

#[test]
fn difference_within_the_spread_of_seeds_is_inconclusive() {
    let (candidate, champion) = ([89.0, 82.0, 87.0, 84.0, 86.0], [82.0, 88.0, 84.0, 86.0, 85.0]);
    assert_eq!(compare(&margin(0.0), &candidate[..1], &champion[..1]).verdict, Verdict::Pass);

    let record = compare(&margin(0.0), &candidate, &champion);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert_eq!(record.standing(), Some(Standing::NoClearDifference));
    assert_says(&record, "the difference over 5 seeds is +0.60 pt");
    assert_says(&record, "candidate by seed: 89.00 %, 82.00 %,");
    assert_says(&record, "5 seeds of the candidate and 5 of the champion");
}

#[test]
fn real_gain_passes_and_real_loss_fails_with_every_method() {
    let (good, bad) = ([88.0, 88.5, 87.5], [82.0, 82.6, 81.5]);
    for method in [None, Some(MethodName::Newcombe), Some(MethodName::T), Some(MethodName::Bca)] {
        let check = CheckSpec { margin: Some(0.0), method, ..accuracy() };
        let spec = GateSpec { resamples: 999, ..gate([check]) };
        let record = compare(&spec, &good, &bad);
        assert_eq!((record.verdict, record.standing()), (Verdict::Pass, Some(Standing::Better)));
        assert!(
            condition(&record).method.as_ref().is_some_and(|name| name.starts_with("seeds/1+"))
        );
    }
    assert_eq!(compare(&margin(0.0), &bad, &good).verdict, Verdict::Fail);
}

#[test]
fn side_with_one_seed_borrows_the_variance() {
    let record = compare(&margin(0.0), &[88.0, 84.0, 86.0], &[83.0]);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert_says(&record, "The champion has one seed");
    assert_says(&record, "the difference over 3 seeds (the champion has 1) is");

    let record = compare(&margin(0.0), &[83.0], &[88.0, 84.0, 86.0]);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert_says(&record, "The candidate has one seed");
}

#[test]
fn good_siblings_do_not_carry_a_bad_first_seed() {
    let with_first = |first| [first, 90.0, 90.1, 90.2, 90.3, 90.4, 90.5, 90.6, 90.7, 90.8];
    let floor = gate([CheckSpec { min: Some(0.8), ..accuracy() }]);
    for (spec, champion) in [(floor, &[][..]), (margin(0.01), &[81.5, 81.6, 81.4])] {
        assert_eq!(compare(&spec, &with_first(89.0), champion).verdict, Verdict::Pass);
        assert_eq!(compare(&spec, &with_first(80.5), champion).verdict, Verdict::Inconclusive);

        let record = compare(&spec, &with_first(75.0), champion);
        assert_eq!(record.verdict, Verdict::Fail);
        assert_says(&record, "the first seed's model does not pass by itself");
        assert!(record.summary().contains("; the first seed has "), "{}", record.summary());
    }
}

#[test]
fn first_seed_that_is_ahead_need_not_be_significant_alone() {
    let (candidate, champion) = ([85.2, 87.0, 87.2, 87.4, 87.1], [85.0, 84.0, 84.2, 84.1, 84.3]);
    assert_eq!(
        compare(&margin(0.0), &candidate[..1], &champion[..1]).verdict,
        Verdict::Inconclusive
    );
    assert_eq!(compare(&margin(0.0), &candidate, &champion).verdict, Verdict::Pass);
}

#[test]
fn unlucky_first_seed_fails_only_where_it_would_be_promoted() {
    let (candidate, champion) = ([80.0, 88.0, 86.0], [87.0, 82.0, 85.0]);
    assert_eq!(compare(&margin(0.01), &candidate, &champion).verdict, Verdict::Inconclusive);

    let lenient = GateSpec { inconclusive: Inconclusive::Allow, ..margin(0.01) };
    assert_eq!(compare(&lenient, &candidate, &champion).verdict, Verdict::Fail);
}

#[test]
fn copies_of_one_model_count_as_one_seed() {
    let model = models("candidate", &[86.0]).remove(0);
    let champion = models("old", &[82.0]);
    let alone = judge_seeds(&margin(0.0), std::slice::from_ref(&model), &champion);
    for (copy, is_same_model) in [(model.clone(), true), (twin(&model), false)] {
        let record = judge_seeds(&margin(0.0), &[model.clone(), copy], &champion);
        assert_eq!(record.checks, alone.checks);
        assert_says(&record, "2 seeds count as 1");
        assert_eq!(record.findings[0].is_warning(), is_same_model);
    }
}

#[test]
fn repeatable_training_with_the_same_scores_keeps_a_small_margin() {
    let champion = models("old", &[82.0, 88.0, 85.0]);
    let candidate: Vec<Side> = champion.iter().map(twin).collect();
    let record = judge_seeds(&margin(0.005), &candidate, &champion);
    assert_eq!((record.verdict, record.standing()), (Verdict::Pass, Some(Standing::Equal)));
}

#[test]
fn champions_copies_that_differ_only_in_another_column_borrow_the_candidates_spread() {
    let copy = |latency: usize| {
        let row = |example| {
            format!("e{example:04},{},{latency}\n", u8::from(super::is_right(example, 0, 85.0)))
        };
        let rows: String = (0..super::EXAMPLES).map(row).collect();
        side(&format!("old {latency}"), &format!("id,correct,ms\n{rows}"))
    };
    let (candidate, champion) = (models("candidate", &[86.0, 89.0, 87.0]), [10, 11, 12].map(copy));

    let lower_bound =
        |champion: &[Side]| super::condition(&judge_seeds(&margin(0.0), &candidate, champion)).low;
    assert_eq!(lower_bound(&champion), lower_bound(&champion[..1]));
}

#[test]
fn unusable_sibling_is_never_left_out() {
    let mut candidate = models("candidate", &[88.0, 88.5, 87.5]);
    let sibling = candidate[2].clone();
    for (faulty, reason) in [
        (Side { results: Err("it crashed".into()), ..sibling.clone() }, "(seed 3): it crashed"),
        (Side { evaluation_key: "other".into(), ..sibling }, "different evaluations"),
        (side("short", "id,correct\ne0000,1\n"), "seeds cannot be combined"),
    ] {
        candidate[2] = faulty;
        let record = judge_seeds(&margin(0.0), &candidate, &models("old", &[80.0]));
        assert_eq!(record.verdict, Verdict::CannotTest);
        assert_says(&record, reason);
    }
}

#[test]
fn aggregate_numbers_get_an_interval_over_seeds() {
    let spec = gate([CheckSpec { min: Some(0.8), ..accuracy() }]);
    for (values, verdict) in
        [([0.9, 0.7, 0.85], Verdict::Inconclusive), ([0.9, 0.91, 0.89], Verdict::Pass)]
    {
        let seeds =
            values.map(|value| side(&value.to_string(), &format!("{{\"correct\": {value}}}")));
        let record = judge_seeds(&spec, &seeds, &[]);
        assert_eq!(record.verdict, verdict);
        assert_says(&record, "cover 3 seeds, but not the examples");
    }
}

#[test]
fn stored_decision_names_the_siblings_of_both_sides() {
    let (candidate, champion) = (models("candidate", &[88.0, 85.0]), models("old", &[82.0, 84.0]));
    let bytes = judge_seeds(&margin(0.0), &candidate, &champion).to_bytes();
    let stored = DecisionRecord::from_bytes(&bytes).expect("its own bytes");

    assert_eq!(stored.to_bytes(), bytes);
    assert_eq!(stored.candidate.siblings[0].model, candidate[1].model);
    assert_eq!(stored.champion.expect("a champion").siblings[0].model, champion[1].model);
}
