//! Tests that each page says what the CLI's JSON says: status, score, findings and remedies.

use std::path::Path;

use runyard_harness::{CliOutput, Cluster, wait_for, write_files};
use serde_json::Value;

use super::{BINARY, RUN_TIMEOUT, WebUi, admin_token};

/// A release's accuracy in percent is the model's `skill` plus the server's `bonus`.
const CHURN: &str = r#"version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    code: [skill]
    run: mkdir out; cp skill out
    outputs: { model: { path: out, type: model } }
  eval: { inputs: { data: "dataset://churn-test" }, EVALUATION }
  holdout-eval: { inputs: { data: "dataset://churn-holdout" }, EVALUATION }
  holdout:
    gate: { results: holdout-eval, holdout: true, CHECKS }
  gate:
    needs: holdout
    gate: { results: eval, promote: { model: train.model, to: churn@champion }, CHECKS }
  eu:
    needs: gate
    code: [server.sh, bonus]
    deploy: { name: eu, tier: production, model: churn@champion, run: exec sh server.sh }
  us:
    needs: eu
    code: [server.sh, bonus]
    deploy: { name: us, model: churn@champion, run: exec sh server.sh }
"#;
const EVALUATION: &str = "evaluates: { model: train.model }, server: eu, code: [eval.py], \
    run: python3 -S eval.py, results: rows.csv";
const CHECKS: &str = "against: { model: churn@champion, if-none: absolute }, \
    checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }";
const SERVER: &str = r#"mkdir -p site
echo $(($(cat "$RUNYARD_MODEL/skill") + $(cat bonus))) >site/skill
exec python3 -S -m http.server --bind "$HOST" "$PORT" --directory site"#;
const EVAL: &str = r#"import csv, os, urllib.request
skill = int(urllib.request.urlopen(os.environ["RUNYARD_SERVER_URL"] + "/skill").read())
cases = csv.DictReader(open(os.environ["RUNYARD_INPUT_DATA"] + "/cases.csv"))
rows = [f"{it['id']},{int(int(it['difficulty']) < skill)}" for it in cases]
with open("rows.csv", "w") as out: print("id,correct", *rows, sep="\n", file=out)"#;

/// Pipelines with one stage: a model that sleeps, shards, and two tasks for the only GPU.
const NAP: &str = r#"{ resources: { cpu: 0.1 }, deploy: { name: nap, model: nap@1,
    run: 'exec python3 -S -m http.server --bind "$HOST" "$PORT"',
    replicas: { min: 0, max: 1, target-concurrency: 4, scale-down-after: 1s } } }"#;
const EMBED: &str = r#"{ resources: { cpu: 0.1 }, inputs: { photos: "dataset://photos" },
    for-each: photos, run: 'python3 -S "$RUNYARD_INPUT_PHOTOS"/*/load.py' }"#;
const BUSY: &str =
    "{ resources: { gpu: 1, cpu: 0.1 }, matrix: { axes: { n: [1, 2] } }, run: exec sleep 600 }";

#[test]
#[ignore = "long: starts a browser and makes three releases to two regions"]
fn pages_say_what_the_cli_says_after_a_rollback_in_one_region() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(1).gateway().start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    make_history(&cluster);
    // A failed run's row loads its cause only once it is in view.
    ui.resize(1280, 2000);
    ui.log_in(&admin_token(&cluster));

    compare_runs(&mut ui, &cluster);
    compare_deployments(&mut ui, &cluster);
    compare_rollback_dialogs(&mut ui, &cluster);
    compare_model_and_test_data(&mut ui, &cluster);
    staging_replica_waits_for_the_gpu(&mut ui, &cluster);
    ui.assert_harmless();
    cli(&cluster, cluster.root(), "cancel busy-1");
}

fn staging_replica_waits_for_the_gpu(ui: &mut WebUi, cluster: &Cluster) {
    let code = cluster.folder("trial");
    let pipeline = "version: 3\nname: trial\nstages:\n  serve: { resources: { gpu: 1, cpu: 0.1 }, \
        deploy: { name: trial, tier: staging, model: nap@1, run: exec sleep 600 } }\n";
    write_files(&code, &[("runyard.yaml", pipeline)]);
    cli(cluster, &code, "run --detach");

    ui.go("/deployments");
    ui.wait_for_element("a[href='#/deployments/trial']");
    ui.go("/deployments/trial");
    ui.wait_for_texts(".page-title .chip", &["staging"]);
    ui.wait_for_element(".notice:has(.queued-replica) a[href='#/runs/busy-1']");
    cli(cluster, &code, "cancel trial-1");
}

