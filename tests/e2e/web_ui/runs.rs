//! Tests logging in, the list of runs, and the screens that compare runs, models and trials.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, admin_token, compare, gate, user_token};

/// A run's loss starts at ten times `lr`, falls to `lr`, and ends at twice `lr`.
const PIPELINE: &str = r#"version: 3
name: fit
params:
  lr: { type: int, default: 1 }
  seed: { type: int, default: 7 }
stages:
  train:
    run: sh train.sh "$RUNYARD_PARAM_LR" "$RUNYARD_PARAM_SEED"
    resources: { cpu: 0.1 }
"#;

const SWEEP: &str = r#"version: 3
name: tune
stages:
  search:
    run: sh train.sh "$RUNYARD_PARAM_LR"
    resources: { cpu: 0.1 }
    tune:
      method: grid
      metric: { name: loss, goal: min }
      parameters: { lr: { values: [4, 5, 6] } }
"#;

const TRAIN: &str = r#"step=0
for factor in 10 9 8 7 6 5 4 3 1 2; do
  echo "{\"step\": $step, \"loss\": $((factor * $1))}" >> "$RUNYARD_METRICS"
  step=$((step + 1))
done
"#;

const NAMES: &str = "tbody .run-name";

#[test]
fn runs_are_searched_and_compared_and_only_an_operator_decides_a_gate() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    ui.fill("#token", "runyard_wrong");
    ui.press("Enter");
    ui.wait_for_element("#login [role=alert]");
    ui.log_in(&admin_token(&cluster));
    ui.go("/runs");
    ui.wait_for_text("No runs yet");

    let folder = cluster.folder("code");
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("sweep.yaml", SWEEP), ("train.sh", TRAIN)]);
    for args in [["-p", "lr=2"], ["-p", "lr=10"], ["-p", "lr=1"], ["-f", "sweep.yaml"]] {
        cluster.cli(&folder, &["run", "-d", args[0], args[1]]).exits(0);
    }
    for run in ["fit-1", "fit-2", "fit-3", "tune-1"] {
        assert_eq!(cluster.wait_over(run, RUN_TIMEOUT)["state"], "succeeded");
    }
    // The list follows the cluster without a reload.
    ui.wait_for_texts("tbody .state", &["succeeded"; 4]);
    ui.wait_for_texts(NAMES, &["tune-1", "fit-3", "fit-2", "fit-1"]);

    search_and_sort(&mut ui, &cluster);
    select_by_keyboard(&mut ui);
    compare::compare_runs(&mut ui);
    gate::check_verdicts_and_decisions(&cluster, &mut ui);
    compare::explore_sweep(&mut ui);
    explain_adhoc_failure(&mut ui, &cluster);

    // Data that cannot be refreshed stays, with its age.
    cluster.kill("coordinator");
    ui.wait_for_text("Last updated");
    ui.wait_for_text("the coordinator is not responding");
    assert!(ui.count("tbody tr") > 0);
    ui.assert_harmless();
}

fn explain_adhoc_failure(ui: &mut WebUi, cluster: &Cluster) {
    let folder = cluster.folder("scratch");
    let exception = format!("ValueError: {EVIL}");
    let log = format!("Traceback (most recent call last):\n  File \"a.py\"\n{exception}\nbye\n");
    write_files(&folder, &[("crash.txt", log.as_str())]);
    let command = "cat crash.txt; exit 1";
    cluster.cli(&folder, &["run", "-d", "--cpus", "0.1", "--", command]).exits(0);

    ui.go("/runs");
    ui.wait_for_texts(".run-command", &[command]);
    ui.wait_for_text(&exception);
    // No parameter or metric is common to most runs.
    ui.wait_for_texts(".field-title .truncate", &[]);
    for width in [390, 1440] {
        ui.resize(width, 1000);
        ui.wait_until(
            "document.querySelector('tbody time').getBoundingClientRect().right <= innerWidth",
        );
    }

    ui.go("/runs?q=crash.txt");
    ui.wait_until("document.querySelectorAll('tbody tr').length === 1");
    ui.assert_harmless();
}

