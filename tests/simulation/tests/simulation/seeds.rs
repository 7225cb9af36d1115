//! Runs the simulation with fixed seeds. For a wider search, use
//! `cargo run --profile simulation -p runyard-simulation -- --seconds 600`.

use runyard_simulation::{FaultKind, FaultKinds, SimOptions, SimSummary, run};

const STEPS: u64 = 15_000;
/// Number of seeds that always run, regardless of coverage.
const SEEDS: u64 = 30;
/// Every kind of event in `met` must have occurred within this many seeds.
const SEEDS_MAX: u64 = 300;

fn scale() -> u64 {
    std::env::var("RUNYARD_TEST_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// Returns the coverage counters. Each must be nonzero across all histories, or the test proves
/// little.
fn met(total: &SimSummary) -> [(&'static str, u64); 55] {
    [
        ("coordinators crashed", total.coordinator_crashes),
        ("elections", total.elections),
        ("snapshots sent", total.snapshots),
        ("reads", total.reads),
        ("runs archived", total.archived),
        ("pauses", total.pauses),
        ("attempts lost with their nodes", total.lost),
        ("attempts kept", total.kept),
        ("attempts placed ahead", total.chained),
        ("attempts given back", total.given_back),
        ("attempts that went on from a checkpoint", total.resumed),
        ("exclusive stages that stopped by themselves", total.expired),
        ("models promoted", total.promoted),
        ("aliases moved by hand", total.overridden),
        ("changes that came again", total.answered_again),
        ("revisions deployed", total.deployed),
        ("revisions that followed an override", total.followed),
        ("deploy stages without the role", total.not_deployed),
        ("rollbacks by people", total.rolled_back),
        ("rollbacks to what never served", total.never_served),
        ("rollbacks by gateways", total.latched),
        ("revisions started anew", total.started_anew),
        ("aliases moved back", total.moved_back),
        ("secrets replaced", total.secrets_replaced),
        ("secrets removed", total.secrets_removed),
        ("secrets given", total.secrets_given),
        ("secrets refused", total.secrets_refused),
        ("secrets in snapshots that were sent", total.secrets_fetched),
        ("secrets in backups that were restored", total.secrets_restored),
        ("nodes drained", total.drained),
        ("nodes planned to be away", total.maintained),
        ("attempts that gave way", total.preempted),
        ("slow disks", total.slow),
        ("leaders that left leading to others for that", total.handed_over),
        ("bits flipped", total.rotten),
        ("damaged coordinators replaced", total.replaced),
        ("coordinators whose place another took", total.relieved),
        ("upgrades ended", total.finalized),
        ("coordinators with too old a program", total.outdated),
        ("groups that went on with one", total.recovered),
        ("backups restored", total.restored),
        ("trials that completed", total.research.trials_complete),
        ("trials that crashed or diverged", total.research.trials_failed),
        ("trials stopped early", total.research.trials_stopped),
        ("trials preempted", total.research.trials_preempted),
        ("trials lost with their nodes", total.research.trials_lost),
        ("sweeps won", total.research.won),
        ("winners confirmed", total.research.confirmed),
        ("winners taken by a later stage", total.research.best_used),
        ("sweeps extended", total.research.extended),
        ("sweeps stopped", total.research.stopped),
        ("project weights set", total.research.weights_set),
        ("devices shared", total.research.shared),
        ("devices shared by memory", total.research.shared_by_memory),
        ("devices shared between projects", total.research.shared_by_projects),
    ]
}

#[test]
fn invariants_hold_under_faults_for_one_seed() {
    let options = SimOptions { seed: 0, steps: STEPS / 3, ..SimOptions::default() };
    let met = run(options).unwrap_or_else(|broken| panic!("{broken}")).research;
    // Only what this history has many of, so that a change to the product does not remove it.
    assert!(met.trials_complete > 0 && met.won > 0 && met.shared > 0, "{met:?}");
}

#[test]
fn one_short_history_replays_identically() {
    let options = SimOptions { seed: 4_711, steps: 3_000, ..SimOptions::default() };
    assert_eq!(run(options).expect("nothing breaks"), run(options).expect("nothing breaks"));
}

/// Runs the same seeds on every machine, regardless of its speed.
#[test]
#[ignore = "long: 30 to 300 seeds"]
fn invariants_hold_under_faults_and_cluster_converges_for_many_seeds() {
    let mut total = SimSummary::default();
    for seed in 0..SEEDS_MAX * scale() {
        if seed >= SEEDS * scale() && met(&total).iter().all(|(_, times)| *times > 0) {
            return;
        }
        match run(SimOptions { seed, steps: STEPS, ..SimOptions::default() }) {
            Ok(summary) => total.add(&summary),
            Err(broken) => panic!("{broken}"),
        }
    }
    panic!("something never happened: {:?}", met(&total));
}

/// The only faults here are disks that are slow or stall for minutes, never on a majority. A
/// coordinator that waits for its disk must not stay leader for long.
#[test]
#[ignore = "long: searches seeds until a leader has a slow disk"]
fn f9_leadership_moves_away_from_a_stalled_disk() {
    let without = FaultKinds::all_but(FaultKind::Slow);
    for seed in 0..SEEDS_MAX {
        let options = SimOptions { seed, steps: 4_000, without, fault_ms: Some(500), trace: false };
        match run(options) {
            Ok(summary) if summary.handed_over > 0 => return,
            Ok(_) => {}
            Err(broken) => panic!("{broken}"),
        }
    }
    panic!("no leader had a slow disk");
}

#[test]
#[ignore = "long: replays seeds until one has secrets"]
fn seed_replays_identically_including_secret_encryption() {
    // Continue up to the first history that encrypts secrets.
    for seed in 4_711..4_711 + SEEDS_MAX {
        let options = SimOptions { seed, steps: 3_000, ..SimOptions::default() };
        let first = run(options).expect("nothing breaks");
        let again = run(options).expect("nothing breaks");
        assert_eq!(first, again);
        if first.secrets_replaced > 0 {
            return;
        }
    }
    panic!("no history had secrets");
}
