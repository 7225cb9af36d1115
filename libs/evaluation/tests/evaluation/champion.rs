//! Tests the comparison of the champion with its own release.

use std::ops::Range;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, GateInput, GateSpec, Goal, Inconclusive, OnFail,
    ReleasedResults, Siblings, Side, Stat, Verdict, decide_with_release,
};
use runyard_evaluation::results::{Missing, ResultsOptions};

use crate::gate::{accuracy, gate, latency, numbers, rows, side, side_with};

pub(crate) fn margin(margin: f64) -> GateSpec {
    gate([CheckSpec { margin: Some(margin), ..accuracy() }])
}

/// Returns a model that gets `percent` of 1,000 examples right.
pub(crate) fn model(label: &str, percent: usize) -> Side {
    side(label, &rows(1000, |i| i % 100 >= percent))
}

pub(crate) fn release(side: Side) -> ReleasedResults {
    let side = Side { evaluation_key: "earlier".into(), ..side };
    ReleasedResults { side, siblings: Vec::new(), has_same_data: true, since: Default::default() }
}

pub(crate) fn decide(
    spec: &GateSpec,
    released: ReleasedResults,
    today: Side,
    candidate: Side,
) -> DecisionRecord {
    decide_over(spec, released, [today, candidate], &Siblings::default())
}

/// Decides on narrowed results, and checks that whole ones give the record that is stored.
fn decide_over(
    spec: &GateSpec,
    released: ReleasedResults,
    [today, candidate]: [Side; 2],
    siblings: &Siblings,
) -> DecisionRecord {
    let narrow = |side: &Side| side.clone().narrowed_to(spec);
    let (champion, anchor) = (&Against::Model(narrow(&today)), &Against::Nothing);
    let input =
        GateInput { spec, candidate: &narrow(&candidate), champion, anchor, seed: 7, set_uses: 0 };
    let narrowed = ReleasedResults { side: narrow(&released.side), ..released.clone() };
    let record = decide_with_release(&input, siblings, Some(&narrowed)).expect("a valid spec");

    let stored = DecisionRecord::from_bytes(&record.to_bytes()).expect("a record");
    let whole = GateInput { candidate: &candidate, champion: &Against::Model(today), ..input };
    assert_eq!(stored, record);
    assert_eq!(decide_with_release(&whole, siblings, Some(&released)), Ok(stored));
    record
}

fn with_scores(spec: &GateSpec, [released, today, candidate]: [usize; 3]) -> DecisionRecord {
    decide(spec, release(model("a", released)), model("a", today), model("b", candidate))
}

fn waits(record: &DecisionRecord) -> bool {
    record.approval_reason().is_some()
}

#[test]
fn candidate_that_beats_only_a_fallen_champion_waits_and_reports_start_with_three_scores() {
    let record = with_scores(&margin(0.02), [92, 51, 79]);
    let line = "accuracy: the champion had 92.00 % at its release and has 51.00 % now; \
                the candidate has 79.00 %";
    assert_eq!((record.verdict, record.standing()), (Verdict::Pass, None));
    assert_eq!(record.approval_reason().as_deref(), Some(line));
    for report in [record.render_text(), record.render_markdown()] {
        assert!(report.lines().take(3).any(|text| text.contains(line)), "{report}");
    }
    assert!(!record.summary().contains("92.00"));
}

#[test]
fn gate_waits_only_if_the_champion_fell_and_the_candidate_would_not_be_rejected() {
    for scores in [[92, 92, 93], [80, 92, 93], [92, 51, 95], [92, 51, 30]] {
        assert!(!waits(&with_scores(&margin(0.02), scores)), "{scores:?}");
    }
    for inconclusive in [Inconclusive::Block, Inconclusive::Ask, Inconclusive::Allow] {
        let record = with_scores(&GateSpec { inconclusive, ..margin(0.02) }, [92, 51, 49]);
        assert_eq!(record.verdict, Verdict::Inconclusive);
        assert_eq!(waits(&record), inconclusive != Inconclusive::Block);
    }

    let warning = CheckSpec {
        name: "warning".into(),
        margin: Some(0.02),
        on_fail: OnFail::Warn,
        ..accuracy()
    };
    let spec = gate([CheckSpec { min: Some(0.5), ..accuracy() }, warning]);
    assert_eq!(with_scores(&spec, [92, 51, 79]).champion_check, None);
}

/// Returns results with weights, clusters, slices and, if `seeds` is above 1, a seed column.
fn rich_model(label: &str, ids: Range<usize>, percent: usize, seeds: usize) -> Side {
    let mut text = "id,seed,y_true,y_pred,y_score,ms,weight,cluster_id,lang\n".to_owned();
    for (i, seed) in ids.flat_map(|i| (0..seeds).map(move |seed| (i, seed))) {
        let predicted = (i + usize::from((i * 37 + seed * 2) % 100 >= percent)) % 2;
        let score = (predicted * 50 + i % 47) as f64 / 100.0;
        let (truth, ms) = (i % 2, 200 - percent + (i + percent) % 23);
        let (weight, cluster, lang) = (1 + i % 3, i / 4, i / 7 % 2);
        text +=
            &format!("e{i},{seed},{truth},{predicted},{score},{ms},{weight},c{cluster},l{lang}\n");
    }
    side(label, &text)
}

