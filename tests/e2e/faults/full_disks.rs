//! Tests full disks on a coordinator and an agent, and recovery once space is freed.

use std::path::Path;
use std::time::{Duration, SystemTime};

use nix::sys::statvfs::statvfs;
use runyard_harness::{
    COORDINATOR, Cluster, HaCluster, SeededRng, wait_for, with_disks, write_files,
};

use super::{BINARY, OVER, log, repository, submit, tasks, wait_running};

const MIB: u64 = 64;

const LONG: &str = r#"version: 3
name: long
stages:
  count: { run: "i=0; while true; do i=$((i+1)); echo line $i; sleep 0.1; done" }
"#;
const SHORT: &str = r#"version: 3
name: short
stages:
  make: { run: "echo hello; mkdir out; head -c 300000 /dev/urandom > out/x", outputs: { o: out } }
"#;

#[test]
fn f8_coordinator_with_full_disk_rejects_writes_serves_reads_and_cancels_and_heals() {
    with_disks(|disks| {
        let mut cluster = Cluster::builder(BINARY).agents(1).start();
        cluster.kill(COORDINATOR);
        let disk = disks.put(&cluster.coordinator_dir(), MIB);
        cluster.start(COORDINATOR);
        cluster.wait_nodes("ready", 1);
        let (long, short) =
            (repository(&cluster, "long", LONG), repository(&cluster, "short", SHORT));
        let run = submit(&cluster, &long);
        wait_running(&cluster, &run, "count", 1);
        let pid = cluster.pid(COORDINATOR);

        write_numbers(&short);

        disk.fill();
        // Requests that need disk space are refused with the location and the remedy.
        let refused = cluster.cli(&short, &["run", "-d"]).exits(1);
        assert!(refused.stderr.contains("blob store is full; free disk space"), "{refused}");
        wait_for("the doctor to find it", OVER, || {
            let said = cluster.cli(&short, &["doctor"]);
            let is_found = said.stdout.contains("free: new code and results are blocked");
            if is_found { Ok(()) } else { Err(said.to_string()) }
        });
        // Everything else continues: reads, heartbeats, the live log and ending a run.
        cluster.wait_nodes("ready", 1);
        wait_for("the log to grow", OVER, || {
            let text = log(&cluster, &run);
            let lines = text.lines().count();
            if lines > 20 { Ok(()) } else { Err(format!("{lines} lines")) }
        });
        cluster.cli(&long, &["cancel", &run]).exits(0);
        let over = cluster.wait_over(&run, OVER);
        assert_eq!(over["state"], "cancelled", "{over}");
        wait_for("its device to be given back", OVER, || {
            let over = cluster.run(&run)?;
            let released = tasks(&over, "count")[0]["attempts"][0]["released"] == true;
            if released { Ok(()) } else { Err(over.to_string()) }
        });

        disk.free();
        // Recovery is automatic: pending logs are sealed and new work is accepted.
        let next = wait_for("new work to be taken", OVER, || {
            let said = cluster.cli(&short, &["run", "-d"]);
            let name = said.stdout.trim().to_owned();
            if said.code == Some(0) { Ok(name) } else { Err(said.to_string()) }
        });
        let over = cluster.wait_over(&next, OVER);
        assert_eq!(over["state"], "succeeded", "{over}");
        let sealed = wait_for("the logs to be sealed", OVER, || {
            let over = cluster.run(&run)?;
            let task = tasks(&over, "count")[0].clone();
            if task["logs"] == "sealed" { Ok(task) } else { Err(over.to_string()) }
        });
        let bytes = &sealed["attempts"][0]["workers"][0];
        assert_eq!(bytes["log_sealed_bytes"], bytes["log_bytes"], "{sealed}");
        let text = log(&cluster, &run);
        for (at, line) in text.lines().enumerate() {
            assert_eq!(line, format!("line {}", at + 1), "no gap");
        }
        let status = cluster.cli(&long, &["cluster", "status"]).exits(0);
        assert!(!status.stderr.contains("were found corrupt"), "nothing was but full: {status}");
        assert_eq!(cluster.pid(COORDINATOR), pid, "it was never restarted");
        cluster.stop();
    });
}

