//! Tests that results which are narrowed to a gate give the same decision.

use runyard_evaluation::gate::{Against, CheckSpec, GateSpec, Side};
use runyard_evaluation::results::Results;

use crate::gate::{gate, judge, side};

/// Returns a model that is wrong on every `nth` example. `last_column` names a numeric column.
fn model(nth: usize, last_column: &str) -> Side {
    let row = |i: usize| {
        let truth = i % 2;
        let prediction = if i.is_multiple_of(nth) { 1 - truth } else { truth };
        let score = 0.2 + 0.5 * prediction as f64 + (i % 7) as f64 / 50.0;
        format!("e{i},{truth},{prediction},{score},{}.5,city{},text {i},{}\n", i % 13, i % 3, i % 5)
    };
    let rows: String = (0..120).map(row).collect();
    side(
        &format!("m{nth}"),
        &format!("id,label,y_pred,y_score,ms,City,prompt,{last_column}\n{rows}"),
    )
}

fn check(metric: &str, by: Option<&str>) -> CheckSpec {
    let (name, by) = (metric.to_owned(), by.map(str::to_owned));
    CheckSpec { metric: name.clone(), name, by, margin: Some(0.1), ..CheckSpec::default() }
}

#[test]
fn narrowed_results_give_the_same_record() {
    let metrics =
        ["accuracy", "MS", "mae", "f1", "mcc", "roc_auc", "ece", "rmse", "prompt", "typo"];
    let slices = [None, Some("city"), Some("y_true"), Some("id"), Some("typo")];
    let mut specs: Vec<GateSpec> = metrics.map(|metric| gate([check(metric, None)])).into();
    specs.extend(slices.map(|by| gate([check("accuracy", by), check("f1_macro", None)])));
    specs.push(GateSpec {
        show: vec!["PROMPT".into(), "city".into(), "typo".into()],
        ..specs[0].clone()
    });

    // Only one of the models has a column that is named like a metric of the whole set.
    let (candidate, champion) = (model(4, "tokens"), model(9, "mcc"));
    for spec in &specs {
        let narrowed = |side: &Side| side.clone().narrowed_to(spec);
        let expected = judge(spec, &candidate, &Against::Model(champion.clone()));
        let actual = judge(spec, &narrowed(&candidate), &Against::Model(narrowed(&champion)));
        assert_eq!(actual.to_bytes(), expected.to_bytes(), "{spec:?}");
    }
}

#[test]
fn narrowing_frees_what_the_gate_does_not_read() {
    let narrowed = model(4, "tokens").narrowed_to(&gate([check("accuracy", Some("city"))]));
    let Ok(Results::Rows(table)) = narrowed.results else { panic!("rows") };
    assert!(table.metrics().keys().eq(["correct"]));
    assert!(table.cells(0).keys().eq(["City"]));
}
