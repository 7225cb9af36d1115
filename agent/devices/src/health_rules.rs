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
    Silent,
    /// Querying the device returns an error, or the driver does not currently list it.
    Fault,
    /// A bad memory row will be remapped at the next reset.
    RemapPending,
    /// A bad memory row could not be remapped.
    RemapFailed,
    /// The device has uncorrectable memory errors.
    Uncorrected,
    /// The hardware is throttling the clocks.
    Slowed,
    /// The self-test produced wrong results.
    WrongResults,
    /// The self-test failed with a device error.
    CheckFails,
    /// The self-test timed out.
    CheckHangs,
    /// CUDA fails to initialize for the device.
    NoCuda,
    /// Host-to-device copies are slower than any PCIe slot should allow.
    SlowCopies,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadImpact {
    /// The workload is not affected.
    Untouched,
    /// The workload probably caused the symptom. If it fails, the symptom is included in its
    /// failure message.
    Own,
    /// The workload keeps running. If it fails, that counts as an infrastructure error and it is
    /// retried elsewhere.
    Excused,
    /// The workload cannot continue. It is stopped with an infrastructure error and retried
    /// elsewhere.
    Stopped,
}

/// The condition that clears a symptom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClearCondition {
    /// The symptom is no longer seen. If it cordoned the device, it must stay absent for 30
    /// seconds.
    Gone,
    /// The symptom has not been seen for an hour.
    Hour,
    /// A self-test passed, or the condition of [`Self::Reset`] is met.
    Checked,
    /// The device was reset or its driver reloaded, as detected by a restart of its energy counter,
    /// or the host was rebooted.
    Reset,
}

/// One row of the health rule table.
#[derive(Debug)]
pub struct HealthRule {
    pub sign: Symptom,
    /// A short description of the symptom, shown in the reason.
    pub means: &'static str,
    pub action: HealthAction,
    pub work: WorkloadImpact,
    pub until: ClearCondition,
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
    /// Runyard's own rule, with no external source.
    Own,
}

const RESET: &str = "reset it when it is idle: stop the agent, `nvidia-smi -r`, start the agent";
const REBOOT: &str = "start the host anew; if it comes again, have the device replaced";
const REPLACE: &str = "have the device replaced";

/// Builds the rule for an XID.
const fn xid(
    number: u64,
    means: &'static str,
    (action, work, until): (HealthAction, WorkloadImpact, ClearCondition),
    remedy: &'static str,
    source: RuleSource,
) -> HealthRule {
    HealthRule { sign: Symptom::Xid(number), means, action, work, until, remedy, source }
}

/// Policy for application errors, which leave the device healthy.
const PROGRAMS: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Warn, WorkloadImpact::Own, ClearCondition::Hour);
/// Policy for errors that make the device unusable until it is reset.
const BROKEN: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Cordon, WorkloadImpact::Stopped, ClearCondition::Reset);
/// Policy for errors that make the device unusable and require maintenance of the whole host.
const FATAL: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Drain, WorkloadImpact::Stopped, ClearCondition::Reset);