/// The leader's WAL cannot hold what a leader may need to write, but another coordinator's can.
#[test]
#[ignore = "long: fills the disk of one of three coordinators"]
fn f8_leader_with_full_log_disk_transfers_leadership() {
    with_disks(|disks| {
        // With two coordinators, the next leader is known.
        let mut group = HaCluster::start(BINARY, 2, 0);
        group.kill("c1");
        let disk = disks.put(&group.home("c1"), MIB);
        group.begin("c1");
        wait_for("c1 to lead", OVER, || match group.leader() {
            leader if leader == "c1" => Ok(()),
            leader => {
                Err(group.cli(group.root(), &["cluster", "transfer-leader"]).to_string() + &leader)
            }
        });

        disk.fill();
        // The active and the reserve WAL segments still have space, so fill them with large
        // submissions.
        let (folder, log) = (group.folder("large"), group.home("c1").with_extension("log"));
        let script = "x".repeat(230_000);
        let mut number = 0;
        wait_for("another one to lead", OVER, || {
            number += 1;
            let stage = |name: &str| format!("  {name}: {{ run: 'true # {number}{script}' }}\n");
            let stages: String = ["a", "b", "c"].into_iter().map(stage).collect();
            let large = format!("version: 3\nname: large\nstages:\n{stages}");
            write_files(&folder, &[("runyard.yaml", &large)]);
            let said = group.cli(&folder, &["run", "-d"]);
            let is_told = fs_err::read_to_string(&log)
                .is_ok_and(|log| log.contains("the WAL disk is full; transferring leadership"));
            match group.leader() {
                leader if is_told && leader != "c1" => Ok(()),
                leader => Err(format!("{leader} leads; {said}")),
            }
        });
        // New work is accepted again, although no space was freed.
        group.submit(&folder);
        disk.free();
    });
}

/// Adds a file to the code that is too large for the remainder of a page.
fn write_numbers(folder: &Path) {
    let mut dice = SeededRng::new();
    let numbers: Vec<u8> = (0..300_000).map(|_| dice.between(0, 256) as u8).collect();
    fs_err::write(folder.join("numbers.bin"), numbers).expect("written");
}

const LOUD: &str = r#"version: 3
name: loud
stages:
  shout:
    run: |
      echo "the first line"
      while [ ! -f go ]; do sleep 0.1; done
      head -c 6000000 /dev/zero | tr '\0' x | fold -w 99
      echo "the last line"
"#;

#[test]
fn f34_an_agents_full_disk_stops_no_stage_and_heals() {
    with_disks(|disks| {
        let mut cluster = Cluster::builder(BINARY).agents(1).start();
        cluster.kill("node-1");
        let disk = disks.put(&cluster.agent_dir("node-1"), MIB);
        // Confirm that the directory was moved and that no agent runs at the old location, as the
        // agent requires.
        let _ = fs_err::remove_file(cluster.agent_dir("node-1").join("place"));
        cluster.start("node-1");
        cluster.wait_nodes("ready", 1);
        let (loud, short) =
            (repository(&cluster, "loud", LOUD), repository(&cluster, "short", SHORT));
        let run = submit(&cluster, &loud);
        wait_running(&cluster, &run, "shout", 1);
        let pid = cluster.pid("node-1");
        let space = wait_for("its working directory", OVER, || working_directory(&cluster));
        write_files(&space, &[("go.soon", "")]);

        disk.fill();
        // A rename needs no free space.
        fs_err::rename(space.join("go.soon"), space.join("go")).expect("renamed");
        // The stage does not wait for free space: it finishes, and its outcome is reported
        // immediately.
        let over = cluster.wait_over(&run, OVER);
        let attempt = tasks(&over, "shout")[0]["attempts"][0].clone();
        assert_eq!(attempt["workers"][0]["exit_code"], 0, "{over}");
        assert_eq!(over["state"], "succeeded", "{over}");
        // No new work is placed on the node, and the reason is reported.
        wait_for("the node to say that its disk is full", OVER, || {
            let node = cluster.cli(&short, &["nodes", "get", "node-1", "-o", "json"]).exits(0);
            let node = node.json();
            let health = node["health"].as_str().unwrap_or_default();
            // The message says what uses the space; here it is not Runyard.
            let told = health.starts_with("disk full") && health.contains("non-Runyard files");
            if told { Ok(()) } else { Err(node.to_string()) }
        });
        write_numbers(&short);
        let next = submit(&cluster, &short);
        wait_for("the next run to wait for the disk", OVER, || {
            let why = cluster.cli(&short, &["why", &next]);
            let told = why.stdout.contains("not accepting work (disk full");
            if told { Ok(()) } else { Err(why.to_string()) }
        });

        disk.free();
        // The node recovers automatically.
        let over = cluster.wait_over(&next, OVER);
        assert_eq!(over["state"], "succeeded", "{over}");
        assert_eq!(tasks(&over, "make")[0]["attempts"].as_array().map(Vec::len), Some(1), "{over}");
        let third = cluster.cli(&short, &["run", "--wait", "--no-cache"]).exits(0);
        assert!(third.stderr.contains("succeeded"), "{third}");
        assert_eq!(cluster.pid("node-1"), pid, "the agent was never restarted");
        // Output that did not fit on the disk is marked in the log where it is missing.
        let text = wait_for("the log", OVER, || {
            let over = cluster.run(&run)?;
            let task = &tasks(&over, "shout")[0];
            if task["logs"] == "sealed" { Ok(log(&cluster, &run)) } else { Err(over.to_string()) }
        });
        assert!(text.starts_with("the first line\n"), "{}", &text[..text.len().min(200)]);
        let whole = text.len() > 6_000_000;
        let end = String::from_utf8_lossy(&text.as_bytes()[text.len().saturating_sub(300)..]);
        assert!(whole || text.contains(" of log output dropped here"), "unsaid: {end}");
        cluster.stop();
    });
}

