//! Chooses the points of a sweep's trials, by the sweep's method.
//!
//! A *point* is one value for each hyperparameter. The strings passed to `TrialRng::new` name
//! independent random streams, so changing one changes the points.

use std::collections::BTreeSet;

use runyard_pipeline_model::{SearchPoint, Tune, TuneMethod};

use crate::random::TrialRng;
use crate::space::SearchSpace;
use crate::tpe;
use crate::trial::{Trial, TrialOutcome};

/// How many random points are drawn in search of one that has not been tried.
const REDRAWS: u32 = 64;

/// Suggests points for one sweep.
#[derive(Debug)]
pub struct Sampler<'a> {
    tune: &'a Tune,
    space: SearchSpace<'a>,
}

impl<'a> Sampler<'a> {
    pub fn new(tune: &'a Tune) -> Self {
        Self { tune, space: SearchSpace::new(&tune.parameters) }
    }

    /// Returns the points of the `count` trials that follow `trials`, which are all of the sweep's
    /// trials so far. There are fewer only when a grid is exhausted, or [has no points](Tune::grid).
    ///
    /// Except for `random`, a method repeats a point only when it finds no other.
    pub fn suggest(&self, trials: &[Trial], count: usize) -> Vec<SearchPoint> {
        if self.tune.method == TuneMethod::Grid {
            return self.untried_grid_points(trials, count);
        }

        // Each new point counts as a running trial for the next, so that they spread out.
        let mut pending: Vec<Trial> = Vec::new();
        let mut tried: BTreeSet<SearchPoint> = BTreeSet::new();
        for _ in 0..count {
            let trial_number = u32::try_from(trials.len() + pending.len()).unwrap_or(u32::MAX);
            let is_new = |point: &SearchPoint| {
                !tried.contains(point) && trials.iter().all(|trial| trial.point != *point)
            };

            let point = match self.tune.method {
                TuneMethod::Random => Some(self.random(&SearchPoint::new(), trial_number, 0)),
                TuneMethod::Tpe => {
                    let mut rng = TrialRng::new(self.tune.seed, "tpe candidates", trial_number);
                    tpe::suggest(&self.space, trials, &pending, is_new, &mut rng)
                }
                TuneMethod::Sobol | TuneMethod::Grid => None,
            };
            let point = point.unwrap_or_else(|| self.quasi_random(trial_number, is_new));

            tried.insert(point.clone());
            pending.push(Trial { point, outcome: TrialOutcome::Running });
        }
        pending.into_iter().map(|trial| trial.point).collect()
    }

    /// Makes a trial's point from the values in `fixed`. Missing hyperparameters are drawn at
    /// random, and those that the sweep does not have are dropped.
    pub fn complete(&self, fixed: &SearchPoint, trial_number: u32) -> SearchPoint {
        self.random(fixed, trial_number, 0)
    }

    /// Returns whether each value of `point` that names a hyperparameter is in its distribution.
    pub fn admits(&self, point: &SearchPoint) -> bool {
        self.space.parameters.iter().zip(&self.space.axes).all(|(parameter, axis)| {
            point.get(&parameter.name).is_none_or(|value| axis.position(value).is_some())
        })
    }

    fn random(&self, fixed: &SearchPoint, trial_number: u32, redraw: u32) -> SearchPoint {
        self.space.point(fixed, |axis| {
            let purpose = format!("{} {redraw}", self.tune.parameters[axis].name);
            TrialRng::new(self.tune.seed, &purpose, trial_number).uniform()
        })
    }

    /// Returns a point of the Sobol sequence, or a random one if that is not new.
    fn quasi_random(
        &self,
        trial_number: u32,
        is_new: impl Fn(&SearchPoint) -> bool,
    ) -> SearchPoint {
        let no_fixed_values = SearchPoint::new();
        let scramble = TrialRng::new(self.tune.seed, "sobol scramble", 0).bits();
        let sobol = self.space.point(&no_fixed_values, |axis| {
            let dimension = axis as u32 % sobol_burley::NUM_DIMENSIONS;
            f64::from(sobol_burley::sample(trial_number % (1 << 16), dimension, scramble))
        });

        if is_new(&sobol) {
            return sobol;
        }
        (0..REDRAWS)
            .map(|redraw| self.random(&no_fixed_values, trial_number, redraw))
            .find(is_new)
            .unwrap_or(sobol)
    }

    /// Shuffles the grid, so that a sweep that ends early has still varied every hyperparameter.
    fn untried_grid_points(&self, trials: &[Trial], count: usize) -> Vec<SearchPoint> {
        let mut grid = self.tune.grid().unwrap_or_default();
        let mut rng = TrialRng::new(self.tune.seed, "grid order", 0);
        for last in (1..grid.len()).rev() {
            grid.swap(last, rng.below(last + 1));
        }

        let tried: BTreeSet<&SearchPoint> = trials.iter().map(|trial| &trial.point).collect();
        grid.into_iter().filter(|point| !tried.contains(point)).take(count).collect()
    }
}
