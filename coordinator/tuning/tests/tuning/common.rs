//! Builders for search spaces, and a sweep that runs one trial at a time.

use runyard_pipeline_model::{
    Distribution, Goal, SearchPoint, Tune, TuneMethod, TuneMetric, TuneParameter,
};
use runyard_tuning::{Sampler, Trial, TrialOutcome};
use runyard_types::Name;

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub(crate) fn uniform(min: f64, max: f64) -> Distribution {
    Distribution::Uniform { min, max, log: false, step: None }
}

pub(crate) fn values(values: &[&str]) -> Distribution {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    Distribution::Values { values, probabilities: Vec::new() }
}

pub(crate) fn tune(method: TuneMethod, parameters: &[(&str, Distribution)]) -> Tune {
    let parameter = |(text, distribution): &(&str, Distribution)| TuneParameter {
        name: name(text),
        argument: None,
        is_switch: false,
        distribution: distribution.clone(),
        when: Default::default(),
    };
    Tune {
        method,
        parameters: parameters.iter().map(parameter).collect(),
        seed: 1,
        metric: TuneMetric::new("loss", Goal::Min),
        trials: Tune::TRIALS_MAX,
        parallel: 1,
        early_stop: None,
        gpu_time_budget: None,
        confirm: 0,
        start_with: Vec::new(),
    }
}

pub(crate) fn number(point: &SearchPoint, parameter: &str) -> f64 {
    point[&name(parameter)].parse().unwrap()
}

/// Runs up to `count` trials. A loss of NaN is a crash.
pub(crate) fn sweep(tune: &Tune, count: usize, loss: impl Fn(&SearchPoint) -> f64) -> Vec<Trial> {
    let (sampler, mut trials) = (Sampler::new(tune), Vec::new());
    while let Some(point) = sampler.suggest(&trials, 1).pop().filter(|_| trials.len() < count) {
        let loss = loss(&point);
        let outcome =
            if loss.is_nan() { TrialOutcome::Failed } else { TrialOutcome::Complete { loss } };
        trials.push(Trial { point, outcome });
    }
    trials
}