const WRITER: &str = r#"version: 3
name: writer
stages:
  write: { run: "until [ -f go ] || [[ $PWD = */node-2/* ]]; do sleep 0.1; done; head -c 70000000 /dev/zero >big" }
"#;

#[test]
fn full_disk_is_named_and_moves_only_a_stage_that_did_not_fill_it() {
    with_disks(|disks| {
        let mut cluster = Cluster::builder(BINARY).agents(2).start();
        cluster.kill("node-1");
        let disk = disks.put(&cluster.agent_dir("node-1"), MIB);
        let _ = fs_err::remove_file(cluster.agent_dir("node-1").join("place"));
        cluster.start("node-1");
        cluster.wait_session("node-1");
        let folder = repository(&cluster, "writer", WRITER);
        let start_on_node_1 = || {
            cluster.cli(&folder, &["nodes", "cordon", "node-2"]).exits(0);
            submit(&cluster, &folder)
        };
        let assert_end = |run: &str, state: &str, words: &str| {
            assert_eq!(cluster.wait_over(run, OVER)["state"], state);
            let why = cluster.cli(&folder, &["why", run]);
            assert!(why.stdout.contains(words), "{why}");
        };

        let run = start_on_node_1();
        wait_running(&cluster, &run, "write", 1);
        cluster.cli(&folder, &["nodes", "uncordon", "node-2"]).exits(0);
        let space = wait_for("its working directory", OVER, || working_directory(&cluster));
        write_files(&space, &[("go.soon", "")]);
        disk.fill();
        fs_err::rename(space.join("go.soon"), space.join("go")).expect("renamed");
        assert_end(&run, "succeeded", "attempt 1, on node-1: the node's disk was full");

        disk.free();
        write_files(&folder, &[("go", "")]);
        assert_end(&start_on_node_1(), "failed", "the stage filled the disk");
        cluster.stop();
    });
}

/// Eviction applies to any kind of cache entry. Here the only reclaimable space is an unused
/// environment, and the node still accepts work.
#[test]
fn f34_full_agent_disk_evicts_least_recently_used_entries() {
    with_disks(|disks| {
        let mut cluster = Cluster::builder(BINARY).agents(1).start();
        cluster.kill("node-1");
        let _disk = disks.put(&cluster.agent_dir("node-1"), MIB);
        let _ = fs_err::remove_file(cluster.agent_dir("node-1").join("place"));
        // Put the agent's environments on that disk too.
        let kept = cluster.agent_dir("node-1").join("envs");
        let named = cluster.root().join("envs");
        fs_err::remove_dir_all(&named).expect("nobody has asked for one");
        std::os::unix::fs::symlink(&kept, &named).expect("linked");
        let [older, newer] = ["0", "1"].map(|digit| kept.join(digit.repeat(32)));
        for (folder, hours) in [(&older, 2), (&newer, 1)] {
            fs_err::create_dir_all(folder).expect("a folder");
            fs_err::write(folder.join("large"), vec![1; 16 << 20]).expect("written");
            let stamp = std::fs::File::create(folder.join(".complete")).expect("a stamp");
            let used = SystemTime::now() - Duration::from_secs(hours * 3_600);
            stamp.set_modified(used).expect("it is ours");
        }
        cluster.start("node-1");
        cluster.wait_nodes("ready", 1);

        // Write the ballast with a fixed size, so that it does not immediately consume the
        // reclaimed space.
        let free = statvfs(&kept).expect("a disk");
        let free = free.blocks_available() * free.fragment_size();
        let ballast = vec![0; free.saturating_sub(1 << 20) as usize];
        fs_err::write(cluster.agent_dir("node-1").join("ballast"), ballast).expect("it has room");
        wait_for("the older one to go", OVER, || match older.exists() {
            true => Err("it is still there".to_owned()),
            false => Ok(()),
        });
        let short = repository(&cluster, "short", SHORT);
        let over = cluster.wait_over(&submit(&cluster, &short), OVER);
        assert_eq!(over["state"], "succeeded", "{over}");
        assert!(newer.join("large").exists(), "there was room without it");
        cluster.stop();
    });
}

/// Returns the working directory of the only running stage.
fn working_directory(cluster: &Cluster) -> Result<std::path::PathBuf, String> {
    let spaces = cluster.agent_dir("node-1").join("spaces");
    let mut open = vec![spaces.clone()];
    while let Some(folder) = open.pop() {
        for entry in fs_err::read_dir(&folder).map_err(|error| error.to_string())?.flatten() {
            if entry.file_name() == "runyard.yaml" {
                return Ok(folder);
            }
            if entry.path().is_dir() {
                open.push(entry.path());
            }
        }
    }
    Err(format!("no runyard.yaml below {}", spaces.display()))
}