fn make_history(cluster: &Cluster) {
    let (data, code) = (cluster.folder("data"), cluster.folder("repository"));
    for (name, least) in [("churn-test", 0), ("churn-holdout", 10)] {
        let rows: Vec<_> = (0..500).map(|i| format!("{name}{i},{}\n", least + i % 100)).collect();
        let table = format!("id,difficulty\n{}", rows.concat());
        write_files(&data, &[(&format!("{name}/cases.csv"), &table)]);
        cli(cluster, &data, &format!("datasets add {name} {name}"));
    }
    for (shard, script) in [("birds", "pass"), ("cats", "{}['age']"), ("dogs", "int('many')")] {
        write_files(&data, &[(&format!("photos/{shard}/load.py"), script)]);
    }
    write_files(&data, &[("nap/weights", "1")]);
    cli(cluster, &data, "datasets add photos photos");
    cli(cluster, &data, "models add nap nap");

    let submit = |name: &str, stage: &str| {
        let pipeline = format!("version: 3\nname: {name}\nstages:\n  {name}: {stage}\n");
        write_files(&code, &[("runyard.yaml", &pipeline)]);
        cli(cluster, &code, "run --detach");
    };
    submit("nap", NAP);
    submit("embed", EMBED);

    // The second release changes only the server.
    let pipeline = CHURN.replace("EVALUATION", EVALUATION).replace("CHECKS", CHECKS);
    write_files(&code, &[("runyard.yaml", &pipeline), ("server.sh", SERVER), ("eval.py", EVAL)]);
    for (skill, bonus) in [("60", "0"), ("60", "5"), ("80", "5")] {
        write_files(&code, &[("skill", skill), ("bonus", bonus)]);
        cli(cluster, &code, "run --wait");
    }
    cli(cluster, &code, "rollback us");
    submit("busy", BUSY);

    // From here on nothing changes, so a page and the CLI may be read at different times.
    let settle = |command: &str, pointer: &str, expected: &str| {
        wait_for(&format!("`{command}` to show {expected}"), RUN_TIMEOUT, || {
            let shown = json_of(cluster, command);
            let has_settled = shown.pointer(pointer).is_some_and(|it| it == expected);
            if has_settled { Ok(()) } else { Err(shown.to_string()) }
        });
    };
    settle("deploy get us", "/revisions/1/state", "serving");
    for (name, status) in [("eu", "needs_rollback"), ("us", "healthy"), ("nap", "asleep")] {
        settle(&format!("deploy get {name}"), "/status", status);
    }
    settle("describe embed-1", "/state", "failed");
    settle("describe busy-1", "/state", "running");
    settle("queue", "/items/0/status", "reserved");
}

