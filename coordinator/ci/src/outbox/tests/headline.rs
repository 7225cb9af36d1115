//! Tests the first two lines of pull request comments.

use runyard_evaluation::gate::{Remark, Standing};
use runyard_forge::StatusState;
use runyard_state::entity::{
    CheckOutcome, GateDecision, GateOverride, GateVerdict, Objection, ObjectionKind, Precedent,
    RunState, TaskState,
};

use crate::outbox::pull_remarks::Staleness;
use crate::outbox::run_summary::{CheckReport, RunSummary};
use crate::outbox::testing::{failure, follows_run, gate, with_run, without_run};
use crate::outbox::{comment, status};

fn first_lines(reports: &[CheckReport]) -> [String; 2] {
    let body = comment::render(reports, usize::MAX);
    let mut lines = body.lines().filter(|line| !line.is_empty()).map(str::to_owned);
    [(); 2].map(|()| lines.next().expect("two lines"))
}

/// Returns a run whose gate rejects a model that is worse, and passes any other.
fn judged(standing: Standing, change: impl FnOnce(&mut RunSummary)) -> CheckReport {
    let (state, decision, verdict) = match standing {
        Standing::Worse => (RunState::Failed, GateDecision::Rejected, GateVerdict::Fail),
        _ => (RunState::Succeeded, GateDecision::Passed, GateVerdict::Pass),
    };
    let mut gate = gate(decision, "");
    (gate.outcome.verdict, gate.standing) = (verdict, Some(standing));
    gate.outcome.summary = "accuracy: the figures\nlatency: others".to_owned();
    if standing == Standing::Better {
        gate.remarks = vec![Remark { title: "one seed".into(), ..Remark::note("One seed.") }];
    }

    with_run(state, |run| {
        run.gates.push(gate);
        change(run);
    })
}

#[test]
fn headline_says_whether_to_merge_and_how_the_model_compares() {
    for (standing, first, second) in [
        (Standing::Better, "✅ Ready to merge: better than the champion", " One seed."),
        (Standing::Equal, "✅ Ready to merge: equal to the champion", ""),
        (Standing::Worse, "❌ Do not merge: worse than the champion", ""),
    ] {
        let expected = [format!("## {first}"), format!("accuracy: the figures.{second}")];
        assert_eq!(first_lines(&[judged(standing, |_| {})]), expected);
    }
}

#[test]
fn correlated_examples_are_named_beside_the_figures() {
    let note = Remark { title: "correlation".into(), ..Remark::note("Correlated.") };
    let report = judged(Standing::Better, |run| run.gates[0].remarks = vec![note]);
    assert_eq!(first_lines(&[report])[1], "accuracy: the figures. Correlated.");
}

#[test]
fn warning_without_a_title_leaves_the_headline_alone() {
    let warn = |run: &mut RunSummary| run.gates[0].remarks.push(Remark::warning("", "A lint."));
    for standing in [Standing::Better, Standing::Worse] {
        let expected = first_lines(&[judged(standing, |_| {})]);
        assert_eq!(first_lines(&[judged(standing, warn)]), expected);
    }
}

#[test]
fn warning_takes_the_place_of_praise_and_of_blame() {
    let warn = |run: &mut RunSummary| {
        run.gates[0].remarks = vec![Remark::warning("not comparable", "It had <2> epochs.")];
    };
    let [first, second] = first_lines(&[judged(Standing::Better, warn)]);
    assert_eq!(first, "## ⚠️ Check before merging: not comparable");
    assert_eq!(second, "It had &lt;2> epochs. accuracy: the figures.");

    let [first, _] = first_lines(&[judged(Standing::Worse, warn)]);
    assert_eq!(first, "## ❌ Do not merge: model rejected (not comparable)");
}

