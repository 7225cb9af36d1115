//! The demo's five steps. Each verifies its expected outcome, and otherwise fails with an error
//! that describes the difference.

use std::time::{Duration, Instant};

use runyard_errors::Result;
use runyard_output::{Tone, escape_controls};
use runyard_proto::v1;
use runyard_types::states::{GateStatus, GateVerdict, RevisionState, RunState, TaskStatus};

use super::context::{DemoContext, MODEL, ensure, failed_expectation};
use super::crash;
use super::files::Change;
use super::run_follower::RunFollower;
use super::traffic::{REQUESTS_PER_SECOND, TrafficGenerator, TrafficStats};

/// How long a rollback may take to become visible after the run has finished.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time that the bad version may return errors before it is rolled back.
const ROLLBACK_MAX: Duration = Duration::from_secs(5);
/// How long traffic continues after a rollout or rollback.
const TRAILING_TRAFFIC: Duration = Duration::from_secs(1);

/// The change that step 4 rolls back, and that stays in the repository.
const FAULTY_CHANGE: Change = Change {
    subject: "Change the model and its server",
    is_sweep: false,
    params: &[("model", "svc"), ("fault", "true")],
};

/// A step's row in the final summary table.
#[derive(Debug)]
pub(super) struct StepSummary {
    pub(super) title: &'static str,
    pub(super) result: String,
}

/// Step 1: trains, gates and deploys a first model.
pub(super) async fn deploy_first_model(demo: &DemoContext<'_>) -> Result<StepSummary> {
    demo.narrator.heading("Step 1 of 5: Train and deploy a first model")?;
    demo.narrator.say(
        "The pipeline trains a logistic regression on half of scikit-learn's digits dataset. The \
         evaluation\nstarts the model's server and asks it about the other half. A gate then decides whether \
         the model\nbecomes the champion: the version that is deployed. With no champion to compare against \
         yet, it\nchecks only that accuracy is above 0.85, using the lower bound of the confidence interval.",
    )?;

    let run = demo
        .start_run(&Change { subject: "Add digits classifier", is_sweep: false, params: &[] })
        .await?;
    let mut follower = RunFollower::new(&demo.client, &demo.narrator, &run);
    let mut gate = None;
    while follower.narrate_next_change().await? {
        show_gate(demo, &follower, &mut gate).await?;
    }

    let gate = require_gate(gate)?;
    ensure_succeeded(follower.run())?;
    ensure(gate.decision == GateStatus::Promoted, || {
        format!("the gate's decision is {}, expected promoted", gate.decision)
    })?;
    let (champion, serving) = (demo.champion_version().await?, demo.serving_version().await?);
    ensure((champion, serving) == (1, 1), || {
        format!(
            "the champion is version {champion} and version {serving} is serving; both should be 1"
        )
    })?;

    let prediction = demo.predictor.predict().await?;
    demo.narrator.event(
        Tone::Good,
        &format!(
            "POST {} → predicted digits {:?} (model version {})",
            demo.predictor.uri(),
            prediction.digits,
            prediction.version
        ),
    )?;
    ensure(
        prediction.version == "1" && prediction.digits == super::files::EXPECTED_DIGITS,
        || {
            format!(
                "version {} predicted {:?}, expected {:?}",
                prediction.version,
                prediction.digits,
                super::files::EXPECTED_DIGITS
            )
        },
    )?;

    Ok(StepSummary {
        title: "first model",
        result: "passed the gate; version 1 became the champion and was deployed".into(),
    })
}

