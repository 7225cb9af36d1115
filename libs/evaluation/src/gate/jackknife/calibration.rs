//! Measures by simulation how often the group jackknife passes a model that is exactly at its margin or
//! bound. Tests are drawn from a finite population, so the true values are known exactly.

use runyard_testkit::{case_count, case_step};

use super::{jackknife_estimator, jackknife_score};
use crate::gate::Concentration;
use crate::results::GroupValues;
use crate::stats::SampleDesign;
use crate::stats::test_random::Random;

const ALPHA: f64 = 0.05;
const TRIALS: u32 = 1000;
const WRONG_PASSES_MAX: u32 = 70;
const POPULATION: usize = 20_000;

/// Four numerators and denominators, of one example or summed over many.
type Counts = [[f64; 2]; 4];

/// A metric that is not linear in the examples. Higher is better.
#[derive(Debug, Clone, Copy)]
enum SimulatedMetric {
    /// The geometric mean of four n-gram precisions.
    Bleu,
    /// The mean IoU of four classes, whose objects have log-normal sizes.
    MeanIou,
    /// A mean IoU whose loss is all in one class, which this share of the images have.
    RareClass(f64),
    /// The negated squared distance between mean features. Like FID, it is biased.
    Distance,
}

impl SimulatedMetric {
    /// Draws the candidate's and the champion's counts on one example.
    fn draw(self, random: &mut Random) -> [Counts; 2] {
        let words = (2.8 + 0.5 * random.normal()).exp().ceil();
        let ease = 0.4 + 0.4 * random.uniform();
        let precisions = [ease - 0.01, ease].map(|mean| mean + 0.2 * (random.uniform() - 0.5));

        let parts = [0, 1, 2, 3].map(|part: usize| match self {
            Self::Bleu => precisions.map(|it| [words * it.powi(part as i32 + 1), words]),
            Self::MeanIou => draw_object(random, [1.0, 0.6, 0.4, 0.3][part], 0.05),
            Self::RareClass(share) if part == 3 => draw_object(random, share, 0.3),
            Self::RareClass(_) => draw_object(random, 0.6, 0.03),
            Self::Distance => [0.25, 0.2].map(|shift| [shift + random.normal(), 1.0]),
        });
        [0, 1].map(|model| parts.map(|part| part[model]))
    }

    fn value(self, sums: &Counts) -> f64 {
        // Tools leave out a class that does not occur.
        let ratios = sums.iter().filter(|[_, total]| *total > 0.0).map(|[a, b]| a / b);
        let count = ratios.clone().count() as f64;
        match self {
            Self::Bleu => ratios.product::<f64>().powf(1.0 / count),
            Self::MeanIou | Self::RareClass(_) => ratios.sum::<f64>() / count,
            Self::Distance => -ratios.map(|mean| mean * mean).sum::<f64>(),
        }
    }
}

