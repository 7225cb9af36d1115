//! Tests the automatic anchor, and simulates years of weekly retraining with it.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use runyard_evaluation::gate::{
    Against, BaselineEvaluation, CheckSpec, DecisionRecord, FurtherAnchor, GateInput, GateSpec,
    Inconclusive, OnFail, Siblings, Side, Verdict, decide, decide_with_anchors,
};

use crate::champion::{margin, model};
use crate::gate::{rows, side};

const WEEKS: u32 = 52;

fn anchored() -> GateSpec {
    GateSpec { anchor_margin: Some(0.03), inconclusive: Inconclusive::Ask, ..margin(0.02) }
}

fn judge(
    spec: &GateSpec,
    candidate: &Side,
    champion: &Against,
    anchor: &Against,
) -> DecisionRecord {
    decide(&GateInput { spec, candidate, champion, anchor, seed: 7, set_uses: 0 })
        .expect("a valid spec")
}

#[test]
fn release_replaces_the_anchor_if_it_is_better_or_a_person_passes_what_the_anchor_stopped() {
    let replaces = |inconclusive, percent| {
        let [champion, anchor] = [model("c", percent), model("a", 80)].map(Against::Model);
        judge(&GateSpec { inconclusive, ..anchored() }, &model("b", percent), &champion, &anchor)
            .replaces_anchor_of("accuracy")
    };
    assert_eq!(
        [85, 80, 79, 77, 70].map(|it| replaces(Inconclusive::Ask, it)),
        [true, false, false, true, true]
    );
    assert!(!replaces(Inconclusive::Allow, 77), "no person has passed it");
}

#[test]
fn last_results_count_on_unchanged_examples_and_without_any_a_person_is_asked() {
    let spec = GateSpec { anchor_evaluation: BaselineEvaluation::Earlier, ..anchored() };
    let with = |anchor| judge(&spec, &model("b", 70), &Against::Model(model("c", 70)), &anchor);
    let earlier =
        |old, new| Against::Model(side("a", &rows(800, |i| i % 100 >= 80).replace(old, new)));

    let record = with(earlier("e0001,1", "e0001,2"));
    assert_eq!((record.verdict, record.checks[0].conditions[1].n), (Verdict::Fail, 799));

    for anchor in [earlier("e0", "x0"), Against::Broken("gone".into())] {
        let record = with(anchor);
        assert_eq!(record.verdict, Verdict::Pass);
        assert!(
            record.approval_reason().is_some() && record.replaces_anchor_of(&record.checks[0].name)
        );
    }
}

#[test]
fn anchor_that_is_the_champion_is_shown_once_unless_its_margin_is_tighter() {
    let champion = Against::Model(model("a", 80));
    let reports = |anchor_margin, anchor: &Against| {
        let spec = GateSpec { anchor_margin: Some(anchor_margin), ..anchored() };
        let record = judge(&spec, &model("b", 70), &champion, anchor);
        [record.render_text(), record.render_markdown()]
    };

    for report in reports(0.03, &champion) {
        assert!(report.contains("which is also the anchor"), "{report}");
        assert_eq!(report.matches("anchor").count(), 1, "{report}");
    }
    let other = Against::Model(model("z", 80));
    for report in [reports(0.01, &champion), reports(0.03, &other)].concat() {
        assert!(report.matches("anchor").count() > 1, "{report}");
    }
}

#[test]
fn examples_that_would_decide_are_those_of_the_first_condition_to_fail() {
    let champion = Against::Model(side("a", &rows(1000, |i| i < 100)));
    let candidate = side("b", &rows(1000, |i| (50..178).contains(&i)));
    let record = judge(&anchored(), &candidate, &champion, &champion);

    let needed =
        |index: usize| record.checks[0].conditions[index].examples_needed.expect("a figure");
    assert!(record.verdict == Verdict::Inconclusive && needed(0) < needed(1), "{record:?}");
    let (text, expected) = (record.render_text(), format!("about {} instead of 1000", needed(0)));
    assert!(text.contains(&expected), "{text}");
}

/// Returns a gate with a check on each of the columns `names`.
fn with_checks(names: &[&str]) -> GateSpec {
    let check = |name: &&str| CheckSpec {
        name: (*name).to_owned(),
        metric: (*name).to_owned(),
        margin: Some(0.02),
        ..CheckSpec::default()
    };
    GateSpec { checks: names.iter().map(check).collect(), ..anchored() }
}

