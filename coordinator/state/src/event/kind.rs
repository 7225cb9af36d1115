//! Every kind of event in one table: its fields, its stable name, its subject, its run and its message.

use runyard_types::states::NodeUpgradeState;
use runyard_types::{
    ByteSize, DatasetName, DeploymentName, DurationMs, ModelName, NodeName, PipelineName,
    ProjectName, RunName, StageName, TaskKey,
};
use serde::{Deserialize, Serialize};

use crate::joined_member::JoinedMember;
use crate::release_version::ReleaseVersion;

/// Generates [`EventKind`] and its accessors from one row per kind.
///
/// A row's expressions see its fields by reference. `run` is left out where the event belongs to no run.
macro_rules! event_kinds {
    (@run) => { None };
    (@run $run:expr) => { $run };
    ($(
        $(#[$meta:meta])*
        $variant:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty),* $(,)? } => {
            name: $name:literal,
            subject: $subject:expr,
            $(run: $run:expr,)?
            message: $message:expr,
        }
    )*) => {
        /// The kind of an event, with its details.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum EventKind {
            $($(#[$meta])* $variant { $($(#[$field_meta])* $field: $type,)* },)*
        }

        #[expect(unused_variables, reason = "each arm binds all fields of its variant")]
        impl EventKind {
            /// Returns the stable name of the kind, in the form `noun.verb`.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $name,)*
                }
            }

            /// Returns the user-facing name of the entity that the event is about.
            pub fn subject(&self) -> String {
                match self {
                    $(Self::$variant { $($field),* } => $subject,)*
                }
            }

            /// Returns the run whose watchers should receive the event, if any.
            pub fn run(&self) -> Option<&RunName> {
                match self {
                    $(Self::$variant { $($field),* } => event_kinds!(@run $($run)?),)*
                }
            }

            /// Returns a one-sentence message for users, without the subject.
            pub fn message(&self) -> String {
                match self {
                    $(Self::$variant { $($field),* } => $message,)*
                }
            }
        }
    };
}

/// Formats a reason as the suffix of a message, or as nothing if it is empty.
fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

/// Describes where a new version came from.
fn describe_origin(principal: &str, task: Option<&TaskKey>) -> String {
    task.map_or_else(|| format!("added by {principal}"), |task| format!("registered from {task}"))
}

