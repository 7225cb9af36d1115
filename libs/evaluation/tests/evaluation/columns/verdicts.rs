//! What a gate makes of the reader's findings.

use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, GateInput, GateSpec, IfNone, Side, Verdict, decide,
};
use runyard_evaluation::results::{Results, Table};

use super::{assert_has, assert_near, csv, table};

fn judge(table: Table, metric: &str, min: f64) -> DecisionRecord {
    let check = CheckSpec {
        name: "c".into(),
        metric: metric.into(),
        min: Some(min),
        ..CheckSpec::default()
    };
    let spec = GateSpec { checks: vec![check], if_none: IfNone::Absolute, ..GateSpec::default() };
    let candidate = Side {
        label: "m@1".into(),
        model: "digest".into(),
        evaluation_key: "eval".into(),
        results: Ok(Results::Rows(table)),
    };
    let (spec, candidate, none) = (&spec, &candidate, &Against::Nothing);
    decide(&GateInput { spec, candidate, champion: none, anchor: none, seed: 7, set_uses: 0 })
        .expect("a valid rule")
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|index| line(index) + "\n").collect()
}

#[test]
fn labels_that_never_meet_cannot_be_tested() {
    let rows = lines(40, |i| format!("{i},{},class_{}", i % 2, i % 2));
    for metric in ["accuracy", "f1_macro"] {
        let record = judge(csv(&format!("id,y_true,y_pred\n{rows}")), metric, 0.0);
        assert_eq!(record.verdict, Verdict::CannotTest, "{metric}");
        assert_has(&record.reasons[0], &["(“class_0”, “class_1”)", "(“0”, “1”)"]);
    }
}

#[test]
fn a_harness_metric_is_found_or_explained() {
    let rows = lines(40, |i| {
        format!(
            "{{\"doc_id\":{i},\"filter\":\"none\",\"acc\":1,\"perplexity\":-2,\"em\":1}}\n\
             {{\"doc_id\":{i},\"filter\":\"strict\",\"em\":0}}"
        )
    });
    let samples = table(&[("samples_quiz_2025-03-01T08-00-00.5.jsonl", &rows)]);
    assert_eq!(judge(samples.clone(), "acc", 0.5).verdict, Verdict::Pass);
    for (metric, reason) in [("em", "\"em,none\", \"em,strict\""), ("perplexity", "log_likelihood")]
    {
        assert_has(&judge(samples.clone(), metric, 0.5).reasons[0], &[reason]);
    }
}

#[test]
fn a_missing_metric_names_the_cell_that_prevents_it() {
    let table = csv("id,y_true,y_pred\na,1.5,1\nb,unknown,2\nc,2.5,2\n");
    assert_has(&judge(table, "mae", 0.0).reasons[0], &["“unknown” in r.csv, row 2"]);
}

#[test]
fn the_description_has_the_figures_of_the_gate() {
    let rows = lines(90, |i| {
        let error = if i % 17 == 0 { "oom" } else { "" };
        format!("{i},{},{},{},{error}", i % 2, (i * 37 % 100) as f64 / 100.0, i % 5)
    });
    let table = csv(&format!("id,y_true,y_score,weight,error\n{rows}"));
    let description = table.describe(None);
    let set = description.set_metrics.iter().map(|(name, metric)| (name.as_str(), metric.value));
    let correct = description.metrics["correct"].mean.expect("a mean");
    assert!(description.set_metrics.contains_key("f1"));
    for (name, value) in set.chain([("correct", correct)]) {
        let record = judge(table.clone(), name, 0.1);
        let judged = record.checks[0].conditions[0].candidate;
        assert_near(judged.unwrap_or_else(|| panic!("{name}: {:?}", record.reasons)), value);
    }
}
