//! Tests what a gate does without `anchor` and `inconclusive`, and how its line shows the scores.

use runyard_evaluation::gate::{
    Against, CheckSpec, ConditionKind, DecisionRecord, GateInput, GateSpec, Inconclusive, Side,
    Verdict, decide,
};

use crate::gate::{accuracy, gate, judge, latency, numbers, rows, side};

/// Returns a number from 0 to 1 that depends only on `key`.
fn noise(key: usize) -> f64 {
    let hash = blake3::hash(&key.to_le_bytes());
    f64::from(u16::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1]])) / 65_536.0
}

fn scoring(share: f64) -> Side {
    side(&share.to_string(), &rows(10_000, |i| noise(i) >= share))
}

fn taking(ms: f64) -> Side {
    side(&ms.to_string(), &numbers(500, |i| ms + noise(i + (ms.to_bits() >> 32) as usize)))
}

fn with_anchor(spec: &GateSpec, [candidate, champion, anchor]: [Side; 3]) -> DecisionRecord {
    let (champion, anchor) = (&Against::Model(champion), &Against::Model(anchor));
    decide(&GateInput { spec, candidate: &candidate, champion, anchor, seed: 7, set_uses: 0 })
        .expect("a valid spec")
}

#[test]
fn small_losses_add_up_to_one_and_a_half_margins() {
    let spec = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    assert_eq!(with_anchor(&spec, [0.88, 0.89, 0.9].map(scoring)).verdict, Verdict::Pass);

    let record = with_anchor(&spec, [0.86, 0.87, 0.9].map(scoring));
    let outcomes: Vec<_> =
        record.checks[0].conditions.iter().map(|it| (it.bound, it.verdict)).collect();
    assert_eq!(outcomes, [(0.02, Verdict::Pass), (0.03, Verdict::Fail)]);
}

#[test]
fn relative_margin_has_an_anchor_unless_the_anchor_has_its_own_margin() {
    let spec = gate([CheckSpec { margin: Some(0.1), is_relative: true, ..latency() }]);
    let kept = with_anchor(&spec, [112.0, 106.0, 100.0].map(taking));
    assert_eq!(kept.verdict, Verdict::Pass);
    assert!(!kept.replaces_anchor_of("latency"));
    assert!(with_anchor(&spec, [90.0, 106.0, 100.0].map(taking)).replaces_anchor_of("latency"));

    let decayed = || [118.0, 112.0, 100.0].map(taking);
    let summary = with_anchor(&spec, decayed()).summary();
    assert!(summary.starts_with("latency fails: 118.5 against the anchor's 100.5, +"), "{summary}");
    assert!(summary.ends_with("margin 15 % relative; lower is better"), "{summary}");

    let record = with_anchor(&GateSpec { anchor_margin: Some(1.0), ..spec }, decayed());
    assert!(record.checks[0].conditions.iter().all(|it| it.kind == ConditionKind::Margin));
}

#[test]
fn undecided_verdict_asks_unless_only_a_gain_is_missing() {
    let policy = |min: f64, champion: &Against| {
        let checks = [
            CheckSpec { margin: Some(0.0), ..accuracy() },
            CheckSpec { name: "floor".into(), min: Some(min), ..accuracy() },
        ];
        let spec = GateSpec {
            inconclusive: Inconclusive::Ask,
            blocks_undecided_gain: true,
            ..gate(checks)
        };
        let record = judge(&spec, &side("new", &rows(1000, |i| i % 10 == 0)), champion);
        assert_eq!(record.verdict, Verdict::Inconclusive);
        assert!(!record.spec.blocks_undecided_gain, "older clients could not read the spec");
        (record.spec.inconclusive, record.is_rejected())
    };
    let equal = Against::Model(side("old", &rows(1000, |i| i % 10 == 5)));
    assert_eq!(policy(0.5, &equal), (Inconclusive::Block, true));
    assert_eq!(policy(0.9, &equal), (Inconclusive::Ask, false));
    assert_eq!(policy(0.9, &Against::Nothing), (Inconclusive::Ask, false));
}

#[test]
fn margin_that_no_loss_can_exceed_asks_about_a_worse_model() {
    let flags = |share: f64| {
        side(
            &share.to_string(),
            &numbers(1000, |i| f64::from(noise(i) < share)).replace("ms", "solved"),
        )
    };
    let spec = gate([CheckSpec { metric: "solved".into(), margin: Some(2.0), ..accuracy() }]);
    let reason = |share| judge(&spec, &flags(share), &Against::Model(flags(0.9))).approval_reason();
    assert!(reason(0.6).is_some_and(|it| it.contains("write `2pt`")));
    assert_eq!(reason(0.95), None);
}

#[test]
fn format_follows_the_metric_and_not_its_values() {
    for (metric, bound) in [("iou", "min 0.3"), ("accuracy", "min 30.00 %")] {
        let spec = gate([CheckSpec { metric: metric.into(), min: Some(0.3), ..accuracy() }]);
        for scale in [0.0, 1.0] {
            let model = side("m", &numbers(100, |i| scale * noise(i)).replace("ms", metric));
            let summary = judge(&spec, &model, &Against::Nothing).summary();
            assert!(summary.lines().next().is_some_and(|it| it.ends_with(bound)), "{summary}");
        }
    }
}

#[test]
fn line_has_the_score_of_the_champion_also_if_a_bound_decides() {
    let spec = gate([CheckSpec { max: Some(50.0), margin: Some(5.0), ..latency() }]);
    let summary = judge(&spec, &taking(101.0), &Against::Model(taking(100.0))).summary();
    assert!(summary.starts_with("latency fails: 101.5 ("), "{summary}");
    assert!(summary.ends_with(") against the champion's 100.5, max 50"), "{summary}");
}
