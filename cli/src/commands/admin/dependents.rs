//! Tells an admin what a change or the removal of a secret or a user affects.

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::CliErrorKind;
use runyard_output::escape_controls;
use runyard_proto::v1;

use crate::commands::projects::commands_in_project;

/// Prints the dependents to stderr, and returns whether there are any. It never fails, because nothing
/// may keep an admin from withdrawing a leaked secret or a user's access.
pub(super) async fn warn(
    env: &CommandContext,
    client: &Client,
    request: v1::ListDependentsRequest,
) -> bool {
    let subject = match request.user.as_str() {
        "" => format!("secret {}", request.secret),
        user => format!("user {user}"),
    };
    let action = if request.is_removal { "removing" } else { "changing" };
    let print = |line: String| env.printer.warn(&escape_controls(&line));

    let dependents = match request_once(client.fleet().list_dependents(request)).await {
        Ok(response) => response.items,
        // The command's own request reports these.
        Err(error) if matches!(error.kind, CliErrorKind::Auth | CliErrorKind::Usage) => Vec::new(),
        Err(error) => {
            print(format!(
                "warning: failed to list what depends on {subject}: {}",
                error.message()
            ));
            Vec::new()
        }
    };

    if !dependents.is_empty() {
        print(format!("warning: {action} {subject} affects:"));
    }
    let (flags, _) = env.flags_and_config();
    for v1::Dependent { project, subject, effect, remedy } in &dependents {
        let is_current = *project == env.project;
        let place = if is_current { String::new() } else { format!(" in project {project}") };
        print(format!("  {subject}{place} {effect}"));
        match remedy.as_str() {
            "" => {}
            remedy if is_current && flags.project.is_none() => print(format!("    → {remedy}")),
            remedy => print(format!("    → {}", commands_in_project(remedy, project))),
        }
    }
    !dependents.is_empty()
}
