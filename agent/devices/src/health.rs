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
const MOMENTARY_SYMPTOM_MS: u64 = 60 * 60 * 1_000;
/// How long a device stays cordoned after its symptom disappears, so that a flapping symptom is not
/// reported each time.
const CLEAR_DELAY_MS: u64 = 30_000;

/// The hardware symptoms observed on one device.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthRecord {
    #[serde(rename = "signs")]
    symptoms: Vec<RecordedSymptom>,
    /// The last value of the energy counter, which restarts when the driver is reloaded.
    energy_joules: Option<f64>,
    /// Number of errors reported by the driver since this process started, by XID (NVIDIA's error
    /// number).
    #[serde(skip)]
    pub(crate) xids: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecordedSymptom {
    #[serde(rename = "sign")]
    symptom: Symptom,
    /// When the symptom last occurred or changed. Work that started later is not affected by it.
    at: TimestampMs,
    /// When the symptom was last seen.
    #[serde(default, rename = "seen")]
    last_seen: TimestampMs,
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
    pub symptom: Option<String>,
}

impl HealthRecord {
    /// Records a symptom. An XID is an event and counts as new each time. Any other symptom is a
    /// state and counts as new only when its detail changes.
    pub fn add_symptom(&mut self, symptom: Symptom, at: TimestampMs, detail: &str) {
        if let Symptom::Xid(number) = symptom {
            *self.xids.entry(number).or_default() += 1;
        }

        let Some(recorded) = self.symptoms.iter_mut().find(|recorded| recorded.symptom == symptom)
        else {
            return self.symptoms.push(RecordedSymptom {
                symptom,
                at,
                last_seen: at,
                detail: detail.to_owned(),
            });
        };

        recorded.last_seen = at;
        if matches!(symptom, Symptom::Xid(_)) || recorded.detail != detail {
            (recorded.at, recorded.detail) = (at, detail.to_owned());
        }
    }

    /// Updates the record from a sample, adding the symptoms that it shows and clearing those that
    /// have ended.
    pub fn apply_sample(&mut self, sample: &DeviceSample) {
        let current = symptoms_in(sample);
        let is_still_active = |recorded: &RecordedSymptom| match recorded.symptom.rule().cleared_by
        {
            ClearCondition::NoLongerSeen => {
                let is_withheld = recorded.symptom.rule().action > HealthAction::Warn;
                current.iter().any(|(symptom, _)| *symptom == recorded.symptom)
                    || (is_withheld && sample.at.since(recorded.last_seen).0 < CLEAR_DELAY_MS)
            }
            ClearCondition::UnseenForAnHour => {
                sample.at.since(recorded.last_seen).0 < MOMENTARY_SYMPTOM_MS
            }
            ClearCondition::SelfTestPassed | ClearCondition::CudaStarts | ClearCondition::Reset => {
                true
            }
        };
        self.symptoms.retain(is_still_active);

        // The driver says that the device needs no recovery.
        if sample.recovery_action == Some(0) {
            self.clear(&[Symptom::ResetRequired, Symptom::RebootRequired]);
        }

        if let Some(joules) = sample.energy_joules {
            if self.energy_joules.is_some_and(|previous| joules < previous) {
                // Without persistence mode, the counter also restarts whenever the last process
                // closes the device. That repairs nothing, and wrong results are the one symptom
                // that would return unnoticed.
                let is_uncertain = sample.persistence_mode == Some(false);
                self.symptoms.retain(|recorded| {
                    !recorded.stays_until_reset()
                        || (is_uncertain && recorded.symptom == Symptom::WrongResults)
                });
            }
            self.energy_joules = Some(joules);
        }

        for (symptom, detail) in current {
            self.add_symptom(symptom, sample.at, &detail);
        }
    }

    /// Records a passed self-test, clearing the symptoms that were waiting for one.
    pub(crate) fn record_passed_self_test(&mut self) {
        self.symptoms.retain(|recorded| {
            !matches!(
                recorded.symptom.rule().cleared_by,
                ClearCondition::SelfTestPassed | ClearCondition::CudaStarts
            )
        });
    }

