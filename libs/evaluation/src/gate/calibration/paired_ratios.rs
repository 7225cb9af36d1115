//! Simulates ratios of sums of two similar models, on documents of very unequal length.

use runyard_testkit::case_count;
use runyard_types::SetMetric;

use super::{ALPHA, EXCESS_MAX};
use crate::gate::default_method::default_estimator;
use crate::gate::sample::{ConditionSample, SampleData};
use crate::gate::spec::Stat;
use crate::set_metrics::ratio_of_sums;
use crate::stats::test_random::Random;

const MARGIN: f64 = 0.01;

/// Draws by how much the candidate's loss per token is higher on a document.
type Change = fn(&mut Random) -> f64;

fn pass_rate(change: Change, documents: usize, runs: u32) -> f64 {
    let mut random = Random::new(documents as u64);
    let examples = Vec::from_iter(0..documents);
    let mut passes = 0;
    for _ in 0..runs {
        let tokens = Vec::from_iter((0..documents).map(|_| (5.0 + random.normal()).exp().ceil()));
        let old = Vec::from_iter(tokens.iter().map(|n| n * (2.5 + 0.4 * random.normal())));
        let new =
            Vec::from_iter(old.iter().zip(&tokens).map(|(old, n)| old + n * change(&mut random)));

        let score =
            |loss: &[f64]| ratio_of_sums([loss, &tokens], &examples, None).expect("a ratio");
        let (candidate, baseline) = (score(&new), Some(score(&old)));
        let data = SampleData::Set { metric: SetMetric::RatioOfSums, candidate, baseline };
        let sample = ConditionSample { data, clusters: None, groups: None, weights: None };
        passes += u32::from(default_estimator(Stat::Mean, &sample).interval(ALPHA).high < MARGIN);
    }
    f64::from(passes) / f64::from(runs)
}

#[test]
fn nearly_equal_perplexities_pass() {
    assert_eq!(pass_rate(|random| 0.002 * random.normal(), 300, 200), 1.0);
}

#[test]
fn a_perplexity_at_the_margin_passes_at_the_level() {
    let cases: [(&str, Change, &[usize]); 3] = [
        ("normal", |random| MARGIN * (1.0 + random.normal()), &[5, 20, 300]),
        ("skewed", |random| MARGIN * (random.normal() - 0.5).exp(), &[5, 20, 100, 300]),
        ("rare", |random| 20.0 * MARGIN * f64::from(random.chance(0.05)), &[100, 300]),
    ];
    for (name, change, sizes) in cases {
        for documents in sizes {
            let rate = pass_rate(change, *documents, case_count(400, 4000));
            println!("{name} changes, {documents} documents: {rate}");
            assert!(rate <= ALPHA + EXCESS_MAX);
        }
    }
}
