//! F45 in a cluster of three: the leader has no file descriptors left, or cannot start threads.

use std::path::Path;

use runyard_harness::{HaCluster, scaled_timeout, skip};

use super::*;

/// The descriptor limit of each coordinator.
const DESCRIPTORS: u64 = 1_024;

/// A cgroup that limits threads. It is removed on drop, once its processes have exited.
struct Threads(PathBuf);

impl Threads {
    /// Creates the cgroup, or returns `None` if that is not possible.
    fn counted() -> Option<Self> {
        let name = format!("runyard-threads-{}", std::process::id());
        // Try cgroup v1, then v2.
        let all = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"];
        let mut all = all.into_iter().map(|below| Path::new(below).join(&name));
        let made = Self(all.find(|dir| std::fs::create_dir(dir).is_ok())?);
        made.0.join("pids.max").exists().then_some(made)
    }

    fn set(&self, file: &str, value: &str) {
        fs_err::write(self.0.join(file), value).expect("it is ours");
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        let give_up = Instant::now() + scaled_timeout(Duration::from_secs(5));
        while std::fs::remove_dir(&self.0).is_err() && Instant::now() < give_up {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Writes continuously through a coordinator other than `poor`, for longer than the node liveness
/// timeout.
fn check_served(group: &mut HaCluster, poor: &str) {
    let other = group.names().into_iter().find(|name| name != poor).expect("there are three");
    let (begun, mut changes) = (Instant::now(), 0);
    while begun.elapsed() < LONGER_THAN_SILENCE {
        wait_for("a change", OVER, || {
            let said = group.cli_at(&other, &["quota", "set", "some", "--runs", "7"]);
            if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
        });
        changes += 1;
        std::thread::sleep(Duration::from_millis(500));
    }
    println!("{changes} changes in {:?}; {} leads after {poor}", begun.elapsed(), group.leader());
    assert!(!group.has_ended(poor), "it has to go on");
}

#[test]
#[ignore = "long: exhausts descriptors and threads for longer than the liveness timeout"]
fn f45_cluster_keeps_serving_when_leader_runs_out_of_descriptors_or_threads() {
    // Declared before the cluster, so that the cluster is dropped first.
    let threads = Threads::counted();
    let poor = Poor::new();
    poor.give("descriptors", DESCRIPTORS);
    let mut group = HaCluster::start(poor.program(), 3, 2);
    let folder = group.folder("held");
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(HELD))]);
    let run = group.submit(&folder);
    group.wait_state(&run, "running");

    let leader = group.leader();
    let pid = group.pid(&leader);
    leave_descriptors(pid, NONE_LEFT, DESCRIPTORS);
    check_served(&mut group, &leader);
    leave_descriptors(pid, DESCRIPTORS, DESCRIPTORS);
    group.wait_in_step();

    match &threads {
        None => skip("its threads, for no cgroup can be made that counts them"),
        Some(threads) => {
            let leader = group.leader();
            threads.set("cgroup.procs", &group.pid(&leader).to_string());
            // The leader already has more threads than this, and keeps them.
            threads.set("pids.max", "1");
            check_served(&mut group, &leader);
            threads.set("pids.max", "max");
            group.wait_in_step();
        }
    }

    wait_for("all to be heard", OVER, || {
        let said = group.cli(group.root(), &["cluster", "status"]);
        let is_well = said.code == Some(0) && !said.stderr.contains("unreachable for");
        if is_well { Ok(()) } else { Err(said.to_string()) }
    });
    group.hold().release();
    let done = group.wait_state(&run, "succeeded");
    let attempts = done["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {done}");
}
