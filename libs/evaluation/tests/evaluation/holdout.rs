//! Tests that a holdout names no examples, and replays 200 pull requests with one.

use std::f64::consts::{PI, TAU};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use runyard_evaluation::gate::{Against, CheckSpec, GateSpec, Side, Verdict};
use runyard_evaluation::results::{ErrorRows, Results, ResultsOptions};

use crate::champion::margin;
use crate::gate::{accuracy, gate, judge, rows, side, side_with};

#[test]
fn record_of_a_holdout_names_no_example() {
    let options = ResultsOptions { error_rows: ErrorRows::Zero, ..ResultsOptions::default() };
    let model = |label, nth: usize| {
        let row = |i: usize| match i {
            7 => "case7,,timeout\n".to_owned(),
            _ => format!("case{i},{},\n", u8::from(!i.is_multiple_of(nth))),
        };
        let rows: String = (0..500).map(row).collect();
        side_with(label, &format!("id,correct,error\n{rows}"), &options)
    };
    let checks = [
        CheckSpec { margin: Some(0.02), ..accuracy() },
        CheckSpec { name: "suite".into(), min: Some(1.0), ..accuracy() },
    ];
    let [open, holdout] = [false, true].map(|is_holdout| {
        let spec = GateSpec { is_holdout, ..gate(checks.clone()) };
        judge(&spec, &model("b", 5), &Against::Model(model("a", 10)))
    });

    assert!(open.changes.is_some() && open.notes.concat().contains("(case7)"), "{open:?}");
    assert!(open.reasons.concat().contains("failed: case0"), "{open:?}");
    let stored = String::from_utf8(holdout.to_bytes()).expect("JSON");
    assert!(!stored.contains("case"), "{stored}");
    assert_eq!((holdout.verdict, holdout.metrics), (open.verdict, open.metrics));
}

#[test]
fn example_hashes_depend_on_ids_and_labels_but_not_on_answers() {
    let hashes = |csv: &str| match side("a", csv).narrowed_to(&margin(0.02)).results {
        Ok(Results::Rows(table)) => table.example_hashes(64),
        other => panic!("{other:?}"),
    };
    let first = hashes(&rows(1000, |_| false));
    assert_eq!((first.len(), &first), (64, &hashes(&rows(1000, |i| i % 3 == 0))));

    let grown = hashes(&rows(1100, |_| false));
    assert!(grown.iter().filter(|(id, label)| first.get(id) == Some(label)).count() > 50);
    let relabelled = hashes(&rows(1000, |_| false).replace(",3,", ",4,"));
    assert!(relabelled.keys().eq(first.keys()) && relabelled != first);
}

/// The first `USEFUL` features determine the label, together with noise of this standard deviation.
const USEFUL: usize = 20;
const FEATURES: usize = 200;
const NOISE: f64 = 1.3;

/// A linear classifier: its features, each with its weight.
type Model = Vec<(usize, f64)>;

/// Independent normal features by column, and labels of -1 and 1.
struct Examples {
    columns: Vec<Vec<f64>>,
    labels: Vec<f64>,
}