/// Draws both models' intersection and union for a class. The champion misses 3% of the objects.
fn draw_object(random: &mut Random, frequency: f64, miss_rate: f64) -> [[f64; 2]; 2] {
    let size = if random.chance(frequency) { (0.7 * random.normal()).exp() } else { 0.0 };
    let overlap = size * (0.5 + 0.4 * random.uniform());
    [miss_rate, 0.03].map(|rate| {
        [if random.chance(rate) { 0.0 } else { overlap * (1.0 - 0.1 * random.uniform()) }, size]
    })
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Grouping {
    /// A hash into this many groups.
    Hash(usize),
    /// 20 groups, whose expected sizes rise from 1 to 39 parts.
    Rising,
    /// 20 groups, one of which has a third of the examples.
    OneLarge,
    /// A hash into 20 groups of clusters, each of which is 1 to 9 copies of one example.
    Clusters,
}

const GROUPINGS: [Grouping; 5] = [
    Grouping::Hash(20),
    Grouping::Hash(10),
    Grouping::Rising,
    Grouping::OneLarge,
    Grouping::Clusters,
];

impl Grouping {
    /// Draws a cluster's group and size.
    fn draw(self, random: &mut Random) -> (usize, usize) {
        let position = random.uniform();
        match self {
            Self::Hash(count) => ((position * count as f64) as usize, 1),
            Self::Rising => ((position.sqrt() * 20.0) as usize, 1),
            Self::OneLarge => (((position * 29.0) as usize).min(19), 1),
            Self::Clusters => ((position * 20.0) as usize, 1 + (random.uniform() * 9.0) as usize),
        }
    }
}

fn add(sums: &mut [Counts; 2], counts: &[Counts; 2], times: f64) {
    for (sum, count) in sums.as_flattened_mut().iter_mut().zip(counts.as_flattened()) {
        *sum = [sum[0] + times * count[0], sum[1] + times * count[1]];
    }
}

fn total(parts: &[[Counts; 2]]) -> [Counts; 2] {
    let mut sums = [Counts::default(); 2];
    parts.iter().for_each(|part| add(&mut sums, part, 1.0));
    sums
}

/// What a margin or a bound did in one trial.
#[derive(Debug, Clone, Copy)]
struct Outcome {
    passes: bool,
    says_few_groups: bool,
}

/// Counts the wrong passes of a margin, and those of a bound, on tests of about this many examples.
fn wrong_passes(metric: SimulatedMetric, grouping: Grouping, examples: usize) -> [u32; 2] {
    count(&outcomes(metric, grouping, examples, TRIALS), |outcome| outcome.passes)
}

fn count(outcomes: &[[Outcome; 2]], counts: fn(Outcome) -> bool) -> [u32; 2] {
    [0, 1].map(|kind| outcomes.iter().map(|trial| u32::from(counts(trial[kind]))).sum())
}

/// Returns the outcomes of a margin and of a bound in each trial.
fn outcomes(
    metric: SimulatedMetric,
    grouping: Grouping,
    examples: usize,
    trials: u32,
) -> Vec<[Outcome; 2]> {
    let mut random = Random::new(1);
    let population = Vec::from_iter((0..POPULATION).map(|_| metric.draw(&mut random)));
    let truth = total(&population).map(|sums| metric.value(&sums));

    let mut outcomes = Vec::new();
    for _ in 0..trials {
        let (mut groups, mut clusters) = (Vec::new(), (Vec::new(), 0));
        let (mut numbers, mut sums) = ([None; 20], Vec::new());
        while groups.len() < examples {
            let (name, size) = grouping.draw(&mut random);
            let group = *numbers[name].get_or_insert(sums.len());
            sums.resize(sums.len().max(group + 1), [Counts::default(); 2]);
            let example = &population[(random.uniform() * POPULATION as f64) as usize];
            add(&mut sums[group], example, size as f64);
            groups.resize(groups.len() + size, group);
            clusters.0.resize(groups.len(), clusters.1);
            clusters.1 += 1;
        }

        let whole = total(&sums);
        let [candidate, champion] = [0, 1].map(|model| {
            let without = sums.iter().map(|group| {
                let mut rest = whole;
                add(&mut rest, group, -1.0);
                metric.value(&rest[model])
            });
            let values =
                GroupValues { whole: metric.value(&whole[model]), without: without.collect() };
            jackknife_score(&values, &groups)
        });

        let clusters = (grouping == Grouping::Clusters).then_some(&clusters);
        let design = SampleDesign::of(groups.len(), None, clusters).pooled(&groups, sums.len());
        let low = |baseline| jackknife_estimator(&candidate, baseline, &design).interval(ALPHA).low;
        let outcome = |baseline, passes| Outcome {
            passes,
            says_few_groups: Concentration::of_groups(&candidate, baseline, &groups, sums.len())
                .is_some(),
        };
        outcomes.push([
            outcome(Some(&champion), low(Some(&champion)) > truth[0] - truth[1]),
            outcome(None, low(None) >= truth[0]),
        ]);
    }
    outcomes
}

const COMMON_METRICS: [SimulatedMetric; 3] =
    [SimulatedMetric::Bleu, SimulatedMetric::MeanIou, SimulatedMetric::Distance];

#[test]
fn model_at_its_margin_passes_at_most_7_percent_of_the_time() {
    let cases = COMMON_METRICS.iter().flat_map(|metric| GROUPINGS.map(|it| (*metric, it)));
    for (metric, grouping) in cases.step_by(case_step(2)) {
        let [passes, _] = wrong_passes(metric, grouping, 200);
        // Without any, the interval would be far too wide.
        assert!((1..=WRONG_PASSES_MAX).contains(&passes), "{metric:?}, {grouping:?}: {passes}");
    }
}

#[test]
fn few_deciding_groups_are_noticed_and_even_ones_are_not() {
    let trials = case_count(200, TRIALS);
    let noticed = |metric, grouping, examples| {
        let outcomes = outcomes(metric, grouping, examples, trials);
        let notes = count(&outcomes, |outcome| outcome.says_few_groups);
        let silent = count(&outcomes, |outcome| outcome.passes && !outcome.says_few_groups);
        println!("{metric:?}, {grouping:?}, {examples}: {notes:?} notes, {silent:?} silent passes");
        notes.map(|count| count * 100 / trials)
    };

    for share in [0.005, 0.012] {
        let percents = noticed(SimulatedMetric::RareClass(share), Grouping::Hash(20), 1000);
        assert!(percents.iter().all(|percent| *percent >= 80), "{share}: {percents:?}");
    }
    let cases = COMMON_METRICS.iter().flat_map(|metric| GROUPINGS.map(|it| (*metric, it)));
    for (metric, grouping) in cases {
        let percents = noticed(metric, grouping, 1000);
        let is_even = grouping == Grouping::Hash(20);
        assert!(!is_even || percents.iter().all(|it| *it <= 5), "{metric:?}: {percents:?}");
    }
}

#[test]
#[ignore = "long: measures the table in docs/reference/gate-methods.md"]
fn wrong_passes_of_margins_and_bounds() {
    let common = COMMON_METRICS.into_iter().flat_map(|metric| [(metric, 200), (metric, 1000)]);
    let rare = [0.1, 0.025, 0.005].map(|share| (SimulatedMetric::RareClass(share), 1000));
    for (metric, examples) in common.chain(rare) {
        let passes = GROUPINGS.map(|grouping| wrong_passes(metric, grouping, examples));
        let percent = |count: u32| format!("{:.1}", 100.0 * f64::from(count) / f64::from(TRIALS));
        let cells = passes.map(|counts| counts.map(percent).join(" / "));
        println!("| {metric:?} | {examples} | {} |", cells.join(" | "));

        let is_rare = matches!(metric, SimulatedMetric::RareClass(_));
        assert!(is_rare || passes.iter().all(|[margin, _]| *margin <= WRONG_PASSES_MAX));
    }
}