    /// Forgets the given symptoms.
    pub(crate) fn clear(&mut self, symptoms: &[Symptom]) {
        self.symptoms.retain(|recorded| !symptoms.contains(&recorded.symptom));
    }

    /// Returns whether a passing self-test would make the device available again.
    pub(crate) fn awaits_self_test(&self) -> bool {
        let withheld = || {
            self.symptoms
                .iter()
                .filter(|recorded| recorded.symptom.rule().action > HealthAction::Warn)
        };
        withheld().next().is_some()
            && withheld().all(|recorded| {
                recorded.symptom.rule().cleared_by == ClearCondition::SelfTestPassed
            })
    }

    /// Returns the verdict for the most severe symptom, or `None` if the device is healthy.
    pub fn verdict(&self) -> Option<HealthVerdict> {
        let severity = |recorded: &&RecordedSymptom| {
            (recorded.symptom.rule().action, recorded.symptom.rule().has_remedy())
        };
        let most_severe = self.symptoms.iter().max_by_key(severity)?;

        let rule = most_severe.symptom.rule();
        let remedy =
            if rule.remedy.is_empty() { String::new() } else { format!("; {}", rule.remedy) };
        Some(HealthVerdict {
            action: rule.action,
            reason: format!("{}{remedy}", most_severe.description()),
            symptom: (rule.action == HealthAction::Warn && rule.has_remedy())
                .then(|| most_severe.name()),
        })
    }

    /// Returns whether the whole host must be drained.
    pub(crate) fn requires_drain(&self) -> bool {
        self.verdict().is_some_and(|verdict| verdict.action == HealthAction::Drain)
    }

    /// Returns the impact on a workload that has held the device from `since`, with a description
    /// of the symptom. `is_mig_instance` means that the workload holds a MIG instance and may share
    /// the physical device.
    pub fn workload_impact(
        &self,
        since: TimestampMs,
        is_mig_instance: bool,
    ) -> Option<(WorkloadImpact, String)> {
        let impact_of = |recorded: &RecordedSymptom| match recorded.symptom {
            // MIG-capable devices contain this error: it terminates only the affected process, and
            // XID 95 is raised if others may be affected.
            Symptom::Xid(48) if is_mig_instance => WorkloadImpact::FailureExcused,
            symptom => symptom.rule().impact,
        };

        let recent = self.symptoms.iter().filter(|recorded| recorded.at >= since);
        let (impact, most_severe) = recent
            .map(|recorded| (impact_of(recorded), recorded))
            .max_by_key(|(impact, _)| *impact)?;
        (impact != WorkloadImpact::Unaffected).then(|| (impact, most_severe.description()))
    }

    /// Returns whether `symptom` occurred or changed at or after `since`.
    pub(crate) fn is_new_since(&self, symptom: Symptom, since: TimestampMs) -> bool {
        self.symptoms.iter().any(|recorded| recorded.symptom == symptom && recorded.at >= since)
    }

    /// Returns the most recent active XID, or 0 if there is none.
    pub(crate) fn last_xid(&self) -> u64 {
        let errors = self.symptoms.iter().filter_map(|recorded| match recorded.symptom {
            Symptom::Xid(number) => Some((recorded.at, number)),
            _ => None,
        });
        errors.max().map_or(0, |(_, number)| number)
    }

    /// Returns the active symptoms.
    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        self.symptoms.iter().map(|recorded| recorded.symptom).collect()
    }
}

impl RecordedSymptom {
    fn stays_until_reset(&self) -> bool {
        matches!(
            self.symptom.rule().cleared_by,
            ClearCondition::SelfTestPassed | ClearCondition::Reset
        )
    }

    fn name(&self) -> String {
        let summary = self.symptom.rule().summary;
        match self.symptom {
            Symptom::Xid(number) => format!("XID {number}: {summary}"),
            _ => summary.to_owned(),
        }
    }

