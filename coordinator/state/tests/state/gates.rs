//! Tests gate verdicts, approvals and promotions.

use runyard_pipeline_model::Inconclusive;
use runyard_state::entity::{
    AnchoredCheck, AutomaticAnchor, CheckAnchor, GateVerdict, JudgedEvaluation,
};
use runyard_state::{ApproveGate, Command, DecideGate, FailTask, Promotion};
use runyard_types::{Cause, Digest, Outcome};

use super::common::{TestEnv, model_root, queue, task};
use super::pipelines::DIGITS;

/// Creates a run whose gate is waiting for its verdict.
pub(crate) fn before_gate(env: &mut TestEnv) -> String {
    let run = env.submit(DIGITS).to_string();
    for stage in ["train", "eval"] {
        env.resolve();
        let key = format!("{run}/{stage}");
        env.work(&key, &["n1"], Outcome::Succeeded);
    }
    env.resolve();
    assert_eq!(env.state_of(&format!("{run}/gate")), "running");
    run
}

pub(crate) fn promotion(run: &str) -> Promotion {
    Promotion {
        model: "digits".parse().expect("a name"),
        alias: "champion".parse().expect("a name"),
        from: task(&format!("{run}/train")),
        root: model_root(&format!("{run}/train")),
        changed_servers: Vec::new(),
    }
}

/// Builds a verdict against the current champion.
pub(crate) fn decide(env: &TestEnv, run: &str, verdict: GateVerdict) -> DecideGate {
    DecideGate {
        test_use: None,
        task: task(&format!("{run}/gate")),
        verdict,
        record: Digest::of(b"record"),
        summary: "0.91 against 0.90".into(),
        changed_test: None,
        evaluation: None,
        champion_evaluation: None,
        champion_drop: None,
        basis: None,
        served: None,
        inconclusive: Inconclusive::Ask,
        promote: Some(promotion(run)),
        champion: env.state.champion_of(&task(&format!("{run}/gate"))),
        sources: None,
    }
}

fn approve(run: &str, approve: bool, reason: &str) -> Command {
    Command::ApproveGate(ApproveGate {
        task: task(&format!("{run}/gate")),
        approve,
        principal: "eve".into(),
        reason: reason.into(),
        promote: Some(promotion(run)),
    })
}

fn decided(verdict: GateVerdict, inconclusive: Inconclusive) -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    let run = before_gate(&mut env);
    let decision = DecideGate { inconclusive, ..decide(&env, &run, verdict) };
    env.ok(Command::DecideGate(Box::new(decision)));
    env
}

#[test]
fn gate_verdict_and_inconclusive_policy_determine_decision() {
    use GateVerdict::{CannotTest, Fail, Inconclusive as Unclear, Pass};
    use Inconclusive::{Allow, Ask, Block};
    for (verdict, policy, state, champion) in [
        (Pass, Block, "succeeded", Some(1)),
        (Pass, Ask, "succeeded", Some(1)),
        (Fail, Allow, "failed", None),
        (CannotTest, Allow, "failed", None),
        (Unclear, Block, "failed", None),
        (Unclear, Allow, "succeeded", Some(1)),
        (Unclear, Ask, "running", None),
    ] {
        let env = decided(verdict, policy);
        assert_eq!(env.state_of("digits-1/gate"), state, "{verdict:?} {policy:?}");
        assert_eq!(env.champion(), champion, "{verdict:?} {policy:?}");
    }
}

#[test]
fn a_promotion_registers_the_version_with_its_lineage() {
    let env = decided(GateVerdict::Pass, Inconclusive::Block);
    let model = env.state.models.first().expect("a model").1;
    let version = model.version(1).expect("a version");
    assert_eq!(version.root, model_root("digits-1/train"));
    assert_eq!(version.task, Some(task("digits-1/train")));
    assert_eq!(version.gate, Some(task("digits-1/gate")));
    assert!(model.aliases["champion"].protected);
}

fn anchored_check(name: &str, metric: &str) -> AnchoredCheck {
    AnchoredCheck { name: name.into(), measure: (metric.into(), "mean".into(), None) }
}

