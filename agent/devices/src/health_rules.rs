//! The health rule table: for each symptom, the action to take, the condition that clears it, and
//! the rule's source.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An observation that indicates a device health problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// An error reported by the driver, identified by NVIDIA's XID number.
    Xid(u64),
    /// The driver has lost the device or has not listed it for a while.
    Missing,
    /// The driver is unresponsive.
    #[serde(rename = "Silent")]
    DriverUnresponsive,
    /// Querying the device returns an error, or the driver does not currently list it.
    Fault,
    /// A bad memory row will be remapped at the next reset.
    RemapPending,
    /// A bad memory row could not be remapped.
    RemapFailed,
    /// The device has uncorrectable memory errors.
    #[serde(rename = "Uncorrected")]
    UncorrectedMemoryErrors,
    /// The hardware is throttling the clocks.
    #[serde(rename = "Slowed")]
    HardwareThrottling,
    /// The self-test produced wrong results.
    WrongResults,
    /// The self-test failed with a device error.
    CheckFails,
    /// The self-test timed out.
    CheckHangs,
    /// Host-to-device copies are slower than any PCIe slot should allow.
    SlowCopies,
    /// CUDA fails to initialize for the device.
    #[serde(alias = "NoCuda")]
    CudaNotReady,
    /// The driver's recovery action for the device is anything but a reboot.
    ResetRequired,
    /// The driver's recovery action for the device is a reboot of the host.
    RebootRequired,
    /// The kernel log marks an NVLink error (XID 144 to 149) as fatal.
    NvlinkFailed,
    /// An NVSwitch reported a non-fatal error (SXid).
    SwitchError,
    /// An NVSwitch reported an error that is fatal to one port.
    SwitchPortFailed,
    /// An NVSwitch reported an error that is fatal to the whole fabric.
    SwitchFailed,
}

/// How a symptom affects which devices are offered. Variants are in order of increasing severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HealthAction {
    /// Only report the symptom.
    Warn,
    /// Stop offering the device.
    Cordon,
    /// Stop offering all devices of the node. Work on the other devices may finish, and then the
    /// host needs maintenance.
    Drain,
}

/// How a symptom affects the workload that holds the device. Variants are in order of increasing
/// severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkloadImpact {
    /// The workload is not affected.
    Unaffected,
    /// The workload probably caused the symptom. If it fails, the symptom is included in its
    /// failure message.
    CausedByWorkload,
    /// The workload keeps running. If it fails, that counts as an infrastructure error and it is
    /// retried elsewhere.
    FailureExcused,
    /// The workload cannot continue. It is stopped with an infrastructure error and retried
    /// elsewhere.
    Stopped,
}

/// The condition that clears a symptom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClearCondition {
    /// The symptom is no longer seen. If it cordoned the device, it must stay absent for 30
    /// seconds.
    NoLongerSeen,
    /// The symptom has not been seen for an hour.
    UnseenForAnHour,
    /// A self-test passed, or the condition of [`Self::Reset`] is met.
    SelfTestPassed,
    /// CUDA initializes. A reset alone does not show that.
    CudaStarts,
    /// The device was reset or its driver reloaded, as detected by a restart of its energy counter,
    /// or the host was rebooted.
    Reset,
}

/// One row of the health rule table.
#[derive(Debug)]
pub struct HealthRule {
    pub symptom: Symptom,
    /// A short description of the symptom, shown in the reason.
    pub summary: &'static str,
    pub action: HealthAction,
    pub impact: WorkloadImpact,
    pub cleared_by: ClearCondition,
    /// What an operator should do. Empty if no action is needed.
    pub remedy: &'static str,
    /// Where the rule comes from.
    pub source: RuleSource,
}

/// The origin of a health rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleSource {
    /// NVIDIA's XID catalogue.
    Catalogue,
    /// NVIDIA's GPU debugging guidelines.
    Guidelines,
    /// NVIDIA's Kubernetes device plugin, which treats these XIDs as application errors.
    Plugin,
    /// The error list of DCGM, NVIDIA's data centre management tool.
    Dcgm,
    /// The NVML documentation.
    Nvml,
    /// NVIDIA's Fabric Manager user guide.
    FabricManager,
    /// Runyard's own rule, with no external source.
    Runyard,
}

const RESET: &str = "reset the GPU when idle: stop the agent, run `nvidia-smi -r`, start the agent";
const REBOOT: &str = "reboot the host; if the error recurs, replace the device";
const REPLACE: &str = "replace the device";

