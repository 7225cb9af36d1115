//! Measures by simulation how often the interval over seeds calls one of two equally good recipes
//! better, or worse. Every gate draws new examples and new seeds, so no champion is selected.

use std::fmt::Write as _;

use runyard_testkit::case_count;
use runyard_types::SetMetric;

use super::default_method::default_estimator;
use super::sample::{ConditionSample, SampleData, Values};
use super::seed_estimator::SeedEstimator;
use super::seed_sample::{SeedSample, SeedScore};
use super::spec::Stat;
use crate::results::{Labels, Predictions};
use crate::set_metrics;
use crate::stats::test_random::Random;

const ALPHA: f64 = 0.05;
/// The candidate's and the champion's numbers of seeds.
const SEED_COUNTS: [(usize, usize); 8] =
    [(2, 2), (3, 3), (5, 5), (10, 10), (2, 10), (5, 2), (3, 1), (10, 1)];

/// How a model's skill on an example becomes a score.
#[derive(Clone, Copy)]
enum Score {
    Correct,
    Normal,
    LogNormal(Stat),
    Set(&'static str),
}

/// Two recipes with the same true score. A model's skill on an example is the sum of normal terms:
/// the example's, with a standard deviation of 1, the model's luck on it, with 0.5, and those below.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    score: Score,
    /// The standard deviation of a seed's term, for the candidate and for the champion.
    seed_sd: [f64; 2],
    /// The standard deviation of a recipe's own term for an example. 0 if the recipe is unchanged.
    recipe_sd: f64,
    /// Whether the two models of one seed have the same luck.
    shares_luck: bool,
    /// Whether the examples have weights, and are copies of each other in clusters of two.
    has_design: bool,
}

const ACCURACY: Case = Case {
    name: "accuracy",
    score: Score::Correct,
    seed_sd: [0.4; 2],
    recipe_sd: 0.0,
    shares_luck: false,
    has_design: false,
};
const MEAN: Case = Case { name: "mean of normal values", score: Score::Normal, ..ACCURACY };
const CASES: [Case; 10] = [
    ACCURACY,
    Case { name: "accuracy, seeds differ only by luck", seed_sd: [0.0; 2], ..ACCURACY },
    Case { name: "accuracy, clusters and weights", has_design: true, ..ACCURACY },
    MEAN,
    Case { name: "mean of log-normal values", score: Score::LogNormal(Stat::Mean), ..ACCURACY },
    Case {
        name: "p90 of log-normal values",
        score: Score::LogNormal(Stat::Quantile(0.9)),
        ..ACCURACY
    },
    Case { name: "`f1`", score: Score::Set("f1"), ..ACCURACY },
    Case { name: "`roc_auc`", score: Score::Set("roc_auc"), ..ACCURACY },
    Case {
        name: "mean, recipes good at different examples",
        seed_sd: [0.02; 2],
        recipe_sd: 0.5,
        ..MEAN
    },
    Case {
        name: "the same, and equal seeds share their luck",
        seed_sd: [0.0; 2],
        recipe_sd: 0.3,
        shares_luck: true,
        ..MEAN
    },
];
/// No level is promised here: a side with few seeds cannot show that it varies more.
const UNEQUAL_SPREAD: Case =
    Case { name: "mean, the champion's seeds vary twice as much", seed_sd: [0.2, 0.4], ..MEAN };

impl Case {
    /// Returns the rate of "better" or of "worse", whichever is larger. Without champion seeds, the
    /// candidate's mean is compared with 0, the true mean of [`Score::Normal`].
    fn error_rate(&self, seeds: (usize, usize), examples: usize, runs: u32) -> f64 {
        let mut random = Random::new((100 * seeds.0 + seeds.1) as u64);
        let stat = if let Score::LogNormal(stat) = self.score { stat } else { Stat::Mean };
        let layout = self.layout(examples);

        let (mut better, mut worse) = (0, 0);
        for _ in 0..runs {
            let [candidate, baseline] = self.draw(&mut random, [seeds.0, seeds.1], examples);
            let sample =
                SeedSample { layout: &layout, candidate, baseline, has_uneven_column: false };
            let estimator =
                SeedEstimator::of(stat, &sample, |pair| Ok(default_estimator(stat, pair)));
            let interval = estimator.expect("finite scores").interval(ALPHA);
            better += u32::from(interval.low > 0.0);
            worse += u32::from(interval.high < 0.0);
        }
        f64::from(better.max(worse)) / f64::from(runs)
    }

    fn layout(&self, examples: usize) -> ConditionSample {
        let values = Values { candidate: vec![0.0; examples], baseline: None, binary: false };
        ConditionSample {
            data: SampleData::Values(values),
            groups: None,
            clusters: self
                .has_design
                .then(|| ((0..examples).map(|i| i / 2).collect(), examples / 2)),
            weights: self.has_design.then(|| (0..examples).map(|i| 1.0 + (i % 5) as f64).collect()),
        }
    }

