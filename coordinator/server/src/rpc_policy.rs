//! The policy of every RPC and HTTP route, one row each: who may call it, what the audit log records, which coordinator
//! may answer it, and which connection carries it to the leader.
//!
//! A request without a row is refused, and a test compares the rows with the protobuf descriptors. This module imports
//! nothing else of the server.

use Role::{Admin, Operator, Submitter, Viewer};
use TrafficClass::{Bulk, Control, Download, Stream};
use runyard_state::entity::Role;

/// Whether a call ends or gives back something, or says how things are.
pub(crate) fn gives_back(call: &str) -> bool {
    let rule = find(CALLS, call).or_else(|| find(ROUTES, call));
    rule.is_some_and(|rule| rule.gives_back)
}

/// A row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rule {
    /// The path, as gRPC calls it, or as the router of HTTP has it.
    pub(crate) call: &'static str,
    pub(crate) whom: Whom,
    /// What it needs instead where a field is set.
    pub(crate) also: Option<Also>,
    /// The number of the field that says what the call is about; 0 if none does.
    pub(crate) subject_field: u32,
    /// What else of the message the audit has.
    pub(crate) audit_fields: &'static [Tell],
    /// Whether the audit notes each such call, and not only one that is refused.
    pub(crate) is_audited: bool,
    /// Whether it ends or gives back something, or says how things are: there is memory for it when there is none for anything new.
    pub(crate) gives_back: bool,
    /// Whether its caller sends for as long as he likes. Such calls have bounds of their own.
    pub(crate) is_long: bool,
    /// Whether a follower may answer it.
    pub(crate) consistency: ReadConsistency,
    /// Whether it is needed to recover a cluster that has lost its majority. A stale read of it has no age limit.
    pub(crate) is_for_recovery: bool,
    /// Which connection a follower forwards it on.
    pub(crate) traffic: TrafficClass,
}

/// Which coordinator may answer a request, and from how old a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadConsistency {
    /// Only the leader answers. This is the default, and applies to every write.
    Leader,
    /// The leader answers, unless the client accepts a stale read. Then a follower answers from its own state and the
    /// shared blobs, without the live figures and unsealed logs that only the leader has.
    LeaderOrStale,
    /// Any coordinator answers. It first catches up with the leader, unless the client accepts a stale read.
    AnyCoordinator,
}

/// The kind of traffic that a request causes. Each class is forwarded on separate connections, so that it cannot block
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Ordinary requests.
    Default,
    /// Heartbeats and sessions of agents.
    Control,
    /// Blob requests that the leader consumes as they arrive.
    Bulk,
    /// A stream that advances only as fast as its reader.
    Stream,
    /// A stream of blob contents. Those of agents get their own connections, because stages wait for them.
    Download,
}

/// A field that is noted, by its number, and the word for it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tell {
    Text(u32, &'static str),
    Number(u32, &'static str),
    Flag(u32, &'static str),
    /// A flag or a message that says something where it is not set, too.
    Either(u32, &'static str, &'static str),
}

/// For whom a call is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whom {
    Everybody,
    /// Whoever has a join token; the service looks at it.
    Newcomers,
    /// Agents by their certificate; the service looks whose it is.
    Agents,
    /// Other coordinators, on a port of their own.
    Peers,
    Users(Need),
    /// Agents may do it, too, where they have work.
    UsersAndAgents(Need),
}

/// What a user needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Need {
    /// `None`: a good token.
    pub(crate) role: Option<Role>,
    pub(crate) scope: Scope,
}

/// Where the role must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// In the project that the first field names, or `?project=`.
    Project,
    /// The same by the field of that number; where it is empty, in all projects.
    ProjectOrAll(u32),
    All,
    /// In any: the answer has what the caller may see.
    Somewhere,
}

/// A field that makes a call a greater one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Also {
    pub(crate) field: u32,
    /// For the docs.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test prints the docs"))]
    pub(crate) words: &'static str,
    pub(crate) need: Need,
}

