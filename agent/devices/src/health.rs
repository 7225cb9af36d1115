//! Evaluates device health by applying the rule table to observed symptoms.
//!
//! Invariant: no clock and no I/O. Symptoms and timestamps are inputs, and a verdict is the output.
//! The table is printed in `docs/reference/health.md`.

use std::collections::BTreeMap;

use runyard_types::TimestampMs;
use serde::{Deserialize, Serialize};

use crate::DeviceSample;
pub use crate::health_rules::{
    ClearCondition, HealthAction, HealthRule, RULES, RuleSource, Symptom, WorkloadImpact,
};

/// How long a momentary symptom stays active after it was last seen.
const REMEMBERED_MS: u64 = 60 * 60 * 1_000;
/// How long a device stays cordoned after its symptom disappears, so that a flapping symptom is not
/// reported each time.
const STEADY_MS: u64 = 30_000;

/// The hardware symptoms observed on one device.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthRecord {
    signs: Vec<RecordedSymptom>,
    /// The last value of the energy counter, which restarts when the driver is reloaded.
    energy_joules: Option<f64>,
    /// Number of errors reported by the driver since this process started, by XID.
    #[serde(skip)]
    pub(crate) xids: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecordedSymptom {
    sign: Symptom,
    /// When the symptom last occurred or changed. Work that started later is not affected by it.
    at: TimestampMs,
    /// When the symptom was last seen.
    #[serde(default)]
    seen: TimestampMs,
    /// The driver's description, if any.
    detail: String,
}

/// The conclusion drawn from a `HealthRecord`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthVerdict {
    /// What to do with the device.
    pub action: HealthAction,
    /// The reason for the action, and the remedy.
    pub reason: String,
    /// A stable description of the symptom, if the device is still offered but needs an operator's
    /// attention.
    pub sign: Option<String>,
}

impl HealthRecord {
    /// Records a symptom. An XID is an event and counts as new each time. Any other symptom is a
    /// state and counts as new only when its detail changes.
    pub fn note(&mut self, sign: Symptom, at: TimestampMs, detail: &str) {
        if let Symptom::Xid(number) = sign {
            *self.xids.entry(number).or_default() += 1;
        }
        let Some(noted) = self.signs.iter_mut().find(|noted| noted.sign == sign) else {
            return self.signs.push(RecordedSymptom {
                sign,
                at,
                seen: at,
                detail: detail.to_owned(),
            });
        };
        noted.seen = at;
        if matches!(sign, Symptom::Xid(_)) || noted.detail != detail {
            (noted.at, noted.detail) = (at, detail.to_owned());
        }
    }

    /// Updates the record from a sample, adding the symptoms that it shows and clearing those that
    /// have ended.
    pub fn read(&mut self, sample: &DeviceSample) {
        let shown = signs(sample);
        let stays = |noted: &RecordedSymptom| match noted.sign.rule().until {
            ClearCondition::Gone => {
                let is_withheld = noted.sign.rule().action > HealthAction::Warn;
                shown.iter().any(|(sign, _)| *sign == noted.sign)
                    || (is_withheld && sample.at.since(noted.seen).0 < STEADY_MS)
            }
            ClearCondition::Hour => sample.at.since(noted.seen).0 < REMEMBERED_MS,
            ClearCondition::Checked | ClearCondition::CudaStarts | ClearCondition::Reset => true,
        };
        self.signs.retain(stays);
        if sample.recovery_action == Some(0) {
            self.clear(&[Symptom::ResetRequired, Symptom::RebootRequired]);
        }
        if let Some(joules) = sample.energy_joules {
            if self.energy_joules.is_some_and(|before| joules < before) {
                // Without persistence mode, the counter also restarts whenever the last process
                // closes the device. That repairs nothing, and wrong results are the one symptom
                // that would return unnoticed.
                let is_uncertain = sample.persistence_mode == Some(false);
                self.signs.retain(|noted| {
                    !noted.stays_until_reset()
                        || (is_uncertain && noted.sign == Symptom::WrongResults)
                });
            }
            self.energy_joules = Some(joules);
        }
        for (sign, detail) in shown {
            self.note(sign, sample.at, &detail);
        }
    }

