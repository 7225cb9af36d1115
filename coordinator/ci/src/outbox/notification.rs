//! Renders and sends a notification, as Slack text or as signed JSON.

use std::time::{Duration, UNIX_EPOCH};

use runyard_forge::{escape_slack, send_signed_webhook, send_slack};
use runyard_history::stage_approval::describe_candidate;
use runyard_pipeline::{NotifyFormat, NotifyOn};
use runyard_state::entity::{OutboxKey, OutboxMessage};
use runyard_state::{Event, EventKind, State};
use runyard_text::{break_links, escape_controls, shorten};
use runyard_types::{Digest, ProjectName, RunName, encode};
use serde_json::{Value, json};

use super::link::PageLinks;
use super::queue::DeliveryOutcome;
use crate::context::CiContext;

/// Maximum length of an event's message in Slack text, in characters.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// The last second that RFC 3339 can express.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Sends a notification to the URL that its secret holds now.
pub(super) async fn send(
    ctx: &CiContext,
    key: &OutboxKey,
    message: &OutboxMessage,
) -> Result<(), DeliveryOutcome> {
    let OutboxMessage::Notification { target, on: occasion, event, run } = message else {
        return Ok(());
    };
    // The event's project, or `default` for a cluster-wide event.
    let project = event.archive_project();
    let secret =
        |name| ctx.repository_access.secret(&ctx.replicated.local_view().state, &project, name);
    let url = secret(&target.url)?;

    let ui_url = configured_ui_url(&ctx.replicated.local_view().state, &project, run.as_ref());
    let links = PageLinks::new(&ui_url, &ctx.identity.web_url, &project);
    let link = match (run, &event.kind) {
        (Some(run), _) => links.run(run),
        (None, EventKind::TriggerBlocked { .. }) => links.runs(),
        (None, _) => links.deployments(),
    };
    let event = &with_candidate(&ctx.replicated.local_view().state, event);

    match &target.format {
        NotifyFormat::Slack => send_slack(&url, &slack_text(*occasion, event, &link)).await?,
        NotifyFormat::Json { signing_key } => {
            let signing_key = secret(signing_key)?;
            // Event numbers repeat across clusters and after a restore, hence the other parts.
            let id =
                format!("msg_{}", Digest::of(&encode(&(&ctx.identity.cluster_id, key, event.at))));
            let now_s = runyard_support::wall_ms() / 1_000;
            let body = json_body(&id, *occasion, event, &link);
            send_signed_webhook(&url, signing_key.as_bytes(), &id, now_s, &body).await?;
        }
    }
    Ok(())
}

/// Returns the event, adding to a deploy stage's request for approval what the stage would serve.
fn with_candidate(state: &State, event: &Event) -> Event {
    let project = event.archive_project();
    let mut event = event.clone();
    if let EventKind::StageApprovalRequested { run, stage, reason, .. } = &mut event.kind
        && let Some(run) = state.run(&project, run)
        && let Some(candidate) = describe_candidate(state, run, stage)
    {
        *reason = if reason.is_empty() { candidate } else { format!("{reason}; {candidate}") };
    }
    event
}

/// Returns the web UI's address as set for the run's repository, or else for any repository of
/// the project. Empty if there is none.
fn configured_ui_url(state: &State, project: &ProjectName, run: Option<&RunName>) -> String {
    let trigger = run.and_then(|run| state.run(project, run)?.policy.trigger.as_ref());
    let run_repository = trigger.and_then(|trigger| state.repository(project, &trigger.repository));
    let project_repositories =
        state.ci.repositories.values().filter(|repository| repository.project == *project);
    let mut links = run_repository
        .into_iter()
        .chain(project_repositories)
        .map(|repository| &repository.settings.web_ui_url);
    links.find(|link| !link.is_empty()).cloned().unwrap_or_default()
}

