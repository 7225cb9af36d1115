use super::*;

fn stage(name: &str, kind: &str) -> v1::Stage {
    v1::Stage {
        name: name.into(),
        kind: kind.into(),
        state: "running".into(),
        ..Default::default()
    }
}

fn waiting_gate(name: &str) -> v1::Stage {
    v1::Stage { reason_kind: "awaits_approver".into(), ..stage(name, "gate") }
}

fn with_approval(stage: v1::Stage, state: &str) -> v1::Stage {
    let approval = Some(v1::StageApproval { state: state.into(), ..Default::default() });
    v1::Stage { approval, ..stage }
}

fn run_of(stages: Vec<v1::Stage>) -> v1::Run {
    v1::Run { name: "m-2".into(), stages, ..Default::default() }
}

fn select(
    run: &v1::Run,
    deployments: &[v1::Deployment],
    subpath: &str,
) -> Result<Question, String> {
    let target = RunTarget { run: run.name.clone(), subpath: subpath.into() };
    select_question(run, deployments, &target, "approve").map_err(|error| error.render())
}

#[test]
fn only_waiting_stage_needs_no_name() {
    let run = run_of(vec![stage("quality", "gate"), waiting_gate("safety")]);
    assert_eq!(select(&run, &[], ""), Ok(Question::Verdict("m-2/safety".into())));

    let run = run_of(vec![waiting_gate("safety"), with_approval(stage("eu", "deploy"), "waiting")]);
    assert!(select(&run, &[], "").unwrap_err().contains("several stages are waiting: safety, eu"));
    assert_eq!(select(&run, &[], "eu"), Ok(Question::Stage("eu".into())));
    assert_eq!(select(&run, &[], "safety"), Ok(Question::Verdict("m-2/safety".into())));
}

#[test]
fn gate_with_approval_asks_for_its_start_and_then_for_its_verdict() {
    let run = run_of(vec![with_approval(stage("gate", "gate"), "waiting")]);
    assert_eq!(select(&run, &[], ""), Ok(Question::Stage("gate".into())));

    let run = run_of(vec![with_approval(waiting_gate("gate"), "approved")]);
    assert_eq!(select(&run, &[], ""), Ok(Question::Verdict("m-2/gate".into())));
}

#[test]
fn rollout_step_is_a_question_only_of_the_run_that_started_it() {
    let deployment = |run: &str, awaits_approval| v1::Deployment {
        name: "shop".into(),
        revisions: vec![v1::Revision { number: 4, run: run.into(), ..Default::default() }],
        rollout: Some(v1::Rollout { revision: 4, step: 2, awaits_approval, ..Default::default() }),
        ..Default::default()
    };
    let run = run_of(vec![v1::Stage { deployment: "shop".into(), ..stage("serve", "deploy") }]);

    let step = Question::RolloutStep { deployment: "shop".into(), revision: 4, step: 2 };
    assert_eq!(select(&run, &[deployment("m-2", true)], ""), Ok(step.clone()));
    assert_eq!(select(&run, &[deployment("m-2", true)], "serve"), Ok(step));
    assert!(select(&run, &[deployment("m-1", true)], "").is_err());
    assert!(select(&run, &[deployment("m-2", false)], "").is_err());
}

#[test]
fn reason_never_accepts_the_changed_gates_of_a_pull_request() {
    let trigger = v1::Trigger { awaits_gate_approval: true, ..Default::default() };
    let mut run = v1::Run { trigger: Some(trigger.clone()), ..run_of(vec![waiting_gate("gate")]) };
    assert_eq!(select(&run, &[], ""), Ok(Question::Verdict("m-2/gate".into())));

    run.stages.clear();
    assert!(select(&run, &[], "").unwrap_err().contains("`runyard approve m-2` without a reason"));
    run.gate = Some(v1::GateResult { decision: "rejected".into(), ..Default::default() });
    assert!(select(&run, &[], "").unwrap_err().contains("approve m-2 --override-reason"));

    run.trigger = Some(v1::Trigger { awaits_approval: true, ..trigger });
    assert_eq!(select(&run, &[], ""), Ok(Question::ForkStart));
}