/// Step 2: tunes and rolls out a better model, killing the coordinator during the sweep.
pub(super) async fn tune_better_model(demo: &DemoContext<'_>) -> Result<StepSummary> {
    demo.narrator.heading("Step 2 of 5: Tune a better model, and survive a crash")?;
    demo.narrator.say(&format!(
        "This run is a hyperparameter sweep: each trial is a task with its own GPU. Unchanged stages \
         are\nrestored from the cache. Partway through, the demo kills the coordinator (the server that \
         schedules\nthe work) to show that the trials keep running. The gate then compares the best \
         trial's model with\nthe champion on the same 899 examples, and it takes over under a load of \
         {REQUESTS_PER_SECOND} requests/s."
    ))?;

    let change = Change { subject: "Search for a better model", is_sweep: true, params: &[] };
    let run = demo.start_run(&change).await?;
    let mut follower = RunFollower::new(&demo.client, &demo.narrator, &run);
    let mut crash = None;
    let mut gate = None;
    let mut is_sweep_shown = false;
    let mut traffic: Option<TrafficGenerator> = None;
    while follower.narrate_next_change().await? {
        if let Some(sweep) = crash::sweep_under_way(follower.run())
            && crash.is_none()
        {
            crash = Some(crash::crash_coordinator(demo, sweep).await?);
        }
        if !is_sweep_shown && follower.has_result("train") {
            demo.show_command(&["sweep", "show", &run]).await?;
            is_sweep_shown = true;
        }
        if traffic.is_none() && has_started(&follower, "serve") {
            demo.narrator.event(
                Tone::Active,
                &format!("sending {REQUESTS_PER_SECOND} requests per second to the deployment"),
            )?;
            traffic = Some(demo.predictor.start_traffic());
        }
        show_gate(demo, &follower, &mut gate).await?;
    }

    let gate = require_gate(gate)?;
    ensure_succeeded(follower.run())?;
    ensure(gate.decision == GateStatus::Promoted, || {
        format!("the gate's decision is {}, expected promoted", gate.decision)
    })?;

    let traffic = traffic.ok_or_else(|| failed_expectation("the new model was not rolled out"))?;
    tokio::time::sleep(TRAILING_TRAFFIC).await;
    let stats = traffic.finish().await;
    demo.print_traffic_stats(&stats)?;
    ensure(stats.succeeded == stats.sent, || describe_traffic(&stats))?;
    ensure(
        stats.succeeded_by_version.contains_key("1")
            && stats.succeeded_by_version.contains_key("2"),
        || {
            format!(
                "responses came from versions {:?}, expected both 1 and 2",
                stats.succeeded_by_version.keys()
            )
        },
    )?;

    let (champion, serving) = (demo.champion_version().await?, demo.serving_version().await?);
    ensure((champion, serving) == (2, 2), || {
        format!(
            "the champion is version {champion} and version {serving} is serving; both should be 2"
        )
    })?;

    let crash = crash.ok_or_else(|| {
        failed_expectation("the sweep finished before the coordinator could be killed")
    })?;
    let trials = crash::check_trials(demo, &follower).await?;
    demo.narrator.event(Tone::Good,
        &format!(
            "the coordinator was down for {:.1} s; each of the {trials} trials ran once, and no log \
             line was lost",
            crash.downtime.as_secs_f64()
        ),
    )?;

    Ok(StepSummary {
        title: "sweep, coordinator killed",
        result: format!(
            "no trial lost; version 2 rolled out: {} requests, {} succeeded",
            stats.sent, stats.succeeded
        ),
    })
}

/// Step 3: trains a worse model, which the gate rejects.
pub(super) async fn reject_worse_model(demo: &DemoContext<'_>) -> Result<StepSummary> {
    demo.narrator.heading("Step 3 of 5: Reject a worse model")?;
    demo.narrator.say(
        "This model is trained on only 2% of the training data. The gate should catch the drop \
             in\naccuracy, explain it, and fail the run before anything is deployed.",
    )?;

    let revisions_before = demo.deployment().await?.revisions.len();
    // `starved` is the example's model that trains on too little data.
    let change =
        Change { subject: "Train on less data", is_sweep: false, params: &[("model", "starved")] };
    let run = demo.start_run(&change).await?;
    let mut follower = RunFollower::new(&demo.client, &demo.narrator, &run);
    let mut gate = None;
    while follower.narrate_next_change().await? {
        show_gate(demo, &follower, &mut gate).await?;
    }

    let gate = require_gate(gate)?;
    ensure(follower.run().state == RunState::Failed, || {
        format!("the run's state is {}, expected failed", follower.run().state)
    })?;
    ensure(gate.verdict == GateVerdict::Fail && gate.decision == GateStatus::Rejected, || {
        format!(
            "the gate's verdict is {} and its decision is {}, expected fail and rejected",
            gate.verdict, gate.decision
        )
    })?;
    check_nothing_released(demo, revisions_before).await?;

    Ok(StepSummary {
        title: "worse model",
        result: "rejected by the gate; nothing was deployed".into(),
    })
}

