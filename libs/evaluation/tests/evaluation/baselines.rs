//! Tests baselines that have the candidate's weights, their own evaluation, or no results.

use runyard_evaluation::gate::BaselineEvaluation::{self, AsReleased, Shared, Stage};
use runyard_evaluation::gate::{
    Against, CheckSpec, Differences, GateInput, GateSpec, Side, Verdict,
};

use crate::champion::{decide, margin, model, release};
use crate::gate::{accuracy, gate, judge, rows, side};

const OVERRIDE: &str = "`runyard approve RUN --override-reason TEXT`";

fn evaluated(champion_evaluation: BaselineEvaluation) -> GateSpec {
    GateSpec { champion_evaluation, ..margin(0.02) }
}

fn with_own_evaluation(side: Side) -> Against {
    Against::Model(Side { evaluation_key: "its own".into(), ..side })
}

#[test]
fn same_weights_with_a_worse_prompt_fail_or_wait() {
    let champion = with_own_evaluation(model("a", 90));
    let stored = GateSpec { stored: true, ..margin(0.02) };
    for spec in [evaluated(AsReleased), evaluated(Stage), stored] {
        assert_eq!(judge(&spec, &model("a", 60), &champion).verdict, Verdict::Fail);
    }

    let record = decide(&margin(0.02), release(model("a", 90)), model("a", 60), model("a", 60));
    let report = record.render_text();
    assert!(record.approval_reason().is_some(), "{report}");
    assert!(!report.contains("identical") && !report.contains("is equal"), "{report}");
}

#[test]
fn same_weights_skip_the_test_if_the_evaluations_or_the_scores_are_the_same() {
    for metric in ["correct", "f1_macro"] {
        let spec = gate([CheckSpec { metric: metric.into(), margin: Some(0.0), ..accuracy() }]);
        let summary = |key: &str, percent| {
            let mut released = release(side("a", &rows(800, |i| i % 100 >= percent)));
            released.side.evaluation_key = key.into();
            decide(&spec, released, model("a", 90), model("a", 90)).summary()
        };
        assert!(summary("eval", 89).contains("passes: the candidate is byte-identical"));
        assert!(summary("", 89).contains("passes: the candidate is byte-identical"));
        assert!(summary("earlier", 90).contains("champion's weights and the same scores"));
        assert!(summary("earlier", 89).contains("is inconclusive"));

        let spec = GateSpec { champion_evaluation: AsReleased, ..spec };
        let record = judge(&spec, &model("a", 90), &with_own_evaluation(model("a", 90)));
        assert_eq!(record.verdict, Verdict::Pass);
    }
}

#[test]
fn reports_say_how_each_baseline_was_evaluated_and_what_changed() {
    let (candidate, baseline) = (&model("b", 80), &with_own_evaluation(model("a", 90)));
    let spec = &GateSpec {
        anchor_margin: Some(0.2),
        anchor_evaluation: AsReleased,
        ..evaluated(AsReleased)
    };
    let anchor = &with_own_evaluation(model("a", 91));
    let input = GateInput { spec, candidate, champion: baseline, anchor, seed: 7, set_uses: 0 };
    let mut record = runyard_evaluation::gate::decide(&input).expect("a valid spec");
    assert_eq!(record.checks[0].conditions[1].verdict, Verdict::Pass);
    let model = Some(vec!["weights".into(), "prompt".into()]);
    record.differences = Some(Differences { model, ..Differences::default() });
    for report in [record.render_text(), record.render_markdown().to_lowercase()] {
        assert_eq!(report.matches(" a (evaluated as released)").count(), 2, "{report}");
        assert!(report.contains("model: weights, prompt"), "{report}");
        assert!(report.contains("100 examples got worse"), "{report}");
    }

    let record = judge(&evaluated(Stage), candidate, baseline);
    for report in [record.render_text(), record.render_markdown(), record.summary()] {
        assert!(
            report.contains("against the baseline") && !report.contains("champion"),
            "{report}"
        );
    }
    assert_eq!(record.changes.expect("a diff").scores[0].counts.worse, 100);
}

#[test]
fn untestable_baseline_names_the_remedies_however_long_the_cause() {
    let broken = Against::Broken(format!("{}\nsecond line", "size mismatch ".repeat(100)));
    let fewer = with_own_evaluation(side("a", &rows(900, |_| false)));
    let relabeled = side("a", &rows(1000, |_| false).replace("e0001,1", "e0001,2"));
    let cases = [
        (Shared, &broken, "`stored: allow`"),
        (AsReleased, &broken, "`stored: allow`"),
        (AsReleased, &fewer, "belongs under"),
        (AsReleased, &with_own_evaluation(relabeled), "belongs under"),
    ];
    for (evaluation, champion, remedy) in cases {
        let record = judge(&evaluated(evaluation), &model("b", 90), champion);
        assert_eq!(record.verdict, Verdict::CannotTest);
        let first_line = record.summary().lines().take(1).collect();
        for text in [first_line, record.render_text(), record.render_markdown()] {
            assert!([remedy, "`test:`", OVERRIDE].iter().all(|part| text.contains(part)), "{text}");
        }
    }
}

#[test]
fn gated_metrics_cover_the_whole_test_even_if_no_condition_does() {
    let sliced = CheckSpec { by: Some("y_true".into()), margin: Some(0.02), ..accuracy() };
    let unknown = CheckSpec { name: "other".into(), metric: "other".into(), ..sliced.clone() };
    let spec = gate([sliced, unknown]);
    let champions = [model("a", 70), model("b", 75)].map(Against::Model);
    for champion in champions.iter().chain([&Against::Nothing]) {
        let metrics = judge(&spec, &model("b", 75), champion).gated_metrics();
        let [metric] = &metrics[..] else { panic!("{metrics:?}") };
        assert!(
            metric.check == "accuracy" && metric.is_share && (metric.value - 0.75).abs() < 1e-9
        );
    }
}

#[test]
fn precision_and_f1_need_two_classes_in_the_whole_test() {
    let model = |negatives: usize| {
        let row = |i: usize| {
            let group = if i < 100 { "a" } else { "b" };
            format!("{i},{},{},{group}\n", u8::from(i >= negatives), u8::from(i % 10 != 1))
        };
        side("a", &format!("id,y_true,y_pred,region\n{}", String::from_iter((0..200).map(row))))
    };
    let decide = |metric: &str, by: Option<&str>, negatives| {
        let (metric, by) = (metric.into(), by.map(Into::into));
        let spec = gate([CheckSpec { metric, by, min: Some(0.5), ..accuracy() }]);
        judge(&spec, &model(negatives), &Against::Nothing)
    };

    for metric in ["f1", "precision", "f1_macro"] {
        assert_eq!(decide(metric, None, 0).verdict, Verdict::CannotTest, "{metric}");
    }
    for metric in ["recall", "correct", "f1_micro"] {
        assert_eq!(decide(metric, None, 0).verdict, Verdict::Pass, "{metric}");
    }
    assert_eq!(decide("f1", Some("region"), 10).verdict, Verdict::Pass);
}
