//! The table of health rules: which sign does what, until when, and who says so.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Something that tells of a device's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// An error that the driver told of, by NVIDIA's number.
    Xid(u64),
    /// The driver has lost the device, or has not named it for a while.
    Missing,
    /// The driver does not answer.
    Silent,
    /// The device's own answer is an error, or the driver does not name it now.
    Fault,
    /// A bad row of memory is replaced with the next reset.
    RemapPending,
    /// A bad row of memory could not be replaced.
    RemapFailed,
    /// Memory errors that could not be corrected.
    Uncorrected,
    /// The hardware holds its clocks down.
    Slowed,
    /// A check of it has given wrong results.
    WrongResults,
    /// A check of it has met an error that is the device's own.
    CheckFails,
    /// A check of it does not end.
    CheckHangs,
    /// CUDA does not start for it.
    NoCuda,
    /// It copies from the host's memory more slowly than any seat of a device allows.
    SlowCopies,
}

/// What a sign does to what is offered. The graver, the later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HealthAction {
    /// It is told.
    Warn,
    /// The device is not offered.
    Cordon,
    /// No device of the node is offered: what runs on the others may end, and then the host is to be seen to.
    Drain,
}

/// What a sign says of the work that has the device. The graver, the later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadImpact {
    /// Nothing.
    Untouched,
    /// It is the program's own doing, as a rule: if it fails, that is said with its failure.
    Own,
    /// It runs on; if it fails, that is an error of the machine, and it is tried again elsewhere.
    Excused,
    /// It can't go on: it is stopped, as an error of the machine, and tried again elsewhere.
    Stopped,
}

/// What clears a sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClearCondition {
    /// It is no longer seen; where the device was withheld for it, not for half a minute.
    Gone,
    /// It was not seen for an hour.
    Hour,
    /// A check of the device went well; or as with [`Self::Reset`].
    Checked,
    /// The device was reset or its driver loaded anew, so that its count of energy began anew; or the host was
    /// started anew.
    Reset,
}

/// One row.
#[derive(Debug)]
pub struct HealthRule {
    pub sign: Symptom,
    /// In a few words, for whoever reads the reason.
    pub means: &'static str,
    pub action: HealthAction,
    pub work: WorkloadImpact,
    pub until: ClearCondition,
    /// What an operator does about it; empty where nothing is to be done.
    pub remedy: &'static str,
    /// Where this is from.
    pub source: RuleSource,
}

/// Who says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleSource {
    /// NVIDIA's catalogue of XIDs.
    Catalogue,
    /// NVIDIA's guidelines for whoever looks for a fault.
    Guidelines,
    /// NVIDIA's own plugin for Kubernetes takes these for errors of applications.
    Plugin,
    /// The errors of DCGM, NVIDIA's tool for data centres.
    Dcgm,
    /// The documentation of NVML.
    Nvml,
    /// Nobody but us.
    Own,
}

const RESET: &str = "reset it when it is idle: stop the agent, `nvidia-smi -r`, start the agent";
const REBOOT: &str = "start the host anew; if it comes again, have the device replaced";
const REPLACE: &str = "have the device replaced";

/// A row about an XID.
const fn xid(
    number: u64,
    means: &'static str,
    (action, work, until): (HealthAction, WorkloadImpact, ClearCondition),
    remedy: &'static str,
    source: RuleSource,
) -> HealthRule {
    HealthRule { sign: Symptom::Xid(number), means, action, work, until, remedy, source }
}

/// The program's own errors: the device is as good as before.
const PROGRAMS: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Warn, WorkloadImpact::Own, ClearCondition::Hour);
/// The device can't be worked with until it is reset.
const BROKEN: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Cordon, WorkloadImpact::Stopped, ClearCondition::Reset);
/// The same, and the whole host has to be seen to.
const FATAL: (HealthAction, WorkloadImpact, ClearCondition) =
    (HealthAction::Drain, WorkloadImpact::Stopped, ClearCondition::Reset);

/// All rows. An XID without one warns for an hour. What says that work was hit withholds the device, too: that work is never tried
/// again on it before the sign is over, also where there is no other.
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
    // To be reset, a host is to be empty. Whose work it hit is another question: see `Record::work`.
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
        // It may come and go by the second.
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

/// Of an XID that has no row.
static UNLISTED: HealthRule = xid(
    0,
    "an error that has no rule",
    (HealthAction::Warn, WorkloadImpact::Untouched, ClearCondition::Hour),
    "look it up in NVIDIA's catalogue of XIDs",
    RuleSource::Own,
);

impl HealthRule {
    /// Whether an operator has something to do about it, and it is known what.
    pub(crate) fn asks(&self) -> bool {
        !self.remedy.is_empty() && self.sign != UNLISTED.sign
    }
}

impl Symptom {
    /// What it does.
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