// Events are stored in archives. Add new kinds at the end, and never rename or reorder variants or fields.
event_kinds! {
    RunSubmitted { run: RunName, principal: String } => {
        name: "run.submitted",
        subject: run.to_string(),
        run: Some(run),
        message: format!("submitted by {principal}"),
    }
    RunStarted { run: RunName } => {
        name: "run.started",
        subject: run.to_string(),
        run: Some(run),
        message: "started".into(),
    }
    RunFinished { run: RunName, state: String, reason: String } => {
        name: "run.finished",
        subject: run.to_string(),
        run: Some(run),
        message: format!("{state}{}", reason_suffix(reason)),
    }
    RunCancelled { run: RunName, principal: String, reason: String } => {
        name: "run.cancelled",
        subject: run.to_string(),
        run: Some(run),
        message: format!("cancelled by {principal}{}", reason_suffix(reason)),
    }
    RunRetried { run: RunName, principal: String, tasks: u32 } => {
        name: "run.retried",
        subject: run.to_string(),
        run: Some(run),
        message: format!("{tasks} tasks retried by {principal}"),
    }
    // This row has no `run`, because the event outlives the run rather than being part of it.
    RunDeleted { run: RunName, principal: String } => {
        name: "run.deleted",
        subject: run.to_string(),
        message: format!("deleted by {principal}"),
    }
    TaskQueued { task: TaskKey, reason: String } => {
        name: "task.queued",
        subject: task.to_string(),
        run: task.run(),
        message: format!("queued{}", reason_suffix(reason)),
    }
    TaskRestored { task: TaskKey, reason: String } => {
        name: "task.restored",
        subject: task.to_string(),
        run: task.run(),
        message: format!("restored from the cache{}", reason_suffix(reason)),
    }
    TaskStarted { task: TaskKey } => {
        name: "task.started",
        subject: task.to_string(),
        run: task.run(),
        message: "started".into(),
    }
    TaskSkipped { task: TaskKey, reason: String } => {
        name: "task.skipped",
        subject: task.to_string(),
        run: task.run(),
        message: format!("skipped{}", reason_suffix(reason)),
    }
    TaskFinished { task: TaskKey, state: String, reason: String } => {
        name: "task.finished",
        subject: task.to_string(),
        run: task.run(),
        message: format!("{state}{}", reason_suffix(reason)),
    }
    AttemptPlaced {
        attempt: String,
        task: TaskKey,
        nodes: Vec<NodeName>,
        devices: u32,
        /// The checkpoint that the attempt resumes from, or empty if it starts from scratch.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        from: String,
    } => {
        name: "attempt.placed",
        subject: attempt.clone(),
        run: task.run(),
        message: {
            let nodes: Vec<_> = nodes.iter().map(NodeName::as_str).collect();
            let placed = match devices {
                0 => format!("placed on {}", nodes.join(", ")),
                n => format!("placed on {} with {n} device(s)", nodes.join(", ")),
            };
            match from.as_str() {
                "" => placed,
                from => format!("{placed}, resuming from checkpoint {from}"),
            }
        },
    }
    AttemptStarted { attempt: String, task: TaskKey } => {
        name: "attempt.started",
        subject: attempt.clone(),
        run: task.run(),
        message: "started".into(),
    }
    AttemptFinished { attempt: String, task: TaskKey, outcome: String, reason: String } => {
        name: "attempt.finished",
        subject: attempt.clone(),
        run: task.run(),
        message: format!("{outcome}{}", reason_suffix(reason)),
    }
    /// An attempt on a lost node may now be replaced. It stays live until then.
    AttemptLost { attempt: String, task: TaskKey, reason: String } => {
        name: "attempt.lost",
        subject: attempt.clone(),
        run: task.run(),
        message: format!("lost, and may be replaced{}", reason_suffix(reason)),
    }
    /// A lost attempt's node returned before the attempt was replaced.
    AttemptKept { attempt: String, task: TaskKey } => {
        name: "attempt.kept",
        subject: attempt.clone(),
        run: task.run(),
        message: "continues because its node reconnected".into(),
    }
    AttemptStopping { attempt: String, task: TaskKey, reason: String } => {
        name: "attempt.stopping",
        subject: attempt.clone(),
        run: task.run(),
        message: format!("stop requested{}", reason_suffix(reason)),
    }
    /// An attempt is being preempted by a waiting task.
    AttemptPreempted {
        attempt: String,
        task: TaskKey,
        /// The preempting task, or a generic description if it belongs to another project.
        by: String,
        /// Why that task may preempt the attempt. Empty if its priority class is higher.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        ground: String,
    } => {
        name: "attempt.preempted",
        subject: attempt.clone(),
        run: task.run(),
        message: format!("preempted by {by}{}", if ground.is_empty() { String::new() } else { format!(", {ground}") }),
    }
    WorkerWedged { worker: String, task: TaskKey, reason: String } => {
        name: "worker.wedged",
        subject: worker.clone(),
        run: task.run(),
        message: format!("cannot be killed, and still holds its devices{}", reason_suffix(reason)),
    }
    /// A worker has left devices idle for longer than its stage allows. An empty reason means that
    /// it uses them again.
    WorkerIdle { worker: String, task: TaskKey, reason: String } => {
        name: "worker.idle",
        subject: worker.clone(),
        run: task.run(),
        message: match reason.as_str() {
            "" => "is using its devices again".into(),
            reason => format!("has idle devices: {reason}"),
        },
    }
    AttemptHung { attempt: String, task: TaskKey, reason: String } => {
        name: "attempt.hung",
        subject: attempt.clone(),
        run: task.run(),
        message: format!("hangs{}", reason_suffix(reason)),
    }
    AttemptProgressing { attempt: String, task: TaskKey } => {
        name: "attempt.progressing",
        subject: attempt.clone(),
        run: task.run(),
        message: "is making progress again".into(),
    }
    /// `verdict` is the result of the checks, and `decision` what became of the candidate.
    GateDecided { task: TaskKey, verdict: String, decision: String, summary: String } => {
        name: "gate.decided",
        subject: task.to_string(),
        run: task.run(),
        message: format!("{verdict}, {decision}{}", reason_suffix(summary)),
    }
    GateApproved { task: TaskKey, principal: String, approve: bool, reason: String } => {
        name: "gate.approved",
        subject: task.to_string(),
        run: task.run(),
        message: format!(
            "{} by {principal}{}",
            if *approve { "approved" } else { "refused" },
            reason_suffix(reason)
        ),
    }
    VersionRegistered { model: ModelName, version: u64, task: TaskKey } => {
        name: "version.registered",
        subject: format!("{model}@{version}"),
        run: task.run(),
        message: format!("registered from {task}"),
    }
    AliasMoved {
        model: ModelName,
        alias: String,
        from: Option<u64>,
        to: Option<u64>,
        by: String,
    } => {
        name: "alias.moved",
        subject: format!("{model}@{alias}"),
        message: match (from, to) {
            (Some(from), Some(to)) => format!("moved from version {from} to {to} by {by}"),
            (None, Some(to)) => format!("set to version {to} by {by}"),
            (Some(from), None) => format!("removed from version {from} by {by}"),
            (None, None) => format!("unchanged by {by}"),
        },
    }
    RevisionCreated {
        deployment: DeploymentName,
        revision: u32,
        model: ModelName,
        version: u64,
    } => {
        name: "revision.created",
        subject: format!("{deployment} revision {revision}"),
        message: format!("created for {model} version {version}"),
    }
    RevisionMoved { deployment: DeploymentName, revision: u32, state: String, reason: String } => {
        name: "revision.moved",
        subject: format!("{deployment} revision {revision}"),
        message: format!("{state}{}", reason_suffix(reason)),
    }
    RolledBack {
        deployment: DeploymentName,
        from: u32,
        to: Option<u32>,
        by: String,
        reason: String,
        affected: u64,
    } => {
        name: "deployment.rolled_back",
        subject: deployment.to_string(),
        message: {
            let to = to.map_or_else(|| "nothing".to_owned(), |to| format!("revision {to}"));
            // Only failed requests are counted, so 0 does not mean that the answers were right.
            let failures = match affected {
                0 => String::new(),
                _ => format!("; {affected} requests were affected"),
            };
            format!(
                "rolled back from revision {from} to {to} by {by}{failures}{}",
                reason_suffix(reason)
            )
        },
    }
    CaptureChanged { deployment: DeploymentName, change: String, run: String } => {
        name: "deployment.capture_changed",
        subject: deployment.to_string(),
        message: format!("{change}, as run {run} asked"),
    }
    DeploymentRemoved { deployment: DeploymentName, principal: String } => {
        name: "deployment.removed",
        subject: deployment.to_string(),
        message: format!("removed by {principal}"),
    }
    NodeJoined { node: NodeName } => {
        name: "node.joined",
        subject: node.to_string(),
        message: "joined".into(),
    }
    NodeLiveness {
        node: NodeName,
        liveness: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_gone: bool,
    } => {
        name: "node.liveness",
        subject: node.to_string(),
        message: if *is_gone { "gone: its job has ended".into() } else { liveness.clone() },
    }
    NodeEligibility { node: NodeName, eligibility: String, reason: String, principal: String } => {
        name: "node.eligibility",
        subject: node.to_string(),
        message: format!("{eligibility} by {principal}{}", reason_suffix(reason)),
    }
    /// A node's operator taints changed. Lists all of them.
    NodeTainted { node: NodeName, taints: Vec<String>, principal: String } => {
        name: "node.tainted",
        subject: node.to_string(),
        message: match taints.as_slice() {
            [] => format!("all operator taints removed by {principal}"),
            taints => format!("taints set to {} by {principal}", taints.join(", ")),
        },
    }
    /// A node's operator labels changed. Lists all of them.
    NodeLabelled { node: NodeName, labels: Vec<String>, principal: String } => {
        name: "node.labelled",
        subject: node.to_string(),
        message: match labels.as_slice() {
            [] => format!("all operator labels removed by {principal}"),
            labels => format!("labels set to {} by {principal}", labels.join(", ")),
        },
    }
    MaintenancePlanned {
        number: u64,
        /// The node selector, as a name or `key=value`.
        whom: String,
        /// How long after the event the window starts.
        ahead: DurationMs,
        /// The length of the window.
        lasts: DurationMs,
        principal: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        every: Option<DurationMs>,
    } => {
        name: "maintenance.planned",
        subject: format!("maintenance {number}"),
        message: {
            let recurrence = every.map_or_else(String::new, |every| format!(", repeating every {every}"));
            format!("planned by {principal} for {whom}: starts in {ahead}, lasts {lasts}{recurrence}")
        },
    }
    MaintenanceCancelled { number: u64, principal: String } => {
        name: "maintenance.cancelled",
        subject: format!("maintenance {number}"),
        message: format!("cancelled by {principal}"),
    }
    /// A node became unhealthy and takes no new work. An empty `trouble` means that it has
    /// recovered.
    NodeHealth { node: NodeName, trouble: String } => {
        name: "node.health",
        subject: node.to_string(),
        message: match trouble.as_str() {
            "" => "is healthy and accepting new work again".into(),
            trouble => format!("is not accepting new work: {trouble}"),
        },
    }
    /// A device became unhealthy or shows a warning. An empty `trouble` means that the problem has
    /// cleared.
    DeviceHealth {
        node: NodeName,
        /// The device's UUID.
        device: String,
        trouble: String,
        /// Whether this is only a warning, so that the device remains schedulable.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        offered: bool,
    } => {
        name: "device.health",
        subject: node.to_string(),
        message: match (trouble.as_str(), offered) {
            ("", false) => format!("device {device} is healthy and available again"),
            ("", true) => format!("device {device} no longer has a warning"),
            (trouble, false) => format!("device {device} is unavailable: {trouble}"),
            (trouble, true) => format!("device {device} has a warning: {trouble}"),
        },
    }
    /// A node cannot join multi-node gangs because connectivity probes failed. An empty `why` means
    /// that it has recovered.
    NodeApart { node: NodeName, why: String } => {
        name: "node.apart",
        subject: node.to_string(),
        message: match why.as_str() {
            "" => "can reach other nodes and join gangs again".into(),
            why => format!("is excluded from gangs: {why}"),
        },
    }
    NodeOrphans { node: NodeName, workers: Vec<String> } => {
        name: "node.orphans",
        subject: node.to_string(),
        message: match workers.as_slice() {
            [] => "no longer has orphaned workers".into(),
            [first, ..] => format!(
                "has {} orphaned worker(s), such as {first}; they run until stopped with `runyard nodes \
                 stop-orphan`",
                workers.len()
            ),
        },
    }
    OrphanStopping { node: NodeName, worker: String, principal: String, reason: String } => {
        name: "node.orphan_stopping",
        subject: node.to_string(),
        message: format!("orphan {worker} is being stopped by {principal}{}", reason_suffix(reason)),
    }
    /// `gave_up` is the number of workers that were abandoned.
    NodeRemoved { node: NodeName, principal: String, gave_up: u32 } => {
        name: "node.removed",
        subject: node.to_string(),
        message: match gave_up {
            0 => format!("removed by {principal}"),
            n => format!("removed by {principal}; {n} workers were abandoned"),
        },
    }
    PeerJoined { peer: u64 } => {
        name: "peer.joined",
        subject: format!("{peer:016x}"),
        message: "joined the cluster as a coordinator".into(),
    }
    PeerRemoved { peer: u64, principal: String } => {
        name: "peer.removed",
        subject: format!("{peer:016x}"),
        message: format!("removed by {principal}"),
    }
    PeerHalted {
        peer: u64,
        /// The log index at which the peer's state diverged.
        at_index: u64,
    } => {
        name: "peer.halted",
        subject: format!("{peer:016x}"),
        message: format!(
            "halted: its state diverged from the other coordinators' at entry {at_index}; replace it with \
             `runyard cluster replace {peer:016x}`"
        ),
    }
    TokenCreated { id: String, kind: String, principal: String } => {
        name: "token.created",
        subject: id.clone(),
        message: format!("{kind} token created by {principal}"),
    }
    TokenRevoked { id: String, principal: String } => {
        name: "token.revoked",
        subject: id.clone(),
        message: format!("revoked by {principal}"),
    }
    /// A client presented a join token that is no longer valid. Either the token was stolen or the
    /// client is late.
    TokenAlarm {
        id: String,
        /// `used`, `revoked` or `expired`.
        why: String,
        /// The member that joined with the token, if that is known.
        first: Option<JoinedMember>,
        /// The node name that the client requested, or `None` for a coordinator.
        asked: Option<NodeName>,
        address: String,
        times: u32,
    } => {
        name: "token.alarm",
        subject: id.clone(),
        message: {
            let purpose = match asked {
                Some(node) => format!("to join as node {node}"),
                None => "to join as a coordinator".to_owned(),
            };
            let first_use = first.as_ref().map(|member| format!("; it was first used by {member}"));
            let first_use = first_use.unwrap_or_default();
            let repeats = if *times > 1 { format!(" ({times} times)") } else { String::new() };
            format!("{why} token presented by {address}{repeats} {purpose}{first_use}")
        },
    }
    /// A user was created or changed. `change` is empty for a new user with no roles.
    UserChanged { name: String, change: String, principal: String } => {
        name: "user.changed",
        subject: name.clone(),
        message: match change.as_str() {
            "" => format!("created by {principal}"),
            change => format!("{change}, by {principal}"),
        },
    }
    UserRemoved { name: String, principal: String } => {
        name: "user.removed",
        subject: name.clone(),
        message: format!("removed by {principal}"),
    }
    SecretSet { name: String, revision: u64, principal: String } => {
        name: "secret.set",
        subject: name.clone(),
        message: match revision {
            1 => format!("set by {principal}"),
            n => format!("updated to revision {n} by {principal}"),
        },
    }
    SecretRemoved { name: String, principal: String } => {
        name: "secret.removed",
        subject: name.clone(),
        message: format!("removed by {principal}"),
    }
    /// A project's quota changed. `None` means that there is no project-specific limit.
    QuotaSet {
        runs: Option<u32>,
        tasks: Option<u32>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored: Option<ByteSize>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gpus: Option<u32>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        weight: Option<u32>,
        principal: String,
    } => {
        name: "quota.set",
        subject: "quota".to_owned(),
        message: {
            let bound = |bound: &Option<u32>| {
                bound.map_or_else(|| "unlimited".to_owned(), |bound| bound.to_string())
            };
            let gpus = gpus.map(|limit| format!(", {limit} GPUs"));
            let stored = stored.map(|limit| format!(", and {limit} in the blob store"));
            let weight = weight.map(|weight| format!(", with weight {weight}"));
            format!(
                "set to {} runs and {} tasks{}{}{}, by {principal}",
                bound(runs),
                bound(tasks),
                gpus.unwrap_or_default(),
                stored.unwrap_or_default(),
                weight.unwrap_or_default()
            )
        },
    }
    /// A project has reached or exceeded its storage quota, which is `most`.
    QuotaFilled { stored: ByteSize, most: ByteSize } => {
        name: "quota.filled",
        subject: "quota".to_owned(),
        message: format!(
            "{stored} stored in the blob store, and the quota is {most}: new uploads are rejected, but \
             running tasks still store logs and results"
        ),
    }
    /// The backup schedule changed. If `every` is `None`, scheduled backups are disabled.
    BackupsScheduled { every: Option<DurationMs>, keep: u32, principal: String } => {
        name: "backup.scheduled",
        subject: "backup".to_owned(),
        message: match every {
            Some(every) => {
                format!("scheduled every {every}, keeping {keep}, by {principal}")
            }
            None => format!("scheduled backups disabled by {principal}"),
        },
    }
    /// The minimum agent version changed. Older agents get no new work; `None` allows any version.
    OldestAgentSet { oldest: Option<ReleaseVersion>, principal: String } => {
        name: "agent.required",
        subject: "group".to_owned(),
        message: match oldest {
            Some(oldest) => {
                format!("minimum agent version set to {oldest} by {principal}; older agents get no new work")
            }
            None => format!("minimum agent version removed by {principal}"),
        },
    }
    /// The rotation of the cluster's CA advanced by a step.
    AuthorityChanged { change: String, principal: String } => {
        name: "authority.changed",
        subject: "authority".to_owned(),
        message: format!("{change}, by {principal}"),
    }
    /// The cluster's encryption key was rotated.
    SealingKeyReplaced { principal: String } => {
        name: "sealing_key.replaced",
        subject: "sealing key".to_owned(),
        message: format!(
            "rotated by {principal}: new backups require the coordinators' current `sealing.key`"
        ),
    }
    BackupMade { file: String, bytes: u64 } => {
        name: "backup.made",
        subject: "backup".to_owned(),
        message: format!("{file}, {}", ByteSize(*bytes)),
    }
    /// A scheduled backup failed and will be retried. Emitted again only if the reason changes.
    BackupFailed { reason: String } => {
        name: "backup.failed",
        subject: "backup".to_owned(),
        message: format!("failed: {reason}"),
    }
    /// The state version was raised, so older binaries can no longer run this state.
    VersionRaised { from: u32, to: u32, principal: String } => {
        name: "group.finalized",
        subject: "group".to_owned(),
        message: format!("state version raised from {from} to {to} by {principal}"),
    }
    /// An agent upgrade was started, paused, halted, resumed, finished or cancelled.
    UpgradeMoved {
        version: String,
        state: String,
        nodes: u32,
        reason: String,
        principal: String,
    } => {
        name: "upgrade.moved",
        subject: "agents".to_owned(),
        message: format!(
            "the upgrade of {nodes} nodes to {version} by {principal} is {state}{}",
            reason_suffix(reason)
        ),
    }
    /// A node reached its outcome in an agent upgrade.
    NodeUpgraded {
        node: NodeName,
        version: String,
        /// `done`, `failed` or `left`.
        outcome: String,
        reason: String,
    } => {
        name: "node.upgraded",
        subject: node.to_string(),
        message: match NodeUpgradeState::parse(outcome) {
            Some(NodeUpgradeState::Done) => format!("agent upgraded to version {version}"),
            Some(NodeUpgradeState::Left) => format!("agent upgrade skipped{}", reason_suffix(reason)),
            Some(
                NodeUpgradeState::Failed
                | NodeUpgradeState::Waiting
                | NodeUpgradeState::Upgrading
                | NodeUpgradeState::Settling,
            )
            | None => format!("agent upgrade to version {version} failed{}", reason_suffix(reason)),
        },
    }
    RepositoryChanged { name: String, change: String, principal: String } => {
        name: "repository.changed",
        subject: name.clone(),
        message: format!("{change} by {principal}"),
    }
    RunApproved { run: RunName, principal: String } => {
        name: "run.approved",
        subject: run.to_string(),
        run: Some(run),
        message: format!("approved by {principal}"),
    }
    StageApprovalRequested {
        run: RunName,
        stage: StageName,
        role: String,
        /// Why the release policy asks. Empty for a stage's own `approval:`.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        reason: String,
    } => {
        name: "stage.approval_requested",
        subject: format!("{run}/{stage}"),
        run: Some(run),
        message: format!(
            "{reason}{}waiting for approval by the {role} role: `runyard approve {run}/{stage} --reason TEXT`",
            if reason.is_empty() { "" } else { "; " }
        ),
    }
    StageApproved { run: RunName, stage: StageName, principal: String, reason: String } => {
        name: "stage.approved",
        subject: format!("{run}/{stage}"),
        run: Some(run),
        message: format!("approved by {principal}{}", reason_suffix(reason)),
    }
    StageRejected { run: RunName, stage: StageName, principal: String, reason: String } => {
        name: "stage.rejected",
        subject: format!("{run}/{stage}"),
        run: Some(run),
        message: format!("rejected by {principal}{}", reason_suffix(reason)),
    }
    GateChangesApproved { run: RunName, principal: String } => {
        name: "run.gate_changes_approved",
        subject: run.to_string(),
        run: Some(run),
        message: format!("changes to its gates approved by {principal}"),
    }
    /// The fields are the limits after the extension.
    SweepExtended {
        task: TaskKey,
        principal: String,
        trials: u32,
        gpu_time_budget: Option<DurationMs>,
    } => {
        name: "sweep.extended",
        subject: task.to_string(),
        run: task.run(),
        message: {
            let budget = gpu_time_budget.map(|budget| format!(" and {budget} of GPU time"));
            format!("extended to {trials} trials{} by {principal}", budget.unwrap_or_default())
        },
    }
    /// `now` is whether the running trials were stopped too.
    SweepStopped { task: TaskKey, principal: String, now: bool } => {
        name: "sweep.stopped",
        subject: task.to_string(),
        run: task.run(),
        message: format!("stopped by {principal}{}", if *now { "" } else { "; running trials finish" }),
    }
    DatasetVersionAdded { dataset: DatasetName, version: u64, principal: String, task: Option<TaskKey> } => {
        name: "dataset.version_added",
        subject: format!("dataset://{dataset}@{version}"),
        run: task.as_ref().and_then(TaskKey::run),
        message: describe_origin(principal, task.as_ref()),
    }
    DatasetAliasMoved {
        dataset: DatasetName,
        alias: String,
        from: Option<u64>,
        to: Option<u64>,
        principal: String,
    } => {
        name: "dataset.alias_moved",
        subject: format!("dataset://{dataset}@{alias}"),
        message: match (from, to) {
            (Some(from), Some(to)) => format!("moved from version {from} to {to} by {principal}"),
            (None, Some(to)) => format!("set to version {to} by {principal}"),
            (_, None) => format!("removed by {principal}"),
        },
    }
    /// `version` is `None` if all versions were removed.
    DatasetRemoved { dataset: DatasetName, version: Option<u64>, principal: String } => {
        name: "dataset.removed",
        subject: format!("dataset://{dataset}{}", version.map(|number| format!("@{number}")).unwrap_or_default()),
        message: format!("removed by {principal}"),
    }
    /// A user or an output with `register:` made a model version. A gate emits `VersionRegistered`.
    ModelVersionAdded { model: ModelName, version: u64, principal: String, task: Option<TaskKey> } => {
        name: "version.added",
        subject: format!("{model}@{version}"),
        run: task.as_ref().and_then(TaskKey::run),
        message: describe_origin(principal, task.as_ref()),
    }
    ModelVersionUpdated { model: ModelName, version: u64, principal: String } => {
        name: "version.updated",
        subject: format!("{model}@{version}"),
        message: format!("description or tags changed by {principal}"),
    }
    RegistrationSkipped { task: TaskKey, message: String } => {
        name: "task.registration_skipped",
        subject: task.to_string(),
        run: task.run(),
        message: message.clone(),
    }
    /// `watched` is empty if the trigger was removed.
    TriggerChanged { pipeline: PipelineName, watched: Vec<String>, by: String } => {
        name: "trigger.changed",
        subject: pipeline.to_string(),
        message: if watched.is_empty() {
            format!("data trigger removed by {by}")
        } else {
            format!("data trigger on {} set by {by}", watched.join(", "))
        },
    }
    TriggerFired { run: RunName, cause: String } => {
        name: "trigger.fired",
        subject: run.to_string(),
        run: Some(run),
        message: format!("triggered by {cause}"),
    }
    TriggerDelayed { pipeline: PipelineName, reason: String } => {
        name: "trigger.delayed",
        subject: pipeline.to_string(),
        message: format!("cannot start its run yet: {reason}"),
    }
    TriggerRefused { pipeline: PipelineName, cause: String, reason: String } => {
        name: "trigger.refused",
        subject: pipeline.to_string(),
        message: format!("not started for {cause}: {reason}"),
    }
    /// `changes` lists the new periods, such as `logs 30d, outputs never`.
    RetentionSet { changes: String, principal: String } => {
        name: "retention.set",
        subject: "retention".to_owned(),
        message: format!("set to {changes} by {principal}"),
    }
    /// A run was reopened after its checkpoints had expired.
    CheckpointsExpired { run: RunName, reason: String } => {
        name: "run.checkpoints_expired",
        subject: run.to_string(),
        run: Some(run),
        message: format!("tasks start from the beginning: their checkpoints have {reason}"),
    }
    RolloutWaiting { deployment: DeploymentName, revision: u32, step: String, request: String } => {
        name: "rollout.waiting",
        subject: format!("{deployment} revision {revision}"),
        message: format!("at {step}; {request}"),
    }
    /// A user promoted, paused or resumed a rollout.
    RolloutControlled {
        deployment: DeploymentName,
        revision: u32,
        action: String,
        principal: String,
        reason: String,
    } => {
        name: "rollout.controlled",
        subject: format!("{deployment} revision {revision}"),
        message: format!("{action} by {principal}{}", reason_suffix(reason)),
    }
    RevisionScaled { deployment: DeploymentName, revision: u32, from: u32, to: u32, concurrency: u32, #[serde(default, skip_serializing_if = "Option::is_none")] yields_to: Option<String> } => {
        name: "revision.scaled",
        subject: format!("{deployment} revision {revision}"),
        message: match yields_to {
            Some(work) => format!("replicas scaled from {from} to {to} to make room for {work}"),
            None => format!("replicas scaled from {from} to {to} at a concurrency of {concurrency}"),
        },
    }
    RevisionAlarm { deployment: DeploymentName, revision: u32, reason: String, action: String } => {
        name: "revision.alarm",
        subject: format!("{deployment} revision {revision}"),
        message: format!("alarm: {reason}; {action}"),
    }
    /// A step lasts longer than its hold, for lack of evidence.
    RolloutHeld { deployment: DeploymentName, revision: u32, step: String, reason: String, notifies: bool } => {
        name: "rollout.held",
        subject: format!("{deployment} revision {revision}"),
        message: format!("at {step}; {reason}"),
    }
    RevisionProven { deployment: DeploymentName, revision: u32 } => {
        name: "revision.proven",
        subject: format!("{deployment} revision {revision}"),
        message: "proven by its traffic".to_owned(),
    }
    /// Something reduces a revision's capacity or protection.
    RevisionWarning { deployment: DeploymentName, revision: u32, message: String, notifies: bool } => {
        name: "revision.warning",
        subject: format!("{deployment} revision {revision}"),
        message: message.clone(),
    }
    DeploymentDown { deployment: DeploymentName, reason: String } => {
        name: "deployment.down",
        subject: deployment.to_string(),
        message: format!("down: {reason}; see `runyard why {deployment}`"),
    }
    DeploymentRecovered { deployment: DeploymentName, reason: String } => {
        name: "deployment.recovered",
        subject: deployment.to_string(),
        message: format!("recovered: {reason}"),
    }
    /// A user or a run scaled or restarted a revision.
    RevisionControlled { deployment: DeploymentName, revision: u32, action: String, by: String } => {
        name: "revision.controlled",
        subject: format!("{deployment} revision {revision}"),
        message: format!("{action} by {by}"),
    }
    ApiKeysChanged { deployment: DeploymentName, change: String, principal: String } => {
        name: "deployment.keys_changed",
        subject: deployment.to_string(),
        message: format!("{change} by {principal}"),
    }
    ProjectKeysChanged { project: ProjectName, change: String, principal: String } => {
        name: "project.keys_changed",
        subject: project.to_string(),
        message: format!("{change} by {principal}"),
    }
    /// A stage's move of an alias was not made, or is not followed.
    AliasWarning { task: TaskKey, message: String } => {
        name: "task.alias_warning",
        subject: task.to_string(),
        run: task.run(),
        message: message.clone(),
    }
    RunSuperseded { run: RunName, by: String } => {
        name: "run.superseded",
        subject: run.to_string(),
        run: Some(run),
        message: format!("superseded by {by} while it waited for a person"),
    }
    AliasRolledBack { model: ModelName, alias: String, from: u64, to: u64, cause: String } => {
        name: "alias.rolled_back",
        subject: format!("{model}@{alias}"),
        message: format!("rolled back from version {from} to {to}, and pinned, {cause}"),
    }
    /// `target` is a deployment or `MODEL@ALIAS`.
    Pinned { target: String, message: String } => {
        name: "release.pinned",
        subject: target.clone(),
        message: message.clone(),
    }
    Unpinned { target: String, cause: String } => {
        name: "release.unpinned",
        subject: target.clone(),
        message: format!("unpinned {cause}"),
    }
    /// A deployment needs an approval to follow its alias.
    ReleaseWaiting { deployment: DeploymentName, message: String } => {
        name: "release.waiting",
        subject: deployment.to_string(),
        message: message.clone(),
    }
    ReleaseApproved { deployment: DeploymentName, version: u64, principal: String, reason: String } => {
        name: "release.approved",
        subject: deployment.to_string(),
        message: format!("model version {version} approved by {principal}{}", reason_suffix(reason)),
    }
    ModelVersionRemoved { model: ModelName, version: u64, principal: String } => {
        name: "version.removed",
        subject: format!("{model}@{version}"),
        message: format!("removed by {principal}"),
    }
    /// `version` is `None` if all versions were erased.
    DatasetErased { dataset: DatasetName, version: Option<u64>, principal: String } => {
        name: "dataset.erased",
        subject: format!("dataset://{dataset}{}", version.map(|number| format!("@{number}")).unwrap_or_default()),
        message: format!("erased by {principal}"),
    }
    /// A trigger of a repository or of a submitted pipeline has a new reason to start no run.
    TriggerBlocked { owner: String, message: String } => {
        name: "trigger.blocked",
        subject: owner.clone(),
        message: message.clone(),
    }
    SsoChanged { change: String, principal: String } => {
        name: "sso.changed",
        subject: "single sign-on".to_owned(),
        message: format!("{change}, by {principal}"),
    }
    /// `objections` says why the gate still waits for an approval. Empty if it has passed.
    GateOverridden { task: TaskKey, principal: String, reason: String, objections: String } => {
        name: "gate.overridden",
        subject: task.to_string(),
        run: task.run(),
        message: format!(
            "rejection overridden by {principal}{}{}{objections}",
            reason_suffix(reason),
            if objections.is_empty() { "" } else { "; waits for an approver: " }
        ),
    }
}
