//! Sends the decision of `runyard approve` or `runyard reject` on a stage with `approval:`.

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{escape_controls, json_of, stages_awaiting_approval};
use runyard_proto::v1;
use runyard_types::states::{GateStatus, TaskStatus};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StageDecision {
    Approve,
    Reject,
}

impl StageDecision {
    /// Records the decision on the stage that `target` names, or else on its run's only waiting stage.
    pub(super) async fn send(
        self,
        env: &CommandContext,
        client: &Client,
        target: &RunTarget,
        reason: &str,
    ) -> Result<ExitOutcome> {
        let stage = self.select_stage(&client.get_run(&target.run).await?, target)?;
        let approve = self == Self::Approve;
        let approval = client.write(|client| {
            let mut runs = client.runs();
            let request = v1::DecideStageRequest {
                project: client.project,
                run: target.run.clone(),
                stage: stage.clone(),
                approve,
                reason: reason.to_owned(),
            };
            async move { runs.decide_stage(request).await }
        });
        let approval = approval.await?;

        env.printer.show_if_structured(&json_of("StageApproval", &approval)?)?;
        env.printer.note(&escape_controls(&format!("{} {}/{stage}", approval.state, target.run)));
        if approve {
            // Objections are the release policy's reasons for requiring this approval.
            for objection in &approval.objections {
                env.printer.note(&format!("overruled: {}", escape_controls(objection)));
            }
            env.printer.suggest_command(&format!("runyard watch {}", escape_controls(&target.run)));
        }
        Ok(ExitOutcome::OK)
    }

    fn select_stage(self, run: &v1::Run, target: &RunTarget) -> Result<String> {
        let name = &run.name;
        let verb = match self {
            Self::Approve => "approve",
            Self::Reject => "reject",
        };
        let waiting: Vec<_> =
            stages_awaiting_approval(run).map(|stage| stage.name.as_str()).collect();
        let is_active_gate = |stage_name: &str| {
            run.stages.iter().any(|stage| {
                stage.name == stage_name
                    && stage.kind == "gate"
                    && stage.state == TaskStatus::Running
            })
        };
        let gate_help = |stage: &str| {
            format!(
                "to decide on its model, use `runyard gate {verb} {name}/{stage} --reason TEXT`"
            )
        };

        match (target.stage(), waiting.as_slice()) {
            (Some(stage), _) if stage != target.subpath => {
                Err(CliError::usage("one decision covers all tasks of a stage")
                    .help(format!("use `runyard {verb} {name}/{stage} --reason TEXT`")))
            }
            (Some(stage), _) if is_active_gate(stage) => {
                Err(CliError::usage(format!("gate {name}/{stage} has already started"))
                    .help(gate_help(stage)))
            }
            (Some(stage), _) | (None, &[stage]) => Ok(stage.to_owned()),
            (None, []) => {
                let message = format!("no stage of {name} is waiting for approval");
                let gate = run.stages.iter().find(|stage| is_active_gate(&stage.name));
                let has_rejecting_gate =
                    run.gate.as_ref().is_some_and(|result| result.decision == GateStatus::Rejected);
                let help = match (gate, &run.trigger) {
                    (Some(gate), _) => gate_help(&gate.name),
                    (_, Some(trigger))
                        if trigger.awaits_approval || trigger.awaits_gate_approval =>
                    {
                        format!(
                            "to approve its pull request, use `runyard approve {name}` without `--reason`"
                        )
                    }
                    _ if self == Self::Approve && has_rejecting_gate => format!(
                        "its gate rejected the model; an admin can release it with `runyard gate approve \
                         {name} --override-reason TEXT`"
                    ),
                    _ => format!("`runyard why {name}` shows its state"),
                };
                Err(CliError::new(CliErrorKind::Conflict, message).help(help))
            }
            (None, stages) => {
                Err(CliError::usage(format!("several stages are waiting: {}", stages.join(", ")))
                    .help(format!("name one: `runyard {verb} {name}/STAGE --reason TEXT`")))
            }
        }
    }
}
