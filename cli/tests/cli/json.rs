//! Checks against a real cluster that every command with `-o json` prints exactly one document,
//! with an `api_version`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A pipeline with a model and a deployment of the same name. It needs no libraries, and its
/// evaluation writes fixed rows.
const PIPELINE: &str = include_str!("../tiny.yaml");

const FAILS: &str = "version: 3\nname: fails\ndefaults: { resources: { cpu: 0.1 } }\nstages:\n  a:\n    \
                     run: echo the last words; exit 3\n  b: { run: \"true\", needs: a }\n";

const EXAMPLES: &str = r#"version: 3
name: examples
stages:
  eval:
    evaluates: { model: "file:b.csv" }
    examples: { from: a.csv, id: example_id, label: correct }
    run: python3 "$RUNYARD_EXAMPLES" predict.py
"#;

/// Commands exempt from this check, each with the reason.
const WITHOUT: &[(&str, &str)] = &[
    ("demo", "it tells a story"),
    ("dev", "it stays until it is stopped; tests/e2e/dev looks at what it prints"),
    ("server", "a daemon; its `init` is in the table"),
    ("agent", "a daemon"),
    (
        "server join",
        "it says what it has done, on a host of its own; tests/e2e/cluster looks at what comes of it",
    ),
    (
        "cluster recover",
        "it needs a group of several that is stopped; tests/e2e/backup looks at what it prints",
    ),
    ("schema", "a JSON Schema is a document of its own kind"),
    ("cert ca", "a certificate is a document of its own kind"),
    ("ssh-config", "so is what ssh reads"),
    ("exec", "its output is the command's; tests/e2e/exec looks at it"),
    ("shell", "a person is in it"),
    ("attach", "its output is the stage's"),
    ("cp", "it copies bytes; tests/e2e/exec looks at them"),
    ("port-forward", "it stays until it is stopped"),
    ("nodes autoscale", "it stays until it is stopped"),
    (
        "agent upgrade",
        "it needs an agent under systemd; tests/e2e/install looks at what comes of it",
    ),
];

/// Returns the commands that `--help` lists, with subcommands as `noun verb`.
fn verbs(cluster: &Cluster) -> BTreeSet<String> {
    let listed = |path: &[&str]| -> Vec<String> {
        let mut args = path.to_vec();
        args.push("--help");
        let help = cluster.cli(cluster.root(), &args).exits(0).stdout;
        // The top-level page has several headings between the usage line and the options.
        let (_, list) = help.split_once("Usage: ").expect("a usage line");
        list.lines()
            .take_while(|line| !matches!(*line, "Arguments:" | "Options:"))
            // Skip the continuation lines of long descriptions, which are indented further.
            .filter_map(|line| line.strip_prefix("  "))
            .filter(|row| row.starts_with(|c: char| c.is_ascii_lowercase()))
            .filter_map(|line| line.split_whitespace().next().map(str::to_owned))
            .collect()
    };
    let mut verbs = BTreeSet::new();
    for verb in listed(&[]) {
        let below = listed(&[&verb]);
        if below.is_empty() || verb == "server" {
            verbs.insert(verb.clone());
        }
        verbs.extend(below.into_iter().map(|sub| format!("{verb} {sub}")));
    }
    verbs
}

fn repository(cluster: &Cluster) -> PathBuf {
    let folder = cluster.folder("repository");
    write_files(
        &folder,
        &[
            ("runyard.yaml", PIPELINE),
            ("second.yaml", &PIPELINE.replace("weights", "other weights")),
            ("fails.yaml", FAILS),
            ("slow.yaml", &FAILS.replace("fails", "slow").replace("exit 3", "sleep 600")),
            ("a.csv", "example_id,correct\na,1\nb,0\n"),
            ("b.csv", "example_id,correct\na,1\nc,0\n"),
            ("examples.yaml", EXAMPLES),
            ("predict.py", "def predict(example): print('asked'); return 1"),
            ("other/dvc.yaml", "stages: { fit: { cmd: touch m.txt, outs: [m.txt] } }"),
        ],
    );
    folder
}

