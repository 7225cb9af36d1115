//! Which results suit which metric, and what the messages say when they do not.

use super::{Case, SetMetricError, metric, reference_cases, score, score_all};
use crate::set_metrics::{applicable_names, has_all_inputs};

#[test]
fn unsuitable_results_are_refused_with_a_remedy() {
    let (labels, scored) = (Case::of("012", "011"), Case::scored("01", &[-2.0, 3.0]));
    let lists = Case { multi_label: true, scores: scored.scores.clone(), ..Case::of("01", "01") };
    let partly_scored = Case::scored("012", &[0.1, 0.8, 0.3]);
    for (case, name, expected) in [
        (&labels, "f1", "the classes are “0”, “1”, “2”; use `f1_macro`, or `f1:CLASS`"),
        (&labels, "recall:cat", "there is no class cat; the classes are “0”, “1”, “2”"),
        (&labels, "roc_auc_ovr", "write a `y_score` column"),
        (&labels, "rmse", "needs numbers in `y_true` and `y_pred`"),
        (&scored, "mcc", "write a `y_pred` column"),
        (&scored, "ece", "a score is -2.0; apply a sigmoid or softmax"),
        (&lists, "mcc", "the rows have lists; use `f1_macro`"),
        (&lists, "balanced_accuracy", "use `recall_macro`"),
        (&lists, "ece", "the rows have lists"),
        (&partly_scored, "roc_auc_ovr", "the class “0” has no scores"),
        (&partly_scored, "ece", "the class “0” has no scores"),
        (&Case::numeric(&[0.5], &[0.5]), "f1", "no true class labels"),
        (&Case::scored("01", &[0.5, f64::NAN]), "roc_auc", "some examples lack"),
    ] {
        let result = case.score(name);
        let Err(SetMetricError::Unsuitable(message)) = result else { panic!("{name}: {result:?}") };
        assert!(message.contains(expected), "{name}: {message}");
    }
}

#[test]
fn a_metric_without_a_meaning_is_undefined() {
    for (case, name, expected) in [
        (Case::of("00", "01"), "recall", "no example has the class “1”"),
        (Case::of("11", "01"), "mcc", "the same class"),
        (Case::scored("11", &[0.2, 0.9]), "roc_auc", "the same class"),
        (Case::scored("11", &[0.2, 0.9]), "average_precision", "the same class"),
        (Case::numeric(&[0.1, 0.1, 0.1], &[0.1, 0.1, 0.2]), "r2", "the same true value"),
        (Case::numeric(&[0.0, 1.0], &[0.0, f64::INFINITY]), "rmse", "infinite"),
        (Case::numeric(&[0.0, 1e200], &[0.0, 1e200]), "r2", "too large"),
    ] {
        let result = case.score(name);
        let Err(SetMetricError::Undefined(message)) = result else { panic!("{name}: {result:?}") };
        assert!(message.contains(expected), "{name}: {message}");
    }
}

#[test]
fn no_metric_is_defined_without_examples_or_without_weight() {
    for case in reference_cases() {
        let (predictions, zeros) = (case.predictions(), vec![0.0; case.weights.len()]);
        for name in case.values.keys() {
            let unselected = score(&metric(name), &predictions, &[], None);
            for result in [unselected, score_all(name, &predictions, Some(&zeros))] {
                assert!(matches!(result, Err(SetMetricError::Undefined(_))), "{name}: {result:?}");
            }
        }
    }
}

#[test]
fn an_example_is_complete_if_it_has_what_the_metric_reads() {
    let scores = vec![(1, vec![0.2, f64::NAN, f64::NAN])];
    let mut predictions =
        Case { scores, error_rows: vec![2], ..Case::of("011", "011") }.predictions();
    predictions.example_starts.push(3);
    let complete = |name| [0, 1, 2, 3].map(|at| has_all_inputs(&metric(name), &predictions, at));
    assert_eq!(complete("f1"), [true, true, true, false]);
    assert_eq!(complete("roc_auc"), [true, false, true, false]);
}

#[test]
fn a_boolean_class_can_be_named_as_written() {
    let case = Case::of("0011", "0111");
    assert_eq!((case.value("recall:True"), case.value("recall:false")), (1.0, 0.5));
}

#[test]
fn the_applicable_metrics_follow_from_the_columns() {
    let names = |case: Case| applicable_names(&case.predictions()).join(" ");
    assert_eq!(names(Case::of("01", "01")), "f1 precision recall balanced_accuracy mcc");
    assert_eq!(names(Case::scored("01", &[0.2, 0.9])), "roc_auc average_precision ece");
    assert_eq!(names(Case::scored("01", &[-2.0, 9.0])), "roc_auc average_precision");
    assert_eq!(names(Case::numeric(&[0.5, 1.5], &[0.5, 1.0])), "rmse r2");
    for case in reference_cases() {
        let names = applicable_names(&case.predictions());
        assert!(names.len() >= 2, "{}", case.name);
        assert!(names.iter().all(|name| case.score(name).is_ok()), "{}", case.name);
    }
}
