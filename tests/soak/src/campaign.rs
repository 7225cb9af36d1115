//! The main loop of a soak campaign: submits work, injects faults and verifies each run's outcome.
//! Whenever the cluster is quiescent, it checks for leaks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_harness::{SeededRng, wait_for};
use serde_json::Value;

use crate::cluster::SoakCluster;
use crate::faults::{FaultInjector, strike};
use crate::workload::{SoakWorkload, Termination, attempts, tasks};
use crate::{SoakPlan, StopCondition, leaks};

/// Typical number of attempts killed per run.
const KILLS_OF_RUN: u64 = 30;
/// Number of kills (`KILLS_BETWEEN`) or time (`QUIESCE_INTERVAL`) between leak checks.
const KILLS_BETWEEN: u64 = 1_000;
const QUIESCE_INTERVAL: Duration = Duration::from_secs(600);
/// Interval for polling the list of runs.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// All runs must finish within this time once faults stop.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);
/// File name, in the cluster's directory, of the backup used to inspect the state.
const STATE_COPY: &str = "state.backup";

/// Runs a campaign and prints its results.
///
/// # Panics
/// Panics if a run has an unexpected outcome or anything leaks on the host. The cluster's directory
/// is kept in that case.
pub fn run(plan: &SoakPlan) {
    let mut campaign = Campaign {
        site: SoakCluster::start(plan),
        dice: SeededRng::new(),
        is_soak: plan.until.is_soak(),
        together: plan.together.get(),
        faults: FaultInjector::new(!plan.until.is_soak()),
        lives: Vec::new(),
        killed: 0,
        ends: BTreeMap::new(),
    };
    let begun = Instant::now();
    let is_over = |campaign: &Campaign| match plan.until {
        StopCondition::Killed(count) => campaign.killed >= count,
        StopCondition::Passed(time) => begun.elapsed() >= time,
    };
    // The active runs may already be enough to reach the target.
    let is_covered = |campaign: &Campaign| match plan.until {
        StopCondition::Killed(count) => {
            campaign.killed + campaign.lives.len() as u64 * KILLS_OF_RUN >= count
        }
        StopCondition::Passed(_) => false,
    };
    while !is_over(&campaign) {
        let (rested, killed) = (Instant::now(), campaign.killed);
        campaign.play(is_covered, |now| {
            let is_tired = match plan.until {
                StopCondition::Killed(_) => now.killed - killed >= KILLS_BETWEEN,
                StopCondition::Passed(_) => rested.elapsed() >= QUIESCE_INTERVAL,
            };
            is_tired || is_over(now)
        });
        leaks::wait_nothing(&campaign.site);
        campaign.check_group();
        campaign.check_state();
        println!(
            "{:>6.0?}: {} attempts were killed, nothing is left of them, and the invariants hold",
            begun.elapsed(),
            campaign.killed
        );
    }
    campaign.tell();
    leaks::stop(campaign.site);
}

struct Campaign {
    site: SoakCluster,
    dice: SeededRng,
    is_soak: bool,
    together: usize,
    faults: FaultInjector,
    lives: Vec<ActiveRun>,
    /// Number of attempts that had started and were killed.
    killed: u64,
    /// Number of attempts by outcome and reason, with digits removed from the reason.
    ends: BTreeMap<String, u64>,
}

/// An unfinished run.
struct ActiveRun {
    run: String,
    work: SoakWorkload,
    /// When the run is next hit by a kill.
    next: Instant,
}