    fn description(&self) -> String {
        match self.detail.as_str() {
            "" => self.name(),
            detail => format!("{}: {detail}", self.name()),
        }
    }
}

/// Returns the symptoms that a sample shows, each with the driver's description.
fn symptoms_in(sample: &DeviceSample) -> Vec<(Symptom, String)> {
    let mut current = Vec::new();
    let mut add = |symptom, detail: &str| current.push((symptom, detail.to_owned()));

    if let Some(fault) = &sample.fault {
        add(Symptom::Fault, fault);
    }
    if let Some((symptom, detail)) = sample.recovery_action.and_then(Symptom::from_recovery_action)
    {
        add(symptom, &detail);
    }
    if sample.remap_pending == Some(true) {
        add(Symptom::RemapPending, "");
    }
    if sample.remap_failed == Some(true) {
        add(Symptom::RemapFailed, "");
    }
    if let Some(count @ 1..) = sample.ecc_uncorrected {
        add(Symptom::UncorrectedMemoryErrors, &format!("{count} since the driver was loaded"));
    }
    if let Some(reasons) =
        sample.throttle_reasons.as_deref().filter(|text| text.contains("hardware"))
    {
        add(Symptom::HardwareThrottling, reasons);
    }
    current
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
            record.apply_sample(&at(1_000));
            record.add_symptom(rule.symptom, TimestampMs(2_000), "");
            let verdict = record.verdict().expect("a sign has a verdict");
            assert_eq!(verdict.action, rule.action, "{}", rule.symptom);
            assert!(verdict.reason.contains(rule.summary) && verdict.reason.ends_with(rule.remedy));
            let work = record
                .workload_impact(TimestampMs(1_500), false)
                .map_or(WorkloadImpact::Unaffected, |(work, _)| work);
            assert_eq!(work, rule.impact, "{}", rule.symptom);
            assert_eq!(
                record.workload_impact(TimestampMs(2_001), false),
                None,
                "work that began later is not hit"
            );

            record.apply_sample(&at(3_000));
            let is_brief = rule.cleared_by == ClearCondition::NoLongerSeen
                && rule.action == HealthAction::Warn;
            assert_eq!(record.symptoms().is_empty(), is_brief, "{}", rule.symptom);
            record.apply_sample(&at(2_000 + CLEAR_DELAY_MS));
            assert_eq!(
                record.symptoms().is_empty(),
                rule.cleared_by == ClearCondition::NoLongerSeen,
                "{}",
                rule.symptom
            );
            record.apply_sample(&at(2_000 + MOMENTARY_SYMPTOM_MS));
            let stays = !matches!(
                rule.cleared_by,
                ClearCondition::NoLongerSeen | ClearCondition::UnseenForAnHour
            );
            assert_eq!(record.symptoms().is_empty(), !stays, "{}", rule.symptom);
            let mut checked = record.clone();
            checked.record_passed_self_test();
            assert_eq!(
                checked.symptoms().is_empty(),
                rule.cleared_by != ClearCondition::Reset,
                "{}",
                rule.symptom
            );
            let reset =
                DeviceSample { energy_joules: Some(1.0), ..at(3_000 + MOMENTARY_SYMPTOM_MS) };
            record.apply_sample(&reset);
            let stays = rule.cleared_by == ClearCondition::CudaStarts;
            assert_eq!(record.symptoms().is_empty(), !stays, "{}", rule.symptom);
        }
    }

    #[test]
    fn f37_symptoms_that_affect_workloads_do_more_than_warn() {
        for rule in RULES.iter().filter(|rule| rule.impact >= WorkloadImpact::FailureExcused) {
            assert!(rule.action > HealthAction::Warn, "{}", rule.symptom);
        }
    }

    #[test]
    fn persistent_symptom_excuses_only_work_running_when_it_changed() {
        let errors = |ms, count| DeviceSample { ecc_uncorrected: Some(count), ..at(ms) };
        let mut record = HealthRecord::default();
        record.apply_sample(&errors(1_000, 3));
        record.apply_sample(&errors(2_000, 3));
        assert_eq!(
            record.workload_impact(TimestampMs(1_000), false).expect("hit").0,
            WorkloadImpact::FailureExcused
        );
        assert_eq!(record.workload_impact(TimestampMs(1_500), false), None, "it began after that");
        record.apply_sample(&errors(3_000, 4));
        assert_eq!(
            record.workload_impact(TimestampMs(1_500), false).expect("hit").0,
            WorkloadImpact::FailureExcused
        );
    }

    #[test]
    fn most_severe_symptom_wins_and_unknown_xid_only_warns() {
        let mut record = HealthRecord::default();
        record.add_symptom(Symptom::Xid(31), TimestampMs(1), "");
        record.add_symptom(Symptom::Xid(77_777), TimestampMs(1), "");
        let warned = record.verdict().expect("two signs");
        assert_eq!(warned.action, HealthAction::Warn);
        record.add_symptom(Symptom::Xid(79), TimestampMs(1), "");
        record.add_symptom(Symptom::RemapPending, TimestampMs(1), "");
        let verdict = record.verdict().expect("signs");
        assert_eq!(verdict.action, HealthAction::Drain);
        assert!(verdict.reason.starts_with("XID 79: "), "{}", verdict.reason);
        assert_eq!(
            record.workload_impact(TimestampMs(0), false).expect("hit").0,
            WorkloadImpact::Stopped
        );
    }

    #[test]
    fn contained_ecc_error_does_not_stop_work_on_other_mig_instances() {
        let work = |xids: &[u64], in_part| {
            let mut record = HealthRecord::default();
            xids.iter().for_each(|xid| record.add_symptom(Symptom::Xid(*xid), TimestampMs(1), ""));
            record.workload_impact(TimestampMs(0), in_part).expect("hit").0
        };
        assert_eq!(work(&[48], false), WorkloadImpact::Stopped);
        assert_eq!(work(&[48, 94], true), WorkloadImpact::FailureExcused);
        assert_eq!(work(&[48, 95], true), WorkloadImpact::Stopped);
    }

    #[test]
    fn schedulable_device_shows_only_symptoms_needing_operator_attention() {
        let mut record = HealthRecord::default();
        let symptom = |record: &HealthRecord| record.verdict().expect("a sign").symptom;
        for programs in [13, 45, 77_777] {
            record.add_symptom(Symptom::Xid(programs), TimestampMs(1), "");
            assert_eq!(symptom(&record), None, "{programs}");
        }
        record.add_symptom(Symptom::HardwareThrottling, TimestampMs(1), "hardware: too hot");
        record.add_symptom(Symptom::Xid(31), TimestampMs(2), "");
        let words = "clocks throttled by hardware";
        assert_eq!(symptom(&record).as_deref(), Some(words), "without what changes");
        assert!(record.verdict().expect("a sign").reason.contains("too hot"));
        record.add_symptom(Symptom::Xid(79), TimestampMs(2), "");
        assert_eq!(symptom(&record), None, "it is withheld, which says more");
    }

    #[test]
    fn device_samples_yield_symptoms_and_absent_fields_yield_none() {
        assert_eq!(symptoms_in(&at(1)), []);
        let sick = DeviceSample {
            remap_pending: Some(true),
            remap_failed: Some(true),
            ecc_uncorrected: Some(3),
            throttle_reasons: Some("hardware: too hot".into()),
            fault: Some("GPU is lost".into()),
            ..at(1)
        };
        let shown: Vec<Symptom> =
            symptoms_in(&sick).into_iter().map(|(symptom, _)| symptom).collect();
        let all = [
            Symptom::Fault,
            Symptom::RemapPending,
            Symptom::RemapFailed,
            Symptom::UncorrectedMemoryErrors,
            Symptom::HardwareThrottling,
        ];
        assert_eq!(shown, all);
        let well = DeviceSample {
            ecc_uncorrected: Some(0),
            throttle_reasons: Some("power cap".into()),
            remap_pending: Some(false),
            ..at(1)
        };
        assert_eq!(symptoms_in(&well), []);
    }
}
