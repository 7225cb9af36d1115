//! Tells the operator which changes a restore has undone.

use runyard_output::{escape_controls, time};
use runyard_server::{AuditRecord, SurvivingAudit};
use runyard_types::states::AuditResult;

/// How long before the backup the list starts. A request takes time, and coordinators' clocks differ.
pub(super) const MARGIN_MS: u64 = 10_000;

/// A kind of change that a restore undoes.
struct ChangeKind {
    effect: &'static str,
    remedy: &'static str,
    /// The endings of the audited calls that make it.
    calls: &'static [&'static str],
}

const KINDS: &[ChangeKind] = &[
    ChangeKind {
        effect: "rollbacks and pins are forgotten",
        remedy: "runyard pin NAME, and runyard rollback NAME only if the bad release serves again",
        calls: &["Models/Rollback", "/RollbackModel", "/Pin", "/Unpin"],
    },
    ChangeKind {
        effect: "new API keys are unknown, and deployments ask for keys as they did then",
        remedy: "runyard deploy keys ls NAME; add lost keys before a gateway joins",
        calls: &["/AddApiKey", "/RequireApiKeys", "/DisableApiKeys"],
    },
    ChangeKind {
        effect: "revocations hold only if the blob store has recorded them (see below)",
        remedy: "runyard token ls, runyard token revoke ID, runyard deploy keys ls NAME",
        calls: &["/RevokeToken", "/RemoveApiKey"],
    },
    ChangeKind {
        effect: "users have their old roles, and removed ones are listed again",
        remedy: "runyard user ls, runyard user set NAME, runyard user rm NAME",
        calls: &["/SetUser", "/RemoveUser"],
    },
    ChangeKind {
        effect: "single sign-on has its old settings",
        remedy: "runyard sso set, runyard sso map",
        calls: &["/SetSso", "/MapSsoGroup", "/RemoveSso"],
    },
    ChangeKind {
        effect: "replaced secrets have their old values, and removed secrets are back",
        remedy: "runyard secrets set NAME, runyard secrets rm NAME",
        calls: &["/SetSecret", "/RemoveSecret"],
    },
    ChangeKind {
        effect: "quotas have their old values",
        remedy: "runyard quota set PROJECT",
        calls: &["/SetQuota"],
    },
    ChangeKind {
        effect: "retention has its old periods, under which data expires ten minutes after the start",
        remedy: "runyard storage retention",
        calls: &["/SetRetention"],
    },
    ChangeKind {
        effect: "newer dataset versions are unknown, and removed or erased ones are listed again",
        remedy: "runyard datasets ls, runyard datasets add NAME PATH, runyard datasets rm NAME@VERSION",
        calls: &["Datasets/Add", "Datasets/Remove", "Datasets/SetAlias"],
    },
    ChangeKind {
        effect: "removed nodes are back, and newly joined nodes are unknown",
        remedy: "runyard nodes rm NODE, runyard token create agent",
        calls: &["/RemoveNode", "Enrol/Join"],
    },
    ChangeKind {
        effect: "cancelled runs resume",
        remedy: "runyard cancel RUN",
        calls: &["Runs/Cancel"],
    },
    ChangeKind {
        effect: "aliases and deployments are reverted",
        remedy: "runyard models ls, runyard deploy ls",
        calls: &[
            "Models/SetAlias",
            "/AddModel",
            "/RemoveModel",
            "/ControlRollout",
            "/ScaleDeployment",
            "/RemoveDeployment",
            "registered-models/alias",
            "/transition-stage",
        ],
    },
];

const NO_LOG: &str = "No audit log was found, so the later changes are unknown. If a coordinator's `audit` \
     directory survives, restore again into an empty directory with `--audit DIR`.";
const LIMITS: &str = "The audit log may lack its last seconds, or more if the blob store was down. It never \
     has automatic rollbacks or what triggers released: check your notifications for those.";