/// Returns a model that gets these percentages of 1,000 examples right in the columns `a` and `b`.
fn scoring(label: &str, [a, b]: [usize; 2]) -> Side {
    let row = |i: usize| format!("e{i},{},{}\n", u8::from(i % 100 < a), u8::from(i % 100 < b));
    side(label, &format!("id,a,b\n{}", (0..1000).map(row).collect::<String>()))
}

fn anchor_of(check: &str, model: Against) -> FurtherAnchor {
    let evaluation = BaselineEvaluation::Shared;
    FurtherAnchor { checks: vec![check.to_owned()], model, siblings: Vec::new(), evaluation }
}

/// Judges with the champion as the anchor of every check that `further` does not name.
fn judge_with(
    spec: &GateSpec,
    candidate: &Side,
    champion: &Against,
    further: &[FurtherAnchor],
) -> DecisionRecord {
    let input = GateInput { spec, candidate, champion, anchor: champion, seed: 7, set_uses: 0 };
    decide_with_anchors(&input, &Siblings::default(), None, further).expect("a valid spec")
}

#[test]
fn gain_or_stop_in_one_check_moves_only_its_own_anchor() {
    let champion = Against::Model(scoring("old", [80, 80]));
    let moves = |scores| {
        let record = judge_with(&with_checks(&["a", "b"]), &scoring("new", scores), &champion, &[]);
        ["a", "b"].map(|check| record.replaces_anchor_of(check))
    };
    assert_eq!(moves([85, 80]), [true, false]);
    assert_eq!(moves([85, 79]), [true, false], "a loss in `b` does not hold back `a`");
    assert_eq!(moves([79, 70]), [false, true]);
}

#[test]
fn check_that_only_warns_keeps_its_anchor_until_it_gains() {
    let mut spec = with_checks(&["a", "b"]);
    spec.checks[1].on_fail = OnFail::Warn;
    let champion = Against::Model(scoring("old", [80, 80]));
    let judged = |scores| judge_with(&spec, &scoring("new", scores), &champion, &[]);

    assert_eq!([70, 79, 85].map(|b| judged([85, b]).replaces_anchor_of("b")), [false, false, true]);
    assert!(!judged([80, 79]).equals_champion(), "that would renew the anchor of `b`");
}

#[test]
fn each_check_is_compared_with_its_own_anchor_and_reports_name_it() {
    let (candidate, champion) =
        (scoring("new", [90, 75]), Against::Model(scoring("m@4", [90, 75])));
    let further = [anchor_of("b", Against::Model(scoring("m@1", [99, 80])))];
    let record = judge_with(&with_checks(&["a", "b"]), &candidate, &champion, &further);

    let verdicts: Vec<_> = record.checks.iter().map(|check| check.verdict).collect();
    assert_eq!(verdicts, [Some(Verdict::Pass), Some(Verdict::Fail)]);
    assert!(record.summary().contains("against the anchor m@1's "), "{}", record.summary());
    let text = record.render_text();
    assert!(text.contains("new against m@4; anchor of a: m@4; anchor of b: m@1"), "{text}");
    assert_eq!(text.matches("\n  anchor").count(), 1, "`a` is compared with m@4 once: {text}");
    assert!(record.render_markdown().contains("anchor of b"), "{}", record.render_markdown());
    assert_eq!(record.for_anchor_of(None).anchor.map(|it| it.label).as_deref(), Some("m@1"));

    assert_eq!(DecisionRecord::from_bytes(&record.to_bytes()).expect("a record"), record);
}

#[test]
fn lost_anchor_of_one_check_asks_about_that_check_alone() {
    let lost = FurtherAnchor {
        evaluation: BaselineEvaluation::Earlier,
        ..anchor_of("b", Against::Broken("gone".into()))
    };
    let champion = Against::Model(scoring("old", [80, 80]));
    let record =
        judge_with(&with_checks(&["a", "b"]), &scoring("new", [80, 80]), &champion, &[lost]);

    let question = record.approval_reason().expect("a question");
    assert!(question.ends_with("makes this release the anchor of b"), "{question}");
    assert_eq!(["a", "b"].map(|check| record.replaces_anchor_of(check)), [false, true]);
}

/// How a year has ended.
struct Year {
    releases: u32,
    /// The week of the champion's training.
    live_week: u32,
    /// The week of each check's anchor.
    anchor_weeks: Vec<u32>,
}

