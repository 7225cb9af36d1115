//! Gives `tuning_bench.py` access to the sampler and the stopping rule. It reads one JSON request
//! per line, and writes one JSON response for each.

use std::error::Error;
use std::time::Instant;

use runyard_pipeline_model::{
    EarlyStop, Goal, SearchPoint, Tune, TuneMethod, TuneMetric, TuneParameter,
};
use runyard_tuning::{Sampler, Trial, TrialOutcome, should_stop};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Starts a new sweep.
    Start {
        method: TuneMethod,
        parameters: Vec<TuneParameter>,
        seed: u64,
    },
    /// Records the previous point's loss, if there is one, and asks for the next point.
    Ask(Option<f64>),
    ShouldStop {
        rule: EarlyStop,
        loss: f64,
        others: Vec<f64>,
    },
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut tune = None;
    let mut trials = Vec::<Trial>::new();
    for line in std::io::stdin().lines() {
        let response = match serde_json::from_str(&line?)? {
            Request::Start { method, parameters, seed } => {
                tune = Some(sweep(method, parameters, seed));
                trials = Vec::new();
                json!(null)
            }
            Request::Ask(loss) => {
                if let (Some(trial), Some(loss)) = (trials.last_mut(), loss) {
                    trial.outcome = TrialOutcome::Complete { loss };
                }

                let started = Instant::now();
                let sampler = Sampler::new(tune.as_ref().ok_or("no sweep was started")?);
                let point: SearchPoint = sampler.suggest(&trials, 1).pop().ok_or("no point")?;
                let response =
                    json!({ "point": point, "seconds": started.elapsed().as_secs_f64() });
                trials.push(Trial { point, outcome: TrialOutcome::Running });
                response
            }
            Request::ShouldStop { rule, loss, others } => json!(should_stop(&rule, loss, &others)),
        };
        println!("{response}");
    }
    Ok(())
}

/// Returns the settings of a sweep. The sampler reads only these three.
fn sweep(method: TuneMethod, parameters: Vec<TuneParameter>, seed: u64) -> Tune {
    Tune {
        method,
        parameters,
        seed,
        metric: TuneMetric::new("loss", Goal::Min),
        trials: Tune::TRIALS_MAX,
        parallel: 1,
        early_stop: None,
        gpu_time_budget: None,
        confirm: 0,
        start_with: Vec::new(),
    }
}
