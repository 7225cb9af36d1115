//! The messages of `apply` that state versions 5 and 9 reword.
//!
//! Most of them are stored in entities or events, and all peers must store the same bytes. The
//! `legacy` texts belong to versions 1 to 4, so they never change.

use runyard_types::FrozenText::DeployUnchanged;
use runyard_types::TaskKey;
use std::fmt::Display;

/// Selects the texts of a state version. `State::wording` returns the one to use in `apply`.
#[derive(Debug, Clone, Copy)]
pub enum Wording {
    Legacy,
    /// Versions 5 to 8. Their texts differ from the current ones only in the methods below.
    Version5,
    Current,
}

impl Wording {
    /// Returns the command that approves a gate, without its flags.
    pub(crate) fn approve_gate(self, gate: &TaskKey) -> String {
        match self {
            Self::Legacy | Self::Version5 => format!("runyard gate approve {gate}"),
            Self::Current => format!("runyard approve {gate}"),
        }
    }

    /// Returns the command that approves a step of the rollout that `task` started, without its reason.
    pub(crate) fn approve_step(self, task: &TaskKey, step: u32) -> Option<String> {
        match self {
            Self::Legacy | Self::Version5 => None,
            Self::Current => Some(format!("runyard approve {task} --step {step}")),
        }
    }

    pub(crate) fn revision_lacks_evidence(self, reason: &str) -> String {
        match self {
            Self::Legacy | Self::Version5 => format!("it stays unproven because {reason}"),
            Self::Current => format!("its traffic cannot be judged, because {reason}"),
        }
    }
}

/// Generates a method of [`Wording`] from each row. Both texts can name the row's parameters.
macro_rules! messages {
    ($($name:ident($($param:ident),*) { legacy: $legacy:literal, current: $current:literal, })*) => {
        impl Wording {
            $(pub(crate) fn $name(self, $($param: impl Display),*) -> String {
                match self {
                    Self::Legacy => std::fmt::format(format_args!($legacy)),
                    Self::Version5 | Self::Current => std::fmt::format(format_args!($current)),
                }
            })*
        }
    };
}

messages! {
    // Deployments.
    deploy_unchanged(deployment, revision) {
        legacy: "{deployment} revision {revision} serves just this already",
        current: "{DeployUnchanged}{deployment} revision {revision} has the same model, server code and settings",
    }
    deploy_succeeded(deployment, revision) {
        legacy: "{deployment} revision {revision} serves",
        current: "{deployment} revision {revision} is serving",
    }
    deploy_failed(revision, serving) {
        legacy: "revision {revision} did not come to serve, revision {serving} goes on",
        current: "revision {revision} failed, and revision {serving} keeps serving",
    }
    revision_stopped_for(successor) {
        legacy: "stopped for revision {successor}, for there is no room for both; it is started anew if that fails",
        current: "stopped to free capacity for revision {successor}; it is restarted if that fails",
    }
    revision_restarted() {
        legacy: "started anew, for nothing else is up",
        current: "restarted, because no other revision is running",
    }
    revision_restored() {
        legacy: "took over again",
        current: "restored by a rollback",
    }
    rollback_restarts(target, restart, leaving) {
        legacy: "revision {target} is started anew as {restart}; {leaving} serves until it is ready",
        current: "revision {target} is restarted as {restart}; {leaving} serves until it is ready",
    }
    rollback_without_target(by, reason) {
        legacy: "{by}: {reason}; it serves until another revision does",
        current: "{by}: {reason}; it keeps serving until another revision replaces it",
    }

    // Attempts and sweeps.
    retrying(reason) {
        legacy: "tried again after: {reason}",
        current: "retrying after: {reason}",
    }
    requeued(reason) {
        legacy: "given back: {reason}",
        current: "requeued: {reason}",
    }
    // A `ground` is a clause that says why the preemptor goes first.
    preempted(preemptor, ground) {
        legacy: "gives its place to {preemptor}, {ground}",
        current: "preempted by {preemptor}, {ground}",
    }
    higher_priority_ground() {
        legacy: "which goes first",
        current: "which has a higher priority",
    }
    preemptor_in_other_project() {
        legacy: "work of another project",
        current: "a task in another project",
    }
    sweep_result_used(stage) {
        legacy: "it has finished, and stage {stage} went on from there",
        current: "it has finished, and stage {stage} may have used its result",
    }
    cannot_extend_sweep(sweep, reason) {
        legacy: "cannot extend sweep {sweep}: {reason}; to search on from its trials, add \
                 `start-with: {sweep}` to the stage's `tune:` and start a new run",
        current: "cannot extend sweep {sweep}: {reason}; to continue from its trials, add \
                  `start-with: {sweep}` to the stage's `tune:` and start a new run",
    }

    // Nodes.
    node_unavailable(node, reason) {
        legacy: "node {node} takes no new work: {reason}",
        current: "node {node} is not accepting new work: {reason}",
    }
    agent_outdated(version, minimum) {
        legacy: "its agent is of version {version}, and the oldest that is served is {minimum}; \
                 `runyard agent upgrade` on its host replaces it, and what runs there runs on",
        current: "its agent has version {version}, and the minimum is {minimum}; run \
                  `runyard agent upgrade` on its host, which does not stop running tasks",
    }
    orphan_forgotten() {
        legacy: "its group has forgotten this attempt, and goes on with others",
        current: "the restored state has no record of this attempt",
    }
    upgrade_lacks_binary(platform) {
        legacy: "there is no program for {platform}",
        current: "the upgrade has no binary for {platform}",
    }
    upgrade_cancelled() {
        legacy: "the upgrade was called off",
        current: "the upgrade was cancelled",
    }

    // The cluster.
    cluster_principal() {
        legacy: "the group",
        current: "the cluster",
    }
    ca_added() {
        legacy: "another one is to follow it, and both are trusted",
        current: "a new CA was added, and both are trusted",
    }
    ca_switched() {
        legacy: "coordinators show certificates of the new one",
        current: "coordinators now present certificates from the new CA",
    }
    ca_retired() {
        legacy: "the new one is the only one that is trusted",
        current: "only the new CA is trusted",
    }
    needs_state_version(feature, required, actual) {
        legacy: "{feature} needs state version {required}, and the group still goes by {actual}; \
                 when all coordinators are upgraded, `runyard cluster finalize` raises it",
        current: "{feature} needs state version {required}, but the cluster has version {actual}; \
                  when all coordinators are upgraded, `runyard cluster finalize` raises it",
    }
}
