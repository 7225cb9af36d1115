//! Tests that neither a selection of stages nor an edit drops an approval unnoticed.

use runyard_pipeline::{ApproverRole, Selection, changed_gates, retain_stages};

use crate::common::{clean, codes, with_task};

const FILE: &str = "version: 3
name: t
stages:
  build: { run: x }
  review: { needs: build, approval: operator, run: x }
  pack: { needs: review, run: x }
  ship: { needs: pack, approval: submitter, deploy: { name: d, model: m@1, run: x } }
";

#[test]
fn approval_names_a_role_that_can_act() {
    for value in ["viewer", "true", "ada"] {
        assert_eq!(codes(&with_task(&format!("approval: {value}"))), ["RY0113"]);
    }
}

#[test]
fn selected_stages_take_over_the_approvals_that_they_no_longer_wait_for() {
    for (only, expected) in [
        ("build", "-"),
        ("ship", "operator"),
        ("pack ship", "operator submitter"),
        ("review ship", "operator operator"),
        ("review pack ship", "operator - submitter"),
    ] {
        let mut pipeline = clean(FILE);
        let selection =
            Selection { only: only.split(' ').map(Into::into).collect(), ..Selection::default() };
        let selected = pipeline.select(&selection).expect("known stages");
        retain_stages(&mut pipeline, &selected);
        let roles: Vec<_> = pipeline
            .stages
            .iter()
            .map(|it| it.approval.map_or("-", ApproverRole::as_str))
            .collect();
        assert_eq!(roles.join(" "), expected, "{only}");
    }
}

#[test]
fn removed_rollout_approval_counts_as_a_changed_gate() {
    let strict = clean(&FILE.replace("m@1,", "m@1, rollout: { steps: 5%, approval: admin },"));
    assert_eq!(changed_gates(&clean(FILE), &strict).len(), 1);
    assert!(changed_gates(&strict, &clean(FILE)).is_empty());
}

#[test]
fn weakened_approval_counts_as_a_changed_gate() {
    for (old, new, expected) in [
        ("approval: operator,", "", "review"),
        ("operator", "submitter", "review"),
        ("  ship:", "  # ship:", "ship"),
        ("needs: review", "needs: build", "pack"),
        ("needs: review", "needs: review, if: always()", "pack"),
        ("operator", "admin", ""),
        ("run: x", "run: y", ""),
    ] {
        let changed = changed_gates(&clean(&FILE.replace(old, new)), &clean(FILE));
        assert_eq!(changed.iter().map(|it| it.as_str()).collect::<String>(), expected, "{new}");
    }
}