#[test]
fn check_finds_its_anchor_by_its_metric_and_else_by_its_name() {
    let earlier = [("a", "f1"), ("b", "auc"), ("c", "auc")]
        .map(|(name, metric)| CheckAnchor { check: anchored_check(name, metric), anchor: None });
    let found = |name, metric| {
        anchored_check(name, metric).find_in(&earlier).map(|it| it.check.name.as_str())
    };
    assert_eq!(found("b", "auc"), Some("b"));
    assert_eq!(found("b", "f1"), Some("a"));
    assert_eq!(found("a", "f1_macro"), Some("a"));
    assert_eq!(found("d", "recall"), None);
}

#[test]
fn collection_keeps_the_records_of_a_checks_anchor() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    let run = before_gate(&mut env);
    let [released, scored] = [b"released", b"rescored"].map(|it| Digest::of(it));
    let anchor = AutomaticAnchor {
        version: 1,
        released_by: Some((task("digits-8/gate"), released)),
        scored_by: Some((task("digits-9/gate"), scored)),
        scored_as: Some(0),
    };
    let check = CheckAnchor { check: anchored_check("a", "f1"), anchor: Some(anchor) };
    let evaluation = JudgedEvaluation {
        key: Digest::of(b"evaluation"),
        metrics: Vec::new(),
        anchor: None,
        check_anchors: vec![check],
    };
    let passed = decide(&env, &run, GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(DecideGate { evaluation: Some(evaluation), ..passed })));

    let mut kept = Vec::new();
    env.state.for_each_blob_ref(|blob| kept.push(blob.digest));
    assert!(kept.contains(&released) && kept.contains(&scored));
    env.check_replay();
}

#[test]
fn a_gate_is_decided_once() {
    let mut env = decided(GateVerdict::Inconclusive, Inconclusive::Ask);
    let again = decide(&env, "digits-1", GateVerdict::Pass);
    let again = env.refused(Command::DecideGate(Box::new(again)));
    assert_eq!(again, "digits-1/gate is not a gate waiting for a verdict");
    env.ok(approve("digits-1", true, "looked at the errors"));
    assert_eq!((env.state_of("digits-1/gate"), env.champion()), ("succeeded", Some(1)));
    let version = env.state.models.first().expect("a model").1.version(1).expect("one").clone();
    assert_eq!(version.approver.as_deref(), Some("eve"));
    let again = env.refused(approve("digits-1", false, "on second thoughts"));
    assert_eq!(again, "gate digits-1/gate is not waiting for approval");
}

#[test]
fn approver_can_reject_gate_and_reason_is_required() {
    let mut env = decided(GateVerdict::Inconclusive, Inconclusive::Ask);
    let refused = env.refused(approve("digits-1", true, "  "));
    assert_eq!(refused, "an approval needs a reason, which is recorded");
    env.ok(approve("digits-1", false, "too close"));
    assert_eq!((env.state_of("digits-1/gate"), env.champion()), ("failed", None));
}

#[test]
fn a_cancelled_gate_can_no_longer_be_approved() {
    let mut env = decided(GateVerdict::Inconclusive, Inconclusive::Ask);
    env.cancel("digits-1");
    assert_eq!(env.run_state("digits-1"), "cancelled");
    let refused = env.refused(approve("digits-1", true, "too late"));
    assert_eq!(
        refused,
        "gate digits-1/gate is no longer active (cancelled); `runyard retry` starts its run again"
    );
    assert_eq!(env.champion(), None);
}

#[test]
fn a16_model_that_was_not_an_evaluation_input_is_not_promoted() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(DIGITS);
    env.resolve();
    env.work("digits-1/train", &["n1"], Outcome::Succeeded);
    // The evaluation runs, but without this run's model as an input.
    env.resolve_one(&task("digits-1/eval"), queue());
    env.work("digits-1/eval", &["n1"], Outcome::Succeeded);
    env.resolve();
    let decision = decide(&env, "digits-1", GateVerdict::Pass);
    let refused = env.refused(Command::DecideGate(Box::new(decision)));
    assert!(refused.starts_with("eval did not evaluate"), "{refused}");
    assert!(env.state.models.is_empty());
}

