//! What many clients at once are told by any coordinator can have happened in one order, whatever goes wrong meanwhile.
//!
//! Each fault has a history of its own, of some seconds. For more and longer ones, half of them in each test:
//! `RUNYARD_TEST_HISTORIES=100 RUNYARD_TEST_SECONDS=30 cargo test -p runyard --test e2e_linearizable -- --nocapture`,
//! and with `RUNYARD_TEST_PROGRAM=…/release/runyard` an optimised one is what they call.

#[path = "linearizable/clients.rs"]
mod clients;
#[path = "linearizable/faults.rs"]
mod faults;

use std::ops::Range;
use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clients::Clients;
use faults::{Fault, SmallDisks};
use futures::future::join_all;
use runyard_harness::{
    Clocks, Dice, Group, Surroundings, judged, judged_rows, patient, skipped, wait_for, with_disks,
    with_network, write_files,
};
use runyard_linearizability::{End, History, Limits};
use tokio::runtime::Runtime;

const PATIENCE: Duration = Duration::from_secs(120);
const COORDINATORS: u32 = 3;
const CLIENTS: u32 = 40;
/// Of all clients together, as long as each is answered at once.
const CALLS_PER_SECOND: u32 = 400;
/// So many must be answered while something is wrong, or the history proves little: on a machine that has nothing else to do.
const ANSWERS_PER_SECOND_MIN: f64 = 100.0;
/// Of the model whose aliases are moved.
const VERSIONS: u64 = 3;
/// Nothing goes wrong for so long, again and again.
const CALM: Duration = Duration::from_millis(1_500);
/// Then something does, for so long.
const SICK: Duration = Duration::from_secs(4);

/// Histories after which a group has so many runs that another takes its place.
const PER_GROUP: usize = 12;

fn register_versions(group: &Group) {
    let folder = group.folder("shop");
    write_files(&folder, &[("runyard.yaml", &judged("shop", "")), ("rows.csv", &judged_rows())]);
    for kind in 1..=VERSIONS {
        group.cli(&folder, &["run", "--wait", "-p", &format!("kind={kind}")]).exits(0);
    }
}

/// What is tested.
fn program() -> String {
    given("RUNYARD_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_runyard").to_owned())
}

fn given<T: FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok()?.parse().ok()
}

/// A fault, and the seed of the history in which it comes and goes.
type Turn = (Fault, u64);

/// The turns that these faults have.
fn turns(faults: &[Fault]) -> Vec<Turn> {
    let count = given("RUNYARD_TEST_HISTORIES").map_or(faults.len(), |all: usize| all.div_ceil(2));
    let mut dice = Dice::new();
    faults.iter().cycle().take(count).map(|fault| (*fault, dice.between(0, u64::MAX))).collect()
}

/// Plays a history for each turn, and holds the group to it.
fn play_all(mut group: Group, disks: &SmallDisks, turns: &[Turn]) {
    register_versions(&group);
    // Its threads are where this one is.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    for (fault, seed) in turns {
        let path = group.root().join(format!("history-{seed}.jsonl"));
        let (sick, repeats) = play(&mut group, disks, &runtime, (*fault, *seed), &path);
        print!("{fault}, seed {seed}, {repeats} changes confirmed when repeated: ");
        judge(&path, &sick);
    }
}

