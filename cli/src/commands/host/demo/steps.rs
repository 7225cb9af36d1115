//! The demo's four steps. Each verifies its expected outcome, and otherwise fails with an error
//! that describes the difference.

use std::time::{Duration, Instant};

use runyard_errors::Result;
use runyard_output::plain;
use runyard_proto::v1;

use super::context::{DemoContext, ensure, failed_expectation};
use super::crash;
use super::run_follower::{FollowerEvent, RunFollower};
use super::traffic::{RATE, TrafficGenerator, TrafficStats};

/// How long a rollback may take to become visible after the run has finished.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time that the bad version may return errors before it is rolled back.
const ROLLBACK_MAX: Duration = Duration::from_secs(5);
/// How long traffic continues after a rollout or rollback.
const TRAILING_TRAFFIC: Duration = Duration::from_millis(1_500);

/// A step's row in the final summary table.
#[derive(Debug)]
pub(super) struct StepSummary {
    pub(super) what: &'static str,
    pub(super) came: String,
}

/// Step 1: trains, gates and deploys a first model.
pub(super) async fn first(scene: &DemoContext<'_>) -> Result<StepSummary> {
    scene.narrator.heading("1 of 4  A first model")?;
    scene.narrator.say(
        "A logistic regression on half of scikit-learn's digits. There is no champion yet, so the gate\n\
         asks only whether its accuracy is above 0.85, by the lower bound of the confidence interval.",
    )?;
    let run = scene.submit(&[]).await?;
    let mut follower = RunFollower::new(&scene.client, &scene.narrator, &run);
    let mut gate = None;
    while follower.next().await?.is_some() {
        show_gate(scene, &follower, &mut gate).await?;
    }
    let gate = decided(gate)?;
    succeeded(follower.run())?;
    ensure(gate.decision == "promoted", || format!("the gate said {}", gate.decision))?;
    let (champion, serving) = (scene.champion().await?, scene.serving().await?);
    ensure((champion, serving) == (1, 1), || {
        format!("champion is version {champion}, and version {serving} serves")
    })?;
    let answer = scene.asker.ask().await?;
    scene.narrator.event(
        "ok",
        &format!(
            "POST {} → digits {:?} by version {}",
            scene.asker.uri(),
            answer.digits,
            answer.version
        ),
    )?;
    ensure(answer.version == "1" && answer.digits == super::files::DIGITS, || {
        format!(
            "version {} read {:?}, not {:?}",
            answer.version,
            answer.digits,
            super::files::DIGITS
        )
    })?;
    Ok(StepSummary {
        what: "a first model",
        came: "passed on its own, registered as version 1, champion, serving".into(),
    })
}

/// Step 2: trains and rolls out a better model, killing the coordinator during training.
pub(super) async fn better(scene: &DemoContext<'_>) -> Result<StepSummary> {
    scene.narrator.heading("2 of 4  A better model, and a crash in the middle")?;
    scene.narrator.say(&format!(
        "A cross-validated search. The stages that did not change come from the cache. While it\n\
         searches, this demo kills its own coordinator; the search must not notice. Then the new model\n\
         is judged against the live one on the same 899 examples, and takes its place under {RATE}\n\
         requests a second."
    ))?;
    let run = scene.submit(&["model=search"]).await?;
    let mut follower = RunFollower::new(&scene.client, &scene.narrator, &run);
    let (mut crash, mut gate) = (None, None);
    let mut traffic: Option<TrafficGenerator> = None;
    while let Some(told) = follower.next().await? {
        if let FollowerEvent::Line { stage, line } = &told
            && crash.is_none()
            && stage == "train"
            && crash::is_search_one_third_done(line)
        {
            crash = Some(crash::crash(scene, line).await?);
        }
        if traffic.is_none() && begun(&follower, "serve") {
            scene.narrator.event("running", &format!("{RATE} requests a second from now on"))?;
            traffic = Some(scene.asker.stream());
        }
        show_gate(scene, &follower, &mut gate).await?;
    }
    let gate = decided(gate)?;
    succeeded(follower.run())?;
    ensure(gate.decision == "promoted", || format!("the gate said {}", gate.decision))?;
    let traffic = traffic.ok_or_else(|| failed_expectation("the new model was not rolled out"))?;
    tokio::time::sleep(TRAILING_TRAFFIC).await;
    let tally = traffic.finish().await;
    scene.print_traffic_stats(&tally)?;
    ensure(tally.answered == tally.sent, || unanswered(&tally))?;
    ensure(tally.versions.contains_key("1") && tally.versions.contains_key("2"), || {
        format!("the answers came from {:?}, not from both versions", tally.versions.keys())
    })?;
    let (champion, serving) = (scene.champion().await?, scene.serving().await?);
    ensure((champion, serving) == (2, 2), || {
        format!("champion is version {champion}, and version {serving} serves")
    })?;
    let crash = crash
        .ok_or_else(|| failed_expectation("the search ended before it could be interrupted"))?;
    let lines = crash::check_log(scene, &follower).await?;
    scene.narrator.event(
        "ok",
        &format!(
            "the coordinator was away for {:.1} s; the search has one attempt, and all {lines} lines of \
             its log are there, in order",
            crash.away.as_secs_f64()
        ),
    )?;
    Ok(StepSummary {
        what: "a better model, a killed coordinator",
        came: format!(
            "no log line lost; version 2 replaced version 1: {} sent, {} answered",
            tally.sent, tally.answered
        ),
    })
}

