//! Tests write commands issued without a leader or while the leader dies: none fails and none is
//! applied twice.

use std::collections::BTreeMap;

use runyard_harness::{
    HaCluster, HaClusterOptions, scored_model_pipeline, scored_model_rows, wait_for, write_files,
};
use serde_json::Value;

use super::{BINARY, OVER};

const SERVED: &str = r#"  serve:
    needs: gate
    deploy:
      name: shop
      model: shop@champion
      run: exec python3 -S -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /kind, within: 1m }
      drain: 1s
"#;

/// A pipeline whose model passes half of its examples, so the gate needs manual approval.
const ASKS: &str = r#"version: 3
name: asks
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && echo weights > out/model
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      echo example_id,correct > rows.csv
      i=0; while [ $i -lt 40 ]; do i=$((i+1)); echo "e$i,$((i % 2))" >> rows.csv; done
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { correct: { metric: correct, min: 0.5 } }
      inconclusive: ask
"#;

const FAILS: &str = "version: 3\nname: fails\nstages:\n  fail: { run: exit 3 }\n";
const WAITS: &str =
    "version: 3\nname: waits\nstages:\n  never: { run: \"true\", resources: { gpu: 64 } }\n";

/// Returns an ELF header for another architecture, so that no agent upgrades to it.
fn program() -> Vec<u8> {
    let machine = if cfg!(target_arch = "x86_64") { 183 } else { 62 };
    let mut head = b"\x7fELF\x02\x01\x01".to_vec();
    head.resize(18, 0);
    head.extend([machine, 0]);
    head
}

/// Each command, with the kind of event that it emits and part of that event's message.
const CALLS: [(&[&str], &str, &str); 11] = [
    (&["rollback", "shop"], "deployment.rolled_back", ""),
    (&["gate", "approve", "asks-1", "--reason", "why not"], "gate.approved", ""),
    (&["retry", "fails-1"], "run.retried", ""),
    (&["rm", "fails-2", "--yes"], "run.deleted", ""),
    (&["cancel", "waits-1"], "run.cancelled", ""),
    (&["models", "alias", "shop@spare", "1", "--if-revision", "0"], "alias.moved", "set to"),
    (&["token", "create", "agent", "late"], "token.created", ""),
    (&["user", "rm", "bob"], "user.removed", ""),
    (&["nodes", "maintenance", "node-1", "--at", "9h", "--for", "1h"], "maintenance.planned", ""),
    (&["nodes", "maintenance", "cancel", "1"], "maintenance.cancelled", ""),
    (&["nodes", "upgrade", "-d", "--to", "program", "--as", "9"], "upgrade.moved", "is running"),
];

/// Counts the occurrences of each event in `CALLS`.
fn happened(group: &HaCluster) -> BTreeMap<&'static str, usize> {
    let told = group.cli(group.root(), &["events", "-o", "json"]).exits(0).json();
    let events = told["items"].as_array().expect("events");
    let count = |kind: &str, part: &str| {
        let says = |event: &&Value| event["message"].as_str().unwrap_or_default().contains(part);
        events.iter().filter(|event| event["kind"] == kind).filter(says).count()
    };
    CALLS.iter().map(|(_, kind, part)| (*kind, count(kind, part))).collect()
}

#[test]
#[ignore = "long: several failovers"]
fn f12_f17_write_commands_survive_leader_death_and_apply_once() {
    let offer = ["--simulate-gpus", "1", "--cpus", "4", "--gateway", "127.0.0.1:0"];
    let offer = offer.map(str::to_owned).into();
    let surroundings = HaClusterOptions { offer, ..HaClusterOptions::default() };
    let mut group = HaCluster::start_in(surroundings, BINARY, 3, 1);
    let (shop, folder) = (group.folder("shop"), group.folder("others"));
    write_files(
        &shop,
        &[
            ("runyard.yaml", &scored_model_pipeline("shop", SERVED)),
            ("rows.csv", &scored_model_rows()),
        ],
    );
    let files = [("asks.yaml", ASKS), ("fails.yaml", FAILS), ("waits.yaml", WAITS)];
    write_files(&folder, &files);
    fs_err::write(folder.join("program"), program()).expect("written");

    for file in ["asks.yaml", "fails.yaml", "fails.yaml", "waits.yaml"] {
        group.cli(&folder, &["run", "-d", "-f", file]).exits(0);
    }
    for kind in ["kind=one", "kind=two"] {
        group.cli(&shop, &["run", "--wait", "-p", kind]).exits(0);
    }
    for run in ["fails-1", "fails-2"] {
        group.wait_state(run, "failed");
    }
    wait_for("the gate to ask", OVER, || {
        let said = group.cli(&folder, &["gate", "show", "asks-1"]);
        if said.code == Some(8) { Ok(()) } else { Err(said.to_string()) }
    });
    group.cli(&folder, &["user", "set", "bob", "--role", "viewer", "--all-projects"]).exits(0);
    group.cli(&folder, &["nodes", "maintenance", "node-1", "--at", "8h", "--for", "1h"]).exits(0);
    let before = happened(&group);

    let killed = group.leader();
    group.kill(&killed);
    let begun = CALLS.map(|(call, ..)| (call, group.cli_begun(&folder, call)));
    for (call, begun) in begun {
        let said = begun.wait_with_output();
        assert!(said.status.success(), "{call:?}: {}", String::from_utf8_lossy(&said.stderr));
    }
    let after = happened(&group);
    for (kind, count) in &after {
        assert_eq!(*count, before[kind] + 1, "{kind}");
    }

    // Now kill the leader while it handles requests, so that some responses are lost.
    group.begin(&killed);
    group.wait_voters(3);
    let leader = group.leader();
    let names: Vec<String> = (0..8).map(|number| format!("early-{number}")).collect();
    let create =
        |name: &String| group.cli_begun(&folder, &["token", "create", "agent", name, "-o", "json"]);
    let begun: Vec<_> = names.iter().map(create).collect();
    let tokens = |group: &HaCluster| {
        let listed = group.cli(group.root(), &["token", "ls", "-o", "json"]).exits(0).json();
        let items = listed["items"].as_array().expect("tokens").clone();
        let of =
            |token: &Value| Some((token["id"].as_str()?.into(), token["name"].as_str()?.into()));
        items.iter().filter_map(of).collect::<BTreeMap<String, String>>()
    };
    wait_for("the first of them", OVER, || {
        let made = tokens(&group);
        if made.values().any(|name| names.contains(name)) { Ok(()) } else { Err(String::new()) }
    });
    group.kill(&leader);
    let mut seen = BTreeMap::new();
    for (name, begun) in names.iter().zip(begun) {
        let said = begun.wait_with_output();
        assert!(said.status.success(), "{name}: {}", String::from_utf8_lossy(&said.stderr));
        let made: Value = serde_json::from_slice(&said.stdout).expect("JSON");
        seen.insert(made["id"].as_str().expect("an id").to_owned(), name.clone());
    }
    let mut made = tokens(&group);
    made.retain(|_, name| names.contains(name));
    assert_eq!(made, seen, "each was made once, and is known to who asked for it");
}
