//! Finds the question that `runyard approve` or `runyard reject` answers.

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{escape_controls, json_of, stages_awaiting_approval};
use runyard_proto::v1;
use runyard_types::states::{ApprovalState, GateStatus, TaskStatus};

use crate::commands::models::deploy;

/// What a run can ask a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Question {
    /// May the stage with this name start?
    Stage(String),
    /// Does the model pass the gate with this key?
    Verdict(String),
    /// May the rollout go on from this step, which is counted from 1?
    RolloutStep { deployment: String, revision: u32, step: u32 },
    /// May a fork's commit run?
    ForkStart,
}

/// Returns the question of the stage that `target` names, or else its run's only one. `verb` is for the errors.
pub(super) async fn find_question(
    client: &Client,
    target: &RunTarget,
    verb: &str,
) -> Result<Question> {
    let run = client.get_run(&target.run).await?;
    let is_rolling_out =
        |stage: &v1::Stage| !stage.deployment.is_empty() && stage.state == TaskStatus::Running;
    let deployments = if run.stages.iter().any(is_rolling_out) {
        deploy::list(client).await?.items
    } else {
        Vec::new()
    };
    select_question(&run, &deployments, target, verb)
}

fn select_question(
    run: &v1::Run,
    deployments: &[v1::Deployment],
    target: &RunTarget,
    verb: &str,
) -> Result<Question> {
    let name = &run.name;
    let question_of = |stage: &v1::Stage| {
        let may_start =
            stage.approval.as_ref().is_none_or(|it| it.state == ApprovalState::Approved);
        if stage.kind == "gate" && may_start {
            return Question::Verdict(format!("{name}/{}", stage.name));
        }
        waiting_step(run, stage, deployments).unwrap_or_else(|| Question::Stage(stage.name.clone()))
    };

    // The coordinator says why a stage that is named, but does not wait, cannot be decided.
    if let Some(named) = target.stage() {
        if named != target.subpath {
            return Err(CliError::usage("one decision covers all tasks of a stage")
                .help(format!("use `runyard {verb} {name}/{named} --reason TEXT`")));
        }
        let stage = run.stages.iter().find(|stage| stage.name == named);
        return Ok(stage.map_or_else(|| Question::Stage(named.to_owned()), question_of));
    }

    let at_step = run.stages.iter().filter(|stage| waiting_step(run, stage, deployments).is_some());
    let waiting: Vec<&v1::Stage> = stages_awaiting_approval(run).chain(at_step).collect();
    match (waiting.as_slice(), &run.trigger) {
        ([stage], _) => Ok(question_of(stage)),
        ([], Some(trigger)) if trigger.awaits_approval => Ok(Question::ForkStart),
        ([], trigger) => {
            // A reason that was meant for a model must not approve the pull request.
            let is_rejected =
                run.gate.as_ref().is_some_and(|it| it.decision == GateStatus::Rejected);
            let help = if is_rejected && verb == "approve" {
                format!(
                    "its gate rejected the model; an admin can release it with `runyard approve {name} \
                     --override-reason TEXT`"
                )
            } else if trigger.as_ref().is_some_and(|trigger| trigger.awaits_gate_approval) {
                format!(
                    "its pull request changes gates or tests; `runyard approve {name}` without a reason \
                     accepts them, and closing the pull request rejects them"
                )
            } else {
                format!("`runyard why {name}` shows its state")
            };
            let message = format!("no stage of {name} is waiting for approval");
            Err(CliError::new(CliErrorKind::Conflict, message).help(help))
        }
        (stages, _) => {
            let names: Vec<&str> = stages.iter().map(|stage| stage.name.as_str()).collect();
            Err(CliError::usage(format!("several stages are waiting: {}", names.join(", ")))
                .help(format!("name one: `runyard {verb} {name}/STAGE --reason TEXT`")))
        }
    }
}

/// Returns the step at which the stage's rollout waits for an approval.
fn waiting_step(
    run: &v1::Run,
    stage: &v1::Stage,
    deployments: &[v1::Deployment],
) -> Option<Question> {
    let deployment = deployments.iter().find(|it| it.name == stage.deployment)?;
    let v1::Rollout { revision, step, awaits_approval, .. } = *deployment.rollout.as_ref()?;
    let is_own = deployment.revisions.iter().any(|it| it.number == revision && it.run == run.name);
    (awaits_approval && is_own && stage.state == TaskStatus::Running)
        .then(|| Question::RolloutStep { deployment: deployment.name.clone(), revision, step })
}

/// Records whether `stage` may start.
pub(super) async fn decide_stage(
    client: &Client,
    env: &CommandContext,
    run: &str,
    stage: &str,
    reason: &str,
    approve: bool,
) -> Result<ExitOutcome> {
    let approval = client.write(|client| {
        let mut runs = client.runs();
        let request = v1::DecideStageRequest {
            project: client.project,
            run: run.to_owned(),
            stage: stage.to_owned(),
            approve,
            reason: reason.to_owned(),
        };
        async move { runs.decide_stage(request).await }
    });
    let approval = approval.await?;

    env.printer.show_if_structured(&json_of("StageApproval", &approval)?)?;
    env.printer.note(&escape_controls(&format!("{} {run}/{stage}", approval.state)));
    if approve {
        // Objections are the release policy's reasons for requiring this approval.
        for objection in &approval.objections {
            env.printer.note(&format!("overruled: {}", escape_controls(objection)));
        }
        env.printer.suggest_command(&format!("runyard watch {}", escape_controls(run)));
    }
    Ok(ExitOutcome::OK)
}

#[cfg(test)]
mod tests;