/// Step 3: trains a worse model, which the gate rejects.
pub(super) async fn worse(scene: &DemoContext<'_>) -> Result<StepSummary> {
    scene.narrator.heading("3 of 4  A worse model")?;
    scene
        .narrator
        .say("Trained on a fiftieth of the data. The gate has to see it, and to say why.")?;
    let before = scene.deployment().await?.revisions.len();
    let run = scene.submit(&["model=starved"]).await?;
    let mut follower = RunFollower::new(&scene.client, &scene.narrator, &run);
    let mut gate = None;
    while follower.next().await?.is_some() {
        show_gate(scene, &follower, &mut gate).await?;
    }
    let gate = decided(gate)?;
    ensure(follower.run().state == "failed", || format!("the run is {}", follower.run().state))?;
    ensure(gate.verdict == "fail" && gate.decision == "rejected", || {
        format!("the verdict is {}, the decision {}", gate.verdict, gate.decision)
    })?;
    let (champion, serving) = (scene.champion().await?, scene.serving().await?);
    let after = scene.deployment().await?.revisions.len();
    ensure((champion, serving, after) == (2, 2, before), || {
        format!("champion is version {champion}, version {serving} serves, {after} revisions")
    })?;
    scene.narrator.event("ok", "digits@champion is still version 2, and nothing was deployed")?;
    Ok(StepSummary { what: "a worse model", came: "rejected by the gate; nothing moved".into() })
}

/// Step 4: deploys a model that fails under live traffic and is rolled back.
pub(super) async fn broken(scene: &DemoContext<'_>) -> Result<StepSummary> {
    scene.narrator.heading("4 of 4  A model that is fine offline, and broken once it is live")?;
    scene.narrator.say(
        "As good as the champion in the evaluation, but its server answers 500 to every fifth request.\n\
         Only real traffic can tell. The gateway watches the first 20 % of it.",
    )?;
    let run = scene.submit(&["model=svc", "fault=true"]).await?;
    let mut follower = RunFollower::new(&scene.client, &scene.narrator, &run);
    let mut gate = None;
    let mut traffic: Option<TrafficGenerator> = None;
    while follower.next().await?.is_some() {
        if traffic.is_none() && begun(&follower, "serve") {
            scene.narrator.event("running", &format!("{RATE} requests a second from now on"))?;
            traffic = Some(scene.asker.stream());
        }
        show_gate(scene, &follower, &mut gate).await?;
    }
    let gate = decided(gate)?;
    ensure(gate.decision == "promoted", || format!("the gate said {}", gate.decision))?;
    let traffic = traffic.ok_or_else(|| failed_expectation("the model was not rolled out"))?;
    let revision = rolled_back(scene).await?;
    let before = traffic.now();
    tokio::time::sleep(TRAILING_TRAFFIC).await;
    let tally = traffic.finish().await;
    scene.narrator.event(
        "rolled_back",
        &format!("revision {}: {}", revision.number, plain(&revision.reason)),
    )?;
    scene.print_traffic_stats(&tally)?;
    let window = tally
        .error_first
        .zip(tally.error_last)
        .map_or(Duration::ZERO, |(first, last): (Instant, Instant)| last - first);
    let affected = tally.errors;
    scene.narrator.event(
        "ok",
        &format!(
            "{affected} of {} requests met the fault, over {:.1} s; since the rollback, none",
            tally.sent,
            window.as_secs_f64()
        ),
    )?;
    ensure(tally.lost == 0 && affected > 0, || unanswered(&tally))?;
    ensure(tally.errors == before.errors, || {
        format!("{} requests failed after the rollback", tally.errors - before.errors)
    })?;
    ensure(window <= ROLLBACK_MAX, || format!("the rollback took {:.1} s", window.as_secs_f64()))?;
    let (champion, serving) = (scene.champion().await?, scene.serving().await?);
    ensure((champion, serving) == (2, 2), || {
        format!("champion is version {champion}, and version {serving} serves")
    })?;
    Ok(StepSummary {
        what: "a model that is broken live",
        came: format!("rolled back by itself; {affected} of {} requests affected", tally.sent),
    })
}

/// Waits until the latest revision is rolled back and the `champion` alias is restored, and returns
/// that revision.
async fn rolled_back(scene: &DemoContext<'_>) -> Result<v1::Revision> {
    let give_up = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let deployment = scene.deployment().await?;
        let latest = deployment.revisions.into_iter().max_by_key(|revision| revision.number);
        let state = latest.as_ref().map_or_else(|| "absent".to_owned(), |r| r.state.clone());
        match latest {
            Some(revision) if revision.state == "rolled_back" && scene.champion().await? == 2 => {
                return Ok(revision);
            }
            _ if Instant::now() >= give_up => {
                return Err(failed_expectation(format!(
                    "the broken revision is {state}, not rolled back"
                )));
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Prints the gate's report once, after it has decided.
async fn show_gate(
    scene: &DemoContext<'_>,
    follower: &RunFollower,
    shown: &mut Option<v1::GateView>,
) -> Result<()> {
    if shown.is_none() && follower.is_decided("gate") {
        *shown = Some(scene.show_gate(&follower.run().name).await?);
    }
    Ok(())
}

fn decided(gate: Option<v1::GateView>) -> Result<v1::GateView> {
    gate.ok_or_else(|| failed_expectation("the gate was not reached; the reasons stand above"))
}

fn begun(follower: &RunFollower, stage: &str) -> bool {
    follower
        .stage(stage)
        .is_some_and(|s| !matches!(s.state.as_str(), "waiting" | "queued" | "skipped"))
}

fn succeeded(run: &v1::Run) -> Result<()> {
    ensure(run.state == "succeeded", || format!("{} is {}: {}", run.name, run.state, run.reason))
}

fn unanswered(tally: &TrafficStats) -> String {
    format!(
        "of {} requests, {} were answered, {} with an error, {} not or wrongly ({})",
        tally.sent, tally.answered, tally.errors, tally.lost, tally.note
    )
}