impl Rule {
    const fn new(call: &'static str, whom: Whom) -> Self {
        Self {
            call,
            whom,
            also: None,
            subject_field: 0,
            audit_fields: &[],
            is_audited: false,
            gives_back: false,
            is_long: false,
            consistency: ReadConsistency::Leader,
            is_for_recovery: false,
            traffic: TrafficClass::Default,
        }
    }
    /// As people read it: `Runs/Submit`, or a path.
    pub(crate) fn name(&self) -> &'static str {
        let service = self.call.strip_prefix("/runyard.").and_then(|call| call.rsplit_once('.'));
        service.map_or(self.call, |(_, name)| name)
    }
    const fn subject_field(self, subject_field: u32) -> Self {
        Self { subject_field, ..self }
    }
    const fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }
    const fn giving_back(self) -> Self {
        Self { gives_back: true, ..self }
    }
    const fn long(self) -> Self {
        Self { is_long: true, ..self }
    }
    const fn follower_read(self) -> Self {
        Self { consistency: ReadConsistency::AnyCoordinator, ..self }
    }
    const fn stale_read(self) -> Self {
        Self { consistency: ReadConsistency::LeaderOrStale, ..self }
    }
    const fn for_recovery(self) -> Self {
        Self { is_for_recovery: true, ..self }
    }
    const fn traffic(self, traffic: TrafficClass) -> Self {
        Self { traffic, ..self }
    }
    const fn audit_fields(self, audit_fields: &'static [Tell]) -> Self {
        Self { audit_fields, ..self }
    }
    const fn with(self, field: u32, words: &'static str, role: Role, scope: Scope) -> Self {
        let need = Need { role: Some(role), scope };
        Self { also: Some(Also { field, words, need }), ..self }
    }
}

const fn users(call: &'static str, role: Role, scope: Scope) -> Rule {
    Rule::new(call, Whom::Users(Need { role: Some(role), scope }))
}

const fn blobs(call: &'static str, role: Role) -> Rule {
    let need = Need { role: Some(role), scope: Scope::Project };
    Rule::new(call, Whom::UsersAndAgents(need)).traffic(Bulk)
}

/// With a good token, whatever it opens.
const ANY_USER: Whom = Whom::Users(Need { role: None, scope: Scope::Somewhere });

