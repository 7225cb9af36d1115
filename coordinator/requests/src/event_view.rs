//! Converts events to response messages.

use std::collections::BTreeMap;

use runyard_proto::v1;
use runyard_state::{Event, EventKind};

pub fn event(event: &Event) -> v1::Event {
    let (log_index, position_in_entry) = event.number;
    v1::Event {
        index: log_index,
        n: position_in_entry,
        at_ms: event.at.0,
        project: event.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        kind: event.kind.name().to_owned(),
        subject: event.kind.subject(),
        message: event.kind.message(),
        attributes: attributes(&event.kind),
        // A bookmark is a stream's progress marker, not an event.
        bookmark: false,
    }
}

/// Returns an event's machine-readable attributes, so that clients need not parse its message.
fn attributes(kind: &EventKind) -> BTreeMap<String, String> {
    let mut attributes = BTreeMap::new();
    let mut put = |name: &str, value: String| drop(attributes.insert(name.to_owned(), value));
    if let Some(run) = kind.run() {
        put("run", run.to_string());
    }

    match kind {
        EventKind::RunFinished { state, .. } | EventKind::TaskFinished { state, .. } => {
            put("state", state.clone())
        }
        EventKind::AttemptFinished { outcome, .. } => put("outcome", outcome.clone()),
        EventKind::AttemptPlaced { nodes, devices, .. } => {
            put("nodes", nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(","));
            put("devices", devices.to_string());
        }
        EventKind::StageApproved { principal, reason, .. }
        | EventKind::StageRejected { principal, reason, .. }
        | EventKind::GateOverridden { principal, reason, .. } => {
            put("principal", principal.clone());
            put("reason", reason.clone());
        }
        EventKind::GateDecided { verdict, decision, .. } => {
            put("verdict", verdict.clone());
            put("decision", decision.clone());
        }
        EventKind::AliasMoved { model, to, .. } => {
            put("model", model.to_string());
            put("version", to.map(|to| to.to_string()).unwrap_or_default());
        }
        EventKind::VersionRegistered { model, version, .. }
        | EventKind::RevisionCreated { model, version, .. } => {
            put("model", model.to_string());
            put("version", version.to_string());
        }
        EventKind::RevisionMoved { deployment, revision, state, .. } => {
            put("deployment", deployment.to_string());
            put("revision", revision.to_string());
            put("state", state.clone());
        }
        EventKind::RolloutWaiting { deployment, revision, .. }
        | EventKind::RolloutControlled { deployment, revision, .. }
        | EventKind::RevisionScaled { deployment, revision, .. }
        | EventKind::RolloutHeld { deployment, revision, .. }
        | EventKind::RevisionProven { deployment, revision, .. }
        | EventKind::RevisionWarning { deployment, revision, .. }
        | EventKind::RevisionControlled { deployment, revision, .. }
        | EventKind::RevisionAlarm { deployment, revision, .. } => {
            put("deployment", deployment.to_string());
            put("revision", revision.to_string());
        }
        EventKind::RolledBack { deployment, from, to, affected: affected_requests, .. } => {
            put("deployment", deployment.to_string());
            put("from", from.to_string());
            put("to", to.map(|to| to.to_string()).unwrap_or_default());
            put("affected", affected_requests.to_string());
        }
        EventKind::NodeOrphans { workers, .. } => put("orphans", workers.len().to_string()),
        EventKind::OrphanStopping { worker, .. } => put("worker", worker.clone()),
        EventKind::NodeLiveness { liveness, is_gone, .. } => {
            put("liveness", liveness.clone());
            if *is_gone {
                put("gone", true.to_string());
            }
        }
        EventKind::NodeHealth { trouble, .. } => put("trouble", trouble.clone()),
        // The node failed connectivity probes, so it cannot join gangs.
        EventKind::NodeApart { why: reason, .. } => put("why", reason.clone()),
        EventKind::DeviceHealth { device, trouble, offered, .. } => {
            put("device", device.clone());
            put("trouble", trouble.clone());
            // Whether the device can still be scheduled.
            put("offered", (*offered || trouble.is_empty()).to_string());
        }
        EventKind::NodeEligibility { eligibility, .. } => put("eligibility", eligibility.clone()),
        EventKind::TokenAlarm {
            why: reason,
            first: joined_member,
            asked: requested_node,
            address,
            times,
            ..
        } => {
            put("why", reason.clone());
            put("address", address.clone());
            put("asked", requested_node.as_ref().map(ToString::to_string).unwrap_or_default());
            put("first", joined_member.as_ref().map(ToString::to_string).unwrap_or_default());
            put("times", times.to_string());
        }
        _ => {}
    }

    attributes
}
