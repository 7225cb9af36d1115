//! A15, A16, A26, A27: tests that a secret reaches only the stage that names it, and no file, log,
//! event or response.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::pty::{OpenptyResult, openpty};
use runyard_harness::{
    Cluster, exclusive_host, scored_model_pipeline, scored_model_rows, wait_for, write_files,
};
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{SecretsRequest, SecretsResponse};
use runyard_transport::{AgentIdentity, ClusterTarget};
use serde_json::Value;
use tonic::{Code, Status};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// Returns a secret value. It is assembled at run time so that this file does not contain it.
fn token() -> String {
    ["hf", "kestrel", "4711", "umbra"].join("_")
}
fn pem() -> String {
    format!("-----BEGIN {}-----\n{}\n", "OWL KEY", ["MIIowl", "feather", "0815"].join("+"))
}

/// The stage outputs digests of the secrets, so that no value appears in the file.
const PIPELINE: &str = r#"version: 3
name: told
secrets: [HF_TOKEN, PEM]
defaults: { resources: { cpu: 0.5 }, cache: false, retry: 0 }
stages:
  tell:
    secrets: [HF_TOKEN, PEM]
    run: |
      echo "whole: $HF_TOKEN"
      printf 'split: %s' "$(printf %s "$HF_TOKEN" | cut -c1-9)"
      sleep 0.3
      printf '%s\n' "$(printf %s "$HF_TOKEN" | cut -c10-)"
      echo "lines: $PEM" >&2
      printf '%s\n' "$PEM" | while read -r line; do echo "line: $line"; done
      printf %s "$HF_TOKEN" | sha256sum | cut -d' ' -f1 > seen
      printf %s "$PEM" | sha256sum | cut -d' ' -f1 >> seen
      echo "dumps: $(ulimit -c)"
    outputs: { seen: seen }
  other:
    run: test -z "$HF_TOKEN" && test -z "$PEM" && echo nothing
  wait:
    secrets: HF_TOKEN
    needs: tell
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// Returns a `secrets set` command for the cluster. The caller sets up its stdin and output.
fn setting(cluster: &Cluster, name: &str) -> Command {
    let layout = cluster.coordinator_dir();
    let token = fs_err::read_to_string(layout.join("admin.token")).expect("a token");
    let mut command = Command::new(BINARY);
    command
        .args(["secrets", "set", name])
        .env("RUNYARD_ADDRESS", cluster.address())
        .env("RUNYARD_CA", layout.with_file_name("ca.pem"))
        .env("RUNYARD_TOKEN", token.trim())
        .env("XDG_CONFIG_HOME", cluster.root().join("config"))
        .current_dir(cluster.root());
    command
}

/// Sets a secret interactively, typing it after the prompt. Returns the terminal's output.
fn set_at_a_terminal(cluster: &Cluster, name: &str, value: &str) -> String {
    let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
    let mut command = setting(cluster, name);
    command.stdin(slave.try_clone().expect("a descriptor")).stderr(slave).stdout(Stdio::null());
    let mut child = command.spawn().expect("the binary starts");
    // The `Command` also holds the terminal open.
    drop(command);
    let (mut terminal, mut shown) = (std::fs::File::from(master), Vec::new());
    let (mut buffer, mut is_typed) = ([0; 1024], false);
    // Reading fails once no process has the terminal open.
    while let Ok(read) = terminal.read(&mut buffer)
        && read > 0
    {
        shown.extend_from_slice(&buffer[..read]);
        if !is_typed && String::from_utf8_lossy(&shown).contains("then press Enter:") {
            writeln!(terminal, "{value}").expect("it is typed");
            is_typed = true;
        }
    }
    let shown = String::from_utf8_lossy(&shown).into_owned();
    assert!(child.wait().expect("it ends").success() && is_typed, "{shown}");
    shown
}

/// Sets a secret through stdin, as a script does. Returns the exit code and the combined output.
fn set(cluster: &Cluster, name: &str, value: &str) -> (Option<i32>, String) {
    let mut command = setting(cluster, name);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary starts");
    let mut stdin = child.stdin.take().expect("piped");
    // Ignore write errors: the CLI does not read stdin if it rejects the name.
    let _ = stdin.write_all(value.as_bytes());
    drop(stdin);
    let output = child.wait_with_output().expect("it ends");
    let said = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&said).into_owned())
}

