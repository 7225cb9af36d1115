//! Maps a check to the commit status that the forge shows.
//!
//! A *check* is the outcome of one pipeline file for a commit. A run's *changed gates* are those
//! that differ from the base branch.

use runyard_evaluation::gate::Remark;
use runyard_forge::{CommitStatus, StatusState};
use runyard_state::entity::{CheckOutcome, GateDecision, GateOverride, GateVerdict, RunState};
use runyard_text::escape_controls;

use super::pull_remarks::{NEW_CHAMPION, Staleness};
use super::run_summary::{CheckReport, GateSummary, HoldReason, RunSummary};

/// Returns the status of a check. Forges show its description as plain text.
pub(super) fn render(report: &CheckReport) -> CommitStatus {
    let (state, description) = match (&report.check.outcome, &report.run) {
        (CheckOutcome::Skipped(reason), _) => (StatusState::Success, first_line(reason)),
        (CheckOutcome::Waiting(reason), _) => (StatusState::Pending, first_line(reason)),
        (CheckOutcome::Failed(reason), _) => (StatusState::Failure, first_line(reason)),
        (CheckOutcome::Run { run, .. }, None) => (StatusState::Error, format!("{run} was deleted")),
        (CheckOutcome::Run { gate_approver, .. }, Some(run)) => {
            run_status(run, gate_approver.is_some())
        }
    };

    // A warning comes first: it may explain the rest, and forges cut off long descriptions.
    let mut remarks = report.run.iter().flat_map(|run| &run.remarks);
    let description = match remarks.find(|remark| remark.is_warning()) {
        Some(Remark { title, .. }) if !description.contains(title) => {
            format!("{title}: {description}")
        }
        _ => description,
    };

    CommitStatus {
        context: report.check.status_name.clone(),
        state,
        description: escape_controls(&description),
        link: report.run.as_ref().map(|run| run.link.clone()),
    }
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

fn run_status(run: &RunSummary, are_gate_changes_approved: bool) -> (StatusState, String) {
    let name = &run.name;
    let failure =
        run.failures.first().map(|task| format!("{} {}", task.name, task.describe_ending()));
    match run.state {
        _ if run.is_outdated() => {
            let text =
                format!("outdated: {NEW_CHAMPION}; if no run follows, comment `/runyard run`");
            (StatusState::Pending, text)
        }
        RunState::Running if run.hold.is_none() && run.waiting_gate().is_none() => {
            (StatusState::Running, describe_unfinished(run))
        }
        RunState::Queued | RunState::Running => (StatusState::Pending, describe_unfinished(run)),
        RunState::Succeeded if run.changes_judging() && !are_gate_changes_approved => {
            let change =
                if run.changed_tests.is_empty() { "changed gates" } else { "a changed test" };
            let command = run.approve_command();
            (StatusState::Pending, format!("succeeded with {change}; waiting for `{command}`"))
        }
        RunState::Succeeded => {
            if run.staleness == Some(Staleness::NewerGates) {
                let text = "the base branch has changed its gates; merge or rebase";
                return (StatusState::Pending, text.to_owned());
            }

            if let Some((_, base)) = run.inherited_verdict() {
                let text =
                    format!("{name} keeps the model of {base}, which the gate does not pass");
                return (StatusState::Success, text);
            }

            let not_promoted = run.gates.iter().find_map(|gate| gate.outcome.not_promoted.as_ref());
            let caveat = not_promoted.map(|reason| format!(", but {reason}")).unwrap_or_default();
            let is_overridden = run.gates.iter().any(|gate| gate.outcome.overridden.is_some());
            let means = if is_overridden { " by an admin's override" } else { "" };
            (StatusState::Success, format!("{name} succeeded{means}{caveat}"))
        }
        RunState::Failed => {
            let rejection = run.gates.iter().find(|gate| gate.has_rejected()).map(describe_gate);
            let rejection = rejection.as_deref().map(first_line);
            (StatusState::Failure, rejection.or(failure).unwrap_or(format!("{name} failed")))
        }
        RunState::Error => {
            (StatusState::Error, failure.unwrap_or(format!("{name} ended in an error")))
        }
        RunState::Cancelled => (
            StatusState::Cancelled,
            run.cancel_reason.clone().unwrap_or(format!("{name} was cancelled")),
        ),
    }
}

fn describe_unfinished(run: &RunSummary) -> String {
    let name = &run.name;
    match (&run.hold, run.waiting_gate()) {
        (Some(HoldReason::Approval), _) => {
            format!("a fork's commit needs approval: `{}`", run.approve_command())
        }
        (Some(HoldReason::Behind(earlier)), _) => format!("{name} is queued behind {earlier}"),
        (Some(HoldReason::StageApproval(stage)), _) => {
            format!("waiting for `{}`", run.approve_stage_command(stage))
        }
        (None, Some(gate)) => {
            let cause = gate.champion_objection().unwrap_or(gate.waiting_cause());
            format!("{cause}; waiting for `{}`", run.approve_gate_command(gate))
        }
        (None, None) => format!("{name} is {}", run.state.as_str()),
    }
}

/// Returns a gate's decision and its reason. Further lines describe the less severe checks.
pub(super) fn describe_gate(gate: &GateSummary) -> String {
    let GateSummary { stage, outcome, .. } = gate;
    let approver = outcome.approver.as_deref().unwrap_or("an approver");
    match outcome.decision {
        GateDecision::Passed => format!("{stage} passed: {}", outcome.summary),
        GateDecision::Rejected if outcome.inherited_from().is_some() => {
            format!("{stage} did not pass the model, but {}", outcome.reason)
        }
        GateDecision::Rejected => format!("{stage} rejected the model: {}", outcome.summary),
        GateDecision::Waiting => match outcome.verdict {
            GateVerdict::Inconclusive if outcome.objections.is_empty() => {
                format!("{stage} is inconclusive: {}", outcome.summary)
            }
            _ => format!("{stage} needs approval: {}", outcome.summary),
        },
        GateDecision::Approved => match &outcome.overridden {
            Some(GateOverride { principal, reason }) => {
                format!("{stage} rejected the model, and {principal} overrode that: {reason}")
            }
            None => format!("{stage} was approved by {approver}: {}", outcome.reason),
        },
        GateDecision::Refused => format!("{stage} was refused by {approver}: {}", outcome.reason),
    }
}
