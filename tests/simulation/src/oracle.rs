//! Checks the rules of docs/reference/releases.md after every command.
//!
//! Invariant: nothing below this module calls the release policy or reads its records. The oracle
//! knows the workload's commits, and sees commands, events, alias versions, revisions and tasks.

mod age;
mod champion;
mod holds;
mod ledger;
mod observation;
mod passed;
mod pins;
mod production;
mod revisions;
mod sources;
mod unchanged;
mod waiting;

use self::champion::ChampionCheck;
use self::holds::HoldCheck;
use self::ledger::Ledger;
use self::observation::Observation;
use self::passed::PassedCheck;
use self::pins::PinCheck;
use self::production::ProductionCheck;
use crate::releases::repository::SimRepository;
use crate::state_machine::AppliedCommand;
use crate::summary::ReleaseCounts;
use crate::traffic::oracle::{TrafficOracle, has_begun};

/// What the oracle remembers of the log so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleaseOracle {
    ledger: Ledger,
    passed: PassedCheck,
    champion: ChampionCheck,
    holds: HoldCheck,
    pins: PinCheck,
    production: ProductionCheck,
    traffic: TrafficOracle,
}

impl ReleaseOracle {
    /// Checks and records the next command of the log.
    pub(crate) fn check(
        &mut self,
        applied: &AppliedCommand,
        repository: &SimRepository,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let Self { ledger, passed, champion, holds, pins, production, traffic } = self;
        // The checks of the six rules know only the pipelines of the release workload.
        if has_begun(&applied.after) {
            return traffic.check(applied, counts);
        }

        let seen = &Observation::of(applied, repository);
        let rule = |number: u8| move |fault: String| format!("release rule {number}: {fault}");

        production.check(seen, counts).map_err(rule(1))?;
        // The other checks know one production deployment.
        if repository.habits.has_regions(seen.before) {
            return Ok(());
        }
        // The other checks predict each move of the alias by the rule of files before version 3.
        if repository.habits.uses_pins(seen.before) {
            return pins.check(seen, counts).map_err(rule(4));
        }

        ledger.record_runs(seen);
        passed.check(seen, ledger, champion, counts).map_err(rule(1))?;
        age::check(seen, ledger, champion, counts).map_err(rule(3))?;
        holds.check(seen, ledger, counts).map_err(rule(4))?;
        waiting::check(seen, ledger, champion, holds, counts).map_err(rule(5))?;
        unchanged::check(seen, ledger, counts).map_err(rule(6))?;
        revisions::check(seen, ledger, counts)?;

        ledger.record_results(seen);
        champion.check(seen, ledger, counts).map_err(rule(2))
    }
}
