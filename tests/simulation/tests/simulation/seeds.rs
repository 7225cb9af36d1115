//! Runs the simulation with fixed seeds. For a wider search, use
//! `cargo run --profile simulation -p runyard-simulation -- --seconds 600`.

use runyard_simulation::{
    FaultKind, FaultKinds, NOT_GENERATED, SimOptions, SimSummary, has_releases, has_traffic, run,
};
use runyard_testkit::case_count;

const STEPS: u64 = 15_000;
/// Number of seeds that always run, regardless of coverage.
const SEEDS: u64 = 30;
/// Every event and command must have occurred within this many seeds.
const SEEDS_MAX: u64 = 300;
/// Some release cases are rarer, so the histories with releases go on up to this seed.
const RELEASE_SEEDS_MAX: u64 = 1_500;

/// The cases of the release rules that must occur, or the oracle has checked little.
const RELEASE_CASES: [&str; 30] = [
    "approved despite a pin",
    "older release asked for",
    "older gate left the alias",
    "older version not latest",
    "reached production",
    "alias returned",
    "upgraded in mid-release",
    "fix went out unasked",
    "approved despite a rollback",
    "deployed by a stage",
    "gate approved",
    "same weights, another evaluation",
    "gate overridden",
    "overridden gate waited",
    "stage's move not made",
    "alias followed",
    "alias followed after an approval",
    "rollout step approved",
    "rolled back by a person",
    "rolled back by an alarm",
    "revision restarted",
    "no change",
    "superseded",
    "revert asked for approval",
    "started by new data",
    "fork's task placed",
    "replaced a model in production",
    "passed against another served release",
    "gate asked about another served release",
    "deploy stage asked about its served release",
];

/// The cases of the traffic workload that must occur.
const TRAFFIC_CASES: [&str; 9] = [
    "segment became rows",
    "segment uploaded again",
    "captured version expired",
    "expiry postponed",
    "traffic after a replay",
    "model published",
    "replay stopped a rollout",
    "alarm for drift",
    "rolled back for live quality",
];

fn scale() -> u64 {
    case_count(1, 1).into()
}

/// Returns the coverage counters. Each must be nonzero across all histories, or the test proves
/// little.
fn met(total: &SimSummary) -> [(&'static str, u64); 54] {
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
        ("deploy stages without the role", total.not_deployed),
        ("rollbacks to what never served", total.never_served),
        ("rollbacks by gateways", total.latched),
        ("aliases moved back", total.moved_back),
        ("secrets replaced", total.secrets_replaced),
        ("secrets removed", total.secrets_removed),
        ("secrets given", total.secrets_given),
        ("secrets refused", total.secrets_refused),
        ("secrets in snapshots that were sent", total.secrets_fetched),
        ("secrets in backups that were restored", total.secrets_restored),
        ("nodes drained", total.drained),
        ("attempts evicted before their node's end time", total.evicted_before_end),
        ("nodes gone", total.gone),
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
        ("devices reused during an upload", total.research.beside_upload),
    ]
}

/// Describes what the histories have not covered.
fn gaps(total: &SimSummary) -> Vec<String> {
    let cases = RELEASE_CASES.into_iter().chain(TRAFFIC_CASES);
    let cases = cases.map(|case| (case, total.releases.of(case)));
    let missing = met(total).into_iter().chain(cases).filter(|(_, times)| *times == 0);
    missing
        .map(|(name, _)| format!("never happened: {name}"))
        .chain(total.commands.gaps())
        .collect()
}

#[test]
fn invariants_hold_under_faults_for_one_seed() {
    let options = SimOptions { seed: 0, steps: STEPS / 3, ..SimOptions::default() };
    let met = run(options).unwrap_or_else(|broken| panic!("{broken}")).research;
    // Only what this history has many of, so that a change to the product does not remove it.
    assert!(met.trials_complete > 0 && met.won > 0 && met.shared > 0, "{met:?}");
}

#[test]
fn release_rules_hold_until_a_release_reaches_production() {
    let is_reached = (0..SEEDS_MAX).filter(|seed| has_releases(*seed)).any(|seed| {
        let options = SimOptions { seed, steps: STEPS / 3, ..SimOptions::default() };
        let summary = run(options).unwrap_or_else(|broken| panic!("{broken}"));
        summary.releases.of("reached production") > 0
    });
    assert!(is_reached);
}

#[test]
fn release_rules_hold_until_a_gate_is_overridden() {
    let is_reached = (0..SEEDS_MAX).filter(|seed| has_releases(*seed)).any(|seed| {
        let options = SimOptions { seed, steps: STEPS / 3, ..SimOptions::default() };
        let summary = run(options).unwrap_or_else(|broken| panic!("{broken}"));
        summary.releases.of("gate overridden") > 0
    });
    assert!(is_reached);
}

#[test]
fn captured_segments_become_rows_exactly_once() {
    let is_reached = (0..SEEDS_MAX).filter(|seed| has_traffic(*seed)).any(|seed| {
        let options = SimOptions { seed, steps: STEPS / 3, ..SimOptions::default() };
        let summary = run(options).unwrap_or_else(|broken| panic!("{broken}"));
        summary.releases.of("segment became rows") > 0
    });
    assert!(is_reached);
}

