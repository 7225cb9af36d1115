//! The policy of every RPC and HTTP route, one row each: who may call it, what the audit log records, which coordinator
//! may answer it, and which connection carries it to the leader.
//!
//! A request without a row is refused, and a test compares the rows with the protobuf descriptors. This module imports
//! nothing else of this crate.

use CapturedRead::{Files, Replay};
use Role::{Admin, Operator, Submitter, Viewer};
use TrafficClass::{Bulk, Control, Download, Stream};
use runyard_state::entity::Role;

/// Returns whether a request stops work, frees resources or reports status, and so is admitted
/// under memory pressure.
pub fn is_exempt_from_memory_limit(path: &str) -> bool {
    let policy = match path.strip_prefix("/api/v1/rpc/") {
        Some(name) => RPCS.iter().find(|policy| policy.name() == name),
        None => find_policy(RPCS, path).or_else(|| find_policy(ROUTES, path)),
    };
    policy.is_some_and(|policy| policy.is_exempt_from_memory_limit)
}

/// The policy of one RPC or HTTP route.
#[derive(Debug, Clone, Copy)]
pub struct RpcPolicy {
    /// The gRPC method path or the HTTP route pattern.
    pub path: &'static str,
    pub callers: CallerKind,
    /// The role that is required instead when a particular field is set.
    pub conditional_role: Option<ConditionalRole>,
    /// The number of the field that names what the request acts on (the audit subject); 0 if there
    /// is none.
    pub subject_field: u32,
    /// Further request fields to record in the audit log.
    pub audit_fields: &'static [AuditField],
    /// Whether every request is audited, rather than only refusals.
    pub is_audited: bool,
    /// How the response can contain captured traffic. A request for which it may is audited too.
    pub captured_read: Option<CapturedRead>,
    /// Whether the request stops work, frees resources or reports status. Such requests are
    /// admitted even when there is no memory for new work.
    pub is_exempt_from_memory_limit: bool,
    /// Whether the client may stream for an unlimited time. Such requests have their own limits.
    pub is_long_running: bool,
    /// Whether the web UI's JSON bridge serves the method. Such a method must neither reveal a secret
    /// nor change who has access.
    pub allows_browser: bool,
    /// Whether a follower may answer it.
    pub consistency: ReadConsistency,
    /// Whether it is needed to recover a cluster that has lost its majority. A stale read of it has no age limit.
    pub is_for_recovery: bool,
    /// Which connection a follower forwards it on.
    pub traffic: TrafficClass,
}

/// A way in which users can read a deployment's captured traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CapturedRead {
    /// The response has the content of stored files, or tells where to get it.
    Files,
    /// The response quotes the replayed requests of the deployment that is the audit subject.
    Replay,
}