/// Requests a worker's secrets with the identity of `node`'s agent.
fn ask(cluster: &Cluster, node: &str, worker: &str) -> Result<SecretsResponse, Status> {
    let identity = cluster.agent_dir(node).join("identity.pem");
    let identity = AgentIdentity::load(&identity).expect("an identity");
    let request =
        SecretsRequest { project: "default".into(), worker: worker.into(), ..Default::default() };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let target = ClusterTarget::for_agent(&[cluster.address()], &identity).expect("a target");
        let answer = AgentClient::new(target.lazy_channel()).secrets(request).await;
        answer.map(tonic::Response::into_inner)
    })
}

fn sha256(text: &str) -> String {
    let mut child = Command::new("sha256sum")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("sha256sum starts");
    child.stdin.take().expect("piped").write_all(text.as_bytes()).expect("written");
    let output = child.wait_with_output().expect("it ends");
    let said = String::from_utf8(output.stdout).expect("text");
    said.split_whitespace().next().expect("a digest").to_owned()
}

/// Returns the files under `folder` that contain any of `texts`.
fn holders(folder: &Path, texts: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs_err::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            found.extend(holders(&path, texts));
        } else if kind.is_file() {
            // Ignore a file that has disappeared in the meantime; the search continues elsewhere.
            let bytes = fs_err::read(&path).unwrap_or_default();
            let has = |text: &String| memchr::memmem::find(&bytes, text.as_bytes()).is_some();
            found.extend(texts.iter().any(has).then(|| path.display().to_string()));
        }
    }
    found
}

/// Waits until a stage is in `state`, and returns its first worker and that worker's node.
#[track_caller]
fn worker(cluster: &Cluster, run: &str, stage: &str, state: &str) -> (String, String) {
    wait_for(&format!("{run}/{stage} to be {state}"), OVER, || {
        let run = cluster.run(run)?;
        let stages = run["stages"].as_array().cloned().unwrap_or_default();
        let task = stages.iter().find(|one| one["name"] == stage).map(|one| &one["tasks"][0]);
        let task = task.filter(|task| task["state"] == state).ok_or_else(|| run.to_string())?;
        let worker = &task["attempts"][0]["workers"][0];
        let text = |value: &Value| value.as_str().map(str::to_owned).ok_or_else(|| run.to_string());
        Ok((text(&worker["key"])?, text(&worker["node"])?))
    })
}