#[test]
fn each_command_prints_one_json_document_with_api_version() {
    let mut cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let folder = repository(&cluster);
    let good = cluster.cli(&folder, &["run", "--wait", "-o", "json"]);
    let run =
        good.json()["run"]["name"].as_str().or(good.json()["name"].as_str()).map(str::to_owned);
    let run = run.unwrap_or_else(|| panic!("no run's name in {good}"));
    let good = good.exits(0);
    let failed = cluster.cli(&folder, &["run", "-f", "fails.yaml", "-d"]).exits(0);
    let failed = failed.stdout.trim().to_owned();
    let slow = cluster.cli(&folder, &["run", "-f", "slow.yaml", "-d"]).exits(0);
    let slow = slow.stdout.trim().to_owned();
    cluster.wait_over(&failed, OVER);
    let node = cluster.cli(&folder, &["nodes", "ls", "-q"]).stdout.trim().to_owned();
    let ca = cluster.root().join("ca.pem").display().to_string();
    let ca = match std::path::Path::new(&ca).exists() {
        true => ca,
        false => cluster.coordinator_dir().join("../ca.pem").display().to_string(),
    };
    let address = cluster.address();
    let stage = |name: &str| format!("{run}/{name}");
    let (train, gate) = (stage("train"), stage("gate"));
    let failed_stage = format!("{failed}/a");
    let new_server = cluster.root().join("another-server").display().to_string();
    let restored = cluster.root().join("a-restored-server").display().to_string();
    let key = cluster.coordinator_dir().join("sealing.key").display().to_string();

    // Each command's arguments and expected exit code.
    let table: Vec<(&str, Vec<&str>, i32)> = vec![
        ("init", vec!["init", "other"], 0),
        ("validate", vec!["validate"], 0),
        ("plan", vec!["plan"], 0),
        ("run", vec!["run", "-d", "-f", "second.yaml"], 0),
        ("ps", vec!["ps", "-a"], 0),
        ("top", vec!["top"], 0),
        ("queue", vec!["queue"], 0),
        ("usage", vec!["usage", "--by", "user"], 0),
        ("logs", vec!["logs", &run], 0),
        ("logs", vec!["logs", &train, "--tail", "3"], 0),
        ("describe", vec!["describe", &run], 0),
        ("describe", vec!["describe", &run, "--events"], 0),
        // Both a model and a deployment have this name.
        ("describe", vec!["describe", "tiny", "--events"], 0),
        ("describe", vec!["describe", &node], 0),
        ("why", vec!["why", &run], 0),
        ("why", vec!["why", &failed], 0),
        ("why", vec!["why", "tiny@champion"], 0),
        ("watch", vec!["watch", &run], 0),
        ("cancel", vec!["cancel", &slow], 0),
        ("why", vec!["why", &slow], 0),
        ("retry", vec!["retry", &failed_stage], 0),
        ("artifacts ls", vec!["artifacts", "ls", &run], 0),
        ("artifacts get", vec!["artifacts", "get", &train, "--into", "got"], 0),
        ("compare", vec!["compare", &run, &failed], 0),
        ("ps", vec!["ps", "--where", "state = failed"], 0),
        ("metrics", vec!["metrics", &run], 0),
        ("metrics", vec!["metrics", &run, "--gpu"], 0),
        ("cluster status", vec!["cluster", "status"], 0),
        ("results check", vec!["results", "check", "a.csv"], 0),
        ("results check", vec!["results", "check", "a.csv", "--against", "a.csv"], 0),
        ("results check", vec!["results", "check", "a.csv", "--against", "b.csv"], 1),
        ("evaluate", vec!["evaluate", "-f", "examples.yaml"], 0),
        ("models ls", vec!["models", "ls"], 0),
        ("models get", vec!["models", "get", "tiny"], 0),
        ("models alias", vec!["models", "alias", "tiny@mine", "1"], 0),
        ("models add", vec!["models", "add", "added", "a.csv"], 0),
        ("models update", vec!["models", "update", "added@1", "--tag", "a=b"], 0),
        ("models pull", vec!["models", "pull", "added@1", "--into", "../pulled"], 0),
        ("models rm", vec!["models", "rm", "added@1"], 0),
        ("datasets add", vec!["datasets", "add", "rows", "a.csv"], 0),
        ("datasets ls", vec!["datasets", "ls"], 0),
        ("datasets get", vec!["datasets", "get", "rows@1"], 0),
        ("datasets pull", vec!["datasets", "pull", "rows", "--into", "../pulled"], 0),
        ("datasets diff", vec!["datasets", "diff", "rows@1"], 0),
        ("datasets alias", vec!["datasets", "alias", "rows@train", "1"], 0),
        ("datasets alias", vec!["datasets", "alias", "rows@train", "--remove"], 0),
        ("lineage", vec!["lineage", "tiny@1"], 0),
        ("pipelines", vec!["pipelines"], 0),
        ("triggers ls", vec!["triggers", "ls"], 0),
        ("storage du", vec!["storage", "du"], 0),
        ("storage why", vec!["storage", "why", "rows@1"], 0),
        ("storage retention", vec!["storage", "retention"], 0),
        ("storage check", vec!["storage", "check"], 0),
        ("storage gc", vec!["storage", "gc", "--dry-run"], 0),
        ("datasets rm", vec!["datasets", "rm", "rows", "--all"], 0),
        ("gate show", vec!["gate", "show", &gate], 0),
        ("releases", vec!["releases", "tiny"], 0),
        ("deploy ls", vec!["deploy", "ls"], 0),
        ("deploy get", vec!["deploy", "get", "tiny"], 0),
        ("nodes ls", vec!["nodes", "ls"], 0),
        ("nodes get", vec!["nodes", "get", &node], 0),
        ("nodes taint", vec!["nodes", "taint", &node, "team=vision"], 0),
        ("nodes taint", vec!["nodes", "taint", &node, "team-"], 0),
        ("nodes label", vec!["nodes", "label", &node, "disk=nvme"], 0),
        ("nodes label", vec!["nodes", "label", &node, "disk-"], 0),
        ("nodes maintenance", vec!["nodes", "maintenance", &node, "--at", "9h", "--for", "1h"], 0),
        ("nodes maintenance", vec!["nodes", "maintenance", "ls"], 0),
        ("nodes maintenance", vec!["nodes", "maintenance", "cancel", "1"], 0),
        ("nodes cordon", vec!["nodes", "cordon", &node], 0),
        ("nodes uncordon", vec!["nodes", "uncordon", &node], 0),
        ("cache ls", vec!["cache", "ls"], 0),
        ("cache prune", vec!["cache", "prune", "--dry-run"], 0),
        ("events", vec!["events"], 0),
        ("events", vec!["events", "-f", "-n", "3"], 0),
        ("doctor", vec!["doctor"], 0),
        ("doctor", vec!["doctor", "--node", &node], 0),
        ("config explain", vec!["config", "explain"], 0),
        ("watch", vec!["watch", &train, "--wait-for", "succeeded"], 0),
        ("docs", vec!["docs"], 0),
        ("docs", vec!["docs", "tutorial"], 0),
        ("explain", vec!["explain"], 0),
        ("explain", vec!["explain", "RY0105"], 0),
        ("completions", vec!["completions", "bash"], 0),
        ("version", vec!["version"], 0),
        ("projects", vec!["projects"], 0),
        ("whoami", vec!["whoami"], 0),
        ("open", vec!["open", &run], 0),
        ("token create", vec!["token", "create", "agent", "late"], 0),
        ("token mlflow", vec!["token", "mlflow"], 0),
        ("token ls", vec!["token", "ls"], 0),
        ("user set", vec!["user", "set", "eve", "--role", "viewer", "--all-projects"], 0),
        ("user ls", vec!["user", "ls"], 0),
        ("sso get", vec!["sso", "get"], 0),
        ("user rm", vec!["user", "rm", "eve"], 0),
        ("audit", vec!["audit", "--user", "admin"], 0),
        ("cert ls", vec!["cert", "ls"], 0),
        ("cert rotate", vec!["cert", "rotate", &node], 0),
        ("secrets ls", vec!["secrets", "ls"], 0),
        ("quota set", vec!["quota", "set", "spare", "--runs", "5"], 0),
        ("quota ls", vec!["quota", "ls"], 0),
        ("login", vec!["login", &address, "--ca-file", &ca], 0),
        ("context ls", vec!["context", "ls"], 0),
        ("context use", vec!["context", "use", "default"], 0),
        ("logout", vec!["logout", "default"], 0),
        ("server init", vec!["server", "init", "--dir", &new_server], 0),
        ("backup save", vec!["backup", "save", "copy"], 0),
        ("backup inspect", vec!["backup", "inspect", "copy"], 0),
        ("backup verify", vec!["backup", "verify", "copy", "--key", &key], 0),
        ("backup ls", vec!["backup", "ls"], 0),
        ("backup schedule", vec!["backup", "schedule", "--keep", "7"], 0),
        ("backup restore", vec!["backup", "restore", "copy", "--dir", &restored, "--key", &key], 0),
    ];
    let mut wrong = Vec::new();
    let mut seen: BTreeSet<String> = WITHOUT.iter().map(|(verb, _)| (*verb).to_owned()).collect();
    let one_document = |said: &runyard_harness::CliOutput, exit: i32| -> Result<(), String> {
        if said.code != Some(exit) {
            return Err(format!("expected exit code {exit} of {said}"));
        }
        let mut documents =
            serde_json::Deserializer::from_str(&said.stdout).into_iter::<serde_json::Value>();
        let first = match documents.next() {
            Some(Ok(first)) => first,
            Some(Err(error)) => return Err(format!("no JSON ({error}) from {said}")),
            None => return Err(format!("nothing from {said}")),
        };
        match documents.next() {
            None if first["api_version"] == "runyard.v1" => Ok(()),
            None => Err(format!("no api_version from {said}")),
            Some(_) => Err(format!("a second document from {said}")),
        }
    };
    wrong.extend(one_document(&good, 0).err());
    for (verb, call, exit) in &table {
        seen.insert((*verb).to_owned());
        let mut args = call.clone();
        args.extend(["-o", "json"]);
        wrong.extend(one_document(&cluster.cli(&folder, &args), *exit).err());
    }

    // These commands need earlier results, or destroy state that the earlier ones need.
    let second = cluster.cli(&folder, &["ps", "-a", "-q", "-n", "1"]).exits(0).stdout;
    wait_for("the second revision", OVER, || {
        let said = cluster.cli(&folder, &["deploy", "get", "tiny", "-o", "json"]);
        match said.json()["serving_revision"].as_u64() {
            Some(2) => Ok(()),
            _ => Err(format!("{said} {second}")),
        }
    });
    let token = cluster.cli(&folder, &["token", "create", "agent", "later", "-o", "json"]).json();
    let id = token["id"].as_str().unwrap_or_default().to_owned();
    for (verb, call, exit) in [
        ("token revoke", vec!["token", "revoke", &id], 0),
        // No gate awaits approval, so the error document goes to stderr and stdout stays empty.
        ("approve", vec!["approve", &gate, "--reason", "a test"], 6),
        ("gate diff", vec!["gate", "diff", &gate], 0),
        // No rollout is in progress.
        ("deploy promote", vec!["deploy", "promote", "tiny"], 6),
        ("deploy pause", vec!["deploy", "pause", "tiny"], 6),
        ("deploy resume", vec!["deploy", "resume", "tiny"], 6),
        ("deploy scale", vec!["deploy", "scale", "tiny", "0"], 3),
        ("deploy scale", vec!["deploy", "scale", "tiny", "1"], 0),
        // The deployment captures nothing.
        ("deploy labels", vec!["deploy", "labels", "tiny", "labels.csv"], 6),
        ("deploy predictions", vec!["deploy", "predictions", "tiny", "scores.csv"], 6),
        ("deploy restart", vec!["deploy", "restart", "tiny"], 0),
        ("deploy keys", vec!["deploy", "keys", "add", "tiny", "web"], 0),
        ("deploy keys", vec!["deploy", "keys", "ls", "tiny"], 0),
        ("rollback", vec!["rollback", "tiny"], 0),
        ("pin", vec!["pin", "tiny", "--reason", "a freeze"], 0),
        ("pin", vec!["pin"], 0),
        ("unpin", vec!["unpin", "tiny"], 0),
        ("deploy rm", vec!["deploy", "rm", "tiny"], 0),
        // The run has logged no metrics.
        ("metrics diff", vec!["metrics", "diff", &run, &run], 5),
        // The run has no sweep; tests/e2e/sweeps reads the documents.
        ("sweep show", vec!["sweep", "show", &run], 5),
        ("sweep extend", vec!["sweep", "extend", &run, "--trials", "1"], 5),
        ("sweep stop", vec!["sweep", "stop", &run], 5),
        // The value comes from stdin, which is empty here.
        ("secrets set", vec!["secrets", "set", "KEY"], 3),
        ("secrets rm", vec!["secrets", "rm", "KEY"], 5),
        // There is no identity provider; tests/e2e/sso reads the documents.
        ("sso set", vec!["sso", "set"], 3),
        ("sso map", vec!["sso", "map", "ml", "--role", "viewer", "--all-projects"], 6),
        ("sso off", vec!["sso", "off"], 6),
        ("triggers rm", vec!["triggers", "rm", "none"], 5),
        ("reproduce", vec!["reproduce", "none@1"], 5),
        ("repos ls", vec!["repos", "ls"], 0),
        ("repos add", vec!["repos", "add", "no-such-directory"], 3),
        ("repos set", vec!["repos", "set", "none", "--poll", "1m"], 5),
        ("repos get", vec!["repos", "get", "none"], 5),
        ("repos poll", vec!["repos", "poll", "none"], 5),
        ("repos pause", vec!["repos", "pause", "none"], 5),
        ("repos resume", vec!["repos", "resume", "none"], 5),
        ("repos rm", vec!["repos", "rm", "none"], 5),
        // The run was not started by a pull request.
        ("approve", vec!["approve", &run], 6),
        ("reject", vec!["reject", &run, "--reason", "a test"], 6),
        ("secrets rotate-key", vec!["secrets", "rotate-key"], 0),
        ("cluster finalize", vec!["cluster", "finalize"], 0),
        ("cluster remove", vec!["cluster", "remove", "ffff"], 5),
        ("cluster add", vec!["cluster", "add", "b"], 6),
        // A relative path is rejected, because the coordinator may be on another host.
        ("cluster move-blobs", vec!["cluster", "move-blobs", "shared"], 3),
        ("cluster replace", vec!["cluster", "replace", "ffff", "--yes"], 6),
        ("cluster transfer-leader", vec!["cluster", "transfer-leader"], 6),
        // No upgrade has been started.
        ("nodes upgrade", vec!["nodes", "upgrade", "status"], 5),
        ("nodes stop-orphan", vec!["nodes", "stop-orphan", &node, "d-1/train.1:0"], 5),
        ("nodes drain", vec!["nodes", "drain", &node], 0),
        ("nodes rm", vec!["nodes", "rm", &node, "--force"], 0),
        ("label", vec!["label", "@last", "--tag", "best"], 0),
        ("rm", vec!["rm", "none-1", "--yes"], 5),
    ] {
        seen.insert(verb.to_owned());
        let mut args = call.clone();
        args.extend(["-o", "json"]);
        let said = cluster.cli(&folder, &args);
        if exit == 0 {
            wrong.extend(one_document(&said, 0).err());
        } else if said.code != Some(exit)
            || !said.stdout.is_empty()
            || serde_json::from_str::<serde_json::Value>(said.stderr.lines().last().unwrap_or(""))
                .map_or(true, |error| error["error"]["code"] != exit)
        {
            wrong.push(format!("expected an error {exit} of {said}"));
        }
    }
    // Repeated output is not a single document, so `-w` is rejected.
    let watched = cluster.cli(&folder, &["ps", "-w", "-o", "json"]);
    if watched.code != Some(3) {
        wrong.push(format!("expected a refusal of {watched}"));
    }

    let all = verbs(&cluster);
    let missing: Vec<&String> = all.iter().filter(|verb| !seen.contains(*verb)).collect();
    cluster.stop();
    assert!(wrong.is_empty(), "{} calls:\n{}", wrong.len(), wrong.join("\n\n"));
    assert!(all.len() > 30, "the help was not understood: {all:?}");
    assert!(missing.is_empty(), "verbs without a row in the table: {missing:?}");
}