/// Which coordinator may answer a request, and from how old a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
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
pub enum TrafficClass {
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

/// A request field to record in the audit log: its number and its label.
#[derive(Debug, Clone, Copy)]
pub enum AuditField {
    Text(u32, &'static str),
    Number(u32, &'static str),
    Flag(u32, &'static str),
    /// A flag or message field with one label for when it is set and another for when it is not.
    Either(u32, &'static str, &'static str),
}

/// The kind of caller that may send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerKind {
    Everybody,
    /// Hosts with a join token, which the service verifies.
    JoiningHosts,
    /// Autoscalers with a pool token, which the service verifies.
    Autoscalers,
    /// Agents with a client certificate. The service checks which node it belongs to.
    Agents,
    /// Other coordinators, on the peer port.
    Peers,
    Users(RequiredRole),
    /// Users with the role, and agents that have work in the project.
    UsersAndAgents(RequiredRole),
}

/// The role that a user needs, and its scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredRole {
    /// `None` accepts any valid token.
    pub role: Option<Role>,
    pub scope: RoleScope,
}

/// The scope in which the role must be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleScope {
    /// The project named by field 1, or by `?project=` over HTTP.
    Project,
    /// The project named by the field with this number, or all projects if that field is empty.
    ProjectOrAll(u32),
    AllProjects,
    /// Any project. The response is filtered to what the caller may see.
    AnyProject,
}

/// A higher role that is required when a particular field is set.
#[derive(Debug, Clone, Copy)]
pub struct ConditionalRole {
    pub field: u32,
    /// Describes the condition in the generated docs.
    pub condition: &'static str,
    pub required: RequiredRole,
}

impl RpcPolicy {
    const fn new(path: &'static str, callers: CallerKind) -> Self {
        Self {
            path,
            callers,
            conditional_role: None,
            subject_field: 0,
            audit_fields: &[],
            is_audited: false,
            captured_read: None,
            is_exempt_from_memory_limit: false,
            is_long_running: false,
            allows_browser: false,
            consistency: ReadConsistency::Leader,
            is_for_recovery: false,
            traffic: TrafficClass::Default,
        }
    }
    /// Returns the display name: `Runs/Submit` for an RPC, or the path for a route.
    pub fn name(&self) -> &'static str {
        let service = self.path.strip_prefix("/runyard.").and_then(|path| path.rsplit_once('.'));
        service.map_or(self.path, |(_, name)| name)
    }
    const fn subject_field(self, subject_field: u32) -> Self {
        Self { subject_field, ..self }
    }
    const fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }
    const fn reads(self, read: CapturedRead) -> Self {
        Self { captured_read: Some(read), ..self }
    }
    const fn exempt_from_memory_limit(self) -> Self {
        Self { is_exempt_from_memory_limit: true, ..self }
    }
    const fn long_running(self) -> Self {
        Self { is_long_running: true, ..self }
    }
    const fn browser(self) -> Self {
        Self { allows_browser: true, ..self }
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
    const fn audit_fields(self, audit_fields: &'static [AuditField]) -> Self {
        Self { audit_fields, ..self }
    }
    /// Requires `role` in `scope` instead if `field` is set. The docs show `condition`.
    const fn role_if_set(
        self,
        field: u32,
        condition: &'static str,
        role: Role,
        scope: RoleScope,
    ) -> Self {
        let required = RequiredRole { role: Some(role), scope };
        Self { conditional_role: Some(ConditionalRole { field, condition, required }), ..self }
    }
}

/// Returns a policy that admits users who have `role` in `scope`.
pub const fn users(path: &'static str, role: Role, scope: RoleScope) -> RpcPolicy {
    RpcPolicy::new(path, CallerKind::Users(RequiredRole { role: Some(role), scope }))
}

/// Returns a policy that admits any valid token. `scope` gives the audit record its project.
const fn any_user(path: &'static str, scope: RoleScope) -> RpcPolicy {
    RpcPolicy::new(path, CallerKind::Users(RequiredRole { role: None, scope }))
}

const fn blob_rpc(path: &'static str, role: Role) -> RpcPolicy {
    let required = RequiredRole { role: Some(role), scope: RoleScope::Project };
    RpcPolicy::new(path, CallerKind::UsersAndAgents(required)).traffic(Bulk)
}

/// Any user with a valid token, regardless of role.
const ANY_USER: CallerKind =
    CallerKind::Users(RequiredRole { role: None, scope: RoleScope::AnyProject });