/// Step 4: deploys a model that fails under live traffic and is rolled back.
pub(super) async fn roll_back_faulty_model(demo: &DemoContext<'_>) -> Result<StepSummary> {
    demo.narrator.heading("Step 4 of 5: Roll back a model that fails in production")?;
    demo.narrator.say(
        "This model is as good as the champion, but its server returns HTTP 500 for every fifth \
         request. The\nevaluation sends all its examples in one request, so the gate passes, and only traffic \
         reveals the\nfault. The gateway sends it 20% of the traffic as a canary, and should roll it back \
         automatically.",
    )?;

    let run = demo.start_run(&FAULTY_CHANGE).await?;
    let mut follower = RunFollower::new(&demo.client, &demo.narrator, &run);
    let mut gate = None;
    let mut traffic: Option<TrafficGenerator> = None;
    while follower.narrate_next_change().await? {
        if traffic.is_none() && has_started(&follower, "serve") {
            demo.narrator.event(
                Tone::Active,
                &format!("sending {REQUESTS_PER_SECOND} requests per second to the deployment"),
            )?;
            traffic = Some(demo.predictor.start_traffic());
        }
        show_gate(demo, &follower, &mut gate).await?;
    }

    let gate = require_gate(gate)?;
    ensure(gate.decision == GateStatus::Promoted, || {
        format!("the gate's decision is {}, expected promoted", gate.decision)
    })?;

    let traffic = traffic.ok_or_else(|| failed_expectation("the model was not rolled out"))?;
    let revision = wait_for_rollback(demo).await?;
    let stats_at_rollback = traffic.stats();
    tokio::time::sleep(TRAILING_TRAFFIC).await;
    let stats = traffic.finish().await;
    demo.narrator.event(
        Tone::Bad,
        &format!(
            "revision {} was rolled back: {}",
            revision.number,
            escape_controls(&revision.reason)
        ),
    )?;
    demo.print_traffic_stats(&stats)?;

    let window = stats
        .first_error_at
        .zip(stats.last_error_at)
        .map_or(Duration::ZERO, |(first, last): (Instant, Instant)| last - first);
    let failed_requests = stats.error_responses;
    demo.narrator.event(Tone::Good,
        &format!(
            "{failed_requests} of {} requests failed in a {:.1} s window; none failed after the rollback",
            stats.sent,
            window.as_secs_f64()
        ),
    )?;

    ensure(stats.lost_or_wrong == 0 && failed_requests > 0, || describe_traffic(&stats))?;
    ensure(stats.error_responses == stats_at_rollback.error_responses, || {
        format!(
            "{} requests failed after the rollback",
            stats.error_responses - stats_at_rollback.error_responses
        )
    })?;
    ensure(window <= ROLLBACK_MAX, || format!("the rollback took {:.1} s", window.as_secs_f64()))?;
    let (champion, serving) = (demo.champion_version().await?, demo.serving_version().await?);
    ensure((champion, serving) == (2, 2), || {
        format!(
            "the champion is version {champion} and version {serving} is serving; both should be 2"
        )
    })?;

    Ok(StepSummary {
        title: "model that fails in production",
        result: format!(
            "rolled back automatically; {failed_requests} of {} requests failed",
            stats.sent
        ),
    })
}

/// Step 5: pushes an unrelated commit, which must not bring the faulty model back.
pub(super) async fn keep_faulty_model_out(demo: &DemoContext<'_>) -> Result<StepSummary> {
    demo.narrator.heading("Step 5 of 5: Keep the faulty model out")?;
    demo.narrator.say(
        "The faulty change has not been reverted, and a colleague edits the README. That run puts \
         the same\nmodel and server forward, and they pass the checks again. But the rollback has pinned \
         the deployment,\nso every release should wait for an operator, whatever it changes.",
)?;
    let revisions_before = demo.deployment().await?.revisions.len();

    ensure(!demo.deployment().await?.pins.is_empty(), || "the rollback set no pin".to_owned())?;
    demo.show_command(&["pin"]).await?;
    demo.narrator.event(Tone::Active, "edit README.md")?;
    super::files::write_readme(
        &demo.pipeline_file,
        "# Digits\n\nClassifies handwritten digits.\n",
    )?;
    let run = demo.start_run(&Change { subject: "Describe the project", ..FAULTY_CHANGE }).await?;
    let gate = follow_until_gate_waits(demo, &run).await?;
    ensure(gate.verdict == GateVerdict::Pass && !gate.objections.is_empty(), || {
        format!("the gate waits, but not because of the rollback: {}", gate.reason)
    })?;

    let traffic = demo.predictor.start_traffic();
    tokio::time::sleep(TRAILING_TRAFFIC).await;
    let stats = traffic.finish().await;
    demo.print_traffic_stats(&stats)?;
    ensure(stats.succeeded == stats.sent, || describe_traffic(&stats))?;
    check_nothing_released(demo, revisions_before).await?;

    demo.show_command(&["releases", MODEL]).await?;
    Ok(StepSummary {
        title: "unrelated commit",
        result: "the rollback's pin held; the faulty model stayed out".into(),
    })
}

