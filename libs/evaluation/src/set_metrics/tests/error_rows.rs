//! An error row never scores better than an answer would.

use super::{Case, Random, SetMetricError, assert_close, score_all};

const CLASSES: u32 = 3;

fn below(random: &mut Random, end: u32) -> u32 {
    (random.uniform() * f64::from(end)) as u32
}

/// Returns up to nine weighted rows, so that rare and absent classes are common.
fn random_case(random: &mut Random, multi_label: bool) -> Case {
    let rows = 3 + below(random, 7) as usize;
    let mut case = Case { multi_label, ..Case::of("2", "") };
    case.truth = (0..rows).map(|_| random_labels(random, multi_label)).collect();
    case.predicted = case.truth.clone();
    case.scores = (0..CLASSES).map(|class| (class, vec![0.0; rows])).collect();
    for row in 0..rows {
        answer_randomly(&mut case, row, random);
        if random.chance(0.5) {
            case.predicted[row] = case.truth[row].clone();
        }
    }
    let heaviest = 1 + 4 * below(random, 2);
    case.weights = (0..rows).map(|_| f64::from(1 + below(random, heaviest))).collect();
    case
}

fn random_labels(random: &mut Random, multi_label: bool) -> Vec<u32> {
    match multi_label {
        true => (0..CLASSES).filter(|_| random.chance(0.5)).collect(),
        false => vec![below(random, CLASSES)],
    }
}

fn answer_randomly(case: &mut Case, row: usize, random: &mut Random) {
    case.predicted[row] = random_labels(random, case.multi_label);
    case.scores.iter_mut().for_each(|(_, column)| column[row] = f64::from(below(random, 5)));
}

fn names(multi_label: bool) -> Vec<String> {
    let mut names = Vec::new();
    for base in ["f1", "precision", "recall", "roc_auc", "average_precision"] {
        names.extend(["_macro", "_micro", "_weighted", ":1"].map(|end| format!("{base}{end}")));
    }
    if !multi_label {
        names.extend(["mcc", "balanced_accuracy"].map(String::from));
    }
    names
}

#[test]
fn a_model_never_gains_by_crashing_on_more_rows() {
    let mut random = Random::new(7);
    for round in 0..1000 {
        let mut crashed = random_case(&mut random, round % 3 == 0);
        crashed.error_rows = (0..=below(&mut random, 3) as usize).collect();
        let mut answered = crashed.clone();
        let kept = below(&mut random, crashed.error_rows.len() as u32) as usize;
        for row in answered.error_rows.split_off(kept) {
            answer_randomly(&mut answered, row, &mut random);
        }
        let both = [crashed.predictions(), answered.predictions()];
        for name in names(crashed.multi_label) {
            let value = |model| score_all(&name, model, Some(&crashed.weights)).map(|s| s.value);
            match (value(&both[0]), value(&both[1])) {
                (Ok(less), Ok(more)) => assert!(
                    less <= more + 1e-12,
                    "{name}: {less} with errors in {:?}, {more} for {answered:?}",
                    crashed.error_rows
                ),
                (less, more) => assert_eq!(less, more, "{name}"),
            }
        }
    }
}

#[test]
fn with_two_classes_an_error_row_predicts_the_opposite_label() {
    let crashed = Case { error_rows: vec![0, 5], ..Case::of("0000011111", "0000111110") };
    let wrong = Case::of("0000011111", "1000101110");
    for name in ["f1", "precision", "recall", "f1_macro", "precision_weighted", "mcc"] {
        assert_close(crashed.value(name), wrong.value(name), 1e-12, name);
    }
}

#[test]
fn an_error_row_lowers_a_negative_mcc_as_much_as_any_answer() {
    let crashed = Case { error_rows: vec![0], ..Case::of("0011112", "0222222") };
    let answers =
        ["0222222", "1222222", "2222222"].map(|row| Case::of("0011112", row).value("mcc"));
    assert_close(crashed.value("mcc"), answers.into_iter().fold(0.0, f64::min), 1e-12, "mcc");
}

#[test]
fn an_error_row_ranks_on_the_wrong_side_of_every_other_row() {
    let scores = [f64::NAN, 0.1, 0.2, f64::NAN, 0.9];
    let case = Case { error_rows: vec![0, 3], ..Case::scored("00011", &scores) };
    assert_close(case.value("roc_auc"), 2.0 / 6.0, 1e-12, "roc_auc");
    assert_close(case.value("average_precision"), 0.25, 1e-12, "average_precision");
}

#[test]
fn metrics_without_a_worst_value_refuse_error_rows() {
    let numeric = Case::numeric(&[1.0, 2.0, 4.0], &[1.0, 2.0, f64::NAN]);
    let scored = Case::scored("011", &[0.1, 0.9, f64::NAN]);
    for (name, case) in [("rmse", &numeric), ("r2", &numeric), ("ece", &scored)] {
        let result = Case { error_rows: vec![2], ..case.clone() }.score(name);
        let Err(SetMetricError::Unsuitable(message)) = result else { panic!("{result:?}") };
        assert!(message.contains("`error-rows: drop`"), "{message}");
    }
}
