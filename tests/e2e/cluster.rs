//! Tests clusters of three coordinators: acknowledged writes survive the loss of any one.

mod addresses;
mod blob_migration;
mod ca_rotation;
mod clocks;
mod disk_rollback;
mod fleet;
mod gang;
mod leadership;
mod lost_coordinators;
mod membership;
mod writes;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_harness::{CliOutput, HaCluster, exclusive_host, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
/// The number of lines that the stage writes, one every 50 ms. It writes the last after the leader
/// has changed.
const LINES: usize = 240;

const PIPELINE: &str = r#"version: 3
name: long
stages:
  count:
    run: |
      mkdir out
      i=0
      while [ $i -lt 239 ]; do i=$((i+1)); echo "line $i of 240"; sleep 0.05; done
      while [ ! -e hold/go ]; do sleep 0.1; done
      echo "line 240 of 240"
      echo done > out/word
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
"#;

/// A pipeline that outputs a file from its own code snapshot, so every uploaded byte must come
/// back.
const COPY: &str = r#"version: 3
name: copy
stages:
  copy:
    run: |
      while [ ! -e hold/go ]; do sleep 0.1; done
      mkdir out
      cp data out/data
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
"#;

const SHORT: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";

#[test]
fn f12_f17_run_log_and_submissions_survive_leader_death() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let (long, short) = (group.folder("long"), group.folder("short"));
    let hold = group.hold();
    write_files(&long, &[("runyard.yaml", &hold.named_in(PIPELINE))]);
    write_files(&short, &[("runyard.yaml", SHORT)]);

    let run = group.submit(&long);
    group.wait_state(&run, "running");
    let follower = group.cli_begun(group.root(), &["logs", &run, "--follow"]);
    let mut acknowledged = Vec::new();
    for _ in 0..3 {
        acknowledged.push(group.submit(&short));
    }
    let killed = group.leader();
    group.kill(&killed);
    // A submission now waits for the next leader and succeeds.
    for _ in 0..3 {
        acknowledged.push(group.submit(&short));
    }
    assert_ne!(group.leader(), killed);
    hold.release();

    group.wait_state(&run, "succeeded");
    let followed = follower.wait_with_output();
    let seen = String::from_utf8_lossy(&followed.stdout).into_owned();
    let seen: Vec<&str> =
        seen.lines().filter_map(|line| Some(&line[line.find("line ")?..])).collect();
    let wanted: Vec<String> = (1..=LINES).map(|n| format!("line {n} of {LINES}")).collect();
    assert_eq!(
        seen,
        wanted,
        "the followed log has all, once: {}",
        String::from_utf8_lossy(&followed.stderr)
    );
    for run in &acknowledged {
        group.wait_state(run, "succeeded");
    }
    let described = group.cli(group.root(), &["describe", &run, "-o", "json"]).exits(0).json();
    let attempts = described["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {described}");

    // `cluster status` names the lost coordinator and the remedy.
    let lost = format!("{}: unreachable for", group.id(&killed));
    wait_for("the lost coordinator to be named", OVER, || {
        let said = group.cli(group.root(), &["cluster", "status"]);
        if said.stderr.contains(&lost) { Ok(()) } else { Err(said.to_string()) }
    });

    // The killed coordinator returns, and every coordinator lists every run.
    group.begin(&killed);
    for name in ["c1", "c2", "c3"] {
        wait_for(&format!("{name} to answer"), OVER, || {
            let said = group.cli_at(name, &["ps", "--all", "-o", "json"]);
            let all = acknowledged.iter().all(|run| said.stdout.contains(run.as_str()));
            if said.code == Some(0) && all { Ok(()) } else { Err(said.to_string()) }
        });
    }

    // A leader that is asked to stop transfers leadership first.
    let leader = group.leader();
    let log = group.home(&leader).with_extension("log");
    let said_before = fs_err::read_to_string(&log).expect("its log").len();
    group.signal(&leader, Signal::SIGTERM);
    let ended = group.wait_end(&leader, OVER);
    assert!(ended.contains("exit status: 0"), "{ended}");
    let said = fs_err::read_to_string(&log).expect("its log").split_off(said_before);
    assert!(said.contains("leadership transferred"), "before it ended: {said}");
    let next = group.leader();
    assert_ne!(next, leader);
    group.submit(&short);