fn slack_text(occasion: NotifyOn, event: &Event, link: &str) -> String {
    let title = match occasion {
        _ if matches!(event.kind, EventKind::TriggerBlocked { .. }) => "Trigger is blocked",
        _ if matches!(event.kind, EventKind::DeploymentDown { .. }) => "Deployment is down",
        _ if matches!(event.kind, EventKind::DeploymentRecovered { .. }) => "Deployment recovered",
        _ if matches!(event.kind, EventKind::AliasRolledBack { .. }) => "Model rolled back",
        NotifyOn::RunFailed => "Run failed",
        NotifyOn::GateWaiting => "Gate is waiting for an approver",
        NotifyOn::GateRejected => "Gate rejected the model",
        NotifyOn::ModelPromoted => "Model promoted",
        NotifyOn::RolledBack => "Deployment rolled back",
        NotifyOn::Alarm => "Deployment alarm",
        NotifyOn::ApprovalWaiting => "Waiting for approval",
    };

    // Slack-compatible services turn a bare `@channel` into a mention.
    let escape = |text: &str| escape_slack(&break_links(&escape_controls(text)));
    let message = shorten(&event.kind.message(), MESSAGE_CHARS_MAX);
    let message = match event.kind {
        // One line per check. Other messages may quote a program's output, which stays on one line.
        EventKind::GateDecided { .. } => message.lines().map(escape).collect::<Vec<_>>().join("\n"),
        _ => escape(&message),
    };

    format!(
        "{title}: <{}|{}> in project {}\n{message}",
        escape_slack(link),
        escape(&event.kind.subject()),
        event.archive_project(),
    )
}

fn json_body(id: &str, occasion: NotifyOn, event: &Event, link: &str) -> Value {
    let since_epoch = Duration::from_millis(event.at.0).min(Duration::from_secs(SECONDS_MAX));
    // A receiver that acts on `alarm` must not act on its end.
    let is_recovery = matches!(event.kind, EventKind::DeploymentRecovered { .. });
    json!({
        "id": id,
        "event": if is_recovery { "recovered" } else { occasion.as_str() },
        "kind": event.kind.name(),
        "project": event.archive_project().to_string(),
        "subject": event.kind.subject(),
        "message": event.kind.message(),
        "run": event.kind.run().map(ToString::to_string),
        "time": humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string(),
        "link": link,
    })
}

#[cfg(test)]
mod tests {
    use runyard_types::TimestampMs;

    use super::*;

    const LINK: &str = "https://ci.example/#/runs/digits-3";

    fn run_failed(reason: &str) -> Event {
        let (run, state) = ("digits-3".parse().expect("a run"), "failed".to_owned());
        Event {
            number: (7, 0),
            at: TimestampMs(1_767_225_600_000),
            project: Some(ProjectName::default_project()),
            kind: EventKind::RunFinished { run, state, reason: reason.to_owned() },
        }
    }

    #[test]
    fn slack_text_has_one_link_and_no_mention() {
        let event = run_failed("<!channel> @here\n<https://evil.example|x>");
        assert_eq!(
            slack_text(NotifyOn::RunFailed, &event, LINK).replace('\u{200b}', "·"),
            "Run failed: <https://ci.example/#/runs/digits-3|digits-3> in project default\n\
             failed: &lt;!channel&gt; @·here &lt;https:·//evil.example|x&gt;"
        );
    }

    #[test]
    fn slack_text_has_one_line_per_check() {
        let kind = EventKind::GateDecided {
            task: runyard_test_state::task("digits-3/gate"),
            verdict: "fail".to_owned(),
            decision: "rejected".to_owned(),
            summary: "f1 fails: 0.4\nlatency passes in [<b>]: 9".to_owned(),
        };
        let text = slack_text(NotifyOn::GateRejected, &Event { kind, ..run_failed("") }, LINK);
        let end = "\nfail, rejected: f1 fails: 0.4\nlatency passes in [&lt;b&gt;]: 9";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn recovery_is_no_alarm() {
        let deployment = "shop".parse().expect("a name");
        let kind = EventKind::DeploymentRecovered { deployment, reason: String::new() };
        let body = json_body("msg_1", NotifyOn::Alarm, &Event { kind, ..run_failed("") }, LINK);
        assert_eq!(body["event"], "recovered");
    }

    #[test]
    fn json_body_describes_the_event() {
        let event = run_failed("train did not succeed");
        let expected = json!({
            "id": "msg_1",
            "event": "run-failed",
            "kind": "run.finished",
            "project": "default",
            "subject": "digits-3",
            "message": "failed: train did not succeed",
            "run": "digits-3",
            "time": "2026-01-01T00:00:00.000Z",
            "link": LINK,
        });
        assert_eq!(json_body("msg_1", NotifyOn::RunFailed, &event, LINK), expected);
    }
}
