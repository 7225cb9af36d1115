//! `runyard deploy promote`, `pause` and `resume`.

use std::num::{NonZeroU32, NonZeroU64};

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::json_of;
use runyard_proto::v1;

/// The rollout to change, and why.
#[derive(Debug, clap::Args)]
pub(super) struct Target {
    /// Deployment name
    name: String,
    /// Reason to record; an approval needs one
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Act only if this revision is rolling out
    #[arg(long, value_name = "N", requires = "step")]
    revision: Option<NonZeroU32>,
    /// Act only if it is at this step, counted from 1
    #[arg(long, value_name = "N", requires = "revision")]
    step: Option<NonZeroU32>,
    /// Act only if a moved alias waits for approval with this version
    #[arg(long, value_name = "N", conflicts_with = "revision")]
    model_version: Option<NonZeroU64>,
}

/// Approves step `step`, counted from 1, of the rollout of `revision`.
pub(crate) async fn approve_step(
    env: &CommandContext,
    client: &Client,
    name: &str,
    (revision, step): (u32, u32),
    reason: &str,
) -> Result<()> {
    let target = Target {
        name: name.to_owned(),
        reason: Some(reason.to_owned()),
        revision: NonZeroU32::new(revision),
        step: NonZeroU32::new(step),
        model_version: None,
    };
    control(env, client, target, "promote").await
}

pub(super) async fn control(
    env: &CommandContext,
    client: &Client,
    Target { name, reason, revision, step, model_version }: Target,
    action: &str,
) -> Result<()> {
    // Without a rollout, the only request that succeeds is the approval of a waiting release.
    let v1::Deployment { waiting_release, rollout, model, .. } = super::get(client, &name).await?;
    let approved = if rollout.is_none() { waiting_release } else { None };
    let model_version =
        model_version.map(u64::from).or(approved.as_ref().map(|release| release.model_version));

    let deployment = client
        .write(|client| {
            let mut models = client.models();
            let request = v1::ControlRolloutRequest {
                project: client.project,
                deployment: name.clone(),
                action: action.to_owned(),
                reason: reason.clone().unwrap_or_default(),
                // These three are preconditions, and 0 stands for none.
                revision: revision.map_or(0, u32::from),
                step: step.map_or(0, u32::from),
                model_version: model_version.unwrap_or(0),
            };
            async move { models.control_rollout(request).await }
        })
        .await?;

    env.printer.note(&match (approved, &deployment.rollout) {
        (Some(release), _) => {
            format!("approved {model}@{}; {name} will roll it out", release.model_version)
        }
        (None, Some(rollout)) => format!("{name} {}", rollout.status),
        (None, None) => {
            format!("{name} revision {} serves all traffic", deployment.serving_revision)
        }
    });
    env.printer.show_if_structured(&json_of("Deployment", &deployment)?)?;
    env.printer.suggest_command(&format!("runyard deploy get {name}"));
    Ok(())
}