/// What a symptom does to the device and to its workload, and what clears it.
type SymptomPolicy = (HealthAction, WorkloadImpact, ClearCondition);

/// Builds the rule for an XID.
const fn xid(
    number: u64,
    summary: &'static str,
    policy: SymptomPolicy,
    remedy: &'static str,
    source: RuleSource,
) -> HealthRule {
    let (action, impact, cleared_by) = policy;
    HealthRule {
        symptom: Symptom::Xid(number),
        summary,
        action,
        impact,
        cleared_by,
        remedy,
        source,
    }
}

/// Policy for application errors, which leave the device healthy.
const APPLICATION_ERROR: SymptomPolicy =
    (HealthAction::Warn, WorkloadImpact::CausedByWorkload, ClearCondition::UnseenForAnHour);
/// Policy for errors that make the device unusable until it is reset.
const BROKEN: SymptomPolicy =
    (HealthAction::Cordon, WorkloadImpact::Stopped, ClearCondition::Reset);
/// Policy for errors that make the device unusable and require maintenance of the whole host.
const FATAL: SymptomPolicy = (HealthAction::Drain, WorkloadImpact::Stopped, ClearCondition::Reset);
/// Policy for errors that need a reset, but that running work may survive.
const DEGRADED: SymptomPolicy =
    (HealthAction::Cordon, WorkloadImpact::FailureExcused, ClearCondition::Reset);
/// Policy for errors whose number alone does not show a fault. Another symptom does if there is
/// one.
const NOTICE: SymptomPolicy =
    (HealthAction::Warn, WorkloadImpact::Unaffected, ClearCondition::UnseenForAnHour);