#[test]
fn a16_promotion_must_match_what_the_gate_evaluated() {
    let mut env = TestEnv::with_nodes(1, 1);
    let run = before_gate(&mut env);
    env.submit(DIGITS);
    env.resolve();
    env.work("digits-2/train", &["n1"], Outcome::Succeeded);
    let forged = [
        Promotion { root: Digest::of(b"another"), ..promotion(&run) },
        Promotion {
            from: task("digits-2/train"),
            root: model_root("digits-2/train"),
            ..promotion(&run)
        },
        Promotion { from: task("digits-1/eval"), ..promotion(&run) },
        Promotion { alias: "live".parse().expect("a name"), ..promotion(&run) },
        Promotion { model: "churn".parse().expect("a name"), ..promotion(&run) },
    ];
    for promote in forged {
        let decision =
            DecideGate { promote: Some(promote), ..decide(&env, &run, GateVerdict::Pass) };
        env.refused(Command::DecideGate(Box::new(decision)));
    }
    for other in ["digits-1/train", "digits-2/train", "digits-2/gate", "digits-1/serve"] {
        let decision = DecideGate { task: task(other), ..decide(&env, &run, GateVerdict::Pass) };
        let refused = env.refused(Command::DecideGate(Box::new(decision)));
        assert_eq!(refused, format!("{other} is not a gate waiting for a verdict"));
    }
    assert!(env.state.models.is_empty());
    let decision = decide(&env, &run, GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(decision)));
}

#[test]
fn gate_that_cannot_be_evaluated_ends_in_error() {
    let mut env = TestEnv::with_nodes(1, 1);
    let run = before_gate(&mut env);
    let fail = |key: &str| {
        Command::FailTask(FailTask {
            task: task(key),
            cause: Cause::Error,
            reason: "no rows".into(),
        })
    };
    let refused = env.refused(fail(&format!("{run}/train")));
    assert!(refused.contains("is not currently being executed by the leader"), "{refused}");
    env.ok(fail(&format!("{run}/gate")));
    assert_eq!(env.state_of("digits-1/gate"), "error");
}

/// Advances a second run to its gate.
fn second_gate(env: &mut TestEnv) -> String {
    let run = before_gate(env);
    assert_eq!(run, "digits-2");
    run
}

#[test]
fn a16_of_two_candidates_judged_against_one_champion_only_the_first_replaces_it() {
    let mut env = TestEnv::with_nodes(1, 1);
    let first = before_gate(&mut env);
    let second = second_gate(&mut env);
    // Both verdicts are computed while there is no champion.
    let verdicts = [&first, &second].map(|run| decide(&env, run, GateVerdict::Pass));
    let [one, other] = verdicts.map(|verdict| Command::DecideGate(Box::new(verdict)));
    env.ok(one);
    assert_eq!(env.champion(), Some(1));
    let refused = env.refused(other);
    assert!(refused.contains("evaluated against champion none"), "{refused}");
    assert_eq!((env.state_of("digits-2/gate"), env.champion()), ("running", Some(1)));
    // The second candidate is evaluated again, against the new champion.
    let again = decide(&env, &second, GateVerdict::Pass);
    assert_eq!(again.champion, Some(model_root("digits-1/train")));
    env.ok(Command::DecideGate(Box::new(again)));
    assert_eq!((env.state_of("digits-2/gate"), env.champion()), ("succeeded", Some(2)));
}

#[test]
fn a16_verdict_awaiting_approval_is_invalidated_when_champion_changes() {
    let mut env = decided(GateVerdict::Inconclusive, Inconclusive::Ask);
    let second = second_gate(&mut env);
    let verdict = decide(&env, &second, GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(verdict)));
    assert_eq!(env.champion(), Some(1), "that of digits-2");
    assert!(env.state.needs_verdict(env.task("digits-1/gate")), "its verdict is due again");
    let refused = env.refused(approve("digits-1", true, "looked at the errors"));
    assert!(refused.contains("the gate will be re-evaluated"), "{refused}");
    assert_eq!(env.champion(), Some(1));
    // Refusing needs no champion check. A re-evaluation takes effect according to its new verdict.
    let mut refusing = env;
    let again = decide(&refusing, "digits-1", GateVerdict::Fail);
    refusing.ok(Command::DecideGate(Box::new(again)));
    assert_eq!((refusing.state_of("digits-1/gate"), refusing.champion()), ("failed", Some(1)));
}