/// gRPC.
pub(crate) const CALLS: &[Rule] = &[
    // The run has its name from the service.
    users("/runyard.v1.Runs/Submit", Submitter, Scope::Project).audited(),
    users("/runyard.v1.Runs/Plan", Viewer, Scope::Project),
    users("/runyard.v1.Runs/Get", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Runs/List", Viewer, Scope::Project).follower_read(),
    users("/runyard.v1.Runs/Cancel", Submitter, Scope::Project)
        .giving_back()
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Text(3, "reason")]),
    users("/runyard.v1.Runs/Retry", Submitter, Scope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Text(3, "stage")]),
    users("/runyard.v1.Runs/Delete", Operator, Scope::Project).subject_field(2).audited(),
    users("/runyard.v1.Runs/Why", Viewer, Scope::Project).follower_read(),
    users("/runyard.v1.Runs/Lineage", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Runs/Events", Viewer, Scope::Project).follower_read().traffic(Stream),
    users("/runyard.v1.Runs/Logs", Viewer, Scope::Project)
        .stale_read()
        .traffic(Stream)
        .subject_field(2)
        .with(10, "of agents (`system`)", Operator, Scope::All),
    users("/runyard.v1.Runs/Metrics", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/ListModels", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/GetModel", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/SetAlias", Operator, Scope::Project)
        .subject_field(2)
        .audited()
        .with(6, "past its gate (`override_reason`)", Admin, Scope::Project)
        .audit_fields(&[
            Tell::Text(3, "alias"),
            Tell::Number(4, "version"),
            Tell::Flag(5, "remove"),
            Tell::Text(6, "override_reason"),
        ]),
    users("/runyard.v1.Models/GetGate", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/DecideGate", Operator, Scope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Either(3, "approve", "reject"), Tell::Text(4, "reason")]),
    users("/runyard.v1.Models/ListDeployments", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/GetDeployment", Viewer, Scope::Project).stale_read(),
    users("/runyard.v1.Models/Rollback", Operator, Scope::Project)
        .giving_back()
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Number(3, "to_revision"), Tell::Text(4, "reason")]),
    users("/runyard.v1.Models/RemoveDeployment", Operator, Scope::Project)
        .giving_back()
        .subject_field(2)
        .audited(),
    blobs("/runyard.v1.Blobs/FindMissing", Viewer),
    blobs("/runyard.v1.Blobs/ReadChunks", Viewer).stale_read().traffic(Download),
    blobs("/runyard.v1.Blobs/LocateChunks", Viewer).stale_read(),
    blobs("/runyard.v1.Blobs/PackStatus", Submitter),
    blobs("/runyard.v1.Blobs/UploadPack", Submitter).long(),
    blobs("/runyard.v1.Blobs/PutChunks", Submitter),
    // Whose the worker is, the service judges.
    users("/runyard.v1.Workers/Open", Submitter, Scope::Project)
        .traffic(Stream)
        .subject_field(2)
        .audited()
        .long(),
    Rule::new("/runyard.v1.Fleet/Status", ANY_USER).stale_read().for_recovery().giving_back(),
    users("/runyard.v1.Fleet/ListNodes", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/GetNode", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/CheckNode", Operator, Scope::All).subject_field(1),
    users("/runyard.v1.Fleet/NodeCache", Operator, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Either(2, "prune", "look")]),
    users("/runyard.v1.Fleet/UpgradeNodes", Admin, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            Tell::Number(5, "max_unavailable"),
            Tell::Number(6, "max_unavailable_percent"),
            Tell::Number(7, "settle_ms"),
        ]),
    users("/runyard.v1.Fleet/GetUpgrade", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/SteerUpgrade", Admin, Scope::All)
        .giving_back()
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "reason")]),
    users("/runyard.v1.Fleet/ListCertificates", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/RotateAuthority", Admin, Scope::All)
        .audited()
        .audit_fields(&[Tell::Flag(1, "finish"), Tell::Flag(2, "force")]),
    users("/runyard.v1.Fleet/RotateCertificate", Admin, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "peer")]),
    users("/runyard.v1.Fleet/SetEligibility", Operator, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "eligibility"), Tell::Text(3, "reason")]),
    users("/runyard.v1.Fleet/TaintNode", Operator, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "add"), Tell::Text(3, "remove")]),
    users("/runyard.v1.Fleet/LabelNode", Operator, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "add"), Tell::Text(3, "remove")]),
    users("/runyard.v1.Fleet/ListMaintenance", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/PlanMaintenance", Operator, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            Tell::Text(2, "label"),
            Tell::Number(3, "from_ms"),
            Tell::Number(4, "lasts_ms"),
            Tell::Text(6, "reason"),
        ]),
    users("/runyard.v1.Fleet/CancelMaintenance", Operator, Scope::All)
        .audited()
        .audit_fields(&[Tell::Number(1, "number")]),
    users("/runyard.v1.Fleet/RemoveNode", Operator, Scope::All)
        .giving_back()
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Flag(2, "force")]),
    users("/runyard.v1.Fleet/StopOrphan", Operator, Scope::All)
        .giving_back()
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Text(1, "node"), Tell::Text(3, "reason")]),
    users("/runyard.v1.Fleet/CreateToken", Admin, Scope::ProjectOrAll(4))
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Text(1, "kind"), Tell::Text(5, "role"), Tell::Number(3, "ttl_ms")]),
    users("/runyard.v1.Fleet/ListTokens", Admin, Scope::ProjectOrAll(1)).follower_read(),
    users("/runyard.v1.Fleet/RevokeToken", Admin, Scope::ProjectOrAll(2))
        .giving_back()
        .subject_field(1)
        .audited(),
    users("/runyard.v1.Fleet/ListUsers", Admin, Scope::ProjectOrAll(1)).stale_read(),
    users("/runyard.v1.Fleet/SetUser", Admin, Scope::ProjectOrAll(1))
        .subject_field(2)
        .audited()
        .audit_fields(&[Tell::Text(3, "role"), Tell::Flag(4, "disabled")]),
    users("/runyard.v1.Fleet/RemoveUser", Admin, Scope::All)
        .giving_back()
        .subject_field(1)
        .audited(),
    users("/runyard.v1.Fleet/ListSecrets", Submitter, Scope::Project).stale_read(),
    users("/runyard.v1.Fleet/SetSecret", Admin, Scope::Project).subject_field(2).audited(),
    users("/runyard.v1.Fleet/RemoveSecret", Admin, Scope::Project)
        .giving_back()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Fleet/RotateSealingKey", Admin, Scope::All).audited(),
    users("/runyard.v1.Fleet/ListQuotas", Viewer, Scope::Somewhere).stale_read(),
    users("/runyard.v1.Fleet/SetQuota", Admin, Scope::All).subject_field(1).audited().audit_fields(
        &[
            Tell::Number(2, "runs"),
            Tell::Number(3, "tasks"),
            Tell::Flag(4, "unlimited_runs"),
            Tell::Flag(5, "unlimited_tasks"),
            Tell::Number(6, "stored_bytes"),
            Tell::Flag(7, "unlimited_stored"),
            Tell::Number(8, "gpus"),
            Tell::Flag(9, "unlimited_gpus"),
        ],
    ),
    // Each coordinator has its own audit log.
    users("/runyard.v1.Fleet/Audit", Admin, Scope::All).follower_read().audited(),
    users("/runyard.v1.Fleet/Backup", Admin, Scope::All).follower_read().for_recovery().audited(),
    users("/runyard.v1.Fleet/MoveBlobs", Admin, Scope::All).subject_field(1).audited(),
    users("/runyard.v1.Fleet/AddPeer", Admin, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Flag(2, "two")]),
    users("/runyard.v1.Fleet/ReplacePeer", Admin, Scope::All)
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "host")]),
    users("/runyard.v1.Fleet/ListBackups", Admin, Scope::All).stale_read().for_recovery(),
    users("/runyard.v1.Fleet/ScheduleBackups", Admin, Scope::All).audited().audit_fields(&[
        Tell::Number(1, "every_ms"),
        Tell::Number(2, "keep"),
        Tell::Flag(3, "off"),
    ]),
    users("/runyard.v1.Fleet/RemovePeer", Admin, Scope::All)
        .giving_back()
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Flag(2, "two")]),
    users("/runyard.v1.Fleet/TransferLeader", Admin, Scope::All)
        .giving_back()
        .subject_field(1)
        .audited()
        .audit_fields(&[Tell::Text(2, "to")]),
    users("/runyard.v1.Fleet/Finalize", Admin, Scope::All)
        .audited()
        .audit_fields(&[Tell::Text(1, "oldest_agent")]),
    Rule::new("/runyard.agent.v1.Enrol/Join", Whom::Newcomers).audited(),
    Rule::new("/runyard.agent.v1.Agent/Session", Whom::Agents).traffic(Control),
    Rule::new("/runyard.agent.v1.Agent/Heartbeat", Whom::Agents).traffic(Control),
    Rule::new("/runyard.agent.v1.Agent/Seal", Whom::Agents),
    Rule::new("/runyard.agent.v1.Agent/Tail", Whom::Agents).traffic(Stream),
    Rule::new("/runyard.agent.v1.Agent/Checked", Whom::Agents),
    Rule::new("/runyard.agent.v1.Agent/Measure", Whom::Agents),
    Rule::new("/runyard.agent.v1.Agent/Cached", Whom::Agents),
    Rule::new("/runyard.agent.v1.Agent/Surveyed", Whom::Agents),
    Rule::new("/runyard.agent.v1.Agent/Enter", Whom::Agents).traffic(Stream),
    Rule::new("/runyard.agent.v1.Agent/Renew", Whom::Agents),
    // Noted by the service, which knows for what worker they were.
    Rule::new("/runyard.agent.v1.Agent/Secrets", Whom::Agents),
    Rule::new("/runyard.peer.v1.Group/Enter", Whom::Newcomers).audited(),
    Rule::new("/runyard.peer.v1.Peer/Deliver", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Snapshot", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Announce", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Reach", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Digest", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Renew", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Certificates", Whom::Peers),
    Rule::new("/runyard.peer.v1.Peer/Audit", Whom::Peers),
];