/// Follows a run until its gate waits for an approver.
async fn follow_until_gate_waits(demo: &DemoContext<'_>, run: &str) -> Result<v1::GateView> {
    let mut follower = RunFollower::new(&demo.client, &demo.narrator, run);
    while follower.narrate_next_change().await? {
        if !has_started(&follower, "gate") {
            continue;
        }

        // Once the reasons match, the follower has printed why the gate waits.
        let gate = demo.client.get_gate(&format!("{run}/gate")).await?;
        let task = follower.stage("gate").and_then(|stage| stage.tasks.first());
        if gate.decision == GateStatus::Waiting
            && task.is_some_and(|task| task.reason == gate.reason)
        {
            return Ok(gate);
        }
    }
    Err(failed_expectation(format!("{run} ended without waiting for an operator")))
}

/// Checks that version 2 is still the champion and serves, and that no revision was added.
async fn check_nothing_released(demo: &DemoContext<'_>, revisions_before: usize) -> Result<()> {
    let (champion, serving) = (demo.champion_version().await?, demo.serving_version().await?);
    let revisions = demo.deployment().await?.revisions.len();
    ensure((champion, serving, revisions) == (2, 2, revisions_before), || {
        format!(
            "expected no change, but the champion is version {champion}, version {serving} is serving, and \
             there are {revisions} revisions"
        )
    })?;

    demo.narrator.event(Tone::Good, "digits@champion is still version 2, and nothing was deployed")
}

/// Waits until the latest revision is rolled back and the `champion` alias is restored, and returns
/// that revision.
async fn wait_for_rollback(demo: &DemoContext<'_>) -> Result<v1::Revision> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let deployment = demo.deployment().await?;
        let latest = deployment.revisions.into_iter().max_by_key(|revision| revision.number);
        let state =
            latest.as_ref().map_or_else(|| "absent".to_owned(), |revision| revision.state.clone());
        match latest {
            Some(revision)
                if revision.state == RevisionState::RolledBack
                    && demo.champion_version().await? == 2 =>
            {
                return Ok(revision);
            }
            _ if Instant::now() >= deadline => {
                return Err(failed_expectation(format!(
                    "the faulty revision's state is {state}, expected rolled_back"
                )));
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Prints the gate's report once, after it has decided.
async fn show_gate(
    demo: &DemoContext<'_>,
    follower: &RunFollower,
    shown: &mut Option<v1::GateView>,
) -> Result<()> {
    if shown.is_none() && follower.has_result("gate") {
        *shown = Some(demo.show_gate(&follower.run().name).await?);
    }
    Ok(())
}

fn require_gate(gate: Option<v1::GateView>) -> Result<v1::GateView> {
    gate.ok_or_else(|| failed_expectation("the run did not reach the gate; see the output above"))
}

fn has_started(follower: &RunFollower, stage: &str) -> bool {
    follower.stage(stage).is_some_and(|stage| {
        stage.state != TaskStatus::Skipped
            && !TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_pending)
    })
}

fn ensure_succeeded(run: &v1::Run) -> Result<()> {
    ensure(run.state == RunState::Succeeded, || {
        format!("{} finished in state {}: {}", run.name, run.state, run.reason)
    })
}

fn describe_traffic(stats: &TrafficStats) -> String {
    format!(
        "of {} requests, {} succeeded, {} returned an HTTP error, and {} got no response or a wrong one ({})",
        stats.sent,
        stats.succeeded,
        stats.error_responses,
        stats.lost_or_wrong,
        stats.last_lost_reason
    )
}