/// Plays a year in which nobody approves. In each check, the true score changes by its trend every week.
fn play_year(spec: &GateSpec, year: u32, trends: &[f64]) -> Year {
    let mut rng = ChaCha8Rng::seed_from_u64(year.into());
    let mut draw = || f64::from(rng.next_u32()) / f64::from(u32::MAX);
    let difficulties: Vec<Vec<f64>> =
        (0..2000).map(|_| trends.iter().map(|_| draw()).collect()).collect();
    let names: Vec<&str> = spec.checks.iter().map(|check| check.name.as_str()).collect();
    // A model guesses on 8% of the examples, so two equal ones differ in 4% of their answers.
    let mut train = |week: u32| {
        let mut csv = format!("id,{}", names.join(","));
        for (id, difficulties) in difficulties.iter().enumerate() {
            csv += &format!("\ne{id:04}");
            for (difficulty, trend) in difficulties.iter().zip(trends) {
                // A rising score starts lower, so that it can rise all year.
                let known = 0.79 + trend * f64::from(week) - trend.max(0.0) * f64::from(WEEKS);
                let is_wrong = if *difficulty > 0.92 { draw() < 0.5 } else { *difficulty > known };
                csv += if is_wrong { ",0" } else { ",1" };
            }
        }
        side(&format!("week {week}"), &csv)
    };

    let mut champion = Against::Model(train(0));
    let mut anchors: Vec<_> = names.iter().map(|name| anchor_of(name, champion.clone())).collect();
    let mut year = Year { releases: 0, live_week: 0, anchor_weeks: vec![0; names.len()] };
    for week in 1..=WEEKS {
        let candidate = train(week);
        let record = judge_with(spec, &candidate, &champion, &anchors);
        if record.verdict != Verdict::Pass {
            continue;
        }

        champion = Against::Model(candidate);
        (year.releases, year.live_week) = (year.releases + 1, week);
        for (index, name) in names.iter().enumerate() {
            if record.replaces_anchor_of(name) {
                (anchors[index].model, year.anchor_weeks[index]) = (champion.clone(), week);
            }
        }
    }
    year
}

/// Returns whether a weekly `trend` adds up to at most three points in `weeks`.
fn is_within_margin(trend: f64, weeks: u32) -> bool {
    trend.abs() * f64::from(weeks) < 0.03 + 1e-9
}

#[test]
fn anchor_stops_a_decay_that_the_margin_lets_through_beside_a_gain() {
    let (spec, trends) = (with_checks(&["a", "b"]), [0.003, -0.0025]);
    let loss = |spec| 0.0025 * f64::from(play_year(&spec, 0, &trends).live_week);
    let [unanchored, anchored] =
        [GateSpec { anchor_margin: Some(1.0), ..spec.clone() }, spec].map(loss);
    assert!(anchored < 0.04 && unanchored > 0.1, "{anchored} and {unanchored}");
}

const YEARS: u32 = 200;

fn play_years(trends: &[f64]) -> Vec<Year> {
    let spec = with_checks(&["a", "b"][..trends.len()]);
    (0..YEARS).map(|year| play_year(&spec, year, trends)).collect()
}

/// Asserts that equal models ship 95% of the time, and that each of `counts` covers 90% of the years.
fn assert_years(equal: &[Year], counts: [(&str, usize); 2]) {
    let shipped: u32 = equal.iter().map(|year| year.releases).sum();
    let report = format!(
        "{shipped} of {} equal models shipped; of {YEARS} years: {counts:?}",
        YEARS * WEEKS
    );
    #[expect(clippy::print_stdout, reason = "the docs quote these figures")]
    {
        println!("{report}");
    }
    assert!(shipped * 100 >= YEARS * WEEKS * 95 && counts.iter().all(|it| it.1 >= 180), "{report}");
}

#[test]
#[ignore = "long: 200 years of weekly gates for each decay"]
fn in_200_years_equal_models_ship_and_a_steady_decay_stops_within_the_anchors_margin() {
    let stopped = |trend| {
        play_years(&[trend]).iter().filter(|year| is_within_margin(trend, year.live_week)).count()
    };
    let counts = [("0.1 stopped", stopped(-0.001)), ("0.25 stopped", stopped(-0.0025))];
    assert_years(&play_years(&[0.0]), counts);
}

#[test]
#[ignore = "long: 200 years of weekly gates with two checks"]
fn in_200_years_with_two_checks_a_gain_erases_no_loss_and_keeps_its_anchor_close() {
    let (gain, loss) = (0.003, -0.001);
    let years = play_years(&[gain, loss]);
    let stopped = years.iter().filter(|year| is_within_margin(loss, year.live_week));
    let close = years.iter().filter(|it| is_within_margin(gain, it.live_week - it.anchor_weeks[0]));
    let counts = [("loss stopped", stopped.count()), ("gaining anchor close", close.count())];
    assert_years(&play_years(&[0.0, 0.0]), counts);
}