/// HTTP.
pub(crate) const ROUTES: &[Rule] = &[
    Rule::new("/healthz", Whom::Everybody),
    Rule::new("/readyz", Whom::Everybody),
    Rule::new("/", Whom::Everybody),
    Rule::new("/page.js", Whom::Everybody),
    Rule::new("/page.css", Whom::Everybody),
    Rule::new("/icon.svg", Whom::Everybody),
    Rule::new("/login", Whom::Everybody).audited(),
    Rule::new("/logout", Whom::Everybody),
    users("/metrics", Viewer, Scope::All).giving_back(),
    Rule::new("/api/v1/status", ANY_USER),
    users("/api/v1/runs", Viewer, Scope::Project),
    users("/api/v1/runs/{run}", Viewer, Scope::Project),
    users("/api/v1/nodes", Viewer, Scope::Somewhere),
    users("/api/v1/nodes/{node}", Viewer, Scope::Somewhere),
    users("/api/v1/models", Viewer, Scope::Project),
    users("/api/v1/models/{model}", Viewer, Scope::Project),
    users("/api/v1/deployments", Viewer, Scope::Project),
    users("/api/v1/deployments/{deployment}", Viewer, Scope::Project),
    users("/api/v1/events", Viewer, Scope::Project),
    users("/api/v1/events/stream", Viewer, Scope::Project).traffic(Stream),
    users("/api/v1/logs/{*target}", Viewer, Scope::Project).traffic(Stream),
];