    /// Records a passed self-test, clearing the symptoms that were waiting for one.
    pub(crate) fn passed(&mut self) {
        self.signs.retain(|noted| {
            !matches!(noted.sign.rule().until, ClearCondition::Checked | ClearCondition::CudaStarts)
        });
    }

    /// Forgets the given symptoms.
    pub(crate) fn clear(&mut self, signs: &[Symptom]) {
        self.signs.retain(|noted| !signs.contains(&noted.sign));
    }

    /// Returns whether a passing self-test would make the device available again.
    pub(crate) fn awaits_check(&self) -> bool {
        let withheld =
            || self.signs.iter().filter(|noted| noted.sign.rule().action > HealthAction::Warn);
        withheld().next().is_some()
            && withheld().all(|noted| noted.sign.rule().until == ClearCondition::Checked)
    }

    /// Returns the verdict for the most severe symptom, or `None` if the device is healthy.
    pub fn verdict(&self) -> Option<HealthVerdict> {
        let grave = |noted: &&RecordedSymptom| (noted.sign.rule().action, noted.sign.rule().asks());
        let gravest = self.signs.iter().max_by_key(grave)?;
        let rule = gravest.sign.rule();
        let remedy =
            if rule.remedy.is_empty() { String::new() } else { format!("; {}", rule.remedy) };
        Some(HealthVerdict {
            action: rule.action,
            reason: format!("{}{remedy}", gravest.words()),
            sign: (rule.action == HealthAction::Warn && rule.asks()).then(|| gravest.name()),
        })
    }

    /// Returns whether the whole host must be drained.
    pub(crate) fn drains(&self) -> bool {
        self.verdict().is_some_and(|verdict| verdict.action == HealthAction::Drain)
    }

    /// Returns the impact on a workload that has held the device from `since`, with a description
    /// of the symptom. `in_part` means that the workload holds a MIG instance and may share the
    /// physical device.
    pub fn work(&self, since: TimestampMs, in_part: bool) -> Option<(WorkloadImpact, String)> {
        let said = |noted: &RecordedSymptom| match noted.sign {
            // MIG-capable devices contain this error: it terminates only the affected process, and
            // XID 95 is raised if others may be affected.
            Symptom::Xid(48) if in_part => WorkloadImpact::Excused,
            sign => sign.rule().work,
        };
        let seen = self.signs.iter().filter(|noted| noted.at >= since);
        let (work, gravest) =
            seen.map(|noted| (said(noted), noted)).max_by_key(|(work, _)| *work)?;
        (work != WorkloadImpact::Untouched).then(|| (work, gravest.words()))
    }

    /// Returns whether `sign` occurred or changed at or after `since`.
    pub(crate) fn is_new_since(&self, sign: Symptom, since: TimestampMs) -> bool {
        self.signs.iter().any(|noted| noted.sign == sign && noted.at >= since)
    }

    /// Returns the most recent active XID, or 0 if there is none.
    pub(crate) fn last_xid(&self) -> u64 {
        let errors = self.signs.iter().filter_map(|noted| match noted.sign {
            Symptom::Xid(number) => Some((noted.at, number)),
            _ => None,
        });
        errors.max().map_or(0, |(_, number)| number)
    }

    /// Returns the active symptoms.
    pub(crate) fn signs(&self) -> Vec<Symptom> {
        self.signs.iter().map(|noted| noted.sign).collect()
    }
}

impl RecordedSymptom {
    fn stays_until_reset(&self) -> bool {
        matches!(self.sign.rule().until, ClearCondition::Checked | ClearCondition::Reset)
    }