    // The last of three coordinators cannot write, but serves stale reads and reports their age.
    group.kill(&next);
    let last = ["c1", "c2", "c3"].into_iter().find(|name| **name != leader && **name != next);
    let last = last.expect("one of three is left");
    wait_for("an old answer", OVER, || {
        let said = group.cli_at(last, &["ps", "--all", "--stale"]);
        let is_old = said.stderr.contains("this output may be up to");
        let all = acknowledged.iter().all(|run| said.stdout.contains(run.as_str()));
        if said.code == Some(0) && is_old && all { Ok(()) } else { Err(said.to_string()) }
    });
    // Reads fall back to stale data without `--stale`. Scripts opt out with `--stale=never`.
    let caller = group.caller().at(group.address(last));
    let strict = caller.cli_begun(group.root(), &["ps", "--all", "--stale=never"]);
    let said = group.cli_at(last, &["ps", "--all", "-o", "json"]).exits(0);
    assert!(said.stderr.contains("the cluster has no leader: this output may be up to"), "{said}");
    assert!(said.json()["age_ms"].as_u64().is_some_and(|ms| ms > 0), "{said}");

    let said = CliOutput::new("runyard ps --stale=never".into(), strict.wait_with_output());
    assert!(said.code != Some(0) && said.stdout.is_empty(), "{said}");
}

/// Returns incompressible random bytes that no other test has uploaded.
fn noise(len: u64) -> Vec<u8> {
    let (mut noise, source) =
        (Vec::new(), fs_err::File::open("/dev/urandom").expect("it is there"));
    source.take(len).read_to_end(&mut noise).expect("read");
    noise
}

/// Returns the total size of the complete and partial packs in the shared directory.
fn arrived(folder: &Path) -> u64 {
    let Ok(entries) = fs_err::read_dir(folder) else { return 0 };
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let of = |path: &Path| fs_err::metadata(path).map_or(0, |meta| meta.len());
    paths.map(|path| if path.is_dir() { arrived(&path) } else { of(&path) }).sum()
}

/// Finds a file by name anywhere under `folder`.
pub(crate) fn find(folder: &Path, name: &str) -> Option<PathBuf> {
    let mut paths = fs_err::read_dir(folder).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    paths.find_map(|path| match path.is_dir() {
        true => find(&path, name),
        false => path.ends_with(name).then_some(path),
    })
}

