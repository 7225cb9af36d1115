//! Tests ratios of sums, correlated forecasts and win rates.

use runyard_evaluation::gate::{Against, CheckSpec, DecisionRecord, Goal, Side, Verdict};

use crate::gate::{gate, judge, side};

const CORPUS_WER: &str = "sum(errors) / sum(words)";

fn check(metric: &str) -> CheckSpec {
    CheckSpec { name: "c".into(), metric: metric.into(), ..CheckSpec::default() }
}

/// Returns a model that makes these errors in utterances of 2 and of 38 words.
fn recognizer(name: &str, errors: [u32; 2]) -> Side {
    let row = |i: usize| {
        let (errors, words) = (errors[i % 2], [2.0, 38.0][i % 2]);
        format!("{i},{errors},{words},{}\n", f64::from(errors) / words)
    };
    side(name, &format!("id,errors,words,wer\n{}", String::from_iter((0..200).map(row))))
}

fn judge_alone(metric: &str, csv: &str) -> DecisionRecord {
    judge(
        &gate([CheckSpec { min: Some(0.0), ..check(metric) }]),
        &side("m", csv),
        &Against::Nothing,
    )
}

fn value(record: &DecisionRecord) -> Option<f64> {
    record.checks[0].conditions[0].candidate
}

#[test]
fn corpus_wer_rejects_a_model_that_the_mean_passes_with_a_note() {
    let (candidate, champion) =
        (recognizer("new", [0, 6]), Against::Model(recognizer("old", [1, 1])));
    let [mean, corpus] = ["wer", CORPUS_WER].map(|metric| {
        let spec = gate([CheckSpec { margin: Some(0.01), goal: Goal::Min, ..check(metric) }]);
        judge(&spec, &candidate.clone().narrowed_to(&spec), &champion)
    });

    assert_eq!((mean.verdict, corpus.verdict), (Verdict::Pass, Verdict::Fail));
    assert_eq!((value(&corpus), corpus.checks[0].conditions[0].champion), (Some(0.15), Some(0.05)));
    assert!(mean.notes.concat().contains(CORPUS_WER) && corpus.notes.is_empty());
    assert_eq!(corpus.changes.expect("the errors stand in").scores[0].score, "errors");
}

#[test]
fn a_ratio_follows_weights_and_seeds() {
    let weighted = judge_alone(CORPUS_WER, "id,errors,words,weight\na,1,2,3\nb,1,10,1\n");
    assert_eq!(value(&weighted), Some(0.25));
    let seeded =
        judge_alone(CORPUS_WER, "id,seed,errors,words\na,1,1,2\nb,1,1,2\na,2,1,4\nb,2,1,4\n");
    assert!(seeded.checks[0].conditions[0].seeds.is_some());
}

#[test]
fn a_ratio_without_a_sound_value_cannot_be_tested() {
    for (rows, reason) in [
        ("a,1,0,\nb,1,0,\n", "sums to 0"),
        ("a,1,-1,\nb,1,2,\n", "negative values"),
        ("a,1,,\nb,1,2,\n", "NaN or missing"),
        ("a,1,inf,\nb,1,2,\n", "infinite"),
        ("a,,,timeout\nb,1,2,\n", "left out of both sums"),
    ] {
        let record = judge_alone(CORPUS_WER, &format!("id,errors,words,error\n{rows}"));
        assert_eq!(record.verdict, Verdict::CannotTest);
        assert!(record.reasons.concat().contains(reason), "{:?}", record.reasons);
    }
}

#[test]
fn a_tie_is_half_a_win_and_sides_are_not_guessed() {
    let record = judge_alone("win_rate", "id,Winner\na,Win.\nb,tie\nc,champion\nd,candidate\n");
    assert_eq!(value(&record), Some(0.625));

    for rows in ["id,winner\na,A\nb,B\n", "id,winner\na,model_a\nb,tie\n"] {
        let record = judge_alone("win_rate", rows);
        assert_eq!(record.verdict, Verdict::CannotTest);
        assert!([record.reasons, record.notes].concat().concat().contains("write `win`, `tie`"));
    }
}

/// Forecasts 28 days of ten stores. `miss` takes the store; `extra` names a column that holds it.
fn forecaster(name: &str, extra: &str, miss: fn(u32) -> f64) -> Side {
    let row = |i: u32| {
        let (store, sales) = (i / 28, f64::from(i % 2) * 200.0);
        let forecast = sales + f64::from(i % 28) + miss(store);
        format!("store{store}/{i},{sales},{forecast},{sales},{store}\n")
    };
    side(name, &format!("id,y_true,y_pred,sales,{extra}\n{}", String::from_iter((0..280).map(row))))
}

fn judge_forecasts(metric: &str, extra: &str, miss: fn(u32) -> f64) -> DecisionRecord {
    let spec = gate([CheckSpec { margin: Some(0.001), goal: Goal::Min, ..check(metric) }]);
    let candidate = forecaster("new", extra, miss).narrowed_to(&spec);
    let champion = Against::Model(forecaster("old", extra, |_| 0.5).narrowed_to(&spec));

    judge(&spec, &candidate, &champion)
}

#[test]
fn wape_sums_the_ground_truth_and_is_paired() {
    for column in ["y_true", "sales"] {
        let metric = format!("sum(absolute_error) / sum({column})");
        let record = judge_forecasts(&metric, "store", |_| 0.51);
        assert_eq!(record.verdict, Verdict::Pass);
        assert!((value(&record).expect("a value") - 0.1401).abs() < 1e-12);
        assert_eq!(record.changes.expect("the errors stand in").scores[0].score, "absolute_error");
    }

    let classes = judge_alone("sum(correct) / sum(y_true)", "id,y_true,y_pred\na,x,x\nb,y,x\n");
    assert_eq!(classes.verdict, Verdict::CannotTest);
}

#[test]
fn equal_counts_still_allow_for_a_large_unseen_error() {
    let spec = gate([CheckSpec { margin: Some(0.002), goal: Goal::Min, ..check(CORPUS_WER) }]);
    let champion = Against::Model(recognizer("old", [9, 0]));
    assert_eq!(judge(&spec, &recognizer("new", [9, 0]), &champion).verdict, Verdict::Inconclusive);
}

#[test]
fn correlated_differences_are_noted_until_the_results_name_clusters() {
    let is_noted = |record: DecisionRecord| {
        let [summary, report] =
            [record.summary(), record.render_text()].map(|text| text.contains("are correlated"));
        assert_eq!(summary, report);
        report
    };
    for metric in ["mae", "rmse", "sum(absolute_error) / sum(sales)"] {
        assert!(is_noted(judge_forecasts(metric, "store", f64::from)));
        assert!(!is_noted(judge_forecasts(metric, "cluster_id", f64::from)));
    }
    // These differences vary only by rounding.
    assert!(!is_noted(judge_forecasts("mae", "store", |_| 0.1)));
}