#[test]
fn changed_test_holds_the_status_and_stays_in_the_headline_once_approved() {
    let mut report = judged(Standing::Equal, |run| {
        run.changed_tests = vec!["500 of 1000 examples dropped".to_owned()];
    });
    let [first, second] = first_lines(std::slice::from_ref(&report));
    assert_eq!(first, "## ⏳ Do not merge yet: the test changed");
    assert!(second.contains("500 of 1000") && second.contains("`runyard approve digits-3`"));
    assert_eq!(status::render(&report).state, StatusState::Pending);

    report.check.outcome = follows_run(Some("operator"));
    assert_eq!(status::render(&report).state, StatusState::Success);
    let [first, _] = first_lines(&[report]);
    assert_eq!(first, "## ✅ Ready to merge: equal to the champion (the test changed)");
}

#[test]
fn most_serious_pipeline_gives_the_headline() {
    let skipped = without_run(CheckOutcome::Skipped("no path matches".into()));
    let [first, _] = first_lines(&[skipped, judged(Standing::Better, |_| {})]);
    assert_eq!(first, "## ✅ Ready to merge: better than the champion");

    let failed = with_run(RunState::Failed, |run| {
        run.failures.push(failure(TaskState::Failed, "exit status 1", ""));
    });
    let [first, second] = first_lines(&[judged(Standing::Better, |_| {}), failed]);
    assert_eq!(first, "## ❌ Do not merge: train failed");
    assert_eq!(second, "runyard/digits: Stage train failed: exit status 1.");
}

#[test]
fn worse_model_that_waits_for_an_objection_is_called_worse() {
    let report = judged(Standing::Worse, |run| {
        run.state = RunState::Running;
        let (outcome, message) = (&mut run.gates[0].outcome, "it restores one".to_owned());
        outcome.decision = GateDecision::Waiting;
        outcome.summary.insert_str(0, &format!("{message}\n"));
        outcome.objections.push(Objection { kind: ObjectionKind::Restores, message });
    });
    let [first, second] = first_lines(&[report]);
    assert!(first.ends_with(": worse than the champion; restores an earlier release"), "{first}");
    assert!(second.starts_with("accuracy: the figures.") && second.contains("runyard approve"));
}

#[test]
fn leak_is_named_instead_of_its_built_in_stage() {
    let reason = "2 of 4 test rows (50%) are in the training data, but `max` is 1%";
    let report = with_run(RunState::Failed, |run| {
        run.failures.push(failure(TaskState::Failed, reason, reason));
        run.failures[0].is_overlap_check = true;
    });
    let expected =
        ["## ❌ Do not merge: test rows are in the training data", &format!("{reason}.")];
    assert_eq!(first_lines(&[report]), expected);
}

#[test]
fn fallen_champion_leads_with_three_scores_and_is_never_ready_to_merge() {
    let scores = "the champion had 92 and has 51; the candidate has 79";
    let mut report = judged(Standing::Better, |run| {
        run.state = RunState::Running;
        run.changed_tests = vec!["400 examples scored differently".to_owned()];
        let (outcome, message) = (&mut run.gates[0].outcome, scores.to_owned());
        outcome.decision = GateDecision::Waiting;
        outcome.objections.push(Objection { kind: ObjectionKind::ChampionScoresWorse, message });
    });
    let [first, _] = first_lines(std::slice::from_ref(&report));
    assert!(first.contains("the comparison needs a review"), "{first}");

    report.run.as_mut().expect("a run").gates[0].champion_scores = Some(scores.to_owned());
    let status = status::render(&report);
    assert!(status.state == StatusState::Pending && status.description.starts_with(scores));
    let [first, second] = first_lines(std::slice::from_ref(&report));
    assert!(first.contains("Do not merge yet: the champion scores worse"), "{first}");
    assert!(second.starts_with(scores), "{second}");

    report.check.outcome = follows_run(Some("operator"));
    let run = report.run.as_mut().expect("a run");
    (run.state, run.gates[0].outcome.decision) = (RunState::Succeeded, GateDecision::Approved);
    let [first, second] = first_lines(&[report]);
    assert!(first.contains("Check before merging: approved, but") && second.starts_with(scores));
}