#[test]
fn every_kind_of_metric_is_paired_by_id_after_the_test_grew_and_shrank() {
    let checks = [
        accuracy(),
        CheckSpec { by: Some("lang".into()), ..accuracy() },
        CheckSpec { metric: "f1".into(), ..accuracy() },
        CheckSpec { metric: "roc_auc".into(), ..accuracy() },
        CheckSpec { metric: "rmse".into(), goal: Goal::Min, ..accuracy() },
        latency(),
        CheckSpec { stat: Stat::Quantile(0.9), ..latency() },
    ];
    let cases = [(50, 70, true), (50, 97, false), (85, 97, false)];
    for ((today, candidate, should_wait), seeds) in
        cases.into_iter().flat_map(|case| [(case, 1), (case, 3)])
    {
        let released = release(rich_model("a", 0..500, 85, seeds));
        let current = |label, percent| rich_model(label, 100..600, percent, seeds);
        let (champion, candidate) = (current("a", today), current("b", candidate));
        for check in &checks {
            let spec = gate([CheckSpec { margin: Some(0.02), ..check.clone() }]);
            let record = decide(&spec, released.clone(), champion.clone(), candidate.clone());

            let report = record.render_text();
            assert_eq!((record.verdict, waits(&record)), (Verdict::Pass, should_wait), "{report}");
            let metric = &record.champion_check.expect("a check").metrics[0];
            assert_eq!((metric.examples, metric.is_worse), (400, today < 85), "{report}");
            assert_eq!(metric.today == metric.released, today == 85);
        }
    }
}

#[test]
fn spread_between_training_seeds_does_not_hide_a_fall() {
    let family = |name: &str, percents: [usize; 2]| {
        Vec::from(percents.map(|percent| model(&format!("{name}{percent}"), percent)))
    };
    for (candidate, should_wait) in [(79, true), (97, false)] {
        let (side, siblings) = (model("a", 80), family("a", [75, 85]));
        let released =
            ReleasedResults { side, siblings, has_same_data: false, since: Default::default() };
        let siblings = Siblings {
            candidate: family("b", [candidate - 1, candidate + 1]),
            champion: family("a", [65, 75]),
            anchor: Vec::new(),
        };
        let sides = [model("a", 70), model("b", candidate)];
        let record = decide_over(&margin(0.03), released, sides, &siblings);
        assert_eq!((record.verdict, waits(&record)), (Verdict::Pass, should_wait));
    }
}

#[test]
fn champion_that_lost_answers_is_worse() {
    let options = ResultsOptions { missing: Missing::DropUpTo(0.5), ..ResultsOptions::default() };
    let results = |label, first_rows: &str| {
        let row = |i| format!("e{i},{}\n", if i < 300 { first_rows } else { "1," });
        let rows: String = (0..1000).map(row).collect();
        side_with(label, &format!("id,correct,error\n{rows}"), &options)
    };
    for lost in [",crashed", ","] {
        let released = release(results("a", "1,"));
        let record = decide(&margin(0.02), released, results("a", lost), results("b", "0,"));
        let reason = record.approval_reason().expect("it waits");
        assert!(reason.ends_with("300 of 1000 examples; the candidate has 70.00 %"), "{reason}");
    }
}

#[test]
fn verdict_stands_and_says_why_if_the_results_are_not_comparable() {
    let text = rows(1000, |_| false);
    let unlabeled = release(side("a", &numbers(1000, |_| 1.0)));
    let cases = [
        (release(Side { results: Err("they are gone".into()), ..model("a", 92) }), "they are gone"),
        (release(side("a", r#"{"correct": 0.92}"#)), "have no example IDs"),
        (release(side("a", &text.replace("e0", "x0"))), "no example ID in common"),
        (ReleasedResults { has_same_data: false, ..unlabeled.clone() }, "no labels to compare"),
        (unlabeled, "no metric `correct`"),
    ];
    for (released, cause) in cases {
        let record = decide(&margin(0.02), released, model("a", 51), model("b", 79));
        assert_eq!((record.verdict, waits(&record)), (Verdict::Pass, false));
        for report in [record.render_text(), record.render_markdown()] {
            assert!(report.contains("could not check") && report.contains(cause), "{report}");
        }
    }
}

#[test]
fn with_only_a_judges_noise_at_most_5_of_100_runs_wait() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut judged = |label| {
        let row = |i: u32| {
            let mut draw = || i % 50 + rng.next_u32() % 50;
            format!("e{i},{},{},{}\n", u8::from(draw() > 30), 1 + draw() / 20, draw())
        };
        side(label, &format!("id,correct,grade,points\n{}", String::from_iter((0..200).map(row))))
    };
    let checks = ["correct", "grade", "points"].map(|name| CheckSpec {
        name: name.into(),
        metric: name.into(),
        margin: Some(0.01),
        ..CheckSpec::default()
    });
    let spec = GateSpec { inconclusive: Inconclusive::Allow, ..gate(checks) };

    // A gate waits only if the champion is worse, so this is an upper bound for any candidate.
    let records = (0..100).map(|_| decide(&spec, release(judged("a")), judged("a"), judged("b")));
    let checks = Vec::from_iter(records.map(|record| record.champion_check.expect("a check")));
    assert!(checks.iter().all(|check| check.metrics.len() == 3));
    let alarms = checks.iter().filter(|check| check.is_worse()).count();
    assert!(alarms <= 5, "{alarms}");
}
