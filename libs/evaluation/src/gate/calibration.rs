//! Measures by simulation how often each method passes a model that is exactly at its bound.

mod paired_ratios;
mod populations;

use std::fmt::Write as _;

use runyard_testkit::case_count;

use self::populations::{Draw, Layout, Population};
use super::default_method::default_estimator;
use super::named_method::named_estimator;
use super::spec::{CheckSpec, MethodName, Stat};
use crate::stats::Resamples;
use crate::stats::test_random::Random;

const ALPHA: f64 = 0.05;
/// How far an approximate method may exceed the level. Wilson's interval, for example, oscillates
/// around it, because counts are discrete.
const EXCESS_MAX: f64 = 0.01;
/// The numbers of independent units: examples, or clusters of five.
const SIZES: [usize; 5] = [2, 5, 20, 100, 500];

/// A check on a population.
struct Case {
    population: Population,
    layout: Layout,
    stat: Stat,
    method: Option<MethodName>,
}

impl Case {
    fn new(population: Population, layout: Layout) -> Self {
        Self { population, layout, stat: Stat::Mean, method: None }
    }

    /// Returns the share of wrong passes: that of a `min` or of a `max`, whichever is larger.
    fn wrong_pass_rate(&self, true_value: f64, units: usize, runs: u32) -> f64 {
        let mut random = Random::new(units as u64);
        let check = CheckSpec { stat: self.stat, ..CheckSpec::default() };

        let (mut wrong_min_passes, mut wrong_max_passes) = (0, 0);
        for run in 0..runs {
            let mut draw = Draw::new(&mut random, self.layout, units);
            let Some(sample) = self.population.sample(&mut draw) else { continue };
            let mut estimator = default_estimator(self.stat, &sample);
            if let Some(method) = self.method {
                let resamples = Resamples::Seeded { seed: u64::from(run), count: 199 };
                estimator = named_estimator(method, &check, &sample, Some(resamples), estimator)
                    .expect("a suitable method");
            }

            let interval = estimator.interval(ALPHA);
            wrong_min_passes += u32::from(interval.low > true_value);
            wrong_max_passes += u32::from(interval.high < true_value);
        }

        f64::from(wrong_min_passes.max(wrong_max_passes)) / f64::from(runs)
    }

    fn name(&self) -> String {
        let stat =
            if self.stat == Stat::Mean { String::new() } else { format!("{} of ", self.stat) };
        let method = self.method.map(|method| format!(", `method: {method}`")).unwrap_or_default();
        format!("{stat}{}{}{method}", self.population, self.layout)
    }
}

/// The cases in which the level is promised.
fn promised_cases() -> Vec<Case> {
    use Layout::{Clustered, Plain, Weighted};
    use Population::{LogNormal, Normal, PairedLogNormal, PairedShare, RareZeros, Set, Share};

    let mut cases = Vec::new();
    // A `Share` population has 0/1 scores, with that share of ones.
    for population in [Share(0.95), PairedShare, LogNormal, PairedLogNormal] {
        cases.extend([Plain, Clustered, Weighted].map(|layout| Case::new(population, layout)));
    }
    cases.extend([Share(0.7), Normal, RareZeros].map(|population| Case::new(population, Plain)));

    for (population, q, layout) in [
        (LogNormal, 0.95, Plain),
        (LogNormal, 0.95, Clustered),
        (LogNormal, 0.5, Weighted),
        (PairedLogNormal, 0.95, Plain),
        (PairedLogNormal, 0.5, Clustered),
    ] {
        cases.push(Case { stat: Stat::Quantile(q), ..Case::new(population, layout) });
    }

    for (metric, layout) in [
        ("f1", Plain),
        ("f1", Clustered),
        ("f1_macro", Weighted),
        ("precision", Plain),
        ("mcc", Plain),
        ("roc_auc", Plain),
        ("roc_auc", Clustered),
        ("average_precision", Plain),
        ("ece", Plain),
        ("rmse", Plain),
        ("r2", Plain),
    ] {
        cases.extend([false, true].map(|paired| Case::new(Set { metric, paired }, layout)));
    }

    cases.extend(named_method_cases(&[
        (MethodName::Bca, LogNormal),
        (MethodName::Percentile, Normal),
    ]));
    cases.extend(named_method_cases(&[(MethodName::ClopperPearson, Share(0.95))]));
    cases
}

/// The textbook methods, which a check gets only by naming them.
fn textbook_cases() -> Vec<Case> {
    named_method_cases(&[
        (MethodName::T, Population::LogNormal),
        (MethodName::Wilson, Population::Share(0.95)),
        (MethodName::Newcombe, Population::PairedShare),
        (MethodName::AgrestiMin, Population::PairedShare),
    ])
}

fn named_method_cases(cases: &[(MethodName, Population)]) -> Vec<Case> {
    let case = |(method, population): &(MethodName, Population)| Case {
        method: Some(*method),
        ..Case::new(*population, Layout::Plain)
    };
    cases.iter().map(case).collect()
}

/// Returns the rows of a Markdown table, and the cases that exceed the level by more than
/// [`EXCESS_MAX`] and three standard errors.
fn measure(cases: &[Case], sizes: &[usize], runs: u32) -> (String, Vec<String>) {
    let limit = ALPHA + EXCESS_MAX + 3.0 * (ALPHA * (1.0 - ALPHA) / f64::from(runs)).sqrt();

    // The true value is itself estimated. Its error must be small beside that of the largest sample.
    let reference_size = 800 * sizes.iter().copied().fold(50, usize::max);

    let mut table = String::new();
    let mut excessive = Vec::new();
    for case in cases {
        let true_value = case.population.true_value(case.stat, reference_size);
        let _ = write!(table, "| {} |", case.name());
        for units in sizes {
            let rate = case.wrong_pass_rate(true_value, *units, runs);
            let _ = write!(table, " {:.1} |", rate * 100.0);
            if rate > limit {
                excessive.push(format!("{}, {units} units: {rate}", case.name()));
            }
        }
        table.push('\n');
    }
    (table, excessive)
}

#[test]
fn wrong_passes_stay_at_the_level_in_small_samples() {
    let (table, excessive) = measure(&promised_cases(), &SIZES[..3], case_count(80, 400));
    assert!(excessive.is_empty(), "{excessive:#?}\n{table}");
}

#[test]
fn wrong_passes_of_a_ratio_of_sums_stay_at_the_level() {
    let metric = "sum(errors) / sum(words)";
    let cases = [Layout::Plain, Layout::Clustered, Layout::Weighted].map(|layout| {
        [false, true].map(|paired| Case::new(Population::Set { metric, paired }, layout))
    });
    let (table, excessive) = measure(cases.as_flattened(), &SIZES[..4], case_count(80, 2000));
    assert!(excessive.is_empty(), "{excessive:#?}\n{table}");
}

#[test]
fn the_simulation_detects_a_method_that_passes_too_often() {
    let (table, excessive) = measure(&textbook_cases()[..1], &SIZES[1..3], 400);
    assert_eq!(excessive.len(), 2, "Student's interval on skewed data: {table}");
}

/// Prints the table of `docs/reference/gate-methods.md`.
#[test]
#[ignore = "long: simulates samples of up to 2,500 examples"]
fn wrong_passes_stay_at_the_level_at_every_size() {
    let runs = if cfg!(debug_assertions) { 400 } else { 4000 };
    let (table, excessive) = measure(&promised_cases(), &SIZES, runs);
    let (textbook_table, _) = measure(&textbook_cases(), &SIZES, runs);
    println!("{table}{textbook_table}");
    assert!(excessive.is_empty(), "{excessive:#?}");
}