impl Campaign {
    /// Submits work until `is_enough` returns `true`, then waits for all runs to finish.
    fn play(&mut self, is_covered: impl Fn(&Self) -> bool, is_enough: impl Fn(&Self) -> bool) {
        let mut listed = Instant::now();
        while !is_enough(self) {
            if self.lives.len() < self.together && !is_covered(self) {
                let work = SoakWorkload::any(&mut self.dice, !self.is_soak);
                let run = work.submit(&self.site, &mut self.dice);
                let next = self.soon(0, 2_500);
                self.lives.push(ActiveRun { run, work, next });
            }
            self.strike();
            self.faults.pass(&mut self.site, &mut self.dice);
            if listed.elapsed() >= LIST_INTERVAL {
                // Requests may fail while coordinators are being killed.
                let _ = self.bury();
                listed = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.faults.heal(&mut self.site);
        wait_for("all runs to end", FINISH_TIMEOUT, || {
            self.strike();
            self.bury()?;
            let left: Vec<&str> = self.lives.iter().map(|life| life.run.as_str()).collect();
            if left.is_empty() { Ok(()) } else { Err(left.join(", ")) }
        });
    }

    fn soon(&mut self, low_ms: u64, high_ms: u64) -> Instant {
        Instant::now() + Duration::from_millis(self.dice.between(low_ms, high_ms))
    }

    /// Injects kills into the runs that are due for one.
    fn strike(&mut self) {
        for at in 0..self.lives.len() {
            let SoakWorkload::Unkind(death) = self.lives[at].work else { continue };
            if Instant::now() >= self.lives[at].next {
                strike(&self.site, &self.lives[at].run, death, &mut self.dice);
                self.lives[at].next =
                    self.soon(300, if death == Termination::Cancelled { 5_000 } else { 1_500 });
            }
        }
    }

    /// Removes finished runs and checks that each had the expected outcome.
    fn bury(&mut self) -> Result<(), String> {
        let said = self.site.group.cli(self.site.group.root(), &["ps", "-o", "json"]);
        if said.code != Some(0) {
            return Err(said.to_string());
        }
        let listed = said.json();
        let items = listed["items"].as_array().cloned().unwrap_or_default();
        let is_live = |life: &ActiveRun| items.iter().any(|run| run["name"] == life.run.as_str());
        for at in (0..self.lives.len()).rev() {
            if is_live(&self.lives[at]) {
                continue;
            }
            let life = &self.lives[at];
            let said =
                self.site.group.cli(self.site.group.root(), &["describe", &life.run, "-o", "json"]);
            if said.code != Some(0) {
                return Err(said.to_string());
            }
            let run = said.json();
            match life.work.judge(&self.site, &run) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(why) => panic!("{}: {why}: {run}", life.run),
            }
            self.count(&run);
            self.lives.swap_remove(at);
        }
        Ok(())
    }

    fn count(&mut self, run: &Value) {
        for attempt in tasks(run).flat_map(attempts) {
            let outcome = attempt["outcome"].as_str().unwrap_or_default();
            let has_begun = attempt["started_ms"].as_u64().unwrap_or(0) > 0;
            if has_begun && outcome != "succeeded" {
                self.killed += 1;
            }
            let reason = attempt["reason"].as_str().unwrap_or_default();
            let plain: String = reason.chars().filter(|c| !c.is_ascii_digit()).take(90).collect();
            let begun = if has_begun { "" } else { ", not begun" };
            *self.ends.entry(format!("{outcome}{begun}: {plain}")).or_default() += 1;
        }
    }

    /// Checks that all coordinators are caught up and none has detected state divergence.
    fn check_group(&self) {
        self.site.group.wait_in_step();
        wait_for("all coordinators to be well", FINISH_TIMEOUT, || {
            let said =
                self.site.group.cli(self.site.group.root(), &["cluster", "status", "-o", "json"]);
            if said.code != Some(0) {
                return Err(said.to_string());
            }
            let status = said.json();
            let peers = status["items"].as_array().cloned().unwrap_or_default();
            let is_well = |peer: &Value| {
                let role = peer["role"].as_str().unwrap_or_default();
                let trouble = peer["trouble"].as_str().unwrap_or_default();
                ["leader", "voter"].contains(&role) && trouble.is_empty()
            };
            if peers.iter().all(is_well) { Ok(()) } else { Err(status.to_string()) }
        });
    }

    /// Uses `backup verify` to check the state's invariants, and that every blob it references is
    /// in the blob store.
    fn check_state(&self) {
        let (group, root) = (&self.site.group, self.site.group.root());
        wait_for("a copy of the state", FINISH_TIMEOUT, || {
            let said = group.cli(root, &["backup", "save", STATE_COPY]);
            if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
        });
        let verify = ["backup", "verify", STATE_COPY, "--blobs", "blobs", "-o", "json"];
        let found = group.cli(root, &verify).exits(0).json();
        assert_eq!(found["blobs"]["missing"], 0, "{found}");
        fs_err::remove_file(root.join(STATE_COPY)).expect("removed");
    }

    fn tell(&self) {
        for (what, count) in &self.faults.count {
            println!("{count:>7} × {what}");
        }
        for (how, count) in &self.ends {
            println!("{count:>7} attempts ended as {how}");
        }
    }
}