#[test]
fn a26_a27_secret_reaches_only_the_stage_that_requests_it() {
    let cluster = Cluster::builder(BINARY).agents(2).start();
    let (token, pem) = (token(), pem());
    let texts: Vec<String> =
        std::iter::once(&*token).chain(pem.lines()).map(str::to_owned).collect();
    let clean = |what: &str, said: &str| {
        assert!(!texts.iter().any(|text| said.contains(text.as_str())), "{what}: {said}");
    };
    let folder = cluster.folder("told");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    // A missing secret is reported with its source location, and no run starts.
    let refused = cluster.cli(&folder, &["run", "-d"]).exits(3);
    for part in ["no secret `HF_TOKEN`", "runyard.yaml:3:11", "runyard secrets set HF_TOKEN"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    let (code, said) = set(&cluster, "HF_TOKEN", "1234567\n");
    assert!(code == Some(3) && said.contains("cannot be masked"), "{code:?} {said}");
    for (name, value) in [("HF_TOKEN", format!("{token}\n")), ("PEM", pem.clone())] {
        let (code, said) = set(&cluster, name, &value);
        assert_eq!(code, Some(0), "{said}");
        clean("the answer to `set`", &said);
    }

    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let (told, teller) = worker(&cluster, &run, "tell", "succeeded");
    let (waits, node) = worker(&cluster, &run, "wait", "running");
    let other = if node == "node-1" { "node-2" } else { "node-1" };
    for (asker, worker, code) in [
        (other, &waits, Code::PermissionDenied),
        (&*node, &waits, Code::FailedPrecondition),
        (&*teller, &told, Code::FailedPrecondition),
        (&*node, &waits.replace(".1:", ".2:"), Code::PermissionDenied),
    ] {
        let refused = ask(&cluster, asker, worker).expect_err("refused");
        assert_eq!(refused.code(), code, "{asker} asked for {worker}: {refused:?}");
    }
    let planted = cluster.root().join("planted");
    fs_err::write(&planted, format!("x{token}")).expect("written");
    assert_eq!(holders(cluster.root(), &texts).len(), 1, "the search finds what is there");
    fs_err::remove_file(&planted).expect("removed");
    // Search while a stage holds the secret and its worker files are still on disk.
    assert_eq!(holders(cluster.root(), &texts), [""; 0]);
    cluster.hold().release();
    let whole = cluster.wait_over(&run, OVER);
    assert_eq!(whole["state"], "succeeded", "{whole}");

    let logs = cluster.cli(&folder, &["logs", &run]).exits(0);
    // Standard output may arrive while the start of a secret is held back on standard error.
    for part in ["whole: ***", "split: ***", "lines: ", "line: ***", "dumps: 0", "nothing"] {
        assert!(logs.stdout.contains(part), "`{part}` is missing in {logs}");
    }
    cluster.cli(&folder, &["artifacts", "get", &format!("{run}/tell"), "--into", "got"]).exits(0);
    let seen = wait_for("what the stage had seen", OVER, || {
        let files = files_below(&folder.join("got"));
        files
            .first()
            .map(|file| fs_err::read_to_string(file).expect("text"))
            .ok_or_else(|| "nothing".into())
    });
    assert_eq!(seen, format!("{}\n{}\n", sha256(&token), sha256(pem.trim_end())), "the very bytes");

    for args in [
        vec!["logs", &run],
        vec!["describe", &run, "-o", "json"],
        vec!["events", "-o", "json"],
        vec!["secrets", "ls", "-o", "json"],
        vec!["audit", "-o", "json"],
    ] {
        let said = cluster.cli(&folder, &args).exits(0);
        clean(&said.call, &format!("{}{}", said.stdout, said.stderr));
    }
    let audit = cluster.cli(&folder, &["audit", "--call", "Agent/Secrets", "-o", "json"]).exits(0);
    for part in [&*told, &*teller, "HF_TOKEN, PEM"] {
        assert!(audit.stdout.contains(part), "`{part}` is missing in {audit}");
    }
    assert_eq!(holders(cluster.root(), &texts), [""; 0]);
}

/// The second stage must not start while the user who submitted the run is disabled.
const OUTLIVES: &str = r#"version: 3
name: outlives
secrets: KEY
defaults: { cache: false }
stages:
  a:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
  b: { run: 'test -n "$KEY"', secrets: KEY, needs: a }
"#;

#[test]
fn a24_run_of_disabled_user_waits_until_user_is_enabled_and_explains_why() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("outlives");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(OUTLIVES))]);
    assert_eq!(set(&cluster, "KEY", "a value of it").0, Some(0));
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0);
    cli(&["user", "set", "bob", "--role", "submitter", "--project", "default"]);
    let made = cli(&["token", "create", "user", "bob", "-o", "json"]).json();
    let mut submit = cluster.command(&folder, &["run", "-d"]);
    submit.env("RUNYARD_TOKEN", made["token"].as_str().expect("a token"));
    let run = String::from_utf8(submit.output().expect("the binary starts").stdout).expect("text");
    let run = run.trim();
    worker(&cluster, run, "a", "running");
    cli(&["user", "set", "bob", "--disable"]);
    // The running stage continues, and its results are kept.
    cluster.hold().release();
    worker(&cluster, run, "a", "succeeded");
    let why = wait_for("the next stage to say why it waits", OVER, || {
        let said = cli(&["why", run, "-o", "json"]).stdout;
        if said.contains("run owner bob is disabled") { Ok(said) } else { Err(said) }
    });
    assert!(why.contains("runyard user set bob --enable"), "{why}");
    cli(&["user", "set", "bob", "--enable"]);
    let over = cluster.wait_over(run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
}

fn files_below(folder: &Path) -> Vec<std::path::PathBuf> {
    let entries = fs_err::read_dir(folder).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| match entry.path() {
            path if path.is_dir() => files_below(&path),
            path => vec![path],
        })
        .collect()
}

#[test]
fn changed_secret_value_keeps_cache_and_deleted_secret_is_reported() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("kept");
    let pipeline = "version: 3\nname: kept\nsecrets: KEY\nstages:\n  a: { run: 'echo x > out', outputs: { out: out }, GIVEN }\n";
    let write =
        |given: &str| write_files(&folder, &[("runyard.yaml", &pipeline.replace("GIVEN", given))]);
    let cached = || {
        let run = cluster.cli(&folder, &["run", "--wait", "-o", "json"]).exits(0).json();
        let task = &run["stages"][0]["tasks"][0];
        (task["cached"].as_bool().expect("it says"), task["cache_reason"].to_string())
    };
    write("secrets: KEY");
    assert_eq!(set(&cluster, "KEY", "first value").0, Some(0));
    assert!(!cached().0);
    assert_eq!(set(&cluster, "KEY", "second value").0, Some(0));
    assert!(cached().0, "another value of it");
    write("cache: true");
    let (is_cached, why) = cached();
    assert!(!is_cached && why.contains("secret KEY"), "{why}");

    // A value typed at a terminal is not echoed.
    let shown = set_at_a_terminal(&cluster, "KEY", "third value");
    assert!(!shown.contains("third"), "{shown}");
    let listed = cluster.cli(&folder, &["secrets", "ls", "-o", "json"]).exits(0).json();
    assert_eq!(listed["items"][0]["revision"], 3, "{listed}");
    cluster.cli(&folder, &["secrets", "rm", "KEY"]).exits(0);
    cluster.cli(&folder, &["secrets", "rm", "KEY"]).exits(5);
    write("secrets: KEY");
    let refused = cluster.cli(&folder, &["run", "-d"]).exits(3);
    assert!(refused.stderr.contains("runyard.yaml:3:10"), "{refused}");
}

