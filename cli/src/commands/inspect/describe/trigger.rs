//! Describes what started a run, and what the run may not do.

use runyard_output::describe_approval;
use runyard_proto::v1;

/// Returns a ref as people name it: `main`, `tag v1` or `#12`.
pub(crate) fn short_ref(full_ref: &str) -> String {
    let pull = full_ref
        .strip_prefix("refs/pull/")
        .or_else(|| full_ref.strip_prefix("refs/merge-requests/"));
    if let Some(number) = pull.and_then(|rest| rest.strip_suffix("/head")) {
        return format!("#{number}");
    }
    match full_ref.strip_prefix("refs/tags/") {
        Some(tag) => format!("tag {tag}"),
        None => full_ref.strip_prefix("refs/heads/").unwrap_or(full_ref).to_owned(),
    }
}

/// Returns labelled facts about what a run waits for, and its trigger, approvals, data versions and
/// restrictions. The texts are not escaped. An ordinary run that was started by hand has none.
pub(crate) fn trigger_facts(run: &v1::Run) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    if !run.waiting_for.is_empty() {
        facts.push(("waiting for", run.waiting_for.clone()));
    }
    facts.extend(
        run.stages.iter().filter_map(|stage| Some(("approval", describe_approval(run, stage)?))),
    );

    if let Some(trigger) = &run.trigger {
        facts.push(("trigger", describe_event(trigger)));
        facts.extend(describe_base(trigger).map(|base| ("base", base)));
        facts.extend(trigger.warnings.iter().map(|warning| ("warning", warning.clone())));
        let changes =
            [("changed gates", &trigger.changed_gates), ("changed test", &trigger.changed_tests)];
        for (label, changes) in changes.into_iter().filter(|(_, changes)| !changes.is_empty()) {
            let mut text = changes.join(", ");
            if trigger.awaits_gate_approval {
                text.push_str(&format!(
                    "; the status stays pending until an operator runs `runyard approve {}`",
                    run.name
                ));
            }
            facts.push((label, text));
        }
        if !trigger.withheld_secrets.is_empty() {
            let reason = if trigger.fork {
                "a fork's run gets no secrets"
            } else {
                "not listed with `--branch-secret` for the repository"
            };
            facts.push((
                "withheld secrets",
                format!("{} ({reason})", trigger.withheld_secrets.join(", ")),
            ));
        }
    }

    if !run.pinned.is_empty() {
        let describe_pin = |(source, number): (&String, &u64)| {
            if source.ends_with(&format!("@{number}")) {
                source.clone()
            } else {
                format!("{source} = version {number}")
            }
        };
        facts.push(("reads", run.pinned.iter().map(describe_pin).collect::<Vec<_>>().join(", ")));
    }
    // `registered` says what became of each output that has `register:`.
    facts.extend(
        run.registered.iter().map(|(output, outcome)| ("output", format!("{output}: {outcome}"))),
    );
    let warnings = run.start_warnings.iter().chain(&run.alias_warnings);
    facts.extend(warnings.map(|warning| ("warning", warning.clone())));

    if !run.experiment.is_empty() {
        facts.push(("experiment", run.experiment.clone()));
    }
    let is_release_stage = |stage: &v1::Stage| matches!(stage.kind.as_str(), "gate" | "deploy");
    // `no_promote` is the reason why the run may not promote or deploy.
    if !run.no_promote.is_empty() && run.stages.iter().any(is_release_stage) {
        facts.push(("promotion", format!("skipped: {}", run.no_promote)));
    }
    facts
}

/// Says how a pull request's files relate to its base branch, if the run records that.
fn describe_base(trigger: &v1::Trigger) -> Option<String> {
    if trigger.merge_queue {
        return Some(format!("the merge queue of {}", trigger.base_branch));
    }

    let base = format!("{} at {}", trigger.base_branch, trigger.base_commit.get(..12)?);
    Some(match (trigger.merged, trigger.commits_behind) {
        (true, _) => format!("merged into {base}"),
        (false, 0) => format!("up to date with {base}"),
        (false, 1) => format!("1 commit behind {base}"),
        (false, count) => format!("{count} commits behind {base}"),
    })
}

