//! The course of a campaign: work comes, is struck, ends, is judged; and at each rest nothing may be left.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_harness::{SeededRng, wait_for};
use serde_json::Value;

use crate::cluster::SoakCluster;
use crate::faults::{FaultInjector, strike};
use crate::workload::{SoakWorkload, Termination, attempts, tasks};
use crate::{SoakPlan, StopCondition, leaks};

/// Attempts that are killed in a run, as a rule.
const KILLS_OF_RUN: u64 = 30;
/// Kills between two looks at what is left, and the time between them.
const KILLS_BETWEEN: u64 = 1_000;
const QUIESCE_INTERVAL: Duration = Duration::from_secs(600);
/// How often the list of runs is asked for.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// Once nothing fails any more, all runs end within this.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);
/// The backup by which the state is looked at, in the group's folder.
const STATE_COPY: &str = "state.backup";

/// Plays a campaign, and says how it went.
///
/// # Panics
/// When a run ends otherwise than it must, or something is left on the host; the group's folder is kept then.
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
    // Those that are under way may be enough.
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
    /// Attempts that had begun and were ended by force.
    killed: u64,
    /// How attempts ended, in words without their numbers, and how many did.
    ends: BTreeMap<String, u64>,
}

/// A run that is not over.
struct ActiveRun {
    run: String,
    work: SoakWorkload,
    /// When it is struck next.
    next: Instant,
}

impl Campaign {
    /// Lets work come until it is enough, and all of it end.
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
                // While coordinators die, nobody may answer.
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

    /// Strikes those whose time has come.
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

    /// Takes leave of the runs that are over, and holds each to how it had to end.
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

    /// All coordinators are in step, and none has found its state another than the others'.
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

    /// The state's own invariants hold, and all that it names is in the blob store: `backup verify` looks at both.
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
