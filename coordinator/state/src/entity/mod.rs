//! The entities of the replicated state, one per file. They are plain data that only `apply`
//! changes.

mod archive;
mod binding;
mod ca;
mod checkpoint;
mod deployment;
mod maintenance;
mod model;
mod node;
mod peer;
mod quota;
mod reservation;
mod run;
mod secret;
mod settings;
mod task;
mod token;
mod upgrade;
mod user;

pub use archive::{Archive, DeletedRuns, PipelineArchive};
pub use binding::JoinBinding;
pub use ca::{CaBundle, StoredCa};
pub use checkpoint::{Checkpoint, CheckpointPart, CheckpointProgress, CheckpointRef};
pub use deployment::{Deployment, PythonEnvironment, Revision, RevisionSpec, RevisionState};
pub use maintenance::{Maintenance, NodeSelector};
pub use model::{Alias, AliasMove, Model, ModelVersion, VersionStatus};
pub use node::{AllocatedResources, Eligibility, Liveness, Node, NodeDevice, NodeReachability};
pub use peer::{Peer, PendingReplacement};
pub use quota::Quota;
pub use reservation::PreemptionReservation;
pub use run::{GitInfo, ResourceUsage, Run, RunState, StageProgress};
pub use secret::{Ciphertext, EncryptionKeyChain, Secret};
pub use settings::{
    BackupSchedule, BackupStatus, ClusterSettings, CompletedBackup, ReleaseVersion,
};
pub use task::{
    ArchivedAttempts, Attempt, DeviceUse, GateDecision, GateOutcome, GateVerdict, OutputRoot,
    ResolvedInput, ResolvedSource, SealProgress, StopRequest, Task, TaskResult, TaskState, Worker,
    WorkerPhase,
};
pub use token::{JoinedMember, Token, TokenKind};
pub use upgrade::{AgentBinary, NodeUpgrade, NodeUpgradeOrder, Upgrade, UpgradeState};
pub use user::{Grants, Role, User};