    fn name(&self) -> String {
        let means = self.sign.rule().means;
        match self.sign {
            Symptom::Xid(number) => format!("XID {number}: {means}"),
            _ => means.to_owned(),
        }
    }

    fn words(&self) -> String {
        match self.detail.as_str() {
            "" => self.name(),
            detail => format!("{}: {detail}", self.name()),
        }
    }
}

/// Returns the symptoms that a sample shows, each with the driver's description.
fn signs(sample: &DeviceSample) -> Vec<(Symptom, String)> {
    let mut shown = Vec::new();
    let mut note = |sign, detail: &str| shown.push((sign, detail.to_owned()));
    if let Some(fault) = &sample.fault {
        note(Symptom::Fault, fault);
    }
    if let Some((sign, detail)) = sample.recovery_action.and_then(Symptom::of_recovery_action) {
        note(sign, &detail);
    }
    if sample.remap_pending == Some(true) {
        note(Symptom::RemapPending, "");
    }
    if sample.remap_failed == Some(true) {
        note(Symptom::RemapFailed, "");
    }
    if let Some(count @ 1..) = sample.ecc_uncorrected {
        note(Symptom::Uncorrected, &format!("{count} since the driver was loaded"));
    }
    if let Some(slowed) = sample.slowed.as_deref().filter(|text| text.contains("hardware")) {
        note(Symptom::Slowed, slowed);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> DeviceSample {
        DeviceSample { at: TimestampMs(ms), energy_joules: Some(ms as f64), ..Default::default() }
    }

    #[test]
    fn f37_each_health_rule_yields_its_action_and_workload_impact() {
        for rule in RULES {
            let mut record = HealthRecord::default();
            record.read(&at(1_000));
            record.note(rule.sign, TimestampMs(2_000), "");
            let verdict = record.verdict().expect("a sign has a verdict");
            assert_eq!(verdict.action, rule.action, "{}", rule.sign);
            assert!(verdict.reason.contains(rule.means) && verdict.reason.ends_with(rule.remedy));
            let work = record
                .work(TimestampMs(1_500), false)
                .map_or(WorkloadImpact::Untouched, |(work, _)| work);
            assert_eq!(work, rule.work, "{}", rule.sign);
            assert_eq!(
                record.work(TimestampMs(2_001), false),
                None,
                "work that began later is not hit"
            );

            record.read(&at(3_000));
            let is_brief = rule.until == ClearCondition::Gone && rule.action == HealthAction::Warn;
            assert_eq!(record.signs().is_empty(), is_brief, "{}", rule.sign);
            record.read(&at(2_000 + STEADY_MS));
            assert_eq!(
                record.signs().is_empty(),
                rule.until == ClearCondition::Gone,
                "{}",
                rule.sign
            );
            record.read(&at(2_000 + REMEMBERED_MS));
            let stays = !matches!(rule.until, ClearCondition::Gone | ClearCondition::Hour);
            assert_eq!(record.signs().is_empty(), !stays, "{}", rule.sign);
            let mut checked = record.clone();
            checked.passed();
            assert_eq!(
                checked.signs().is_empty(),
                rule.until != ClearCondition::Reset,
                "{}",
                rule.sign
            );
            let reset = DeviceSample { energy_joules: Some(1.0), ..at(3_000 + REMEMBERED_MS) };
            record.read(&reset);
            let stays = rule.until == ClearCondition::CudaStarts;
            assert_eq!(record.signs().is_empty(), !stays, "{}", rule.sign);
        }
    }

    #[test]
    fn f37_symptoms_that_affect_workloads_do_more_than_warn() {
        for rule in RULES.iter().filter(|rule| rule.work >= WorkloadImpact::Excused) {
            assert!(rule.action > HealthAction::Warn, "{}", rule.sign);
        }
    }

    #[test]
    fn persistent_symptom_excuses_only_work_running_when_it_changed() {
        let errors = |ms, count| DeviceSample { ecc_uncorrected: Some(count), ..at(ms) };
        let mut record = HealthRecord::default();
        record.read(&errors(1_000, 3));
        record.read(&errors(2_000, 3));
        assert_eq!(record.work(TimestampMs(1_000), false).expect("hit").0, WorkloadImpact::Excused);
        assert_eq!(record.work(TimestampMs(1_500), false), None, "it began after that");
        record.read(&errors(3_000, 4));
        assert_eq!(record.work(TimestampMs(1_500), false).expect("hit").0, WorkloadImpact::Excused);
    }

    #[test]
    fn most_severe_symptom_wins_and_unknown_xid_only_warns() {
        let mut record = HealthRecord::default();
        record.note(Symptom::Xid(31), TimestampMs(1), "");
        record.note(Symptom::Xid(77_777), TimestampMs(1), "");
        let warned = record.verdict().expect("two signs");
        assert_eq!(warned.action, HealthAction::Warn);
        record.note(Symptom::Xid(79), TimestampMs(1), "");
        record.note(Symptom::RemapPending, TimestampMs(1), "");
        let verdict = record.verdict().expect("signs");
        assert_eq!(verdict.action, HealthAction::Drain);
        assert!(verdict.reason.starts_with("XID 79: "), "{}", verdict.reason);
        assert_eq!(record.work(TimestampMs(0), false).expect("hit").0, WorkloadImpact::Stopped);
    }

    #[test]
    fn contained_ecc_error_does_not_stop_work_on_other_mig_instances() {
        let work = |xids: &[u64], in_part| {
            let mut record = HealthRecord::default();
            xids.iter().for_each(|xid| record.note(Symptom::Xid(*xid), TimestampMs(1), ""));
            record.work(TimestampMs(0), in_part).expect("hit").0
        };
        assert_eq!(work(&[48], false), WorkloadImpact::Stopped);
        assert_eq!(work(&[48, 94], true), WorkloadImpact::Excused);
        assert_eq!(work(&[48, 95], true), WorkloadImpact::Stopped);
    }

    #[test]
    fn schedulable_device_shows_only_symptoms_needing_operator_attention() {
        let mut record = HealthRecord::default();
        let sign = |record: &HealthRecord| record.verdict().expect("a sign").sign;
        for programs in [13, 45, 77_777] {
            record.note(Symptom::Xid(programs), TimestampMs(1), "");
            assert_eq!(sign(&record), None, "{programs}");
        }
        record.note(Symptom::Slowed, TimestampMs(1), "hardware: too hot");
        record.note(Symptom::Xid(31), TimestampMs(2), "");
        let words = "clocks throttled by hardware";
        assert_eq!(sign(&record).as_deref(), Some(words), "without what changes");
        assert!(record.verdict().expect("a sign").reason.contains("too hot"));
        record.note(Symptom::Xid(79), TimestampMs(2), "");
        assert_eq!(sign(&record), None, "it is withheld, which says more");
    }

    #[test]
    fn device_samples_yield_symptoms_and_absent_fields_yield_none() {
        assert_eq!(signs(&at(1)), []);
        let sick = DeviceSample {
            remap_pending: Some(true),
            remap_failed: Some(true),
            ecc_uncorrected: Some(3),
            slowed: Some("hardware: too hot".into()),
            fault: Some("GPU is lost".into()),
            ..at(1)
        };
        let shown: Vec<Symptom> = signs(&sick).into_iter().map(|(sign, _)| sign).collect();
        let all = [
            Symptom::Fault,
            Symptom::RemapPending,
            Symptom::RemapFailed,
            Symptom::Uncorrected,
            Symptom::Slowed,
        ];
        assert_eq!(shown, all);
        let well = DeviceSample {
            ecc_uncorrected: Some(0),
            slowed: Some("power cap".into()),
            remap_pending: Some(false),
            ..at(1)
        };
        assert_eq!(signs(&well), []);
    }
}
