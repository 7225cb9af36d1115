//! Finds the outputs of a sweep's best trials for the stages that use them.

use runyard_state::State;
use runyard_state::entity::{Run, Task};
use runyard_types::{Digest, Name, StageName};

use super::summary::summarize_sweep;

/// Returns the root of an output of the best trial.
pub(crate) fn best_trial_output(
    state: &State,
    run: &Run,
    stage: &StageName,
    output: &Name,
) -> Result<Digest, String> {
    output_root(state.result_task(run, stage).ok_or_else(|| no_result(stage))?, output)
}

/// Returns the roots of an output of the `count` best complete trials, at the paths `1`, `2` and so
/// on. Without `output`, returns all their outputs, at `1/NAME` and so on.
pub(crate) fn top_trial_outputs(
    state: &State,
    run: &Run,
    stage: &StageName,
    count: u32,
    output: Option<&Name>,
) -> Result<Vec<(String, Digest)>, String> {
    let summary = summarize_sweep(state, run, stage, state.clock.wall);
    let summary =
        summary.filter(|summary| summary.sweep.best.is_some()).ok_or_else(|| no_result(stage))?;
    let complete = summary.ranked().into_iter().filter(|trial| trial.score().is_some());

    let mut parts = Vec::new();
    for (trial, rank) in complete.zip(1..=count) {
        match output {
            Some(output) => parts.push((rank.to_string(), output_root(trial.task, output)?)),
            None => {
                let outputs = trial.task.result.outputs.iter();
                parts.extend(outputs.map(|(name, output)| (format!("{rank}/{name}"), output.root)));
            }
        }
    }
    Ok(parts)
}

fn output_root(trial: &Task, output: &Name) -> Result<Digest, String> {
    let root = trial.result.outputs.get(output.as_str()).map(|output| output.root);
    root.ok_or_else(|| format!("{} did not produce output `{output}`", trial.key))
}

fn no_result(stage: &StageName) -> String {
    format!("sweep {stage} has no best trial, because it did not succeed")
}
