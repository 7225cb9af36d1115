//! Estimates how much each hyperparameter matters, from a sweep's trials.
//!
//! It fits the trials' ranks with a sum of one step function per hyperparameter. Ranks let crashed
//! trials count, and keep one diverged loss from dominating. Interactions are not seen.

use runyard_pipeline_model::Tune;
use runyard_types::Name;

use crate::space::SearchSpace;
use crate::trial::{Trial, TrialOutcome, ranked};

/// The number of steps of an ordered hyperparameter's function.
const BINS: usize = 4;
/// The number of trials with a result below which there is no estimate.
const TRIALS_MIN: usize = 8;
/// Rounds of backfitting, which separates hyperparameters that a sampler has varied together.
const ROUNDS: usize = 12;

/// The reason that a sweep has no importance: some trials were stopped early.
///
/// Their ranks tell what makes the first steps fast, such as a small batch. Nor can they be left
/// out: the values that matter most are the ones that the remaining trials all share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoppedEarly;

/// Returns each hyperparameter's share of the explained variance, largest first. The shares sum to
/// 1. The list is empty if there are too few trials, or if nothing explains more than chance.
///
/// # Errors
/// Fails if a trial was stopped early.
pub fn importance(tune: &Tune, trials: &[Trial]) -> Result<Vec<(Name, f64)>, StoppedEarly> {
    if trials.iter().any(|trial| matches!(trial.outcome, TrialOutcome::Stopped { .. })) {
        return Err(StoppedEarly);
    }
    Ok(variance_shares(tune, trials))
}

fn variance_shares(tune: &Tune, trials: &[Trial]) -> Vec<(Name, f64)> {
    let ranked = ranked(trials);
    if ranked.len() < TRIALS_MIN {
        return Vec::new();
    }

    let space = SearchSpace::new(&tune.parameters);
    let positions: Vec<_> = ranked.iter().map(|(trial, _)| space.positions(&trial.point)).collect();
    let bins: Vec<Vec<usize>> = (space.axes.iter().enumerate())
        .map(|(index, axis)| {
            let on_axis: Vec<_> = positions.iter().map(|point| point[index]).collect();
            bin_numbers(&on_axis, axis.is_ordered)
        })
        .collect();

    // Tied trials share their mean rank. The ranks are centred on 0.
    let mut residuals = Vec::new();
    for tied in ranked.chunk_by(|(_, a_key), (_, b_key)| a_key == b_key) {
        let rank = residuals.len() as f64 + (tied.len() as f64 - ranked.len() as f64) / 2.0;
        residuals.extend(std::iter::repeat_n(rank, tied.len()));
    }

    let mut effects = vec![vec![0.0; ranked.len()]; bins.len()];
    for _ in 0..ROUNDS {
        for (effect, bins) in effects.iter_mut().zip(&bins) {
            refit(effect, bins, &mut residuals);
        }
    }

    // A function with more steps fits more noise, so subtract what it would explain by chance.
    let squares = |values: &[f64]| values.iter().map(|value| value * value).sum::<f64>();
    let steps = |bins: &Vec<usize>| bins.iter().max().map_or(0.0, |last_bin| *last_bin as f64);
    let degrees_of_freedom = ranked.len() as f64 - 1.0 - bins.iter().map(steps).sum::<f64>();
    let noise = squares(&residuals) / degrees_of_freedom.max(1.0);
    let explained: Vec<f64> = (effects.iter().zip(&bins))
        .map(|(effect, bins)| (squares(effect) - noise * steps(bins)).max(0.0))
        .collect();
    let total: f64 = explained.iter().sum();
    if total <= 0.0 || degrees_of_freedom < 1.0 {
        return Vec::new();
    }

    let names = tune.parameters.iter().map(|parameter| parameter.name.clone());
    let mut shares: Vec<_> = names.zip(explained.iter().map(|part| part / total)).collect();
    shares.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    shares
}

/// Numbers the trials' bins from 0 without gaps: quantiles for an ordered axis, and otherwise one
/// bin per value. Trials without the hyperparameter have a bin of their own.
fn bin_numbers(positions: &[Option<f64>], is_ordered: bool) -> Vec<usize> {
    let mut sorted: Vec<f64> = positions.iter().flatten().copied().collect();
    sorted.sort_by(f64::total_cmp);
    let label = |position: &Option<f64>| {
        let position = (*position)?;
        let below = sorted.partition_point(|other| *other < position);
        let middle = below.midpoint(sorted.partition_point(|other| *other <= position));
        Some(if is_ordered { middle * BINS / sorted.len() } else { below })
    };
    let labels: Vec<Option<usize>> = positions.iter().map(label).collect();

    let mut distinct = labels.clone();
    distinct.sort_unstable();
    distinct.dedup();
    labels.iter().map(|label| distinct.partition_point(|other| other < label)).collect()
}

/// Moves the mean residual of each bin into `effect`.
fn refit(effect: &mut [f64], bins: &[usize], residuals: &mut [f64]) {
    let mut sums = vec![(0.0, 0.0); bins.iter().max().map_or(0, |last_bin| last_bin + 1)];
    for (bin, residual) in bins.iter().zip(residuals.iter()) {
        let (sum, count) = sums[*bin];
        sums[*bin] = (sum + residual, count + 1.0);
    }

    for ((effect, residual), bin) in effect.iter_mut().zip(residuals).zip(bins) {
        let (sum, count) = sums[*bin];
        let mean = sum / count;
        *effect += mean;
        *residual -= mean;
    }
}