/// A frozen leader holds no lock that blocks the others, and acknowledges nothing when it resumes.
#[test]
#[ignore = "long: uploads 160 MiB across a failover"]
fn f12_f17_paused_leader_is_replaced_and_steps_down_on_resume() {
    let _host = exclusive_host();
    const LARGE: u64 = 160 << 20;
    let mut group = HaCluster::start(BINARY, 3, 2);
    let hold = group.hold();
    let (small, large, short) =
        (group.folder("small"), group.folder("large"), group.folder("short"));
    let pipeline = hold.named_in(COPY);
    let (few, many) = (noise(300_000), noise(LARGE));
    write_files(&short, &[("runyard.yaml", SHORT)]);
    for (folder, data) in [(&small, &few), (&large, &many)] {
        write_files(folder, &[("runyard.yaml", &pipeline)]);
        fs_err::write(folder.join("data"), data).expect("written");
    }

    // One run is running while another's code is being uploaded.
    let works = group.submit(&small);
    group.wait_state(&works, "running");
    // Count only project blobs: the coordinators' own copies are stored next to them.
    let blobs = group.root().join("blobs/projects");
    let before = arrived(&blobs);
    let sending = group.cli_begun(&large, &["run", "-d"]);
    wait_for("bytes to arrive", OVER, || match arrived(&blobs).saturating_sub(before) {
        0 => Err("none yet".to_owned()),
        _ => Ok(()),
    });
    let stopped = group.leader();
    group.signal(&stopped, Signal::SIGSTOP);
    let (at, had) = (Instant::now(), arrived(&blobs).saturating_sub(before));
    let submitted = group.submit(&short);
    println!("writes were out for {:?}; {had} of {LARGE} bytes had come before", at.elapsed());
    let sent = sending.wait_with_output();
    assert!(sent.status.success(), "{}", String::from_utf8_lossy(&sent.stderr));
    println!("the upload ended after {:?}", at.elapsed());
    let sent = String::from_utf8_lossy(&sent.stdout).trim().to_owned();
    assert_ne!(group.leader(), stopped);
    hold.release();
    for run in [&works, &submitted, &sent] {
        group.wait_state(run, "succeeded");
    }

    group.signal(&stopped, Signal::SIGCONT);
    wait_for(&format!("{stopped} to follow"), OVER, || {
        let said = group.cli_at(&stopped, &["cluster", "status", "-o", "json"]);
        let roles = group.roles()?;
        let follows = roles.get(&stopped).is_some_and(|role| role == "voter");
        if said.code == Some(0) && follows { Ok(()) } else { Err(format!("{roles:?}; {said}")) }
    });
    let place = group.folder("place");
    for (run, data) in [(&works, &few), (&sent, &many)] {
        let described = group.cli(group.root(), &["describe", run, "-o", "json"]).exits(0).json();
        let attempts = described["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
        assert_eq!(attempts, Some(1), "nothing was started again: {described}");
        group.cli(&place, &["artifacts", "get", &format!("{run}/copy"), "--into", run]).exits(0);
        let made = find(&place.join(run), "data").expect("the output");
        assert!(fs_err::read(made).expect("read") == **data, "{run} is whole");
    }
}

/// With two voters, both must commit a removal. If the command returned too early, stopping the
/// removed coordinator would lose the quorum permanently.
#[test]
#[ignore = "long: several membership changes"]
fn f18_one_of_two_coordinators_can_be_stopped_as_soon_as_removal_returns() {
    let mut group = HaCluster::start(BINARY, 2, 0);
    let short = group.folder("short");
    write_files(&short, &[("runyard.yaml", SHORT)]);
    // Either may be the leader: leadership can change by itself on a busy host.
    group.cli(group.root(), &["cluster", "remove", &group.id("c2")]).exits(0);
    group.kill("c2");
    group.submit(&short);

    // Remove the leader through a client that knows only the leader's address.
    group.add_second("c3");
    group.wait_voters(2);
    let leader = group.leader();
    let id = group.id(&leader);
    group.cli_at(&leader, &["cluster", "remove", &id]).exits(0);
    group.kill(&leader);
    group.submit(&short);
}

/// Removal is permanent, so any coordinator that knows of it can report it. The removed coordinator
/// may be the last to know: it receives no more messages, and finds out when it contacts a peer.
#[test]
fn f18_coordinator_removed_while_paused_reports_its_own_removal() {
    let mut group = HaCluster::start(BINARY, 3, 0);
    let leader = group.leader();
    let removed =
        ["c1", "c2", "c3"].into_iter().find(|name| *name != leader).expect("one of three");
    let id = group.id(removed);
    group.signal(removed, Signal::SIGSTOP);
    group.cli(group.root(), &["cluster", "remove", &id]).exits(0);
    group.signal(removed, Signal::SIGCONT);
    group.cli_at(removed, &["cluster", "remove", &id]).exits(0);

    // Its state will never be updated, so it refuses stale reads too.
    let old = group.cli_at(removed, &["ps", "--stale"]);
    let said = group.cli_at(removed, &["ps"]);
    for said in [&old, &said] {
        assert_ne!(said.code, Some(0), "{said}");
        assert!(said.stderr.contains("permanently removed from the cluster"), "{said}");
    }
    let others = ["c1", "c2", "c3"].into_iter().filter(|name| *name != removed);
    let others: Vec<&str> = others.map(|name| group.address(name)).collect();
    assert!(others.iter().all(|other| said.stderr.contains(other)), "{others:?}; {said}");
}
