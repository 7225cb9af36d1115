//! Tests that the responses to concurrent clients of any coordinator are linearizable under faults.
//!
//! Each fault gets its own history, a few seconds long. For more and longer histories, split evenly
//! between the two tests, run
//! `RUNYARD_TEST_HISTORIES=100 RUNYARD_TEST_SECONDS=30 cargo test -p runyard --test e2e linearizable -- --ignored --nocapture`.
//! Set `RUNYARD_TEST_PROGRAM=…/release/runyard` to test an optimized binary.

mod clients;
mod faults;

use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clients::Clients;
use faults::{Fault, SmallDisks};
use futures::future::join_all;
use runyard_harness::{
    FakeClocks, HaCluster, HaClusterOptions, SeededRng, exclusive_host, scored_model_pipeline,
    scored_model_rows, skip, wait_for, with_disks, with_network, write_files,
};
use runyard_linearizability::{CallOutcome, CheckLimits, History};
use tokio::runtime::Runtime;

const PATIENCE: Duration = Duration::from_secs(120);
const COORDINATORS: u32 = 3;
const CLIENTS: u32 = 40;
/// Calls per second for each client, as long as responses are immediate.
const CALLS_PER_SECOND: u32 = 10;
/// The number of versions of the model whose aliases are moved.
const VERSIONS: u64 = 3;
/// The duration of each healthy phase.
const CALM: Duration = Duration::from_millis(1_500);
/// The shortest duration of each faulty phase.
const SICK: Duration = Duration::from_secs(4);

/// The number of histories after which a cluster has so many runs that it is replaced.
const PER_GROUP: usize = 12;

fn register_versions(group: &HaCluster) {
    let folder = group.folder("shop");
    write_files(
        &folder,
        &[("runyard.yaml", &scored_model_pipeline("shop", "")), ("rows.csv", &scored_model_rows())],
    );
    for kind in 1..=VERSIONS {
        group.cli(&folder, &["run", "--wait", "-p", &format!("kind={kind}")]).exits(0);
    }
}

/// Returns the path of the binary under test.
fn program() -> String {
    given("RUNYARD_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_runyard").to_owned())
}

fn given<T: FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok()?.parse().ok()
}

/// A fault, and the seed of the history in which it is injected and healed.
type Turn = (Fault, u64);

/// Returns the histories to run for `faults`, cycling through them with a new seed each time.
fn turns(faults: &[Fault]) -> Vec<Turn> {
    let count = given("RUNYARD_TEST_HISTORIES").map_or(faults.len(), |all: usize| all.div_ceil(2));
    let mut dice = SeededRng::new();
    faults.iter().cycle().take(count).map(|fault| (*fault, dice.between(0, u64::MAX))).collect()
}

/// Records a history for each turn and checks it.
fn play_all(mut group: HaCluster, disks: &SmallDisks, turns: &[Turn], clients: u32) {
    register_versions(&group);
    // Create the runtime here, so that its threads share this thread's namespaces.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    for (fault, seed) in turns {
        let path = group.root().join(format!("history-{seed}.jsonl"));
        let repeats = play(&mut group, disks, &runtime, (*fault, *seed), clients, &path);
        print!("{fault}, seed {seed}, {repeats} changes confirmed when repeated: ");
        judge(&path);
    }
}