#[test]
fn a39_project_over_quota_is_rejected_and_told_whom_to_ask() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("many");
    let pipeline = "version: 3\nname: many\nstages:\n  a: { run: sleep 600, cache: false }\n";
    write_files(&folder, &[("runyard.yaml", pipeline)]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let set = cli(&["quota", "set", "default", "--runs", "1", "-o", "json"]).exits(0).json();
    assert_eq!((&set["items"][0]["runs"], &set["items"][0]["runs_used"]), (&1.into(), &0.into()));
    let run = cli(&["run", "-d"]).exits(0).stdout.trim().to_owned();
    let refused = cli(&["run", "-d"]);
    assert_ne!(refused.code, Some(0), "{refused}");
    for part in ["has 1 live runs", "quota is 1", "ask admin", "runyard quota set default"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    // Another project has its own quota, and cancelling is always allowed.
    let other = cli(&["run", "-d", "--project", "other"]).exits(0).stdout.trim().to_owned();
    cli(&["cancel", &other, "--project", "other"]).exits(0);
    cli(&["cancel", &run]).exits(0);
    cluster.wait_over(&run, OVER);
    cli(&["run", "-d"]).exits(0);
    let listed = cli(&["quota", "ls"]).exits(0);
    assert!(listed.stdout.contains("default"), "{listed}");
    cli(&["quota", "set", "default", "--runs", "none"]).exits(0);
    cli(&["run", "-d"]).exits(0);
}

#[test]
fn a39_work_over_gpu_quota_is_queued_instead_of_rejected() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(2).start();
    let folder = cluster.folder("wants");
    let pipeline = "version: 3\nname: wants\nstages:\n  a: { run: sleep 600, cache: false, resources: { gpu: 1, cpu: 0.1 } }\n";
    write_files(&folder, &[("runyard.yaml", pipeline)]);
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0);
    cli(&["quota", "set", "default", "--gpus", "1"]);
    let [first, second] = [(); 2].map(|()| cli(&["run", "-d"]).stdout.trim().to_owned());
    worker(&cluster, &first, "a", "running");
    wait_for("the second to say why it waits", OVER, || {
        let said = cli(&["why", &second, "-o", "json"]).stdout;
        if said.contains("project quota of 1 GPU reached;") { Ok(()) } else { Err(said) }
    });
    let listed = cli(&["quota", "ls", "-o", "json"]).json();
    let quota = &listed["items"][0];
    assert_eq!((&quota["gpus"], &quota["gpus_used"]), (&1.into(), &1.into()), "{listed}");
    cli(&["quota", "set", "default", "--gpus", "none"]);
    worker(&cluster, &second, "a", "running");
}