/// All health rules. An XID without a rule causes a warning for one hour.
///
/// Every rule that excuses or stops a workload also withholds the device. The workload is therefore
/// never retried on it before the symptom clears, even if there is no other device.
pub const RULES: &[HealthRule] = &[
    xid(13, "a kernel went wrong, as by an access out of bounds", PROGRAMS, "", RuleSource::Plugin),
    xid(
        31,
        "a kernel read or wrote memory that it does not have",
        PROGRAMS,
        "",
        RuleSource::Plugin,
    ),
    xid(43, "a program's own error stopped its kernels", PROGRAMS, "", RuleSource::Plugin),
    xid(
        45,
        "kernels were taken down, as after a kill",
        (HealthAction::Warn, WorkloadImpact::Untouched, ClearCondition::Hour),
        "",
        RuleSource::Plugin,
    ),
    xid(46, "the device stopped working", BROKEN, RESET, RuleSource::Catalogue),
    // The host must be empty for the reset. `HealthRecord::work` decides separately which workloads
    // were affected.
    xid(
        48,
        "its memory had an error that can't be corrected",
        FATAL,
        RESET,
        RuleSource::Guidelines,
    ),
    xid(62, "its power management has halted", BROKEN, RESET, RuleSource::Catalogue),
    xid(
        63,
        "a bad row of its memory will be replaced",
        (HealthAction::Warn, WorkloadImpact::Untouched, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        64,
        "a bad row of its memory could not be replaced",
        (HealthAction::Drain, WorkloadImpact::Excused, ClearCondition::Reset),
        REPLACE,
        RuleSource::Catalogue,
    ),
    xid(68, "its video decoder met an error", PROGRAMS, "", RuleSource::Plugin),
    xid(
        74,
        "an NVLink to another device failed",
        (HealthAction::Cordon, WorkloadImpact::Excused, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(79, "it has fallen off the bus", FATAL, REBOOT, RuleSource::Catalogue),
    xid(
        92,
        "its memory has many errors, though they are corrected",
        (HealthAction::Warn, WorkloadImpact::Untouched, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        94,
        "an error of its memory hit one program alone",
        (HealthAction::Cordon, WorkloadImpact::Excused, ClearCondition::Reset),
        RESET,
        RuleSource::Catalogue,
    ),
    xid(
        95,
        "an error of its memory may have hit any program",
        FATAL,
        REBOOT,
        RuleSource::Catalogue,
    ),
    xid(109, "a program's kernels could not be switched in time", PROGRAMS, "", RuleSource::Plugin),
    xid(119, "its own processor does not answer the driver", BROKEN, RESET, RuleSource::Catalogue),
    xid(120, "its own processor has failed", BROKEN, RESET, RuleSource::Catalogue),
    xid(140, "its memory had an error that was not mended", BROKEN, RESET, RuleSource::Catalogue),
    HealthRule {
        sign: Symptom::Missing,
        means: "the driver has lost it",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Stopped,
        until: ClearCondition::Gone,
        remedy: REBOOT,
        source: RuleSource::Nvml,
    },
    HealthRule {
        sign: Symptom::Silent,
        means: "the driver does not answer",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Untouched,
        until: ClearCondition::Gone,
        remedy: "`nvidia-smi` should work; else load the driver anew, or start the host anew",
        source: RuleSource::Own,
    },
    HealthRule {
        sign: Symptom::Fault,
        means: "it does not answer as a working one does",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Gone,
        remedy: REBOOT,
        source: RuleSource::Nvml,
    },
    HealthRule {
        sign: Symptom::RemapPending,
        means: "a bad row of its memory waits to be replaced",
        action: HealthAction::Warn,
        work: WorkloadImpact::Untouched,
        until: ClearCondition::Gone,
        remedy: RESET,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        sign: Symptom::RemapFailed,
        means: "a bad row of its memory can't be replaced",
        action: HealthAction::Drain,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Gone,
        remedy: REPLACE,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        sign: Symptom::Uncorrected,
        means: "its memory had errors that can't be corrected",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Gone,
        remedy: RESET,
        source: RuleSource::Dcgm,
    },
    HealthRule {
        sign: Symptom::Slowed,
        means: "its hardware holds its clocks down",
        action: HealthAction::Warn,
        work: WorkloadImpact::Untouched,
        // Throttling can come and go from second to second.
        until: ClearCondition::Hour,
        remedy: "see to its cooling and its power",
        source: RuleSource::Dcgm,
    },
    HealthRule {
        sign: Symptom::WrongResults,
        means: "it gives wrong results",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Reset,
        remedy: "see to what it did last; reset it, and if it comes again, have it replaced",
        source: RuleSource::Own,
    },
    HealthRule {
        sign: Symptom::CheckFails,
        means: "a program that was to check it met an error",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Checked,
        remedy: RESET,
        source: RuleSource::Own,
    },
    HealthRule {
        sign: Symptom::CheckHangs,
        means: "a program that was to check it did not end",
        action: HealthAction::Cordon,
        work: WorkloadImpact::Excused,
        until: ClearCondition::Checked,
        remedy: RESET,
        source: RuleSource::Own,
    },
    HealthRule {
        sign: Symptom::NoCuda,
        means: "no program can begin on it",
        action: HealthAction::Warn,
        work: WorkloadImpact::Untouched,
        until: ClearCondition::Checked,
        remedy: "a driver that was upgraded wants a new start of the host, NVSwitches want `nvidia-fabricmanager`",
        source: RuleSource::Own,
    },
    HealthRule {
        sign: Symptom::SlowCopies,
        means: "it copies from the host's memory as by less than one lane",
        action: HealthAction::Warn,
        work: WorkloadImpact::Untouched,
        until: ClearCondition::Checked,
        remedy: "`nvidia-smi -q -d PCIE` tells the lanes that it has; see to its seat",
        source: RuleSource::Own,
    },
];

/// The fallback rule for an XID that is not in the table.
static UNLISTED: HealthRule = xid(
    0,
    "an error that has no rule",
    (HealthAction::Warn, WorkloadImpact::Untouched, ClearCondition::Hour),
    "look it up in NVIDIA's catalogue of XIDs",
    RuleSource::Own,
);

impl HealthRule {
    /// Returns whether the rule has a specific remedy for an operator to apply.
    pub(crate) fn asks(&self) -> bool {
        !self.remedy.is_empty() && self.sign != UNLISTED.sign
    }
}

impl Symptom {
    /// Returns the rule for this symptom.
    pub fn rule(self) -> &'static HealthRule {
        RULES.iter().find(|rule| rule.sign == self).unwrap_or(&UNLISTED)
    }
}

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Xid(number) => write!(f, "XID {number}"),
            Self::Missing => f.write_str("missing"),
            Self::Silent => f.write_str("no answer"),
            Self::Fault => f.write_str("no right answer"),
            Self::RemapPending => f.write_str("row remapping pending"),
            Self::RemapFailed => f.write_str("row remapping failed"),
            Self::Uncorrected => f.write_str("uncorrected memory errors"),
            Self::Slowed => f.write_str("slowed down by hardware"),
            Self::WrongResults => f.write_str("check: wrong results"),
            Self::CheckFails => f.write_str("check: an error"),
            Self::CheckHangs => f.write_str("check: no end"),
            Self::NoCuda => f.write_str("check: no CUDA"),
            Self::SlowCopies => f.write_str("check: slow copies"),
        }
    }
}