/// The policies of all gRPC methods. The numbers are protobuf field numbers of the request message.
pub static RPCS: &[RpcPolicy] = &[
    // The service sets the audit subject, because it assigns the run's name.
    users("/runyard.v1.Runs/Submit", Submitter, RoleScope::Project).audited(),
    users("/runyard.v1.Runs/Plan", Viewer, RoleScope::Project),
    users("/runyard.v1.Runs/Get", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Runs/List", Viewer, RoleScope::Project).browser().follower_read(),
    // The handler also checks the role that the stage names.
    users("/runyard.v1.Runs/DecideStage", Submitter, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(3, "stage"),
            AuditField::Either(4, "approve", "reject"),
            AuditField::Text(5, "reason"),
        ]),
    users("/runyard.v1.Runs/Cancel", Submitter, RoleScope::Project)
        .browser()
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "reason")]),
    users("/runyard.v1.Runs/Retry", Submitter, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "stage")]),
    users("/runyard.v1.Runs/Label", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "title"), AuditField::Flag(6, "check_only")]),
    users("/runyard.v1.Runs/Delete", Operator, RoleScope::Project).subject_field(2).audited(),
    users("/runyard.v1.Runs/Why", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Runs/Lineage", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Runs/Events", Viewer, RoleScope::Project)
        .browser()
        .follower_read()
        .traffic(Stream),
    users("/runyard.v1.Runs/Logs", Viewer, RoleScope::Project)
        .browser()
        .stale_read()
        .traffic(Stream)
        .subject_field(2)
        .role_if_set(10, "for agent logs (`system`)", Operator, RoleScope::AllProjects),
    users("/runyard.v1.Runs/Metrics", Viewer, RoleScope::Project).browser().stale_read(),
    // Only the leader has what MLflow clients have logged.
    users("/runyard.v1.Experiments/SearchRuns", Viewer, RoleScope::Project).browser(),
    users("/runyard.v1.Experiments/CompareRuns", Viewer, RoleScope::Project).browser(),
    users("/runyard.v1.Sweeps/GetSweep", Viewer, RoleScope::Project).browser().stale_read(),
    // To reopen a sweep, the service requires the role that a retry of its run does.
    users("/runyard.v1.Sweeps/ExtendSweep", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(3, "stage"),
            AuditField::Number(4, "trials"),
            AuditField::Number(5, "gpu_ms"),
        ]),
    users("/runyard.v1.Sweeps/StopSweep", Submitter, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "stage"), AuditField::Flag(4, "now")]),
    // The service requires the operator role if a new version triggers a run with an operator's rights.
    users("/runyard.v1.Datasets/Add", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(3, "root"),
            AuditField::Text(4, "in_place"),
            AuditField::Flag(6, "check_only"),
        ]),
    users("/runyard.v1.Datasets/List", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Datasets/Get", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Datasets/SetAlias", Operator, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(3, "alias"),
            AuditField::Number(4, "version"),
            AuditField::Flag(5, "remove"),
        ]),
    users("/runyard.v1.Datasets/Remove", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .role_if_set(95, "erasing (`force`)", Admin, RoleScope::Project)
        .audit_fields(&[AuditField::Number(3, "version"), AuditField::Flag(95, "force")]),
    users("/runyard.v1.Datasets/ListTriggers", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Datasets/RemoveTrigger", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Models/AddModel", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited()
        .role_if_set(7, "setting an alias (`alias`)", Operator, RoleScope::Project)
        .audit_fields(&[
            AuditField::Text(3, "root"),
            AuditField::Text(7, "alias"),
            AuditField::Flag(8, "check_only"),
        ]),
    users("/runyard.v1.Models/UpdateModel", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "selector")]),
    users("/runyard.v1.Models/RemoveModel", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Number(3, "version")]),
    users("/runyard.v1.Provenance/Trace", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Provenance/Reproduce", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Provenance/CompareReproduction", Viewer, RoleScope::Project),
    users("/runyard.v1.Models/ListModels", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/GetModel", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/SetAlias", Operator, RoleScope::Project)
        .subject_field(2)
        .audited()
        .role_if_set(6, "overriding its gate (`override_reason`)", Admin, RoleScope::Project)
        .audit_fields(&[
            AuditField::Text(3, "alias"),
            AuditField::Number(4, "version"),
            AuditField::Flag(5, "remove"),
            AuditField::Text(6, "override_reason"),
        ]),
    users("/runyard.v1.Models/GetGate", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/DecideGate", Operator, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Either(3, "approve", "reject"), AuditField::Text(4, "reason")]),
    users("/runyard.v1.Models/OverrideGate", Admin, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "reason")]),
    users("/runyard.v1.Models/ListDeployments", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/ListReleases", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/GetDeployment", Viewer, RoleScope::Project)
        .subject_field(2)
        .reads(Replay)
        .browser()
        .stale_read(),
    users("/runyard.v1.Models/GetDeploymentTraffic", Viewer, RoleScope::Project).browser(),
    users("/runyard.v1.Models/ListPins", Viewer, RoleScope::Project).browser().stale_read(),
    users("/runyard.v1.Models/Pin", Operator, RoleScope::Project)
        .browser()
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "reason")]),
    users("/runyard.v1.Models/Unpin", Operator, RoleScope::Project)
        .browser()
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(3, "reason"),
            AuditField::Flag(4, "restore"),
            AuditField::Flag(5, "dry_run"),
        ]),
    users("/runyard.v1.Models/RollbackModel", Operator, RoleScope::Project)
        .browser()
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Number(3, "to_version"), AuditField::Text(4, "reason")]),
    users("/runyard.v1.Models/Rollback", Operator, RoleScope::Project)
        .browser()
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Number(3, "to_revision"), AuditField::Text(4, "reason")]),
    // Anything but a submitter's approval of a step needs a higher role, which the handler checks.
    users("/runyard.v1.Models/ControlRollout", Submitter, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "action"), AuditField::Text(4, "reason")]),
    users("/runyard.v1.Models/ScaleDeployment", Operator, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Number(3, "replicas")]),
    // The handler requires an operator if the labels can get production retrained or rolled back.
    users("/runyard.v1.Models/AddLabels", Submitter, RoleScope::Project)
        .long_running()
        .traffic(Bulk)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "key"), AuditField::Number(4, "total")]),
    users("/runyard.v1.Models/AddPredictions", Submitter, RoleScope::Project)
        .long_running()
        .traffic(Bulk)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Number(3, "total")]),
    users("/runyard.v1.Models/RestartDeployment", Operator, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Models/ListApiKeys", Viewer, RoleScope::Project).stale_read(),
    users("/runyard.v1.Models/AddApiKey", Operator, RoleScope::Project)
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "name")]),
    users("/runyard.v1.Models/RemoveApiKey", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "name")]),
    users("/runyard.v1.Models/RequireApiKeys", Operator, RoleScope::Project)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Models/DisableApiKeys", Operator, RoleScope::Project)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Models/RemoveDeployment", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Pipelines/List", Viewer, RoleScope::Project).browser(),
    // It makes the leader fetch from the git server.
    users("/runyard.v1.Pipelines/GetParameters", Submitter, RoleScope::Project).browser(),
    // The service sets the audit subject of these two to the new run. Only an operator's run may promote.
    users("/runyard.v1.Pipelines/Start", Submitter, RoleScope::Project)
        .browser()
        .audited()
        .audit_fields(&[
            AuditField::Text(2, "repository"),
            AuditField::Text(3, "file"),
            AuditField::Text(4, "ref"),
            AuditField::Flag(6, "no_promote"),
        ]),
    users("/runyard.v1.Pipelines/Repeat", Submitter, RoleScope::Project)
        .browser()
        .audited()
        .audit_fields(&[AuditField::Text(2, "run")]),
    // The service requires an admin of all projects for a local path, and adds the URL to the audit
    // record once it is known to hold no credentials.
    users("/runyard.v1.Repositories/AddRepository", Admin, RoleScope::Project)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Repositories/UpdateRepository", Admin, RoleScope::Project)
        .subject_field(2)
        .audited(),
    // Only the leader knows how the last polls went.
    users("/runyard.v1.Repositories/ListRepositories", Viewer, RoleScope::Project),
    users("/runyard.v1.Repositories/GetRepository", Viewer, RoleScope::Project),
    users("/runyard.v1.Repositories/PollRepository", Submitter, RoleScope::Project)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Repositories/PauseRepository", Operator, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Either(3, "pause", "resume")]),
    users("/runyard.v1.Repositories/RemoveRepository", Admin, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Repositories/ApproveRun", Operator, RoleScope::Project)
        .browser()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Storage/GetRetention", Viewer, RoleScope::ProjectOrAll(1)),
    users("/runyard.v1.Storage/SetRetention", Admin, RoleScope::ProjectOrAll(1))
        .audited()
        .audit_fields(&[
            AuditField::Text(2, "outputs"),
            AuditField::Text(3, "checkpoints"),
            AuditField::Text(4, "logs"),
            AuditField::Text(5, "cache"),
        ]),
    users("/runyard.v1.Storage/MeasureStorage", Viewer, RoleScope::ProjectOrAll(1)).traffic(Stream),
    users("/runyard.v1.Storage/ExplainStorage", Viewer, RoleScope::Project).traffic(Stream),
    users("/runyard.v1.Storage/CleanUpRemoved", Operator, RoleScope::Project)
        .traffic(Stream)
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Storage/CollectStorage", Admin, RoleScope::ProjectOrAll(1))
        .traffic(Stream)
        .audited()
        .audit_fields(&[AuditField::Number(3, "grace_ms"), AuditField::Flag(2, "dry_run")]),
    users("/runyard.v1.Storage/CheckStorage", Operator, RoleScope::ProjectOrAll(1))
        .traffic(Stream)
        .audited(),
    blob_rpc("/runyard.v1.Blobs/FindMissing", Viewer),
    blob_rpc("/runyard.v1.Blobs/ReadChunks", Viewer).reads(Files).stale_read().traffic(Download),
    blob_rpc("/runyard.v1.Blobs/LocateChunks", Viewer).reads(Files).stale_read(),
    blob_rpc("/runyard.v1.Blobs/PackStatus", Submitter),
    blob_rpc("/runyard.v1.Blobs/UploadPack", Submitter).long_running(),
    blob_rpc("/runyard.v1.Blobs/PutChunks", Submitter),
    blob_rpc("/runyard.v1.Blobs/BeginDirectUpload", Submitter),
    blob_rpc("/runyard.v1.Blobs/FinishDirectUpload", Submitter),
    blob_rpc("/runyard.v1.Blobs/PresignChunks", Viewer).reads(Files).stale_read(),
    // The service checks who owns the worker.
    users("/runyard.v1.Workers/Open", Submitter, RoleScope::Project)
        .traffic(Stream)
        .subject_field(2)
        .audited()
        .long_running(),
    RpcPolicy::new("/runyard.v1.Fleet/Status", ANY_USER)
        .browser()
        .stale_read()
        .for_recovery()
        .exempt_from_memory_limit(),
    RpcPolicy::new("/runyard.v1.Fleet/CreateLoginCode", ANY_USER)
        .exempt_from_memory_limit()
        .audited(),
    users("/runyard.v1.Fleet/ListNodes", Viewer, RoleScope::AnyProject).browser().stale_read(),
    users("/runyard.v1.Fleet/GetNode", Viewer, RoleScope::AnyProject).browser().stale_read(),
    users("/runyard.v1.Fleet/CheckNode", Operator, RoleScope::AllProjects).subject_field(1),
    users("/runyard.v1.Fleet/NodeCache", Operator, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Either(2, "prune", "look")]),
    users("/runyard.v1.Fleet/UpgradeNodes", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            AuditField::Number(5, "max_unavailable"),
            AuditField::Number(6, "max_unavailable_percent"),
            AuditField::Number(7, "settle_ms"),
        ]),
    users("/runyard.v1.Fleet/GetUpgrade", Viewer, RoleScope::AnyProject).stale_read(),
    users("/runyard.v1.Fleet/SteerUpgrade", Admin, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "reason")]),
    users("/runyard.v1.Fleet/ListCertificates", Viewer, RoleScope::AnyProject).stale_read(),
    users("/runyard.v1.Fleet/RotateAuthority", Admin, RoleScope::AllProjects)
        .audited()
        .audit_fields(&[AuditField::Flag(1, "finish"), AuditField::Flag(2, "force")]),
    users("/runyard.v1.Fleet/RotateCertificate", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "peer")]),
    users("/runyard.v1.Fleet/SetEligibility", Operator, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "eligibility"), AuditField::Text(3, "reason")]),
    users("/runyard.v1.Fleet/TaintNode", Operator, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "add"), AuditField::Text(3, "remove")]),
    users("/runyard.v1.Fleet/LabelNode", Operator, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "add"), AuditField::Text(3, "remove")]),
    users("/runyard.v1.Fleet/ListMaintenance", Viewer, RoleScope::AnyProject)
        .browser()
        .stale_read(),
    users("/runyard.v1.Fleet/PlanMaintenance", Operator, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            AuditField::Text(2, "label"),
            AuditField::Number(3, "from_ms"),
            AuditField::Number(4, "lasts_ms"),
            AuditField::Text(6, "reason"),
        ]),
    users("/runyard.v1.Fleet/CancelMaintenance", Operator, RoleScope::AllProjects)
        .audited()
        .audit_fields(&[AuditField::Number(1, "number")]),
    users("/runyard.v1.Fleet/RemoveNode", Operator, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Flag(2, "force")]),
    RpcPolicy::new("/runyard.v1.Fleet/ReportPool", CallerKind::Autoscalers)
        .exempt_from_memory_limit(),
    RpcPolicy::new("/runyard.v1.Fleet/ChangePool", CallerKind::Autoscalers).audited(),
    users("/runyard.v1.Fleet/StopOrphan", Operator, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(1, "node"), AuditField::Text(3, "reason")]),
    users("/runyard.v1.Fleet/CreateToken", Admin, RoleScope::ProjectOrAll(4))
        .subject_field(2)
        .audited()
        .audit_fields(&[
            AuditField::Text(1, "kind"),
            AuditField::Text(5, "role"),
            AuditField::Number(3, "ttl_ms"),
        ]),
    users("/runyard.v1.Fleet/CreateMlflowToken", Viewer, RoleScope::Project)
        .audited()
        .audit_fields(&[AuditField::Number(2, "ttl_ms")]),
    // The handlers of these two require the admin role, except for the caller's own MLflow tokens.
    any_user("/runyard.v1.Fleet/ListTokens", RoleScope::ProjectOrAll(1)).follower_read(),
    any_user("/runyard.v1.Fleet/RevokeToken", RoleScope::ProjectOrAll(2))
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited(),
    users("/runyard.v1.Fleet/ListUsers", Admin, RoleScope::ProjectOrAll(1)).stale_read(),
    users("/runyard.v1.Fleet/SetUser", Admin, RoleScope::ProjectOrAll(1))
        .subject_field(2)
        .audited()
        .audit_fields(&[AuditField::Text(3, "role"), AuditField::Flag(4, "disabled")]),
    users("/runyard.v1.Fleet/RemoveUser", Admin, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited(),
    users("/runyard.v1.Fleet/GetSso", Admin, RoleScope::AllProjects).stale_read(),
    // The service adds the issuer to the audit record once it is known to hold no credentials.
    users("/runyard.v1.Fleet/SetSso", Admin, RoleScope::AllProjects).audited().audit_fields(&[
        AuditField::Text(2, "client_id"),
        AuditField::Text(5, "groups_claim"),
        AuditField::Number(7, "login_ttl_ms"),
    ]),
    users("/runyard.v1.Fleet/MapSsoGroup", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            AuditField::Text(2, "in_project"),
            AuditField::Text(3, "role"),
            AuditField::Text(580, "email"),
            AuditField::Text(581, "hosted_domain"),
        ]),
    users("/runyard.v1.Fleet/RemoveSso", Admin, RoleScope::AllProjects).audited(),
    RpcPolicy::new("/runyard.v1.Fleet/BeginLogin", CallerKind::Everybody),
    // The service verifies the one-time code.
    RpcPolicy::new("/runyard.v1.Fleet/FinishLogin", CallerKind::Everybody).audited(),
    users("/runyard.v1.Fleet/ListProjects", Viewer, RoleScope::AnyProject).stale_read(),
    // Only the leader has the repositories' pipelines. It precedes removals, which are exempt too.
    users("/runyard.v1.Fleet/ListDependents", Admin, RoleScope::ProjectOrAll(1))
        .exempt_from_memory_limit(),
    users("/runyard.v1.Fleet/ListSecrets", Submitter, RoleScope::Project).stale_read(),
    users("/runyard.v1.Fleet/SetSecret", Admin, RoleScope::Project).subject_field(2).audited(),
    users("/runyard.v1.Fleet/RemoveSecret", Admin, RoleScope::Project)
        .exempt_from_memory_limit()
        .subject_field(2)
        .audited(),
    users("/runyard.v1.Fleet/RotateSealingKey", Admin, RoleScope::AllProjects).audited(),
    users("/runyard.v1.Fleet/ListQuotas", Viewer, RoleScope::AnyProject).browser().stale_read(),
    users("/runyard.v1.Fleet/SetQuota", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[
            AuditField::Number(2, "runs"),
            AuditField::Number(3, "tasks"),
            AuditField::Flag(4, "unlimited_runs"),
            AuditField::Flag(5, "unlimited_tasks"),
            AuditField::Number(6, "stored_bytes"),
            AuditField::Flag(7, "unlimited_stored"),
            AuditField::Number(8, "gpus"),
            AuditField::Flag(9, "unlimited_gpus"),
            AuditField::Number(10, "weight"),
        ]),
    // Only the leader knows the reservations, on which the order depends.
    users("/runyard.v1.Fleet/GetQueue", Viewer, RoleScope::AnyProject).browser(),
    users("/runyard.v1.Fleet/GetUsage", Viewer, RoleScope::AnyProject).browser().follower_read(),
    // Each coordinator has its own audit log.
    users("/runyard.v1.Fleet/Audit", Admin, RoleScope::AllProjects).follower_read().audited(),
    users("/runyard.v1.Fleet/Backup", Admin, RoleScope::AllProjects)
        .follower_read()
        .for_recovery()
        .audited(),
    users("/runyard.v1.Fleet/MoveBlobs", Admin, RoleScope::AllProjects).subject_field(1).audited(),
    // The flag `two` lets both coordinators vote in a cluster of only two.
    users("/runyard.v1.Fleet/AddPeer", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Flag(2, "two")]),
    users("/runyard.v1.Fleet/ReplacePeer", Admin, RoleScope::AllProjects)
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "host")]),
    users("/runyard.v1.Fleet/ListBackups", Admin, RoleScope::AllProjects)
        .stale_read()
        .for_recovery(),
    users("/runyard.v1.Fleet/ScheduleBackups", Admin, RoleScope::AllProjects)
        .audited()
        .audit_fields(&[
            AuditField::Number(1, "every_ms"),
            AuditField::Number(2, "keep"),
            AuditField::Flag(3, "off"),
        ]),
    users("/runyard.v1.Fleet/RemovePeer", Admin, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Flag(2, "two")]),
    users("/runyard.v1.Fleet/TransferLeader", Admin, RoleScope::AllProjects)
        .exempt_from_memory_limit()
        .subject_field(1)
        .audited()
        .audit_fields(&[AuditField::Text(2, "to")]),
    users("/runyard.v1.Fleet/Finalize", Admin, RoleScope::AllProjects)
        .audited()
        .audit_fields(&[AuditField::Text(1, "oldest_agent")]),
    RpcPolicy::new("/runyard.agent.v1.Enrol/Join", CallerKind::JoiningHosts).audited(),
    RpcPolicy::new("/runyard.agent.v1.Agent/Session", CallerKind::Agents).traffic(Control),
    RpcPolicy::new("/runyard.agent.v1.Agent/Heartbeat", CallerKind::Agents).traffic(Control),
    RpcPolicy::new("/runyard.agent.v1.Agent/Seal", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/PlanKeptFiles", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/KeepFiles", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/UploadCapture", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/RecordRequests", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/AddPredictions", CallerKind::Agents)
        .long_running()
        .traffic(Bulk),
    RpcPolicy::new("/runyard.agent.v1.Agent/Tail", CallerKind::Agents).traffic(Stream),
    // Reports host diagnostics.
    RpcPolicy::new("/runyard.agent.v1.Agent/Checked", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/Measure", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/Cached", CallerKind::Agents),
    // Reports an input's fingerprint.
    RpcPolicy::new("/runyard.agent.v1.Agent/Surveyed", CallerKind::Agents),
    // Tunnels a user's exec session.
    RpcPolicy::new("/runyard.agent.v1.Agent/Enter", CallerKind::Agents).traffic(Stream),
    // Tunnels a stage's MLflow request, which is checked against `runyard_mlflow::policy`.
    RpcPolicy::new("/runyard.agent.v1.Agent/Track", CallerKind::Agents).traffic(Stream),
    RpcPolicy::new("/runyard.agent.v1.Agent/Renew", CallerKind::Agents),
    RpcPolicy::new("/runyard.agent.v1.Agent/CertifyGateway", CallerKind::Agents).audited(),
    // Audited by the service, which knows which worker the secrets are for.
    RpcPolicy::new("/runyard.agent.v1.Agent/Secrets", CallerKind::Agents),
    RpcPolicy::new("/runyard.peer.v1.Group/Enter", CallerKind::JoiningHosts).audited(),
    RpcPolicy::new("/runyard.peer.v1.Peer/Deliver", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Snapshot", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Announce", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Reach", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/CheckBlobs", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/HoldCollection", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Digest", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Renew", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Certificates", CallerKind::Peers),
    RpcPolicy::new("/runyard.peer.v1.Peer/Audit", CallerKind::Peers),
];