    fn draw(&self, random: &mut Random, seeds: [usize; 2], examples: usize) -> [Vec<SeedScore>; 2] {
        let copies = if self.has_design { 2 } else { 1 };
        let terms = |random: &mut Random, sd: f64| -> Vec<f64> {
            (0..examples / copies)
                .flat_map(|_| std::iter::repeat_n(sd * random.normal(), copies))
                .collect()
        };
        let ease = terms(random, 1.0);
        let mut candidate_luck: Vec<Vec<f64>> = Vec::new();

        [0, 1].map(|side| {
            let recipe = terms(random, self.recipe_sd);
            let mut scores = Vec::new();
            for seed in 0..seeds[side] {
                let shared = candidate_luck.get(seed).filter(|_| side == 1 && self.shares_luck);
                let luck = shared.cloned().unwrap_or_else(|| terms(random, 0.5));
                let shift = self.seed_sd[side] * random.normal();
                scores.push(
                    self.score_of((0..examples).map(|i| ease[i] + recipe[i] + luck[i] + shift)),
                );
                if side == 0 {
                    candidate_luck.push(luck);
                }
            }
            scores
        })
    }

    fn score_of(&self, skills: impl Iterator<Item = f64>) -> SeedScore {
        match self.score {
            Score::Correct => SeedScore::Values(
                skills.map(|skill| f64::from(u8::from(skill > -1.0))).collect(),
                true,
            ),
            Score::Normal => SeedScore::Values(skills.collect(), false),
            Score::LogNormal(_) => {
                SeedScore::Values(skills.map(|skill| (skill / 2.0).exp()).collect(), false)
            }
            Score::Set(name) => {
                let metric = SetMetric::parse(name).expect("a set metric");
                let predictions = predictions(skills);
                let examples: Vec<usize> = (0..predictions.is_error_row.len()).collect();
                let score = set_metrics::score(&metric, &predictions, &examples, None);
                SeedScore::Set(metric, score.expect("two classes"))
            }
        }
    }
}

/// Simulates a classifier that is right where its skill exceeds -1. Every third example is positive.
fn predictions(skills: impl Iterator<Item = f64>) -> Predictions {
    let (mut truth, mut predicted, mut scores) = (Labels::default(), Labels::default(), Vec::new());
    for (example, skill) in skills.enumerate() {
        let is_positive = example % 3 == 0;
        let logit = if is_positive { skill + 1.0 } else { -skill - 1.0 };
        truth.push(Some(&[u32::from(is_positive)]));
        predicted.push(Some(&[u32::from(logit > 0.0)]));
        scores.push(logit);
    }

    Predictions {
        example_starts: (0..=scores.len() as u32).collect(),
        is_error_row: vec![false; scores.len()],
        classes: vec!["0".to_owned(), "1".to_owned()],
        truth: Some(truth),
        predicted: Some(predicted),
        scores: vec![(1, scores)],
        ..Predictions::default()
    }
}

/// Returns the rows of a Markdown table, and whether every rate is within three standard errors of
/// the level or below it.
fn measure(
    cases: &[Case],
    seed_counts: &[(usize, usize)],
    examples: usize,
    runs: u32,
) -> (String, bool) {
    let limit = ALPHA + 3.0 * (ALPHA * (1.0 - ALPHA) / f64::from(runs)).sqrt();
    let (mut table, mut keeps_level) = (String::new(), true);
    for case in cases {
        let _ = write!(table, "| {} |", case.name);
        for seeds in seed_counts {
            let rate = case.error_rate(*seeds, examples, runs);
            let _ = write!(table, " {:.1} |", rate * 100.0);
            keeps_level &= rate <= limit;
        }
        table.push('\n');
    }
    (table, keeps_level)
}

#[test]
fn unchanged_recipe_is_rarely_better_or_worse_with_any_number_of_seeds() {
    let (table, keeps_level) = measure(&[MEAN], &SEED_COUNTS, 40, case_count(100, 400));
    assert!(keeps_level, "{table}");
}

#[test]
fn every_kind_of_metric_keeps_the_level_over_seeds() {
    let (table, keeps_level) = measure(&CASES, &[(3, 3)], 60, case_count(80, 200));
    assert!(keeps_level, "{table}");
}

#[test]
fn skewed_seeds_keep_the_level_against_a_champion_with_one_seed() {
    let auc = Case { score: Score::Set("roc_auc"), ..ACCURACY };
    let (table, keeps_level) = measure(&[auc], &[(3, 1)], 100, 1000);
    assert!(keeps_level, "{table}");
}

#[test]
fn absolute_bound_keeps_the_level_over_seeds() {
    let (table, keeps_level) = measure(&[MEAN], &[(2, 0), (5, 0)], 40, 400);
    assert!(keeps_level, "{table}");
}

#[test]
fn the_simulation_detects_an_interval_that_ignores_seeds() {
    assert!(ACCURACY.error_rate((1, 1), 200, 200) > 0.15);
}

/// Prints columns of the table in `docs/reference/gate-methods.md`, and checks their level.
fn assert_every_metric_keeps_the_level(seed_counts: &[(usize, usize)]) {
    let (examples, runs) = (200, case_count(400, 400));

    let (table, keeps_level) = measure(&CASES, seed_counts, examples, runs);
    let (unequal_table, _) = measure(&[UNEQUAL_SPREAD], seed_counts, examples, runs);
    println!("{seed_counts:?}\n{table}{unequal_table}");
    assert!(keeps_level, "{table}");
}

#[test]
#[ignore = "long: simulates 26,000 gates with up to 20 models"]
fn every_metric_keeps_the_level_with_2_to_10_seeds() {
    assert_every_metric_keeps_the_level(&SEED_COUNTS[..6]);
}

#[test]
#[ignore = "long: simulates 9,000 gates with up to 11 models"]
fn every_metric_keeps_the_level_against_a_champion_with_one_seed() {
    assert_every_metric_keeps_the_level(&SEED_COUNTS[6..]);
}