fn search_and_sort(ui: &mut WebUi, cluster: &Cluster) {
    ui.press("/");
    for key in ["f", "i", "t"] {
        ui.press(key);
    }
    ui.wait_for_route("q=fit");
    ui.wait_for_texts(NAMES, &["fit-3", "fit-2", "fit-1"]);
    // By default, the table has the parameters that differ.
    ui.wait_for_texts(".field-title .truncate", &["lr", "loss"]);
    ui.click("th button:has([title='params.lr'])");
    ui.wait_for_texts(NAMES, &["fit-3", "fit-1", "fit-2"]);
    ui.click("th button:has([title='params.lr'])");
    ui.wait_for_texts(NAMES, &["fit-2", "fit-1", "fit-3"]);

    ui.fill("[name=filter]", "brunch = main");
    ui.press("Enter");
    ui.wait_for_text("did you mean branch?");
    ui.fill("[name=filter]", "metrics.loss < 5");
    ui.press("Enter");
    ui.wait_for_texts(NAMES, &["fit-1", "fit-3"]);
    ui.click_text("button", "Columns");
    ui.click("dialog label[title=seed] input");
    ui.press("Escape");

    // The address holds the whole view.
    ui.wait_for_route("params.seed");
    ui.value("window.isOld = true; location.reload()");
    ui.wait_until("!window.isOld");
    ui.wait_for_texts(NAMES, &["fit-1", "fit-3"]);
    ui.wait_for_texts(".field-title .truncate", &["lr", "loss", "seed"]);

    // The command that the page shows lists the same runs.
    let command = ui.texts(".page-head .cli code").concat();
    let script = format!("runyard() {{ \"$0\" \"$@\" -o json; }}; {command}");
    let cli = cluster.command(cluster.root(), &[]);
    let mut shell = std::process::Command::new("sh");
    for (name, value) in cli.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let output = shell.args(["-c", &script, BINARY]).output().expect("a shell");
    let list: serde_json::Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{command}: {error}: {output:?}"));
    let names = list["items"].as_array().expect("items").iter().map(|run| &run["name"]);
    assert_eq!(Vec::from_iter(names), ["fit-1", "fit-3"], "{command}");
}

fn select_by_keyboard(ui: &mut WebUi) {
    ui.press("?");
    ui.wait_for_text("Keyboard shortcuts");
    ui.press("Escape");
    ui.wait_until("!document.querySelector('dialog')");
    ui.press("t");
    ui.wait_for_element("html[data-theme=dark]");
    for key in ["g", "r"] {
        ui.press(key);
    }
    ui.wait_for_texts(NAMES, &["tune-1", "fit-3", "fit-2", "fit-1"]);
    for key in ["j", "j", "j", "x", "k", "x"] {
        ui.press(key);
    }
    ui.wait_for_text("Compare 2");
    ui.press("c");
    ui.wait_for_route("#/compare?runs=fit-2,fit-3");
}

#[test]
#[ignore = "long: starts another cluster and browser"]
fn one_time_link_logs_in_once_and_a_revoked_user_is_logged_out() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    let link = cluster.cli(cluster.root(), &["open", "--print"]).exits(0).stdout;
    let link = format!("{}&next=/fleet", link.trim());
    ui.visit(&link);
    ui.wait_for_element("#logout");
    assert_eq!(ui.value("location.hash"), "#/fleet", "the code has left the address");
    // In the browser that is logged in, the used link still leads to its page.
    ui.visit(&link.replace("/fleet", "/models"));
    ui.wait_until("location.hash === '#/models'");
    ui.click("#logout");
    ui.wait_for_element("#token");
    ui.visit(&link);
    ui.wait_for_element("#login [role=alert]");

    // A user without the default project starts in a project that the user can read.
    let address = format!("{}/", ui.origin);
    ui.visit(&address);
    ui.wait_until("location.href.endsWith('/')");
    ui.log_in(&user_token(&cluster, "vera", "submitter", "vision"));
    ui.wait_for_texts(".empty .cli code", &["runyard run --project vision"]);
    assert_eq!(ui.value("location.search"), "?project=vision");

    // Another tab logs in as a user of another project, which replaces the cookie.
    let body = serde_json::json!({ "token": user_token(&cluster, "sam", "viewer", "speech") });
    ui.value(&format!(
        "fetch('login', {{
            method: 'POST', headers: {{ 'content-type': 'application/json' }}, body: JSON.stringify({body})
        }}).then((response) => response.status)"
    ));
    ui.wait_for_texts(".principal", &["sam"]);
    ui.wait_for_text("You have no role in the project vision, so this page shows speech.");

    cluster.cli(cluster.root(), &["user", "rm", "sam"]).exits(0);
    ui.wait_for_element("#token");
    ui.wait_for_text("Your session has ended");
    ui.assert_harmless();
}