/// Runs clients while a fault is injected and healed. Returns the number of writes confirmed on retry.
fn play(
    group: &mut HaCluster,
    disks: &SmallDisks,
    runtime: &Runtime,
    (fault, seed): Turn,
    client_count: u32,
    history: &Path,
) -> u64 {
    let length = Duration::from_secs(given("RUNYARD_TEST_SECONDS").unwrap_or(1));
    let clients = Clients::new(group, runtime.handle(), ("shop", VERSIONS), history);
    let mut dice = SeededRng::of(seed);
    let seeds: Vec<u64> = (0..client_count).map(|_| dice.between(0, u64::MAX)).collect();
    let wait_for_answers = |what: &str, before: u64| {
        wait_for(what, PATIENCE, || match clients.answers() - before {
            answers if answers >= u64::from(client_count * CALLS_PER_SECOND) => Ok(()),
            answers => Err(format!("{answers} answers")),
        });
    };
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let pause = Duration::from_secs(1) / CALLS_PER_SECOND;
            let client = |(number, seed)| clients.client(number, SeededRng::of(seed), pause);
            runtime.block_on(join_all((0..client_count).zip(seeds).map(client)));
        });
        // Stop the clients even if fault injection panics.
        let stop = Stop(&clients);
        let begun = Instant::now();
        while begun.elapsed() < length {
            // Real time is the input: the phases set the length of the history.
            std::thread::sleep(CALM);
            let struck = fault.strike(group, disks, &clients, &mut dice);
            let before = clients.answers();
            std::thread::sleep((struck.at + SICK).saturating_sub(clients.elapsed()));
            // Without these, the history proves little.
            wait_for_answers("answers during the fault", before);
            fault.heal(group, disks, &struck.leader);
            clients.meet(group);
            group.wait_in_step();
        }
        wait_for_answers("answers after the fault", clients.answers());
        drop(stop);
        load.join().expect("no client was told what it can't be");
    });
    let repeats = clients.repeats();
    clients.finish().expect("all was written");
    repeats
}

/// Asserts that the history is linearizable.
#[track_caller]
fn judge(path: &Path) {
    let history = History::read(path).expect("a history");
    let begun = Instant::now();
    let report = history.check(CheckLimits::default());
    let took = begun.elapsed();
    assert!(report.invalid.is_empty(), "{report}");
    assert!(report.timed_out.is_empty(), "not decided: {report}");
    let ended = |is: fn(&CallOutcome) -> bool| history.events.iter().filter(|e| is(&e.end)).count();
    let unknown = ended(|end| matches!(end, CallOutcome::Unknown { .. }));
    let failed = ended(|end| matches!(end, CallOutcome::Failed { .. }));
    let verdict = report.to_string();
    let verdict = verdict.trim_end();
    println!(
        "{verdict}, {unknown} with an unknown end, {failed} without effect; checked in {took:.1?}"
    );
}

#[test]
fn history_of_a_few_clients_is_linearizable_across_a_killed_coordinator() {
    let group = HaCluster::start(program(), COORDINATORS, 1);
    play_all(group, &SmallDisks::new(), &turns(&[Fault::Killed])[..1], 4);
}

#[test]
#[ignore = "long: 40 clients for three faults"]
fn f12_f18_history_is_linearizable_under_kills_pauses_and_membership_changes() {
    let _host = exclusive_host();
    for turns in turns(&[Fault::Killed, Fault::Stopped, Fault::Members]).chunks(PER_GROUP) {
        play_all(HaCluster::start(program(), COORDINATORS, 1), &SmallDisks::new(), turns, CLIENTS);
    }
}

#[test]
#[ignore = "long: 40 clients for three faults"]
fn f8_f13_f21_history_is_linearizable_under_network_disk_and_clock_faults() {
    let _host = exclusive_host();
    let (clocks, mut faults) = (FakeClocks::find(), vec![Fault::Split, Fault::FullDisk]);
    match clocks {
        Some(_) => faults.push(Fault::WrongClock),
        None => skip("a wrong clock, for there is no libfaketime"),
    }
    for turns in turns(&faults).chunks(PER_GROUP) {
        with_disks(|disks| {
            with_network(|network| {
                let surroundings = HaClusterOptions {
                    clocks: clocks.clone(),
                    network: Some(network),
                    ..HaClusterOptions::default()
                };
                let mut group = HaCluster::start_in(surroundings, program(), COORDINATORS, 1);
                let disks = faults::small_disks(&mut group, disks);
                play_all(group, &disks, turns, CLIENTS);
            });
        });
    }
}

/// Stops the clients on drop.
struct Stop<'a>(&'a Clients);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}