#[test]
#[ignore = "long: ten seeds with traffic, and more until every case has occurred"]
fn traffic_invariants_hold_in_every_case() {
    let mut total = SimSummary::default();
    let missing = |total: &SimSummary| {
        Vec::from_iter(TRAFFIC_CASES.into_iter().filter(|case| total.releases.of(case) == 0))
    };
    for (seed, count) in (0..SEEDS_MAX * scale()).filter(|seed| has_traffic(*seed)).zip(0..) {
        if count >= 10 * scale() && missing(&total).is_empty() {
            break;
        }
        let options = SimOptions { seed, steps: STEPS, ..SimOptions::default() };
        total.add(&run(options).unwrap_or_else(|broken| panic!("{broken}")));
    }
    assert!(missing(&total).is_empty(), "never happened: {:?}", missing(&total));
}

#[test]
fn docs_list_the_commands_that_are_not_generated() {
    let rows = NOT_GENERATED.map(|(names, why)| format!("| `{}` | {why} |\n", names.join("`, `")));
    let table = format!("|---|---|\n{}\n", rows.concat());
    let docs = include_str!("../../../../docs/design/testing.md");
    assert!(docs.contains(&table), "docs/design/testing.md lacks this table:\n{table}");
}

#[test]
fn one_short_history_replays_identically() {
    let options =
        SimOptions { seed: 4_711, steps: case_count(500, 3_000).into(), ..SimOptions::default() };
    assert_eq!(run(options).expect("nothing breaks"), run(options).expect("nothing breaks"));
}

/// Runs the same seeds on every machine, regardless of its speed.
#[test]
#[ignore = "long: 30 seeds, and more until every case has occurred"]
fn invariants_hold_under_faults_and_cluster_converges_for_many_seeds() {
    let mut total = SimSummary::default();
    let seeds = 0..RELEASE_SEEDS_MAX * scale();
    for seed in seeds.filter(|seed| *seed < SEEDS_MAX * scale() || has_releases(*seed)) {
        if seed >= SEEDS * scale() && gaps(&total).is_empty() {
            return;
        }
        match run(SimOptions { seed, steps: STEPS, ..SimOptions::default() }) {
            Ok(summary) => total.add(&summary),
            Err(broken) => panic!("{broken}"),
        }
    }
    panic!("the histories leave gaps: {:#?}", gaps(&total));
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

/// In each of these histories, the oracle must accept a rare outcome that the rules allow.
#[test]
#[ignore = "long: replays seeds"]
fn oracle_accepts_rare_outcomes() {
    let histories = [
        // A release recreates an alias that was removed after its gate, and so owns it.
        (1_799_510_421_863, None),
        // An alias that a person has moved back stays there when production fails to follow.
        (1_799_497_868_787, None),
        // Such a move makes a gate wait in a history without approvers.
        (1_799_497_868_941, None),
        // Restored weights go out after a rollback of revisions without sources.
        (1_798_890_550_577, None),
        // A revert to a release that `rollback --to` skipped is rejected.
        (1_799_039_603_293, None),
        // An approved older release keeps the alias when the newer one goes live.
        (1_799_039_605_244, Some("disk,pause,clock,full,slow,rot,outage,restore")),
        // Before the upgrade, a server is rolled back, and then its weights are.
        (1_799_041_196_291, None),
        // The same server is rolled back twice, to a revision without sources.
        (1_799_041_196_880, None),
        // A release is approved between an alarm and the end of the rollout that delays its rollback.
        (1_799_041_197_405, None),
        (1_799_041_198_114, None),
        // `rollback --to` during a rollout leaves the serving revision before the canary.
        (1_799_043_204_034, None),
        // A paused rollout that follows the alias is superseded.
        (1_799_043_206_526, None),
        // The user who started a run at a ref is disabled before its worker gets the secrets.
        (1_799_043_207_599, None),
        // An older run replaces a release on staging whose stage `production` was skipped.
        (1_799_045_151_647, None),
        (1_799_045_152_964, None),
        // The release that was rolling out at an alarm goes live before the upgrade.
        (1_799_053_350_320, None),
        // A rollback skips the revision that an earlier one had restored.
        (1_799_063_605_866, None),
    ];
    for (seed, without) in histories {
        let without = without.map(|kinds| kinds.parse().expect("known faults")).unwrap_or_default();
        let options = SimOptions { seed, steps: 20_000, without, ..SimOptions::default() };
        run(options).unwrap_or_else(|broken| panic!("{broken}"));
    }
}

#[test]
#[ignore = "long: replays a seed"]
fn failure_on_staging_does_not_undo_a_rollback_in_production() {
    let options = SimOptions { seed: 1_799_061_283_561, steps: 20_000, ..SimOptions::default() };
    run(options).unwrap_or_else(|broken| panic!("{broken}"));
}

#[test]
#[ignore = "long: replays a seed"]
fn move_back_is_not_undone_by_the_rollout_that_follows_it() {
    // A person's move, and a run, have started the rollout.
    for seed in [169, 266] {
        let options = SimOptions { seed, steps: 15_000, ..SimOptions::default() };
        run(options).unwrap_or_else(|broken| panic!("{broken}"));
    }
}

#[test]
#[ignore = "long: replays a seed"]
fn operator_keeps_three_voters_while_learners_catch_up() {
    let without = "crash,cut-peer,full,outage,recover,restore".parse().expect("known faults");
    let options =
        SimOptions { seed: 1_799_499_386_930, steps: 20_000, without, ..SimOptions::default() };
    run(options).unwrap_or_else(|broken| panic!("{broken}"));
}