fn compare_runs(ui: &mut WebUi, cluster: &Cluster) {
    let (runs, failed) = (json_of(cluster, "ps -a"), json_of(cluster, "describe embed-1"));
    let mut causes = each(&failed["task_groups"], |group| text(&group["cause"]));
    let row = |run: &str| format!(":is(li, tr):has(.run-name[href='#/runs/{run}'])");
    for route in ["/", "/runs"] {
        ui.go(route);
        let cause = format!("{}, and 1 other cause", causes[0]);
        shows(ui, &format!("{} .run-note", row("embed-1")), &[cause]);
        for release in list(&json_of(cluster, "releases churn")["items"]) {
            let figure = format!("{} .gate-line .number", row(&text(&release["run"])));
            shows(ui, &figure, &scores(release)[..1]);
        }
    }
    shows(ui, "tbody .run-name", &each(&runs["items"], |run| text(&run["name"])));
    shows(ui, "tbody .state", &each(&runs["items"], |run| label(&run["state"])));

    ui.go("/runs/embed-1");
    shows(ui, ".page-title .state", &[label(&failed["state"])]);
    let why = json_of(cluster, "why embed-1");
    let last_lines = each(&why["items"], |it| text(list(&it["last_lines"]).last().expect("a log")));
    shows(ui, ".run-finding .log-tail p:last-child", &last_lines);
    let count = |it: &Value| format!("{} {}", it["tasks"], text(&it["state"]));
    ui.wait_for_text(&each(&failed["stages"][0]["task_counts"], count).join(", "));
    assert_eq!(last_lines, causes);
    causes.sort();
    assert!(causes[0].starts_with("KeyError") && causes[1].starts_with("ValueError"), "{failed}");

    ui.go("/runs/churn-2");
    for gate in ["churn-2/holdout", "churn-2/gate"] {
        let sentence = text(&json_of(cluster, &format!("gate show {gate}"))["sentence"]);
        shows(ui, &format!("[aria-label='Gate {gate}'] .verdict-sentence"), &[sentence]);
    }

    ui.go("/fleet?tab=queue");
    let queue = json_of(cluster, "queue");
    shows(ui, ".queue .state", &each(&queue["items"], |it| label(&it["status"])));
    let why = json_of(cluster, "why busy-1/busy[1]");
    ui.wait_for_text(&format!("Would help: {}", text(&why["items"][0]["cheapest_change"])));
    ui.wait_for_text(&text(&queue["items"][0]["reason"]));
    assert!(text(&queue["items"][0]["reason"]).contains("GPUs busy"), "{queue}");
}

fn compare_deployments(ui: &mut WebUi, cluster: &Cluster) {
    for listed in list(&json_of(cluster, "deploy ls")["items"]) {
        let name = text(&listed["name"]);
        let item = format!(":is(li, tr):has(a[href='#/deployments/{name}'])");
        ui.go("/");
        shows(ui, &format!("{item} h3 .state"), &[label(&listed["status"])]);
        shows_findings(ui, &item, listed);
        if listed["model"] == "churn" {
            let releases = json_of(cluster, &format!("releases {name} --kind deployment"));
            let live = list(&releases["items"]).iter().find(|it| it["state"] == "live");
            assert_eq!(scores(listed), scores(live.expect("a release")));
            shows(ui, &format!("{item} .live-metric dd"), &scores(listed)[..1]);
        }
        shows(ui, ".home-summary .tone-bad", &["eu: needs rollback".to_owned()]);

        ui.go("/deployments");
        shows(ui, &format!("{item} .state"), &[label(&listed["status"])]);
        if let Some(worst) = list(&listed["findings"]).iter().find(|it| it["level"] != "note") {
            let concern = ui.texts(&format!("{item} .deployment-concern")).concat();
            assert!(concern.ends_with(&text(&worst["text"])), "{concern}");
        }

        ui.go(&format!("/deployments/{name}"));
        let deployment = json_of(cluster, &format!("deploy get {name}"));
        shows(ui, ".page-title .state", &[label(&deployment["status"])]);
        shows(ui, ".release-trend .trend-value", &scores(&deployment));
        shows_findings(ui, ".page", &deployment);
    }
    let eu = json_of(cluster, "deploy get eu");
    assert!(text(&eu["findings"][0]["remedy"]).starts_with("runyard rollback eu --to 2"), "{eu}");
}

fn compare_rollback_dialogs(ui: &mut WebUi, cluster: &Cluster) {
    // `us` has marked the model that `eu` leaves. In `us`, a further rollback changes only the server.
    for (name, target) in [("eu", 2), ("us", 1)] {
        let preview = &json_of(cluster, &format!("deploy get {name}"))["rollback"];
        assert_eq!(preview["revision"], target, "{preview}");
        assert!(list(&preview["marked_models"]).is_empty(), "{preview}");

        ui.go(&format!("/deployments/{name}"));
        ui.wait_until(&format!("document.querySelector('h1')?.innerText.startsWith('{name}')"));
        ui.click_text("main button", "Roll back");
        ui.wait_for_element("dialog[open]");
        let dialog = ui.texts("dialog[open]").concat();
        assert!(dialog.contains(&format!("revision {target} (churn@1")), "{dialog}");
        assert!(!dialog.contains("marked"), "{dialog}");
        ui.click_text("dialog[open] button", "Close");
    }
}

