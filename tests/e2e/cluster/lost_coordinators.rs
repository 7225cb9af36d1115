//! Tests what users and operators see when one coordinator, or a majority, is lost.

use std::io::{BufRead as _, BufReader, Read as _};
use std::time::{SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, wait_for, write_files};

use super::{BINARY, OVER, SHORT, find};

const TALKS: &str = r#"version: 3
name: talks
stages:
  talk:
    run: |
      echo first
      while [ ! -e hold/go ]; do sleep 0.1; done
      echo last
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// A pipeline that outputs a file.
const MAKES: &str = r#"version: 3
name: makes
stages:
  say:
    run: echo hello | tee said
    outputs: { said: said }
"#;

/// As in CI: one address from the environment, and no state saved between calls.
#[test]
fn f12_client_given_one_address_fails_over_when_that_coordinator_is_killed() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let (hold, root) = (group.hold(), group.root().to_owned());
    let folder = group.folder("talks");
    write_files(&folder, &[("runyard.yaml", &hold.named_in(TALKS))]);
    let leader = group.leader();
    let given = group.names().into_iter().find(|name| *name != leader).expect("two follow");
    let id = group.id(&given);
    let caller = group.caller().at(group.address(&given));
    let waiting = caller.cli_begun(&folder, &["run", "--wait"]);
    let run = wait_for("the run", OVER, || {
        let said = group.cli(&root, &["ps", "-q"]);
        said.stdout.lines().next().map(str::to_owned).ok_or_else(|| said.to_string())
    });
    group.wait_state(&run, "running");
    let mut following = caller.cli_begun(&root, &["logs", &run, "--follow"]);
    let mut log = BufReader::new(following.stdout.take().expect("it is kept"));
    let mut lines = String::new();
    log.read_line(&mut lines).expect("read");
    assert!(lines.contains("first"), "{lines}");

    group.kill(&given);
    hold.release();
    let waited = waiting.wait_with_output();
    assert!(waited.status.success(), "{}", String::from_utf8_lossy(&waited.stderr));
    log.read_to_string(&mut lines).expect("read");
    let followed = following.wait_with_output();
    assert!(followed.status.success(), "{}", String::from_utf8_lossy(&followed.stderr));
    assert_eq!(lines.matches("first").count(), 1, "{lines}");
    assert!(lines.contains("last"), "{lines}");

    // A client that cannot tell whether its submission arrived retries with the same idempotency
    // key.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_millis();
    let key = format!("{now:012x}{:020x}", 7);
    let submit = |folder| group.cli(folder, &["run", "-d", "--idempotency-key", &key]);
    let first = submit(&folder).exits(0).stdout;
    assert_eq!(submit(&folder).exits(0).stdout, first);
    let other = group.folder("other");
    write_files(&other, &[("runyard.yaml", SHORT)]);
    assert!(submit(&other).exits(6).stderr.contains(first.trim()));

    wait_for("the lost coordinator to be found by who looks", OVER, || {
        let said = group.cli(&root, &["doctor"]);
        let is_found = said.stdout.contains(&format!("{id}: unreachable for"));
        if is_found && said.code == Some(1) { Ok(()) } else { Err(said.to_string()) }
    });
}

#[test]
#[ignore = "long: waits for two coordinators to be given up"]
fn f13_f18_audit_log_survives_member_removal_and_minority_serves_stale_reads() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let (root, folder) = (group.root().to_owned(), group.folder("makes"));
    write_files(&folder, &[("runyard.yaml", MAKES)]);
    let run = group.submit(&folder);
    group.wait_state(&run, "succeeded");

    // Remove the coordinator that wrote the audit record, following the guide: stop it and delete
    // its files.
    let removed = group.leader();
    group.cli(&root, &["user", "set", "eve", "--role", "viewer", "--all-projects"]).exits(0);
    group.cli(&root, &["cluster", "remove", &group.id(&removed), "--two"]).exits(0);
    group.signal(&removed, Signal::SIGTERM);
    group.wait_end(&removed, OVER);
    fs_err::remove_dir_all(group.home(&removed).join("audit")).expect("removed");
    let said = group.cli(&root, &["audit", "--call", "SetUser", "-o", "json"]).exits(0);
    assert!(said.json()["items"][0]["subject"] == "eve" && said.stderr.is_empty(), "{said}");

    // Lose one of the two remaining coordinators.
    let lost = group.leader();
    let left = group.names().into_iter().find(|name| ![&removed, &lost].contains(&name));
    let left = left.expect("one of three");
    let id = group.id(&lost);
    group.kill(&lost);
    let ask = |call: &[&str]| group.cli_at(&left, call);
    wait_for("the one that is left to say what is wrong", OVER, || {
        let said = ask(&["cluster", "status"]);
        let parts =
            ["no quorum: this coordinator can reach 1 of 2 voters", "`runyard cluster recover`"];
        let lost = format!("{id}: unreachable for");
        let is_told = parts.iter().all(|part| said.stderr.contains(part));
        let is_told = is_told && said.stderr.contains(&lost) && said.stdout.contains("HEARD");
        if said.code == Some(0) && is_told { Ok(()) } else { Err(said.to_string()) }
    });
    let found = ask(&["doctor"]).exits(1);
    assert!(found.stdout.contains("no quorum"), "{found}");

    // The survivor either serves a stale read or refuses. It never announces output that it cannot
    // deliver.
    let promise = "this output may be up to";
    wait_for("the log of a run that is over", OVER, || {
        let said = ask(&["logs", &run, "--stale"]);
        let is_whole = said.stdout.contains("hello") && said.stderr.contains(promise);
        if said.code == Some(0) && is_whole { Ok(()) } else { Err(said.to_string()) }
    });
    // Reads fall back to stale data without `--stale`.
    let place = group.folder("place");
    let reads: [&[&str]; 4] =
        [&["logs", &run], &["artifacts", "get", &run], &["cert", "ls"], &["whoami"]];
    let caller = group.caller().at(group.address(&left));
    let begun = reads.map(|call| (call, caller.cli_begun(&place, call)));
    for (call, begun) in begun {
        let said = begun.wait_with_output();
        let stderr = String::from_utf8_lossy(&said.stderr);
        assert!(said.status.success() && stderr.contains(promise), "{call:?}: {stderr}");
    }
    let fetched = find(&place, "said").expect("it was fetched");
    assert_eq!(fs_err::read_to_string(fetched).expect("read"), "hello\n");
    let lists: [&[&str]; 7] = [
        &["quota", "ls"],
        &["secrets", "ls"],
        &["backup", "ls"],
        &["metrics", &run],
        &["user", "ls"],
        &["token", "ls"],
        &["audit"],
    ];
    for call in lists {
        let said = ask(&[call, &["--stale", "-o", "json"]].concat()).exits(0);
        assert!(said.stderr.contains(promise) && said.json()["age_ms"].is_u64(), "{said}");
    }
}
