//! Tests what a gate makes of the changes since the champion's release.

use runyard_evaluation::gate::{
    Against, BaselineEvaluation, CheckSpec, GateInput, GateSpec, Inconclusive, ReleasedResults,
    Siblings, Side, SinceRelease, Verdict, decide_with_release,
};

use crate::champion::{decide, margin, model, release};
use crate::gate::{accuracy, gate, judge, rows, side};

/// Returns the champion's release with 92%, after a replacement in its results.
fn edited_release(old: &str, new: &str) -> ReleasedResults {
    release(side("a", &rows(1000, |i| i % 100 >= 92).replace(old, new)))
}

#[test]
fn one_changed_label_does_not_hide_a_fallen_champion() {
    let released = edited_release("e0001,1", "e0001,2");
    let record = decide(&margin(0.02), released, model("a", 51), model("b", 79));
    assert!(record.approval_reason().is_some());
    assert_eq!(record.champion_check.as_ref().expect("a check").metrics[0].examples, 999);
}

#[test]
fn changed_producer_waits_only_if_harm_to_the_champion_could_be_hidden() {
    for (ids, today, has_other_test_changes, waits) in [
        ("x0", 92, false, true),
        ("e0", 93, true, true),
        ("e0", 92, true, false),
        ("e0", 51, false, false),
    ] {
        let since = SinceRelease {
            changed_producers: vec!["prepare.py".into()],
            has_other_test_changes,
            ..Default::default()
        };
        let released = ReleasedResults { since, ..edited_release("e0", ids) };
        let reason =
            decide(&margin(0.02), released, model("a", today), model("b", 97)).approval_reason();
        assert_eq!(reason.is_some_and(|it| it.contains("prepare.py")), waits, "{ids} {today}");
    }
}

#[test]
fn changed_helper_waits_only_with_a_changed_score_that_is_not_rejected() {
    let spec = GateSpec { champion_evaluation: BaselineEvaluation::AsReleased, ..margin(0.02) };
    for (candidate, waits) in [(88, true), (80, false), (60, false)] {
        let since =
            SinceRelease { changed_helpers: vec!["metrics.py".into()], ..Default::default() };
        let released = ReleasedResults { since, ..release(model("a", 80)) };
        let record = decide(&spec, released, model("a", 80), model("b", candidate));
        assert_eq!(record.approval_reason().is_some(), waits, "{candidate}");
        assert_eq!(record.render_markdown().contains("metrics"), waits);
    }
}

#[test]
fn test_that_dropped_and_gained_examples_names_the_random_split() {
    let remark = |released, candidate| {
        let remarks = decide(&margin(0.02), released, model("a", 92), model("b", candidate))
            .champion_remarks();
        remarks.iter().find(|it| it.text.contains("random split")).map(|it| it.is_warning())
    };
    assert_eq!(remark(edited_release("e01", "x01"), 80), Some(true));
    assert_eq!(remark(edited_release("e01", "x01"), 95), Some(false));
    assert_eq!(remark(release(side("a", &rows(900, |i| i % 100 >= 92))), 80), None);
}

#[test]
fn released_scores_pass_every_margin_if_the_champion_cannot_be_evaluated() {
    let (spec, broken) = (
        &GateSpec { anchor_margin: Some(0.0), ..margin(0.0) },
        &Against::Broken("no module".into()),
    );
    let verdict = |candidate: &Side| {
        let input =
            GateInput { spec, candidate, champion: broken, anchor: broken, seed: 7, set_uses: 0 };
        decide_with_release(&input, &Siblings::default(), Some(&release(model("a", 80))))
            .expect("a valid spec")
            .verdict
    };
    assert_eq!(verdict(&model("b", 80)), Verdict::Pass);
    assert_eq!(verdict(&model("a", 81)), Verdict::CannotTest);
    assert_eq!(verdict(&side("a", &rows(900, |i| i % 100 >= 80))), Verdict::CannotTest);
}

#[test]
fn waived_bound_is_not_decided_again_until_the_check_or_a_score_changes() {
    let spec = gate([CheckSpec { min: Some(0.9), ..accuracy() }]);
    for (unchanged, candidate, verdict) in [
        ("accuracy", 80, Verdict::Pass),
        ("other", 80, Verdict::Fail),
        ("accuracy", 79, Verdict::Fail),
    ] {
        let since = SinceRelease { unchanged_checks: vec![unchanged.into()], ..Default::default() };
        let released = ReleasedResults { since, ..release(model("a", 80)) };
        assert_eq!(decide(&spec, released, model("a", 80), model("a", candidate)).verdict, verdict);
    }
}

#[test]
fn inconclusive_verdict_names_a_margin_that_decides() {
    let [candidate, champion] = [("b", 0), ("a", 2)]
        .map(|(name, shift)| side(name, &rows(2000, |i| (i + shift) % 100 < 17)));
    let champion = Against::Model(champion);
    for inconclusive in [Inconclusive::Block, Inconclusive::Ask] {
        let record = judge(&GateSpec { inconclusive, ..margin(0.005) }, &candidate, &champion);
        for report in [record.summary(), record.render_text(), record.render_markdown()] {
            assert!(report.contains("can decide a margin of about 1."), "{report}");
            assert_eq!(report.contains("inconclusive: ask"), inconclusive == Inconclusive::Block);
        }
    }
    assert_eq!(judge(&margin(0.015), &candidate, &champion).verdict, Verdict::Pass);
}
