//! F21: a leader whose wall clock jumps.

use std::time::{SystemTime, UNIX_EPOCH};

use runyard_harness::{FakeClocks, HaCluster, HaClusterOptions, skip, wait_for, write_files};

use super::{BINARY, OVER, SHORT};

/// The maximum difference between the replicated state's time and real time, in ms. Each jump is at
/// least an hour.
const NEAR_MS: u64 = 600_000;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

#[test]
#[ignore = "long: waits for several clock jumps to be detected"]
fn f21_leader_with_clock_jump_steps_down_and_state_time_stays_correct() {
    let Some(clocks) = FakeClocks::find() else {
        return skip("no libfaketime");
    };
    let surroundings = HaClusterOptions { clocks: Some(clocks), ..HaClusterOptions::default() };
    let group = HaCluster::start_in(surroundings, BINARY, 3, 1);
    let short = group.folder("short");
    write_files(&short, &[("runyard.yaml", SHORT)]);
    // Waits until the peers have observed each clock long enough to judge it.
    let heard = |group: &HaCluster| {
        wait_for("all clocks to be heard, and right", OVER, || {
            let said = group.cli(group.root(), &["cluster", "status", "-o", "json"]);
            let status =
                if said.code == Some(0) { said.json() } else { return Err(said.to_string()) };
            let peers = status["items"].as_array().cloned().unwrap_or_default();
            let right = |peer: &serde_json::Value| {
                peer["clock_off_ms"].as_i64().is_some_and(|off| off.abs() < 5_000)
            };
            if peers.len() == 3 && peers.iter().all(right) { Ok(()) } else { Err(said.to_string()) }
        });
    };
    for (jump, word) in [
        ("+1h", "60 min ahead"),
        ("-1h", "60 min behind"),
        ("+10y", "3650 days ahead"),
        ("-10y", "3650 days behind"),
    ] {
        heard(&group);
        let odd = group.leader();
        let id = group.id(&odd);
        group.set_clock(&odd, jump);
        wait_for(&format!("another to lead than {odd} ({jump})"), OVER, || {
            let said = group.cli(group.root(), &["cluster", "status"]);
            let leads = group.roles()?.get(&odd).is_none_or(|role| role == "leader");
            let is_named = said.stderr.contains(&format!("{id}: its clock is {word}"));
            if !leads && is_named { Ok(()) } else { Err(said.to_string()) }
        });
        let run = group.submit(&short);
        let done = group.wait_state(&run, "succeeded");
        let created = done["created_ms"].as_u64().expect("a time");
        assert!(created.abs_diff(now_ms()) < NEAR_MS, "{jump}: made at {created}");
        group.set_clock(&odd, "+0");
    }
    heard(&group);
}

const DAY_MS: u64 = 86_400_000;

/// Returns the expiry time of the certificate used by the node's session, or 0 if it has no
/// session.
fn nodes_end_ms(group: &HaCluster) -> Result<u64, String> {
    let said = group.cli(group.root(), &["cert", "ls", "-o", "json"]);
    if said.code != Some(0) {
        return Err(said.to_string());
    }
    let listed = said.json()["items"].as_array().cloned().unwrap_or_default();
    let node = listed.iter().find(|one| one["kind"] == "node");
    node.and_then(|one| one["until_ms"].as_u64()).ok_or_else(|| said.to_string())
}

#[test]
#[ignore = "long: waits for certificates to be reissued"]
fn f21_clock_ahead_at_startup_causes_no_lasting_lockout() {
    let Some(clocks) = FakeClocks::find() else {
        return skip("no libfaketime");
    };
    let surroundings = HaClusterOptions { clocks: Some(clocks), ..HaClusterOptions::default() };
    let mut group = HaCluster::start_in(surroundings, BINARY, 1, 1);
    let wait_session = |group: &HaCluster| {
        wait_for("a session by a certificate of this time", OVER, || match nodes_end_ms(group)? {
            0 => Err("there is none".to_owned()),
            end if end > now_ms() + 31 * DAY_MS => Err(format!("it ends at {end}")),
            _ => Ok(()),
        });
    };
    // A hardware clock set to local time causes no trouble.
    group.kill("c1");
    group.set_clock("c1", "+13h");
    group.begin("c1");
    wait_session(&group);
    // With a clock that is off by days, clients get an explanation, and the error clears once the
    // clock is fixed.
    group.kill("c1");
    group.set_clock("c1", "+3d");
    group.begin("c1");
    let told = group.cli(group.root(), &["nodes", "ls"]).exits(4);
    for part in ["that is valid from 2", "the local time is 2", "compare `date -u`"] {
        assert!(told.stderr.contains(part), "`{part}` is missing in {told}");
    }
    group.set_clock("c1", "+0");
    wait_session(&group);

    // A node whose certificate was issued while the clock was ahead gets a new one.
    group.set_clock("c1", "+3d");
    wait_for("a certificate of that time", OVER, || {
        let said = group.cli(group.root(), &["cert", "rotate", "node-1"]);
        let is_ahead = nodes_end_ms(&group)? > now_ms() + 32 * DAY_MS;
        if is_ahead { Ok(()) } else { Err(said.to_string()) }
    });
    group.kill("c1");
    group.set_clock("c1", "+0");
    group.begin("c1");
    wait_session(&group);
}