/// Lets clients call while a fault comes and goes. Says when it was there, by the history's time, and how many repeated
/// changes were confirmed.
fn play(
    group: &mut Group,
    disks: &SmallDisks,
    runtime: &Runtime,
    (fault, seed): Turn,
    history: &Path,
) -> (Vec<Range<Duration>>, u64) {
    let length = Duration::from_secs(given("RUNYARD_TEST_SECONDS").unwrap_or(1));
    let clients = Clients::new(group, runtime.handle(), ("shop", VERSIONS), history);
    let mut dice = Dice::of(seed);
    let seeds: Vec<u64> = (0..CLIENTS).map(|_| dice.between(0, u64::MAX)).collect();
    let mut sick = Vec::new();
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let pause = Duration::from_secs(1) * CLIENTS / CALLS_PER_SECOND;
            let client = |(number, seed)| clients.client(number, Dice::of(seed), pause);
            runtime.block_on(join_all((0..CLIENTS).zip(seeds).map(client)));
        });
        // However the fault ends, the clients do.
        let stop = Stop(&clients);
        let begun = Instant::now();
        while begun.elapsed() < length {
            std::thread::sleep(CALM);
            let struck = fault.strike(group, disks, &clients, &mut dice);
            std::thread::sleep((struck.at + SICK).saturating_sub(clients.elapsed()));
            sick.push(struck.at..clients.elapsed());
            fault.heal(group, disks, &struck.leader);
            clients.meet(group);
            group.wait_in_step();
        }
        let before = clients.answers();
        wait_for("clients to be answered again", PATIENCE, || match clients.answers() - before {
            answers if answers >= CALLS_PER_SECOND.into() => Ok(()),
            answers => Err(format!("{answers} answers")),
        });
        drop(stop);
        load.join().expect("no client was told what it can't be");
    });
    let repeats = clients.repeats();
    clients.finish().expect("all was written");
    (sick, repeats)
}

/// Holds what clients were told to have an order, and to be enough also at the times when the group was `sick`.
#[track_caller]
fn judge(path: &Path, sick: &[Range<Duration>]) {
    let history = History::read(path).expect("a history");
    let begun = Instant::now();
    let report = history.check(Limits::default());
    let took = begun.elapsed();
    assert!(report.invalid.is_empty(), "{report}");
    assert!(report.timed_out.is_empty(), "not decided: {report}");
    let ended = |is: fn(&End) -> bool| history.events.iter().filter(|e| is(&e.end)).count();
    let unknown = ended(|end| matches!(end, End::Unknown { .. }));
    let failed = ended(|end| matches!(end, End::Failed { .. }));
    let verdict = report.to_string();
    let verdict = verdict.trim_end();
    println!(
        "{verdict}, {unknown} with an unknown end, {failed} without effect; checked in {took:.1?}"
    );
    let came_then = |end: &End| match end {
        End::Answered { at_ns, .. } => {
            let at = Duration::from_nanos(*at_ns);
            sick.iter().any(|span| span.contains(&at))
        }
        End::Unknown { .. } | End::Failed { .. } => false,
    };
    let answers = history.events.iter().filter(|event| came_then(&event.end)).count();
    let time: Duration = sick.iter().map(|span| span.end - span.start).sum();
    let per_second = answers as f64 / time.as_secs_f64();
    println!("{per_second:.0} answers a second in the {time:.0?} in which something was wrong");
    // Beside other tests it tells of these.
    let is_alone = patient(Duration::from_secs(1)) == Duration::from_secs(1);
    assert!(
        !is_alone || per_second >= ANSWERS_PER_SECOND_MIN,
        "clients were hardly answered: {per_second:.0} a second"
    );
}

#[test]
fn f12_f18_what_clients_are_told_has_an_order_while_coordinators_die_stand_still_and_change() {
    for turns in turns(&[Fault::Killed, Fault::Stopped, Fault::Members]).chunks(PER_GROUP) {
        play_all(Group::start(program(), COORDINATORS, 1), &SmallDisks::new(), turns);
    }
}

#[test]
fn f8_f13_f21_what_clients_are_told_has_an_order_while_networks_disks_and_clocks_fail() {
    let test = "f8_f13_f21_what_clients_are_told_has_an_order_while_networks_disks_and_clocks_fail";
    let (clocks, mut faults) = (Clocks::find(), vec![Fault::Split, Fault::FullDisk]);
    match clocks {
        Some(_) => faults.push(Fault::WrongClock),
        None => skipped(test, "a wrong clock, for there is no libfaketime"),
    }
    for turns in turns(&faults).chunks(PER_GROUP) {
        with_disks(test, |disks| {
            with_network(test, |network| {
                let surroundings = Surroundings {
                    clocks: clocks.clone(),
                    network: Some(network),
                    ..Surroundings::default()
                };
                let mut group = Group::start_in(surroundings, program(), COORDINATORS, 1);
                let disks = faults::small_disks(&mut group, disks);
                play_all(group, &disks, turns);
            });
        });
    }
}

/// Stops the clients when it goes.
struct Stop<'a>(&'a Clients);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}