fn compare_model_and_test_data(ui: &mut WebUi, cluster: &Cluster) {
    let model = json_of(cluster, "models get churn");
    let releases = json_of(cluster, "releases churn");
    let (champion, withdrawn) = (&model["versions"][0], &model["versions"][1]);
    assert_eq!([&champion["standing"], &withdrawn["standing"]], ["live", "rolled_back"]);
    assert_eq!(releases["items"][0]["state"], withdrawn["standing"]);
    assert_eq!(scores(&releases["items"][2]), ["60.00%", "50.00%"], "the champion's first release");
    assert_eq!(scores(champion), ["65.00%", "55.00%"], "its release with the other server");
    assert!(text(&model["findings"][0]["remedy"]).starts_with("runyard rollback eu"), "{model}");

    ui.go("/models/churn");
    shows(ui, ".trend .trend-value", &scores(champion));
    let standings = [withdrawn, champion].map(|it| label(&it["standing"]));
    shows(ui, "[aria-label=Versions] .state", &standings);
    let cells = "[aria-label=Versions] td:is(:nth-child(4), :nth-child(5))";
    shows(ui, cells, &[scores(withdrawn), scores(champion)].concat());
    shows(ui, "td.release-outcome", &each(&releases["items"], |it| label(&it["state"])));
    shows(ui, "td.release-reason .message", &each(&releases["items"], |it| text(&it["detail"])));
    shows_findings(ui, ".page", &model);

    ui.go("/models/churn?version=1");
    let why = json_of(cluster, "why churn@1");
    assert_eq!([&why["gate_task"], &champion["metrics_gate"]], ["churn-2/gate"; 2]);
    shows(ui, ".version-verdict", &[text(&why["gate_sentence"])]);
    shows(ui, ".page-title .state", &[label(&why["standing"])]);
    shows_findings(ui, ".page", &json_of(cluster, "models get churn@1"));

    for name in ["churn-test", "churn-holdout"] {
        ui.go(&format!("/datasets/{name}?version=1"));
        let lineage = json_of(cluster, &format!("lineage dataset://{name}@1"));
        let mut judged = each(&lineage["judged"], |it| text(&it["id"]).replace("model://", ""));
        judged.reverse();
        shows(ui, ".lineage-judged a", &judged);
        let readers = each(&lineage["read_by"], |it| text(&it["run"]));
        shows(ui, ".lineage-read-by a", &readers);
        assert_eq!((judged.len(), readers.len()), (2, 3), "{lineage}");
    }
}

#[track_caller]
fn shows(ui: &mut WebUi, selector: &str, expected: &[String]) {
    ui.wait_for_texts(selector, &expected.iter().map(String::as_str).collect::<Vec<_>>());
}

/// Waits until `scope` shows the findings of `subject`, their remedies, and its failures in red.
#[track_caller]
fn shows_findings(ui: &mut WebUi, scope: &str, subject: &Value) {
    let texts = each(&subject["findings"], |it| text(&it["text"]));
    assert!(!texts.is_empty(), "no findings in {subject}");
    shows(ui, &format!("{scope} .notice > .grow > .message"), &texts);
    let mut remedies = each(&subject["findings"], |it| text(&it["remedy"]));
    remedies.retain(|remedy| !remedy.is_empty());
    shows(ui, &format!("{scope} .notice .advice"), &remedies);
    let failures = list(&subject["findings"]).iter().filter(|it| it["level"] == "fail").count();
    shows(ui, &format!("{scope} .notice.tone-bad > .grow > .message"), &texts[..failures]);
}

#[track_caller]
fn cli(cluster: &Cluster, folder: &Path, command: &str) -> CliOutput {
    cluster.cli(folder, &command.split(' ').collect::<Vec<_>>()).exits(0)
}

fn json_of(cluster: &Cluster, command: &str) -> Value {
    cli(cluster, cluster.root(), &format!("{command} -o json")).json()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn each(value: &Value, show: impl Fn(&Value) -> String) -> Vec<String> {
    list(value).iter().map(show).collect()
}

/// Returns a message as a page shows it, where code has no backticks.
fn text(value: &Value) -> String {
    value.as_str().expect("a string").replace('`', "")
}

fn label(state: &Value) -> String {
    text(state).replace('_', " ")
}

fn scores(subject: &Value) -> Vec<String> {
    let percent = |it: &Value| format!("{:.2}%", it["value"].as_f64().expect("a score") * 100.0);
    each(&subject["metrics"], percent)
}