fn describe_event(trigger: &v1::Trigger) -> String {
    let event = match trigger.kind.as_str() {
        "pull_request" => {
            let origin = match (trigger.fork, trigger.approver.as_str()) {
                (false, _) => String::new(),
                (true, "") => ", from a fork".to_owned(),
                (true, approver) => format!(", from a fork, approved by {approver}"),
            };
            format!("pull request #{} into {}{origin}", trigger.pull_request, trigger.base_branch)
        }
        "push" => format!("push of {}", short_ref(&trigger.r#ref)),
        "dataset" | "model" => {
            // `causes` are the pipelines whose runs led to this version.
            let causes = if trigger.causes.is_empty() {
                String::new()
            } else {
                format!(", after {}", trigger.causes.join(" → "))
            };
            format!("version {} of {}{causes}", trigger.data_version, trigger.data)
        }
        // For an alarm, the data fields name the deployment and its revision.
        "alarm" => format!("{}, revision {}", trigger.data, trigger.data_version),
        kind => format!("{kind} on {}", short_ref(&trigger.r#ref)),
    };

    if trigger.repository.is_empty() {
        return event;
    }
    format!("{event} (repository {}, {})", trigger.repository, trigger.file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_started_by_hand_has_no_trigger_facts() {
        assert!(trigger_facts(&v1::Run::default()).is_empty());
    }

    #[test]
    fn run_shows_objections_and_alias_moves_that_were_not_made() {
        let approval = Some(v1::StageApproval {
            state: "waiting".into(),
            objections: vec!["it was rolled back".into()],
            ..Default::default()
        });
        let facts = trigger_facts(&v1::Run {
            stages: vec![v1::Stage { approval, ..Default::default() }],
            alias_warnings: vec!["m@champion was not moved".into()],
            ..Default::default()
        });

        assert!(facts[0].1.contains("(it was rolled back): `runyard approve"), "{facts:?}");
        assert_eq!(facts[1], ("warning", "m@champion was not moved".to_owned()));
    }

    #[test]
    fn fork_run_shows_its_restrictions_and_the_next_command() {
        let trigger = v1::Trigger {
            kind: "pull_request".into(),
            repository: "ml".into(),
            file: "runyard.yaml".into(),
            pull_request: 7,
            base_branch: "main".into(),
            fork: true,
            changed_gates: vec!["gate".into()],
            awaits_gate_approval: true,
            withheld_secrets: vec!["HF_TOKEN".into()],
            ..Default::default()
        };
        let run = v1::Run {
            name: "churn-3".into(),
            trigger: Some(trigger),
            no_promote: "it is a pull request".into(),
            stages: vec![v1::Stage { kind: "gate".into(), ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(
            super::super::format_fields(&trigger_facts(&run)),
            "trigger:          pull request #7 into main, from a fork (repository ml, runyard.yaml)\n\
             changed gates:    gate; the status stays pending until an operator runs `runyard approve churn-3`\n\
             withheld secrets: HF_TOKEN (a fork's run gets no secrets)\n\
             promotion:        skipped: it is a pull request\n"
        );
    }

    #[test]
    fn data_run_shows_its_cause_and_its_versions() {
        let trigger = v1::Trigger {
            kind: "dataset".into(),
            data: "dataset://clean".into(),
            data_version: 4,
            causes: vec!["prepare".into()],
            ..Default::default()
        };
        let run = v1::Run {
            trigger: Some(trigger),
            pinned: [("dataset://clean@latest".into(), 4), ("model://base@2".into(), 2)].into(),
            registered: [("train.model".into(), "registered as model://m@7".into())].into(),
            ..Default::default()
        };
        assert_eq!(
            super::super::format_fields(&trigger_facts(&run)),
            "trigger: version 4 of dataset://clean, after prepare\n\
             reads:   dataset://clean@latest = version 4, model://base@2\n\
             output:  train.model: registered as model://m@7\n"
        );
    }

    #[test]
    fn refs_are_shortened_by_kind() {
        let refs =
            ["refs/heads/a/b", "refs/tags/v1", "refs/pull/7/head", "refs/merge-requests/8/head"];
        assert_eq!(refs.map(short_ref), ["a/b", "tag v1", "#7", "#8"]);
    }
}
