//! `runyard rollback`: returns a deployment, or a model's alias, to an earlier release.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use runyard_types::states::RevisionState;

use crate::commands::inspect::describe::DeploymentView;

/// Arguments of `runyard rollback`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Deployment, or else MODEL or MODEL@ALIAS
    name: String,
    /// Revision to roll back to, as `runyard deploy get` lists it, or a model's version; by default that of the last release that differs
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    to: u32,
    /// Reason, recorded with the rollback
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Runs `runyard rollback`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    if args.name.contains('@') {
        return roll_back_model(args, &client, env).await;
    }
    let before = match super::deploy::get(&client, &args.name).await {
        Err(error) if error.kind == CliErrorKind::NotFound => {
            return roll_back_model(args, &client, env).await;
        }
        before => before?,
    };

    let request = v1::RollbackRequest {
        project: client.project.clone(),
        deployment: args.name.clone(),
        to_revision: args.to,
        reason: args.reason,
    };
    let rolled_back = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.rollback(request).await }
    });
    let deployment = rolled_back.await?;

    env.printer.note(&escape_controls(&describe_rollback(&before, &deployment)));
    deployment.warnings.iter().for_each(|note| env.printer.note(&escape_controls(note)));
    if env.printer.is_structured_format() {
        env.printer.show(&DeploymentView(deployment))?;
    }
    env.printer.suggest_command(&format!("runyard deploy get {}", args.name));
    Ok(ExitOutcome::OK)
}

async fn roll_back_model(args: Args, client: &Client, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { name, to, reason } = args;
    let request = v1::RollbackModelRequest {
        project: client.project.clone(),
        name,
        to_version: to.into(),
        reason,
    };
    let rolled_back = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.rollback_model(request).await }
    });
    super::pin::report(env, rolled_back.await?)
}

/// Describes the effect of a rollback by comparing the deployment before and after.
///
/// A rollback that has to restart replicas is recognized by a new revision, whatever its state: if
/// nothing else is up, that revision is marked as serving before any replica runs. A new revision
/// that has already failed or been rolled back does not count. It was deployed concurrently, and is
/// the revision that was rolled back from.
fn describe_rollback(before: &v1::Deployment, after: &v1::Deployment) -> String {
    let (name, serving) = (&after.name, after.serving_revision);
    let last_number = before.revisions.last().map_or(0, |revision| revision.number);
    let has_failed = |revision: &v1::Revision| {
        RevisionState::parse(&revision.state).is_some_and(RevisionState::is_failure)
    };
    let mut new_revisions = after.revisions.iter().filter(|revision| revision.number > last_number);

    let restarted = new_revisions.rfind(|revision| !has_failed(revision));
    let restored = after.revisions.iter().find(|revision| revision.number == serving);
    if let Some(target) = restarted.or(restored).filter(|_| after.published) {
        return format!(
            "rolling {name} back to {}: it is live once its `publish` command succeeds; `runyard \
             logs {name}@{}` shows the output",
            describe_release(target),
            target.number
        );
    }

    let Some(restarted) = restarted else {
        let release =
            restored.map(|revision| format!(": {} will serve", describe_release(revision)));
        return format!("rolling {name} back to revision {serving}{}", release.unwrap_or_default());
    };

    let is_nothing_serving = serving == 0;
    let meanwhile = if after.is_asleep_or_waiting() {
        "requests wait until it is ready".to_owned()
    } else if is_nothing_serving || serving == restarted.number {
        "no requests are served until it is ready".to_owned()
    } else {
        format!("it replaces revision {serving}, which stops first if there is no room for both")
    };
    format!(
        "rolling {name} back to {}: its replicas are no longer running, so it restarts as revision {}; \
         {meanwhile}",
        describe_release(restarted),
        restarted.number
    )
}

/// Names the model that a revision serves, and its commit if that is known.
fn describe_release(revision: &v1::Revision) -> String {
    let model = &revision.model;
    match revision.commit.as_str() {
        "" => format!("model {model}@{}", revision.model_version),
        commit => format!("model {model}@{} (commit {commit:.8})", revision.model_version),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(serving: u32, revisions: &[(u32, &str)]) -> v1::Deployment {
        let revision = |(number, state): &(u32, &str)| v1::Revision {
            number: *number,
            model: "shop".into(),
            model_version: 1,
            commit: "0123456789abcdef".into(),
            state: (*state).to_owned(),
            ..v1::Revision::default()
        };
        v1::Deployment {
            name: "shop".into(),
            model: "shop".into(),
            serving_revision: serving,
            revisions: revisions.iter().map(revision).collect(),
            ..v1::Deployment::default()
        }
    }

    #[test]
    fn rollback_message_ignores_concurrently_deployed_revision() {
        let before = deployment(2, &[(1, "warm"), (2, "serving")]);
        for over in ["rolled_back", "failed"] {
            let after = deployment(2, &[(1, "warm"), (2, "serving"), (3, over)]);
            assert_eq!(
                describe_rollback(&before, &after),
                "rolling shop back to revision 2: model shop@1 (commit 01234567) will serve",
                "{over}"
            );
        }
    }

    #[test]
    fn rollback_message_reports_restart_of_retired_revision() {
        let before = deployment(2, &[(1, "warm"), (2, "serving")]);
        let warm = deployment(1, &[(1, "serving"), (2, "rolled_back")]);
        assert_eq!(
            describe_rollback(&before, &warm),
            "rolling shop back to revision 1: model shop@1 (commit 01234567) will serve"
        );

        let before = deployment(2, &[(1, "retired"), (2, "serving")]);
        let beside = deployment(2, &[(1, "retired"), (2, "serving"), (3, "starting")]);
        assert_eq!(
            describe_rollback(&before, &beside),
            "rolling shop back to model shop@1 (commit 01234567): its replicas are no longer running, so it restarts as revision 3; it replaces revision 2, which stops first if there is no room for both"
        );
        let waiting = v1::Deployment { health: "waiting".into(), ..beside };
        assert!(
            describe_rollback(&before, &waiting).ends_with("; requests wait until it is ready")
        );
        // Revision 1 was stopped to free capacity for revision 2.
        let before = deployment(0, &[(1, "retired"), (2, "starting")]);
        let alone = deployment(3, &[(1, "retired"), (2, "failed"), (3, "serving")]);
        assert_eq!(
            describe_rollback(&before, &alone),
            "rolling shop back to model shop@1 (commit 01234567): its replicas are no longer running, so it restarts as revision 3; no requests are served until it is ready"
        );
    }
}
