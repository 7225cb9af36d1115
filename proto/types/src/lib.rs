//! IDs, units and persisted messages shared by all crates.
//!
//! Invariant: nothing in this crate reads a clock, a file, the network or a source of randomness.

mod calendar;
mod capture;
mod codec;
mod constraint_error;
mod constraints;
mod digest;
mod frozen_text;
mod gpu_model;
mod gpu_share;
mod ids;
mod image;
mod keys;
mod lease;
mod metric;
mod node_fault;
mod price;
mod quote;
mod reads;
mod resources;
mod serving;
pub mod states;
mod status;
mod units;

pub use calendar::{civil_date, format_utc_minute};
pub use capture::{CaptureSettings, FileSettings, LabelSettings};
pub use codec::{DecodeError, decode, encode, encode_into};
pub use constraint_error::ConstraintError;
pub use constraints::{
    Arch, Constraints, DeviceVersions, Label, POOL_LABEL, POOL_TOLERATION, PROTECTS_CACHES_LABEL,
    Taint, Unmet, VersionNumber, VersionRange,
};
pub use digest::{Digest, DigestError};
pub use frozen_text::FrozenText;
pub use gpu_share::{GpuShare, WHOLE_GPU, mig_profile};
pub use ids::{
    AliasName, DatasetName, DeploymentName, IdError, ModelName, Name, NodeName, PipelineName,
    ProjectName, StageName, Uid,
};
pub use image::{ImageError, ImageRef};
pub use keys::{AttemptKey, KeyError, Parent, RunName, TaskKey, WorkerKey};
pub use lease::{CHECKPOINT_GRACE, LEASE_DEFAULT, LEASE_MIN, STAGE_GRACE, lease_holds};
pub use metric::{Average, KnownMetric, MetricInput, MetricTraits, SetMetric};
pub use node_fault::NodeFault;
pub use price::{PRICE_LABEL, Price};
pub use quote::escape_invisible;
pub use reads::{OpenedFiles, TaskReads};
pub use resources::{DeviceMemory, GpuRequest, Launch, Resources};
pub use serving::{
    API_KEY_PREFIX, DriftWatch, FeedbackWatch, FieldWatch, LatencyWatch, OnAlarm, Protocol,
    QualityWatch, RequestCounts, TrafficSettings, URL_KEY_SEPARATOR, WatchSettings,
    is_gateway_exposed,
};
pub use states::Cause;
pub use status::{ExitReport, Outcome};
pub use units::{ByteSize, CpuMilli, DurationMs, GpuMilli, TimestampMs, UnitError};

/// The path at which a stage with checkpoints sees its workspace in every attempt. It is in the stage's
/// private `/var/tmp`, where no privilege is needed to create it. Under `/tmp`, it is only an empty directory,
/// so a stage that cleans `/tmp` keeps its work.
pub const STABLE_WORKSPACE: &str = "/var/tmp/.runyard";