#[test]
fn waiting_gate_names_a_server_that_did_not_open_its_model() {
    let report = judged(Standing::Better, |run| {
        run.state = RunState::Running;
        let gate = &mut run.gates[0];
        gate.unopened_model = Some("the server did not open its model".to_owned());
        gate.outcome.decision = GateDecision::Waiting;
        let (kind, message) = (ObjectionKind::ChampionScoresWorse, String::new());
        gate.outcome.objections.push(Objection { kind, message });
    });
    let [first, _] = first_lines(&[report]);
    assert!(first.contains("Do not merge yet: the server did not open its model"), "{first}");
}

#[test]
fn inherited_verdict_names_the_base_and_hides_no_other_failure() {
    let report = |state| {
        judged(Standing::Worse, |run| {
            run.state = state;
            run.failures
                .extend((state == RunState::Failed).then(|| failure(TaskState::Failed, "", "")));
            let outcome = &mut run.gates[0].outcome;
            outcome.decision = GateDecision::Rejected;
            outcome.precedent = Some(Precedent::Base("digits-2".parse().expect("a run")));
        })
    };
    let status = status::render(&report(RunState::Succeeded));
    assert!(status.state == StatusState::Success && status.description.contains("digits-2"));
    let [first, _] = first_lines(&[report(RunState::Succeeded)]);
    assert_eq!(first, "## ✅ Ready to merge: the same model as digits-2");
    assert_eq!(status::render(&report(RunState::Failed)).description, "train failed");
}

#[test]
fn overridden_gate_is_not_called_better() {
    let report = judged(Standing::Better, |run| {
        let outcome = &mut run.gates[0].outcome;
        (outcome.verdict, outcome.decision) = (GateVerdict::Fail, GateDecision::Approved);
        outcome.overridden =
            Some(GateOverride { principal: "ada".into(), reason: "a leak".into() });
    });
    assert_eq!(status::render(&report).description, "digits-3 succeeded by an admin's override");
    let body = comment::render(&[report], usize::MAX);
    assert!(body.starts_with("## ⚠️ Check before merging: an admin overrode"), "{body}");
    assert!(body.contains("ada overrode that: a leak") && !body.contains("better"), "{body}");
}

#[test]
fn untested_server_of_any_pipeline_is_in_the_first_line() {
    let quantised = judged(Standing::Equal, |run| run.gates[0].baseline_role = "baseline");
    let server = with_run(RunState::Succeeded, |run| run.forecast.has_untested_server = true);
    let [first, _] = first_lines(&[quantised, server]);
    let cause = "equal to the baseline (the server changed and was not started)";
    assert_eq!(first, format!("## ⚠️ Check before merging: {cause}"));
}

#[test]
fn outdated_verdict_is_pending_and_advises_nothing_unless_another_stage_failed() {
    let outdate = |run: &mut RunSummary| run.staleness = Some(Staleness::NewChampion);
    let renewal = with_run(RunState::Cancelled, |run| run.staleness = Some(Staleness::NotRenewed));
    for report in [judged(Standing::Better, outdate), judged(Standing::Worse, outdate), renewal] {
        let status = status::render(&report);
        assert!(status.state == StatusState::Pending && status.description.starts_with("outdated"));
        assert_eq!(first_lines(&[report])[0], "## ⏳ Outdated: the champion has changed");
    }

    let broken = judged(Standing::Better, |run| {
        outdate(run);
        run.state = RunState::Failed;
        run.failures.push(failure(TaskState::Failed, "exit status 1", ""));
    });
    assert_eq!(status::render(&broken).state, StatusState::Failure);
    assert_eq!(first_lines(&[broken])[0], "## ❌ Do not merge: train failed");
}