/// All health rules. An XID without a rule causes a warning for one hour.
///
/// Every rule that excuses or stops a workload also withholds the device. The workload is therefore
/// never retried on it before the symptom clears, even if there is no other device.
pub const RULES: &[HealthRule] = &[
    xid(
        13,
        "kernel exception, such as an out-of-bounds access",
        APPLICATION_ERROR,
        "",
        RuleSource::Plugin,
    ),
    xid(31, "illegal memory access by a kernel", APPLICATION_ERROR, "", RuleSource::Plugin),
    xid(43, "kernels were stopped", APPLICATION_ERROR, "", RuleSource::Plugin),
    xid(
        45,
        "kernels aborted, for example after a kill",
        (HealthAction::Warn, WorkloadImpact::Unaffected, ClearCondition::UnseenForAnHour),
        "",
        RuleSource::Plugin,
    ),
    xid(46, "the device stopped working", BROKEN, RESET, RuleSource::Catalogue),
    // The host must be empty for the reset. `HealthRecord::workload_impact` decides separately
    // which workloads were affected.
    xid(48, "uncorrectable memory error", FATAL, RESET, RuleSource::Guidelines),
    xid(62, "power management halted", BROKEN, RESET, RuleSource::Catalogue),
    xid(
        63,
        "a faulty memory row will be remapped",
        (HealthAction::Warn, WorkloadImpact::Unaffected, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        64,
        "failed to remap a faulty memory row",
        (HealthAction::Drain, WorkloadImpact::FailureExcused, ClearCondition::Reset),
        REPLACE,
        RuleSource::Catalogue,
    ),
    xid(68, "video decoder error", APPLICATION_ERROR, "", RuleSource::Plugin),
    xid(
        74,
        "an NVLink to another device failed",
        (HealthAction::Cordon, WorkloadImpact::FailureExcused, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(79, "the GPU has fallen off the bus", FATAL, REBOOT, RuleSource::Catalogue),
    xid(
        92,
        "high rate of corrected memory errors",
        (HealthAction::Warn, WorkloadImpact::Unaffected, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        94,
        "memory error contained to one application",
        (HealthAction::Cordon, WorkloadImpact::FailureExcused, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        95,
        "uncontained memory error that may affect any application",
        FATAL,
        REBOOT,
        RuleSource::Catalogue,
    ),
    xid(109, "context switch timeout", APPLICATION_ERROR, "", RuleSource::Plugin),
    xid(110, "security fault", BROKEN, RESET, RuleSource::Catalogue),
    xid(
        119,
        "the GPU system processor (GSP) is not responding",
        BROKEN,
        RESET,
        RuleSource::Catalogue,
    ),
    xid(120, "the GPU system processor (GSP) failed", BROKEN, RESET, RuleSource::Catalogue),
    xid(136, "NVLink training failed", DEGRADED, RESET, RuleSource::Catalogue),
    xid(140, "unrecovered memory error", BROKEN, RESET, RuleSource::Catalogue),
    xid(143, "the GPU failed to initialize", BROKEN, RESET, RuleSource::Catalogue),
    xid(144, "NVLink error in the SAW unit", NOTICE, "", RuleSource::Catalogue),
    xid(145, "NVLink error in the RLW unit", NOTICE, "", RuleSource::Catalogue),
    xid(146, "NVLink error in the TLW unit", NOTICE, "", RuleSource::Catalogue),
    xid(147, "NVLink error in the TREX unit", NOTICE, "", RuleSource::Catalogue),
    xid(148, "NVLink error in the NVLPW_CTRL unit", NOTICE, "", RuleSource::Catalogue),
    xid(149, "NVLink error in the NETIR unit", NOTICE, "", RuleSource::Catalogue),
    xid(150, "NVLink error in the MSE unit", DEGRADED, RESET, RuleSource::Catalogue),
    xid(154, "the driver's recovery action changed", NOTICE, "", RuleSource::Catalogue),
    xid(155, "software-defined NVLink error", DEGRADED, RESET, RuleSource::Catalogue),
    xid(156, "a hardware resource was retired", DEGRADED, RESET, RuleSource::Catalogue),
    xid(158, "fatal timeout in the GPU", BROKEN, RESET, RuleSource::Catalogue),
    HealthRule {
        symptom: Symptom::ResetRequired,
        summary: "the driver asks for a reset of the device",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::Reset,
        remedy: RESET,
        source: RuleSource::Nvml,
    },
    HealthRule {
        symptom: Symptom::RebootRequired,
        summary: "the driver asks for a reboot of the host",
        action: HealthAction::Drain,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::Reset,
        remedy: REBOOT,
        source: RuleSource::Nvml,
    },
    HealthRule {
        symptom: Symptom::NvlinkFailed,
        summary: "fatal NVLink error",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::Reset,
        remedy: RESET,
        source: RuleSource::Catalogue,
    },
    HealthRule {
        symptom: Symptom::SwitchError,
        summary: "non-fatal NVSwitch error",
        action: HealthAction::Warn,
        impact: WorkloadImpact::Unaffected,
        cleared_by: ClearCondition::UnseenForAnHour,
        remedy: "",
        source: RuleSource::FabricManager,
    },
    HealthRule {
        symptom: Symptom::SwitchPortFailed,
        summary: "an NVSwitch port failed",
        action: HealthAction::Warn,
        impact: WorkloadImpact::Unaffected,
        cleared_by: ClearCondition::Reset,
        remedy: "reboot the host when it is idle; a GPU on that port is withheld for its own XID",
        source: RuleSource::FabricManager,
    },
    HealthRule {
        symptom: Symptom::SwitchFailed,
        summary: "the NVSwitch fabric failed",
        action: HealthAction::Drain,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::Reset,
        remedy: "reboot the host; if the error recurs, have its GPU board serviced",
        source: RuleSource::FabricManager,
    },
    HealthRule {
        symptom: Symptom::Missing,
        summary: "the driver has lost the device",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::Stopped,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: REBOOT,
        source: RuleSource::Nvml,
    },
    HealthRule {
        symptom: Symptom::DriverUnresponsive,
        summary: "the driver is not responding",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::Unaffected,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: "check that `nvidia-smi` works; if not, reload the driver or reboot the host",
        source: RuleSource::Runyard,
    },
    HealthRule {
        symptom: Symptom::Fault,
        summary: "the device is responding abnormally",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: REBOOT,
        source: RuleSource::Nvml,
    },
    HealthRule {
        symptom: Symptom::RemapPending,
        summary: "a faulty memory row is waiting to be remapped",
        action: HealthAction::Warn,
        impact: WorkloadImpact::Unaffected,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: RESET,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        symptom: Symptom::RemapFailed,
        summary: "a faulty memory row cannot be remapped",
        action: HealthAction::Drain,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: REPLACE,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        symptom: Symptom::UncorrectedMemoryErrors,
        summary: "uncorrectable memory errors",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::NoLongerSeen,
        remedy: RESET,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        symptom: Symptom::HardwareThrottling,
        summary: "clocks throttled by hardware",
        action: HealthAction::Warn,
        impact: WorkloadImpact::Unaffected,
        // Throttling can come and go from second to second.
        cleared_by: ClearCondition::UnseenForAnHour,
        remedy: "check the device's cooling and power supply",
        source: RuleSource::Dcgm,
    },
    HealthRule {
        symptom: Symptom::WrongResults,
        summary: "the device returns wrong results",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::Reset,
        remedy: "verify its recent results; reset the device (reboot if persistence mode is off), and replace it if the error recurs",
        source: RuleSource::Runyard,
    },
    HealthRule {
        symptom: Symptom::CheckFails,
        summary: "the self-test failed with an error",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::SelfTestPassed,
        remedy: RESET,
        source: RuleSource::Runyard,
    },
    HealthRule {
        symptom: Symptom::CheckHangs,
        summary: "the self-test timed out",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::SelfTestPassed,
        remedy: RESET,
        source: RuleSource::Runyard,
    },
    HealthRule {
        symptom: Symptom::CudaNotReady,
        summary: "CUDA cannot start on the device",
        action: HealthAction::Cordon,
        impact: WorkloadImpact::FailureExcused,
        cleared_by: ClearCondition::CudaStarts,
        remedy: "reboot the host after a driver upgrade; reload the module `nvidia_uvm` after a suspend; start `nvidia-fabricmanager` on an NVSwitch system; check that the agent may open `/dev/nvidia*`",
        source: RuleSource::Runyard,
    },
    HealthRule {
        symptom: Symptom::SlowCopies,
        summary: "host-to-device copies are slower than one PCIe lane",
        action: HealthAction::Warn,
        impact: WorkloadImpact::Unaffected,
        cleared_by: ClearCondition::SelfTestPassed,
        remedy: "check the link width with `nvidia-smi -q -d PCIE`, and that the card is seated properly",
        source: RuleSource::Runyard,
    },
];

/// The fallback rule for an XID that is not in the table.
static UNLISTED: HealthRule = xid(
    0,
    "an error with no health rule",
    (HealthAction::Warn, WorkloadImpact::Unaffected, ClearCondition::UnseenForAnHour),
    "look it up in NVIDIA's XID catalog",
    RuleSource::Runyard,
);

impl HealthRule {
    /// Returns whether the rule has a specific remedy for an operator to apply.
    pub(crate) fn has_remedy(&self) -> bool {
        !self.remedy.is_empty() && self.symptom != UNLISTED.symptom
    }
}

impl Symptom {
    /// Returns whether the symptom comes from an NVSwitch, and so concerns every GPU of the host.
    pub(crate) fn is_switch_error(self) -> bool {
        matches!(self, Self::SwitchError | Self::SwitchPortFailed | Self::SwitchFailed)
    }

    /// Returns the symptom for a recovery action of the driver (`nvmlDeviceGpuRecoveryAction_t`),
    /// with its details. Returns `None` if no action is needed.
    pub(crate) fn from_recovery_action(action: u64) -> Option<(Self, String)> {
        Some(match action {
            0 => return None,
            1 => (Self::ResetRequired, String::new()),
            2 => (Self::RebootRequired, String::new()),
            3 => (Self::ResetRequired, "peer-to-peer traffic must end first".into()),
            4 => (Self::ResetRequired, "it runs at reduced capacity".into()),
            unknown => {
                (Self::ResetRequired, format!("recovery action {unknown}; see `nvidia-smi -q`"))
            }
        })
    }

    /// Returns the rule for this symptom.
    pub fn rule(self) -> &'static HealthRule {
        RULES.iter().find(|rule| rule.symptom == self).unwrap_or(&UNLISTED)
    }
}

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Xid(number) => write!(f, "XID {number}"),
            Self::Missing => f.write_str("missing"),
            Self::DriverUnresponsive => f.write_str("no response"),
            Self::Fault => f.write_str("abnormal response"),
            Self::RemapPending => f.write_str("row remapping pending"),
            Self::RemapFailed => f.write_str("row remapping failed"),
            Self::UncorrectedMemoryErrors => f.write_str("uncorrected memory errors"),
            Self::HardwareThrottling => f.write_str("hardware throttling"),
            Self::WrongResults => f.write_str("check: wrong results"),
            Self::CheckFails => f.write_str("check: error"),
            Self::CheckHangs => f.write_str("check: timeout"),
            Self::SlowCopies => f.write_str("check: slow copies"),
            Self::CudaNotReady => f.write_str("CUDA not ready"),
            Self::ResetRequired => f.write_str("reset required"),
            Self::RebootRequired => f.write_str("reboot required"),
            Self::NvlinkFailed => f.write_str("XID 144 to 149, fatal"),
            Self::SwitchError => f.write_str("SXid, non-fatal"),
            Self::SwitchPortFailed => f.write_str("SXid, fatal"),
            Self::SwitchFailed => f.write_str("SXid, always fatal"),
        }
    }
}