/// The policies of all HTTP routes.
pub static ROUTES: &[RpcPolicy] = &[
    RpcPolicy::new("/healthz", CallerKind::Everybody),
    RpcPolicy::new("/readyz", CallerKind::Everybody),
    RpcPolicy::new("/", CallerKind::Everybody),
    // The web UI's static files.
    RpcPolicy::new("/{file}", CallerKind::Everybody),
    RpcPolicy::new("/login", CallerKind::Everybody).audited(),
    RpcPolicy::new("/logout", CallerKind::Everybody),
    RpcPolicy::new("/api/v1/sso", CallerKind::Everybody),
    // These two wait for the identity provider, and have limits of their own.
    RpcPolicy::new("/sso/start", CallerKind::Everybody),
    RpcPolicy::new("/sso/callback", CallerKind::Everybody).audited(),
    // The handler verifies the webhook's signature.
    RpcPolicy::new("/hooks/{project}/{repository}", CallerKind::Everybody),
    users("/metrics", Viewer, RoleScope::AllProjects).exempt_from_memory_limit(),
    RpcPolicy::new("/api/v1/status", ANY_USER),
    RpcPolicy::new("/api/v1/me", ANY_USER).exempt_from_memory_limit(),
    // The method's own rule applies as well.
    RpcPolicy::new("/api/v1/rpc/{*method}", ANY_USER).exempt_from_memory_limit().traffic(Stream),
    users("/api/v1/runs", Viewer, RoleScope::Project),
    users("/api/v1/runs/{run}", Viewer, RoleScope::Project),
    users("/api/v1/nodes", Viewer, RoleScope::AnyProject),
    users("/api/v1/nodes/{node}", Viewer, RoleScope::AnyProject),
    users("/api/v1/models", Viewer, RoleScope::Project),
    users("/api/v1/models/{model}", Viewer, RoleScope::Project),
    users("/api/v1/datasets", Viewer, RoleScope::Project),
    users("/api/v1/datasets/{dataset}", Viewer, RoleScope::Project),
    users("/api/v1/deployments", Viewer, RoleScope::Project),
    users("/api/v1/deployments/{deployment}", Viewer, RoleScope::Project).reads(Replay),
    users("/api/v1/events", Viewer, RoleScope::Project),
    users("/api/v1/events/stream", Viewer, RoleScope::Project).traffic(Stream),
    users("/api/v1/logs/{*target}", Viewer, RoleScope::Project).traffic(Stream),
    users("/api/v1/log-lines/{*target}", Viewer, RoleScope::Project).traffic(Stream),
    users("/api/v1/log-search/{*target}", Viewer, RoleScope::Project),
    users("/api/v1/log-file/{*target}", Viewer, RoleScope::Project).traffic(Stream),
    users("/api/v1/files", Viewer, RoleScope::Project),
    users("/api/v1/file", Viewer, RoleScope::Project).reads(Files).traffic(Download),
    users("/api/v1/logged-models/{run}", Viewer, RoleScope::Project),
    users("/api/v1/table", Viewer, RoleScope::Project).reads(Files).traffic(Stream),
    users("/api/v1/gate-diff/{*gate}", Viewer, RoleScope::Project).reads(Files).traffic(Stream),
    users("/api/v1/dataset-diff", Viewer, RoleScope::Project).reads(Files).traffic(Stream),
];

/// Returns the policy of an RPC or route, by exact path.
pub fn find_policy(policies: &'static [RpcPolicy], path: &str) -> Option<&'static RpcPolicy> {
    policies.iter().find(|policy| policy.path == path)
}

/// Returns the rule for the path of a request that has not been routed yet.
///
/// A route that ends in `{*name}` matches every path below it. Routes with other parameters are not matched, so they
/// must keep the default consistency and traffic class.
pub fn for_path(path: &str) -> Option<&'static RpcPolicy> {
    find_policy(RPCS, path).or_else(|| {
        ROUTES.iter().find(|policy| match policy.path.split_once("{*") {
            Some((prefix, _)) => path.starts_with(prefix),
            None => policy.path == path,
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
            assert_eq!(rule.consistency, ReadConsistency::Leader, "{}", rule.path);
            let path = rule.path.replace(['{', '*', '}'], "");
            let traffic = for_path(&path).map_or(TrafficClass::Default, |found| found.traffic);
            assert_eq!(traffic, rule.traffic, "{}", rule.path);
        }
    }
}