/// Lists the changes after `as_of_ms` by kind. If the log is missing or has gaps, every kind is listed.
pub(super) fn describe(audit: &SurvivingAudit, as_of_ms: u64) -> String {
    let mut lines = vec![format!("The cluster was restored to its state at {}.", time(as_of_ms))];
    if audit.sources.is_empty() {
        lines.push(NO_LOG.to_owned());
    }
    let gaps = audit.gaps.iter().map(|gap| escape_controls(gap));
    lines.extend(gaps.map(|gap| format!("The audit log is incomplete: {gap}")));

    let lists_every_kind = audit.sources.is_empty() || !audit.gaps.is_empty();
    let heading = match (lists_every_kind, audit.changes.is_empty()) {
        (true, _) => "Once the cluster is running, check each of these:",
        (false, true) => "The audit log has no later changes.",
        (false, false) => {
            "The audit log has these changes. Repeat them once the cluster is running:"
        }
    };
    lines.push(heading.to_owned());

    let mut rest: Vec<&AuditRecord> = audit.changes.iter().collect();
    for ChangeKind { effect, remedy, calls } in KINDS {
        let found: Vec<_> =
            rest.extract_if(.., |it| calls.iter().any(|call| it.call.ends_with(call))).collect();
        if lists_every_kind || !found.is_empty() {
            lines.push(format!("  {effect}: {remedy}"));
            lines.extend(found.iter().map(|record| describe_record(record, as_of_ms)));
        }
    }

    // A busy cluster has thousands of these, which would bury the others.
    let is_routine = |call: &str| call == "Runs/Submit" || call.contains(" mlflow");
    let routine = rest.extract_if(.., |record| is_routine(&record.call)).count();
    if !rest.is_empty() {
        lines.push("  other changes:".to_owned());
        lines.extend(rest.iter().map(|record| describe_record(record, as_of_ms)));
    }
    if routine > 0 {
        lines.push(format!("  submitted runs and MLflow calls, not listed: {routine}"));
    }

    if !audit.sources.is_empty() {
        lines.push(LIMITS.to_owned());
    }
    lines.push("See docs/guide/recover.md for details.".to_owned());
    lines.join("\n")
}

fn describe_record(record: &AuditRecord, as_of_ms: u64) -> String {
    let AuditRecord { at_ms, user, call, project, subject, message, result, times, .. } = record;
    let mut line = format!("    {}  {call}", time(*at_ms));
    for (lead_in, text) in [(" ", subject), (" in ", project), (" by ", user), (": ", message)] {
        if !text.is_empty() {
            line += &format!("{lead_in}{text}");
        }
    }

    if *times > 1 {
        line += &format!(" (the last of {times} such requests)");
    }
    if *result == AuditResult::Left {
        line += " (may not have taken effect)";
    }
    if *at_ms < as_of_ms {
        line += " (probably in the backup)";
    }
    escape_controls(&line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recorded_changes_are_listed_unless_the_log_is_missing_or_has_gaps() {
        let mut audit = SurvivingAudit::default();
        let text = describe(&audit, 1);
        assert!(text.contains(NO_LOG) && text.contains("token revoke"), "{text}");

        audit.sources.push("/shared/audit/1".into());
        for call in ["Fleet/TaintNode", "Models/Rollback", "Runs/Submit"] {
            let (call, subject, message) = (call.into(), "shop".into(), "a\nb".into());
            audit.changes.push(AuditRecord {
                at_ms: 2,
                call,
                subject,
                message,
                ..Default::default()
            });
        }
        let text = describe(&audit, 1);
        for part in ["runyard rollback", "Rollback shop: a b\n", "TaintNode", "listed: 1", LIMITS] {
            assert!(text.contains(part), "`{part}` is missing in {text}");
        }
        assert!(!text.contains("token revoke"), "{text}");

        audit.gaps.push("cannot read it".into());
        let text = describe(&audit, 1);
        assert!(text.contains("incomplete: cannot") && text.contains("token revoke"), "{text}");
    }
}
