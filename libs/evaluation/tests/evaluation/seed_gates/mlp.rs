//! Measures gates on real models: one scikit-learn MLP recipe, and one that trains for longer.

use std::fmt::Write as _;
use std::process::Command;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use runyard_evaluation::gate::{Side, Standing, Verdict};
use runyard_evaluation::stats::MeanSummary;
use runyard_testkit::skip;

use super::{judge_seeds, margin};
use crate::gate::side;

/// Prints one line for each model, with a 0 or 1 for each test example.
const TRAIN: &str = r#"
from sklearn.datasets import make_classification
from sklearn.neural_network import MLPClassifier

x, y = make_classification(8000, 20, n_informative=12, n_clusters_per_class=4, random_state=0)
for seed in range(140):
    model = MLPClassifier((32,), max_iter=30 if seed < 100 else 45, random_state=seed)
    right = model.fit(x[:3000], y[:3000]).predict(x[3000:]) == y[3000:]
    print("".join(map(str, right.astype(int))))
"#;
const UNCHANGED_MODELS: usize = 100;
const GATES: u32 = 300;

/// Moves `count` random models to the front.
fn shuffle(models: &mut [Side], count: usize, random: &mut ChaCha8Rng) {
    for index in 0..count {
        models.swap(index, index + random.next_u32() as usize % (models.len() - index));
    }
}

/// Prints the figures of `docs/reference/gate-methods.md`.
#[test]
#[ignore = "long: trains 140 MLPs with scikit-learn"]
fn unchanged_mlp_is_rarely_better_or_worse_and_a_better_one_passes() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON does not name a Python with scikit-learn");
    };
    let mut command = Command::new(python);
    let output = command.args(["-W", "ignore", "-c", TRAIN]).env("OMP_NUM_THREADS", "1").output();
    let output = output.expect("Python starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let model = |(seed, line): (usize, &str)| {
        let rows: String =
            line.chars().enumerate().map(|(id, right)| format!("{id},{right}\n")).collect();
        side(&format!("seed {seed}"), &format!("id,correct\n{rows}")).narrowed_to(&margin(0.0))
    };
    let mut unchanged: Vec<Side> =
        String::from_utf8_lossy(&output.stdout).lines().enumerate().map(model).collect();
    let mut improved = unchanged.split_off(UNCHANGED_MODELS);
    for recipe in [&unchanged, &improved] {
        let record = judge_seeds(&margin(0.0), recipe, &unchanged[1..2]);
        let values = &super::condition(&record).seeds.as_ref().expect("several seeds").candidate;
        let summary = MeanSummary::of(values).expect("values");
        println!(
            "accuracy {:.2} %, standard deviation {:.2}",
            summary.mean * 100.0,
            summary.sd * 100.0
        );
    }

    let limit = 0.05 + 3.0 * (0.05 * 0.95 / f64::from(GATES)).sqrt();
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut table = String::new();
    for (new, old) in [(1, 1), (2, 2), (3, 3), (5, 5), (10, 10), (3, 1)] {
        let mut counts = [0; 3];
        for _ in 0..GATES {
            shuffle(&mut unchanged, old + new, &mut random);
            shuffle(&mut improved, new, &mut random);
            let (champion, others) = unchanged.split_at(old);
            let standing = judge_seeds(&margin(0.0), &others[..new], champion).standing();
            let verdict = judge_seeds(&margin(0.0), &improved[..new], champion).verdict;
            counts[0] += u32::from(standing == Some(Standing::Better));
            counts[1] += u32::from(standing == Some(Standing::Worse));
            counts[2] += u32::from(verdict == Verdict::Pass);
        }

        let [better, worse, passed] = counts.map(|count| f64::from(count) / f64::from(GATES));
        let _ = writeln!(
            table,
            "| {new}, {old} | {:.1} | {:.1} | {:.0} |",
            better * 100.0,
            worse * 100.0,
            passed * 100.0
        );
        assert!(new == 1 || better.max(worse) <= limit, "{table}");
        assert!(new < 5 || passed > 0.8, "{table}");
    }
    println!("{table}");
}