#[test]
#[ignore = "long: hashes hundreds of MiB"]
fn a39_a_submission_beyond_the_quota_is_refused_before_anything_is_sent() {
    let _host = exclusive_host();
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("large");
    let pipeline = "version: 3\nname: large\nstages:\n  a:\n    run: wc -c data\n    inputs: { data: { from: \"file:data\", at: data } }\n";
    write_files(&folder, &[("runyard.yaml", pipeline), (".runyardignore", "data\n")]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let stored = || {
        let said = cli(&["quota", "ls", "-o", "json"]).exits(0).json();
        said["items"][0]["stored_bytes_used"].as_u64().expect("a number")
    };
    let noise = |bytes: u64| {
        let from = fs_err::File::open("/dev/urandom").expect("it is there");
        let mut to = fs_err::File::create(folder.join("data")).expect("made");
        std::io::copy(&mut std::io::Read::take(from, bytes), &mut to).expect("written");
    };
    cli(&["quota", "set", "default", "--stored", "100MB"]).exits(0);
    noise(1 << 20);
    let run = cli(&["run", "-d"]).exits(0).stdout.trim().to_owned();
    cluster.wait_over(&run, OVER);
    let before = stored();
    // The data spans several packs, of which the first would fit.
    noise(150 << 20);
    let refused = cli(&["run", "-d"]).exits(1);
    for part in [
        "needs 157.4 MB more",
        "of its 100 MB",
        "nothing was uploaded",
        "runyard quota set default",
    ] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    let refused = cli(&["datasets", "add", "large", "data"]).exits(1);
    assert!(refused.stderr.contains("for this version; nothing was uploaded"), "{refused}");
    assert_eq!(stored(), before, "nothing is half done");
    // An equally large file is accepted if it takes little storage.
    fs_err::write(folder.join("data"), vec![7; 150 << 20]).expect("written");
    cli(&["run", "-d"]).exits(0);
}

#[test]
fn node_certificate_is_renewed_on_demand_without_interrupting_work() {
    const HELD: &str = "version: 3\nname: held\nstages:\n  a:\n    run: while [ ! -e hold/go ]; do sleep 0.1; done\n    inputs: { hold: { from: \"mount:HOLD\", at: hold } }\n";
    let cluster = Cluster::builder(BINARY).agents(2).start();
    let folder = cluster.folder("held");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(HELD))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let (_, node) = worker(&cluster, &run, "a", "running");
    let ends = || {
        let said = cluster.cli(&folder, &["cert", "ls", "-o", "json"]).exits(0).json();
        let items = said["items"].as_array().cloned().unwrap_or_default();
        let nodes = items.into_iter().filter(|one| one["kind"] == "node");
        nodes.map(|one| one["until_ms"].as_u64().expect("a time")).collect::<Vec<_>>()
    };
    let before = ends();
    let one = cluster.cli(&folder, &["cert", "rotate", &node, "-o", "json"]).exits(0).json();
    assert_eq!(one["items"].as_array().map(Vec::len), Some(1), "{one}");
    cluster.cli(&folder, &["cert", "rotate", "--all"]).exits(0);
    let after = ends();
    assert!(
        before.len() == 2 && before.iter().zip(&after).all(|(b, a)| a > b),
        "{before:?} {after:?}"
    );
    cluster.cli(&folder, &["cert", "rotate", "nobody"]).exits(5);
    cluster.hold().release();
    let run = cluster.wait_over(&run, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    let attempts = run["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {run}");
}

const SERVE: &str = r#"version: 3
name: serve
secrets: KEY
stages:
  serve:
    secrets: KEY
    resources: { cpu: 0.1 }
    deploy:
      name: shop
      model: shop@1
      run: |
        echo "plain $KEY, digest $(printf %s "$KEY" | sha256sum | cut -d' ' -f1)"
        exec python3 -S -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /rows.csv, within: 2m }
      drain: 1s
"#;

#[test]
fn a26_deployment_gets_its_secrets_and_changed_value_creates_new_revision() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let (model, serve) = (cluster.folder("model"), cluster.folder("serve"));
    write_files(
        &model,
        &[("runyard.yaml", &scored_model_pipeline("shop", "")), ("rows.csv", &scored_model_rows())],
    );
    write_files(&serve, &[("runyard.yaml", SERVE)]);
    cluster.cli(&model, &["run", "--wait"]).exits(0);
    let serving = || {
        let shop = cluster.cli(&serve, &["deploy", "get", "shop", "-o", "json"]).exits(0).json();
        shop["serving_revision"].as_u64().expect("it serves")
    };
    for (revision, value) in [(1, "the first value"), (2, "the second value")] {
        assert_eq!(set(&cluster, "KEY", value).0, Some(0));
        cluster.cli(&serve, &["run", "--wait"]).exits(0);
        assert_eq!(serving(), revision);
        let log =
            cluster.cli(&serve, &["logs", &format!("shop@{revision}/replica[0]"), "--no-follow"]);
        let told = format!("plain ***, digest {}", sha256(value));
        assert!(log.stdout.contains(&told), "`{told}` is missing in {log}");
    }
    // Nothing has changed, so no new revision starts.
    cluster.cli(&serve, &["run", "--wait"]).exits(0);
    assert_eq!(serving(), 2);
    let rollback = cluster.cli(&serve, &["rollback", "shop", "--to", "1"]).exits(0);
    assert!(rollback.stderr.contains("revision 1 has the old value of secret KEY"), "{rollback}");
    let values = ["the first value", "the second value"].map(str::to_owned);
    assert_eq!(holders(cluster.root(), &values), [""; 0]);
}