fn normal(random: &mut ChaCha8Rng) -> f64 {
    let [a, b] = [(); 2].map(|()| (f64::from(random.next_u32()) + 0.5) / 2f64.powi(32));
    (-2.0 * a.ln()).sqrt() * (TAU * b).cos()
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn length(model: &Model) -> f64 {
    model.iter().map(|(_, weight)| weight * weight).sum::<f64>().sqrt()
}

impl Examples {
    fn draw(count: usize, truth: &Model, random: &mut ChaCha8Rng) -> Self {
        let mut column = || (0..count).map(|_| normal(random)).collect();
        let mut examples =
            Self { columns: (0..FEATURES).map(|_| column()).collect(), labels: Vec::new() };
        let label = |score: f64| (score + NOISE * length(truth) * normal(random)).signum();
        examples.labels = examples.scores(truth).into_iter().map(label).collect();
        examples
    }

    fn scores(&self, model: &Model) -> Vec<f64> {
        let mut scores = vec![0.0; self.columns[0].len()];
        for (feature, weight) in model {
            for (score, value) in scores.iter_mut().zip(&self.columns[*feature]) {
                *score += weight * value;
            }
        }
        scores
    }

    fn correct(&self, model: &Model) -> Vec<bool> {
        self.scores(model).iter().zip(&self.labels).map(|(a, b)| a * b > 0.0).collect()
    }

    fn results(&self, model: &Model) -> Side {
        let correct = self.correct(model);
        let label = format!("model {}", length(model));
        side(&label, &rows(correct.len(), |example| !correct[example]))
    }
}

/// Fits ridge regression on `features` by Gaussian elimination. `products` has the training columns'
/// products with each other, and last with the labels.
fn fit(products: &[Vec<f64>], features: &[usize]) -> Model {
    let row = |own: &usize| -> Vec<f64> {
        let penalty = |other: &usize| if other == own { 10.0 } else { 0.0 };
        let columns = features.iter().chain([&FEATURES]);
        columns.map(|other| products[*own][*other] + penalty(other)).collect()
    };
    let mut system: Vec<Vec<f64>> = features.iter().map(row).collect();
    for pivot in 0..features.len() {
        let scaled: Vec<f64> = system[pivot].iter().map(|it| it / system[pivot][pivot]).collect();
        for row in &mut system {
            let factor = row[pivot];
            row.iter_mut().zip(&scaled).skip(pivot).for_each(|(own, it)| *own -= factor * it);
        }
        system[pivot] = scaled;
    }
    features.iter().zip(system).map(|(feature, row)| (*feature, row[features.len()])).collect()
}

/// Returns the accuracy on all possible examples, which follows from the angle between the two models.
fn true_accuracy(model: &Model, truth: &Model) -> f64 {
    let product: f64 = model.iter().filter_map(|(at, it)| Some(it * truth.get(*at)?.1)).sum();
    1.0 - (product / (length(model) * length(truth) * NOISE.hypot(1.0))).acos() / PI
}

/// Plays 200 pull requests, each of which adds or removes two features that happen to be useless. The team
/// merges what passes and scores no lower, and a merge is released if it passes the holdout.
/// Returns the change from the first release to the last: on the test, on the holdout, and in truth.
fn play(seed: u64) -> [f64; 3] {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let truth: Model =
        (0..USEFUL).map(|at| (at, normal(random) / ((at + 1) as f64).powf(0.75))).collect();
    let [training, test, holdout] =
        [500, 2000, 2000].map(|count| Examples::draw(count, &truth, random));
    let columns = || training.columns.iter().chain([&training.labels]);
    let products: Vec<Vec<f64>> =
        training.columns.iter().map(|a| columns().map(|b| dot(a, b)).collect()).collect();

    let specs = [false, true].map(|is_holdout| GateSpec { is_holdout, ..margin(0.02) });
    let verdict = |spec, examples: &Examples, candidate: &Model, champion: &Model| {
        judge(spec, &examples.results(candidate), &Against::Model(examples.results(champion)))
    };
    let hits = |model: &Model| test.correct(model).into_iter().filter(|it| *it).count();

    let mut merged: Vec<usize> = (0..USEFUL).collect();
    let first = fit(&products, &merged);
    let (mut champion, mut champion_hits) = (first.clone(), hits(&first));
    for _ in 0..200 {
        let mut features = merged.clone();
        for _ in 0..2 {
            let feature = USEFUL + random.next_u32() as usize % (FEATURES - USEFUL);
            match features.binary_search(&feature) {
                Ok(index) => drop(features.remove(index)),
                Err(index) => features.insert(index, feature),
            }
        }

        let candidate = fit(&products, &features);
        let candidate_hits = hits(&candidate);
        let passes = |spec, examples| {
            verdict(spec, examples, &candidate, &champion).verdict == Verdict::Pass
        };
        if candidate_hits >= champion_hits && passes(&specs[0], &test) {
            merged = features;
            if passes(&specs[1], &holdout) {
                (champion, champion_hits) = (candidate, candidate_hits);
            }
        }
    }

    // A release keeps these values, and `runyard releases` shows them.
    let shown = |spec, examples| {
        let score = |model| verdict(spec, examples, model, &first).gated_metrics()[0].value;
        score(&champion) - score(&first)
    };
    let true_change = true_accuracy(&champion, &truth) - true_accuracy(&first, &truth);
    [shown(&specs[0], &test), shown(&specs[1], &holdout), true_change]
}

#[test]
#[ignore = "long: fits and judges 12,000 models"]
fn after_200_pull_requests_the_holdout_shows_the_true_change() {
    let histories: Vec<[f64; 3]> = (0..60).map(play).collect();
    let [test, holdout, truth] =
        [0, 1, 2].map(|index| histories.iter().map(|it| it[index]).sum::<f64>() / 60.0 * 100.0);
    let spread = histories.iter().map(|[_, shown, truth]| (shown - truth).powi(2)).sum::<f64>();
    let spread = (spread / 60.0).sqrt() * 100.0;
    println!(
        "test {test:+.2}, holdout {holdout:+.2} (±{spread:.2} each), truth {truth:+.2} points"
    );

    assert!((holdout - truth).abs() < 0.3 && test - truth > 1.5);
}
