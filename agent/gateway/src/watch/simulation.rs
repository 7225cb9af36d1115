//! Measures false alarms and the time to detection, through the watch's own sampling and on a
//! simulated clock. docs/design/traffic.md publishes the figures.

mod traffic;

use self::traffic::{CANARY, Fault, Phase, SWITCH, Scenario};

/// The quick tests and the published figures use different seeds.
const PUBLISHED_SEEDS: u64 = 1_000_000;

/// Good revisions, in traffic that could make them look bad.
fn good_revisions() -> Vec<(&'static str, Scenario)> {
    let noisy = Scenario { error_rate: 0.02, refusal_rate: 0.1, ..Scenario::default() };
    let with = |fault| Scenario { fault, ..Scenario::default() };
    vec![
        ("2% errors and 10% 4xx", noisy),
        ("the same, from one client", Scenario { clients: 1, ..noisy }),
        ("the same, from three sticky users", Scenario { clients: 3, is_sticky: true, ..noisy }),
        ("the same, with all signals", Scenario { watches_all: true, ..noisy }),
        ("one client's bursts of errors", with(Fault::ClientBurst)),
        ("the same, among its good requests", Scenario { clients: 1, ..with(Fault::ClientBurst) }),
        ("only a scanner", with(Fault::Scanner)),
        ("only cancelled streams", with(Fault::Cancellations)),
        ("a crash", with(Fault::Crash)),
        ("a lost node", with(Fault::LostNode)),
        ("the same, with all signals", Scenario { watches_all: true, ..with(Fault::LostNode) }),
        ("a slow warm-up", Scenario { watches_all: true, ..with(Fault::SlowStart) }),
        ("everything fails for 2 s", with(Fault::SharedOutage { ms: 2_000 })),
    ]
}

/// Bad revisions, each with the most seconds that its detection may take at the median.
fn bad_revisions() -> Vec<(&'static str, Scenario, f64)> {
    let with = |fault| Scenario { fault, refusal_rate: 0.02, ..Scenario::default() };
    let watched = |fault| Scenario { watches_all: true, ..with(fault) };
    let refuses = with(Fault::Refuses { share: 1.0 });
    let fails = |share| with(Fault::Fails { share });
    vec![
        ("500 to all", fails(1.0), 10.0),
        ("500 to all, one client", Scenario { clients: 1, ..fails(1.0) }, 10.0),
        ("400 to all", refuses, 10.0),
        ("400 to all, one client", Scenario { clients: 1, ..refuses }, 10.0),
        (
            "400 to all, three sticky users",
            Scenario { clients: 3, is_sticky: true, ..refuses },
            15.0,
        ),
        ("400 to 95%", with(Fault::Refuses { share: 0.95 }), 15.0),
        ("hangs", with(Fault::Hangs), 30.0),
        ("crashes every 20 s", with(Fault::CrashLoop), 80.0),
        ("20% errors", fails(0.2), 30.0),
        ("20% errors, one client", Scenario { clients: 1, ..fails(0.2) }, 60.0),
        ("errors from 3% to 15%", Scenario { error_rate: 0.03, ..fails(0.124) }, 240.0),
        ("doubled latency", watched(Fault::Slow), 120.0),
        ("label from 70% to 40%", watched(Fault::WrongLabel), 120.0),
        ("rating from 3.8 to 3", watched(Fault::LowRating), 120.0),
    ]
}

/// Returns the reasons of the alarms in rollouts with a canary step, and in those without.
fn false_alarms(scenario: Scenario, seeds: std::ops::Range<u64>) -> [Vec<String>; 2] {
    [CANARY, SWITCH].map(|weight| {
        let phase = Phase { before_s: 20, weight, duration_s: 60 };
        let alarms = seeds.clone().filter_map(|seed| scenario.run(seed, phase));
        alarms.map(|(_, reason)| reason).collect()
    })
}

/// Returns the sorted seconds until the alarm, for a canary and at full traffic.
fn detection_times(scenario: Scenario, seeds: std::ops::Range<u64>) -> [Vec<f64>; 2] {
    [CANARY, SWITCH].map(|weight| {
        let phase = Phase { before_s: 200, weight, duration_s: 600 };
        let time = |seed| scenario.run(seed, phase).map_or(f64::INFINITY, |(seconds, _)| seconds);
        let mut times: Vec<f64> = seeds.clone().map(time).collect();
        times.sort_by(f64::total_cmp);
        times
    })
}

#[test]
fn good_revisions_rarely_raise_an_alarm() {
    let alarms = good_revisions().into_iter().flat_map(|(name, scenario)| {
        false_alarms(scenario, 0..4).concat().into_iter().map(move |reason| (name, reason))
    });
    let alarms: Vec<_> = alarms.collect();
    assert!(alarms.len() <= 1, "{alarms:#?}");
}

#[test]
fn bad_revisions_are_detected_in_time() {
    for (name, scenario, seconds_max) in bad_revisions() {
        for times in detection_times(scenario, 0..3) {
            assert!(times[1] <= seconds_max, "{name}: {times:?}");
        }
    }
}

#[test]
fn long_outage_is_blamed_on_a_revision_only_at_full_traffic() {
    let scenario = Scenario { fault: Fault::SharedOutage { ms: 30_000 }, ..Scenario::default() };
    let [canary, alone] = false_alarms(scenario, 0..5);
    assert_eq!((canary.len(), alone.len()), (0, 5), "{canary:?}");
}

#[test]
#[ignore = "long: simulates 5,200 rollouts"]
fn false_alarm_rate_holds_with_bursts_and_correlated_errors() {
    let rollouts = 200;
    for (name, scenario) in good_revisions() {
        let [canary, alone] = false_alarms(scenario, PUBLISHED_SEEDS..PUBLISHED_SEEDS + rollouts);
        println!("| {name} | {} | {} |", canary.len(), alone.len());
        // At a rate of 1%, more than 10 of 400 have a probability of 0.3%.
        assert!(canary.len() + alone.len() <= 10, "{name}: {canary:#?} {alone:#?}");
    }
}

#[test]
#[ignore = "long: simulates 588 rollouts"]
fn median_time_to_detection_is_within_limits() {
    for (name, scenario, seconds_max) in bad_revisions() {
        let [canary, alone] = detection_times(scenario, PUBLISHED_SEEDS..PUBLISHED_SEEDS + 21);
        let [canary, alone] = [canary, alone].map(|times| (times[10], times[20]));
        println!(
            "| {name} | {:.0} ({:.0}) | {:.0} ({:.0}) |",
            canary.0, canary.1, alone.0, alone.1
        );
        assert!(canary.0.max(alone.0) <= seconds_max, "{name}");
    }
}
