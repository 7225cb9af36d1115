use runyard_evaluation::gate::{
    Against, CheckSpec, GateInput, GateSpec, ReleasedResults, Siblings, Side, SinceRelease,
    decide_with_release,
};
use runyard_evaluation::results::{ResultsOptions, parse};
use runyard_test_state::{StateFixture, task};

use super::*;
use crate::gate::gate_of;

/// Returns a model that gets `percent` of 1,000 examples right.
fn side(percent: usize) -> Side {
    let rows: String =
        (0..1000).map(|i| format!("{i},{}\n", u8::from(i % 100 < percent))).collect();
    let rows = format!("id,correct\n{rows}");
    let results = parse(&[("rows.csv", rows.as_bytes())], &ResultsOptions::default());
    let (label, model) = (format!("m@{percent}"), percent.to_string());
    Side { label, model, evaluation_key: "eval".into(), results: Ok(results.expect("rows")) }
}

/// Judges by `min: 0.7` and a margin, which are separate checks. `None` stands for an imported champion.
fn record(candidate: usize, champion: usize, released: Option<usize>) -> DecisionRecord {
    let check = |name: &str| CheckSpec {
        name: name.into(),
        metric: "correct".into(),
        ..CheckSpec::default()
    };
    let checks = vec![
        CheckSpec { min: Some(0.7), ..check("floor") },
        CheckSpec { margin: Some(0.02), ..check("loss") },
    ];
    let imported = || Side { results: Err("no gate released it".into()), ..side(champion) };
    let released = ReleasedResults {
        side: released.map_or_else(imported, side),
        siblings: Vec::new(),
        has_same_data: true,
        since: SinceRelease::default(),
    };
    let input = GateInput {
        spec: &GateSpec { checks, ..GateSpec::default() },
        candidate: &side(candidate),
        champion: &Against::Model(side(champion)),
        anchor: &Against::Nothing,
        seed: 0,
        set_uses: 0,
    };
    decide_with_release(&input, &Siblings::default(), Some(&released)).expect("a valid spec")
}

/// Asks about a leak in `setup`. `allow` continues the evaluation's settings.
fn ask_about(
    mut env: StateFixture,
    (allow, setup): (&str, &str),
    record: &mut DecisionRecord,
) -> BTreeSet<Digest> {
    env.submit(&format!(
        "version: 3\nname: t\nstages:\n  eval: {{ run: x, results: rows.csv{allow} }}\n  \
         gate: {{ gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: 0.5 }} }} }} }}\n"
    ));
    let (run, gate) = gate_of(&env.state, &env.state.tasks[&task("t-1/gate")]).expect("a gate");
    let question =
        SetupQuestion::new(Risk::TestInTraining, Remark::warning("leak", "It leaks."), &setup);
    ask((&env.state, run, gate), vec![question], record)
}

#[test]
fn only_a_champion_without_a_release_is_held_to_the_bounds() {
    let question = missed_bound(&record(80, 50, None)).expect("a question");
    assert!(question.warning.text.starts_with("The champion m@50 misses the bound of floor"));
    assert!(missed_bound(&record(80, 70, None)).is_none());
    assert!(missed_bound(&record(80, 50, Some(50))).is_none());

    let mut as_released = record(80, 50, None);
    as_released.spec.champion_evaluation = BaselineEvaluation::AsReleased;
    assert!(missed_bound(&as_released).is_none());
}

#[test]
fn open_question_makes_the_gate_wait_and_names_its_key() {
    let setups = ["a", "a", "b"].map(|setup| {
        let mut passed = record(90, 80, Some(80));
        let open = ask_about(StateFixture::new(), (", allow: [unused-model]", setup), &mut passed);
        let reason = passed.approval_reason().expect("it waits");
        assert_eq!(
            reason,
            "It leaks. If that is intended, give stage eval `allow: [test-in-training]`"
        );
        open
    });
    assert!(setups[0] == setups[1] && setups[0] != setups[2], "{setups:?}");
}

#[test]
fn server_is_not_the_first_if_a_deciding_gate_compares_it_with_a_champion() {
    let is_compared = |keys: &str| {
        let mut env = StateFixture::new();
        env.model();
        env.submit(&format!(
            "version: 3\nname: t\nstages:\n  \
             train: {{ run: x, outputs: {{ model: {{ path: out, type: model }} }} }}\n  \
             eval: {{ evaluates: {{ model: train.model }}, run: x, results: rows.csv }}\n  \
             gate: {{ gate: {{ results: eval, {keys}, checks: {{ a: {{ metric: correct, margin: 2pt }} }} }} }}\n"
        ));
        let (run, _) = gate_of(&env.state, &env.state.tasks[&task("t-1/gate")]).expect("a gate");
        is_compared_with_champion((&env.state, run), run.pipeline.stage("eval").expect("a stage"))
    };
    assert!(is_compared("against: { model: digits@1 }"));
    assert!(!is_compared("against: { model: digits@champion }"));
    assert!(!is_compared("against: { model: digits@1 }, on-fail: warn"));
}

#[test]
fn allowed_question_is_a_note() {
    let mut passed = record(90, 80, Some(80));
    assert!(
        ask_about(StateFixture::new(), (", allow: [test-in-training]", "a"), &mut passed)
            .is_empty()
    );
    assert_eq!(passed.approval_reason(), None);
    assert_eq!(passed.remarks, [Remark::note("It leaks. Accepted by `allow`.")]);
}

#[test]
fn rejected_model_only_warns_so_that_an_override_accepts_no_setup() {
    let mut rejected = record(50, 80, Some(80));
    assert!(ask_about(StateFixture::new(), ("", "a"), &mut rejected).is_empty());
    assert!(rejected.remarks[0].is_warning());
}

#[test]
fn gate_that_only_advises_warns_instead_of_asking() {
    let mut advice = record(90, 80, Some(80));
    advice.checks.iter_mut().for_each(|check| check.on_fail = OnFail::Warn);
    assert!(ask_about(StateFixture::new(), ("", "a"), &mut advice).is_empty());
    assert_eq!(advice.approval_reason(), None);
    assert!(advice.remarks[0].is_warning());
}

#[test]
fn gate_asks_before_the_cluster_is_finalized_but_records_no_setup() {
    let mut passed = record(90, 80, Some(80));
    assert!(ask_about(StateFixture::at_version(8), ("", "a"), &mut passed).is_empty());
    assert!(passed.approval_reason().is_some());
}
