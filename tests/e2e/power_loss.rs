//! F1: cuts power to all coordinators' disks while runs are being submitted. Every acknowledged
//! submission must survive.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{
    BackgroundCommand, HaCluster, exclusive_host, skip, wait_for, with_disks, write_files,
};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
const MIB: u64 = 1_024;
/// The number of concurrent submissions.
const CALLS: usize = 4;

const PIPELINE: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";

/// Waits for a submission and returns the run's name, or the error output.
fn ended(call: BackgroundCommand) -> Result<String, String> {
    let output = call.wait_with_output();
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

#[track_caller]
fn acknowledged(call: BackgroundCommand) -> String {
    ended(call).unwrap_or_else(|said| panic!("{said}"))
}

fn submit(group: &HaCluster, folder: &Path) -> Vec<BackgroundCommand> {
    (0..CALLS).map(|_| group.cli_begun(folder, &["run", "-d"])).collect()
}

/// Waits for the first of several calls to finish, leaving the others in flight.
fn first(calls: &mut Vec<BackgroundCommand>) -> String {
    let first = wait_for("an acknowledgement", OVER, || {
        let is_over =
            |call: &mut BackgroundCommand| call.try_wait().expect("it can be waited for").is_some();
        calls.iter_mut().position(is_over).ok_or_else(|| "none yet".to_owned())
    });
    acknowledged(calls.remove(first))
}

fn nothing_acknowledged_is_lost(coordinators: u32, rounds: u32) {
    with_disks(|disks| {
        let mut group = HaCluster::start(BINARY, coordinators, 0);
        let names: Vec<String> = (1..=coordinators).map(|number| format!("c{number}")).collect();
        let folder = group.folder("short");
        write_files(&folder, &[("runyard.yaml", PIPELINE)]);
        names.iter().for_each(|name| group.kill(name));
        // The coordinators' WALs and keys, and their shared blobs.
        let places = [group.folder("home"), group.folder("blobs")];
        let on_mains: Result<Vec<_>, _> =
            places.iter().map(|place| disks.put_on_mains(place, MIB)).collect();
        let on_mains = match on_mains {
            Ok(on_mains) => on_mains,
            Err(lacks) => return skip(lacks),
        };
        names.iter().for_each(|name| group.begin(name));
        group.wait_voters(coordinators as usize);

        let mut runs = Vec::new();
        for _ in 0..rounds {
            runs.extend(submit(&group, &folder).into_iter().map(acknowledged));
        }
        let mut under_way = submit(&group, &folder);
        runs.push(first(&mut under_way));
        let unsynced = places[0].join("unsynced");
        fs_err::write(&unsynced, "nobody was told that this is durable").expect("written");
        on_mains.iter().for_each(|disk| disk.cut());

        names.iter().for_each(|name| group.kill(name));
        on_mains.iter().for_each(|disk| disk.back());
        let left = fs_err::read(&unsynced).unwrap_or_default();
        assert!(left.is_empty(), "nothing was cut off, so this test shows nothing");
        names.iter().for_each(|name| group.begin(name));
        group.wait_voters(coordinators as usize);
        // Some clients are still retrying and succeed now; others have reported a failure.
        runs.extend(under_way.into_iter().filter_map(|call| ended(call).ok()));

        let count = runs.len();
        runs.sort_unstable();
        runs.dedup();
        assert_eq!(runs.len(), count, "each has a name of its own: {runs:?}");
        for run in &runs {
            group.cli(group.root(), &["describe", run, "-o", "json"]).exits(0);
        }
        if coordinators > 1 {
            names.iter().for_each(|name| check_copy(&group, name));
        }
    });
}

/// Returns the lines of all audit files in a directory.
fn noted(folder: &Path) -> Vec<String> {
    let files = fs_err::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<_> = files.map(|file| file.path()).collect();
    files.sort();
    let texts = files.into_iter().map(|file| fs_err::read_to_string(file).expect("text"));
    texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect()
}

/// Checks that a coordinator's audit log is copied to the blob directory without duplicates:
/// records copied before the power loss must still be in its own log.
fn check_copy(group: &HaCluster, name: &str) {
    let copy = group.folder("blobs").join("audit").join(group.id(name));
    let own = group.home(name).join("audit");
    let lines = wait_for("a whole copy of the audit", OVER, || {
        let (own, copy) = (noted(&own), noted(&copy));
        if own.last() == copy.last() { Ok(copy) } else { Err(format!("{own:#?}, {copy:#?}")) }
    });
    let mut single = lines.clone();
    single.sort_unstable();
    single.dedup();
    assert_eq!(single.len(), lines.len(), "{name}: {lines:#?}");
}

#[test]
fn f1_a_coordinator_alone_loses_nothing_acknowledged_when_its_power_is_cut() {
    nothing_acknowledged_is_lost(1, runyard_testkit::case_count(1, 4));
}

#[test]
#[ignore = "long: four power cuts of three coordinators under load"]
fn f1_three_coordinators_lose_nothing_acknowledged_when_all_lose_power_at_once() {
    let _host = exclusive_host();
    nothing_acknowledged_is_lost(3, 4);
}