/// The rule of a call or route.
pub(crate) fn find(rules: &'static [Rule], call: &str) -> Option<&'static Rule> {
    rules.iter().find(|rule| rule.call == call)
}

/// Returns the rule for the path of a request that has not been routed yet.
///
/// A route that ends in `{*name}` matches every path below it. Routes with other parameters are not matched, so they
/// must keep the default consistency and traffic class.
pub(crate) fn for_path(path: &str) -> Option<&'static Rule> {
    find(CALLS, path).or_else(|| {
        ROUTES.iter().find(|rule| match rule.call.split_once("{*") {
            Some((prefix, _)) => path.starts_with(prefix),
            None => rule.call == path,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_path_finds_its_traffic_class() {
        for (path, traffic) in [
            ("/runyard.agent.v1.Agent/Heartbeat", Some(Control)),
            ("/runyard.v1.Blobs/PutChunks", Some(Bulk)),
            ("/runyard.v1.Blobs/ReadChunks", Some(Download)),
            ("/runyard.v1.Runs/Submit", Some(TrafficClass::Default)),
            ("/api/v1/events/stream", Some(Stream)),
            ("/api/v1/logs/churn-1/train", Some(Stream)),
            ("/runyard.v1.Runs/Unknown", None),
        ] {
            assert_eq!(for_path(path).map(|rule| rule.traffic), traffic, "{path}");
        }
    }

    #[test]
    fn routes_have_no_policy_that_would_be_ignored() {
        for rule in ROUTES {
            // Followers serve reads over gRPC only.
            assert_eq!(rule.consistency, ReadConsistency::Leader, "{}", rule.call);
            let path = rule.call.replace(['{', '*', '}'], "");
            let traffic = for_path(&path).map_or(TrafficClass::Default, |found| found.traffic);
            assert_eq!(traffic, rule.traffic, "{}", rule.call);
        }
    }
}
