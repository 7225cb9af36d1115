//! Rare classes, class shares and several models.

use super::*;

/// Returns rows of which one in `period` is positive. The model finds `recall` percent of those, and
/// flags one in 200 of the others.
fn payments(count: usize, period: usize, recall: usize) -> Vec<LabelledAnswer> {
    let payment = |row: usize| match (row % period, row / period) {
        (0, positives) => answer(1, u8::from(positives * 37 % 100 < recall)),
        (_, positives) => answer(0, u8::from((row - positives) % 200 == 100)),
    };
    (0..count).map(payment).collect()
}

/// Looks at the rows of models with the same gate, the serving one first.
fn look_at_models(metrics: &[PromotedMetric], traffic: &[Vec<LabelledAnswer>]) -> DeploymentLook {
    let mut sample = LiveSample::new(metrics, 4000);
    for (model, answers) in traffic.iter().enumerate() {
        for (row, answer) in answers.iter().enumerate() {
            sample.add(((10 - model) * 100_000 + row) as u64, model, answer.clone());
        }
    }
    look_at_deployment(&vec![metrics; traffic.len()], &sample.rows(None), RATE, 1).remove(0)
}

#[test]
fn sample_gives_the_values_of_all_rows() {
    let answers = payments(20_000, 100, 67);
    let checks = ["recall", "precision", "accuracy"].map(check).to_vec();
    let metrics = promote(checks, &csv_of(&answers), None);
    let mut sample = LiveSample::new(&metrics, 800);
    for (row, answer) in answers.into_iter().enumerate() {
        sample.add(row as u64 * 7919 % 20_000, 0, answer);
    }
    assert_eq!((sample.is_complete(), sample.newest_ms()), (false, Some(19_999)));
    assert_eq!(sample.answers().filter(|it| it.y_true == 1).count(), 200);
    assert!(sample.answers().count() < 3000);

    let rows = sample.rows(None);
    for metric in &metrics {
        let estimate = rows.estimate(metric, usize::MAX).expect("a value");
        assert!((estimate.value - metric.at_promotion.expect("a value").value).abs() < 1e-9);
        assert_eq!(estimate.examples, 20_000);
    }
}

#[test]
fn end_of_a_sorted_batch_is_not_a_fall() {
    let (metrics, mut batch) = (accuracy_at_83(), answers(2000, 83));
    batch.sort_by_key(|it| it.y_true != it.y_pred);
    for size in [4000, 400] {
        let mut sample = LiveSample::new(&metrics, size);
        for answer in &batch {
            sample.add(0, 0, answer.clone());
        }
        let found = look_for_falls(&metrics, &sample.rows(None), RATE, 1).remove(0);
        assert_eq!(found.fall, None);
        assert!((found.recent.expect("a value").value - 0.83).abs() < 1e-9);
    }
}

#[test]
fn fall_in_a_rare_class_is_found() {
    let metrics = promote(vec![check("recall")], &csv_of(&payments(1500, 5, 67)), None);
    assert_eq!(look_at_models(&metrics, &[payments(50_000, 100, 45)]).fallen_models, [0]);
}

#[test]
fn precision_is_compared_at_the_class_shares_of_the_gate() {
    let metrics = promote(vec![check("precision")], &csv_of(&payments(5000, 5, 67)), None);
    let found = look_at_models(&metrics, &[payments(20_000, 100, 67)]);
    assert_eq!(found.metric.fall, None);
    assert!(found.metric.recent.expect("a value").value < 0.6);
    assert!(found.note.expect("a note").contains("it is 97.10 %"));
}

#[test]
fn replaced_models_share_their_evidence_and_leave_the_serving_one_out() {
    let metrics = accuracy_at_83();
    let fallen = |traffic: &[Vec<LabelledAnswer>]| look_at_models(&metrics, traffic).fallen_models;
    let (good, poor) = (|| answers(200, 83), || answers(200, 74));
    assert!(fallen(&[good(), poor()]).is_empty());
    assert_eq!(fallen(&[good(), poor(), poor(), poor(), poor(), poor()]), [1, 2, 3, 4, 5]);
    assert_eq!(fallen(&[answers(200, 50), poor()]), [0]);

    let same_keys = poor().into_iter().enumerate();
    let same_keys = same_keys.map(|(key, it)| LabelledAnswer { cluster_id: json!(key), ..it });
    assert!(fallen(&vec![same_keys.collect(); 6]).is_empty());
}
