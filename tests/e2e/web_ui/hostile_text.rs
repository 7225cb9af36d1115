//! Tests that users' text stays text, and that the content security policy is a second defence.

use runyard_harness::Cluster;
use serde_json::{Value, json};

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, admin_token, hostile_repository};

const PIPELINE: &str = r#"version: 3
name: hostile
params:
  word: { type: string, default: none }
stages:
  say:
    run: sh say.sh
    matrix: { axes: { kind: ["<script>window.owned=5</script>", plain] } }
  search:
    run: echo '{"m":1}' > "$RUNYARD_METRICS"
    tune:
      method: grid
      metric: { name: m, goal: min }
      parameters: { x: { values: ["<svg onload=window.owned=11>", "<b onclick=window.owned=11>"] } }
  fail:
    run: sh say.sh; echo '{"<img src=x onerror=window.owned=6>":1}' > "$RUNYARD_METRICS"; exit 3
"#;

/// A script that prints markup, and escape sequences that set the title, write the clipboard,
/// create a link and clear lines.
const SAY: &str = r#"printf '<script>window.owned=7</script><img src=x onerror=window.owned=8>\n'
printf '\033]0;owned\007\033]52;c;b3duZWQ=\007\033[31mred\033[0m\033[2J\033[1;1H\n'
printf '\033]8;;javascript:window.owned=9\033\\click\033]8;;\033\\\n'
printf '%s\n' "$RUNYARD_PARAM_WORD"
printf 'the end\n'
"#;

/// Calls MLflow's REST API with a user's token, as a client on a laptop does.
fn call_mlflow(ui: &mut WebUi, token: &str, method: &str, body: Value) -> Value {
    let request = json!({
        "method": "POST",
        "headers": { "authorization": format!("Bearer {token}"), "content-type": "application/json" },
        "body": body.to_string(),
    });
    let url = format!("/mlflow/default/api/2.0/mlflow/{method}");
    let response = ui.value(&format!("fetch('{url}', {request}).then((it) => it.json())"));
    assert!(response["error_code"].is_null(), "{method}: {response}");
    response
}

/// Logs an MLflow run with markup in every name and value, and returns its ID.
fn log_hostile_mlflow_run(ui: &mut WebUi, token: &str) -> String {
    let experiment = call_mlflow(ui, token, "experiments/create", json!({ "name": EVIL }));
    let run = json!({ "experiment_id": experiment["experiment_id"], "run_name": EVIL });
    let id = call_mlflow(ui, token, "runs/create", run)["run"]["info"]["run_id"].clone();
    let point =
        |step, value| json!({ "key": "loss", "step": step, "timestamp": 1, "value": value });
    let batch = json!({
        "run_id": id,
        "params": [{ "key": "constructor", "value": format!("\u{202e}param {EVIL}") }],
        "tags": [{ "key": "note", "value": format!("tag {EVIL}") }],
        "metrics": [point(0, json!(2)), point(1, json!("NaN")), point(2, json!(1))],
    });
    call_mlflow(ui, token, "runs/log-batch", batch);
    id.as_str().expect("a run ID").to_owned()
}

/// Logs a model in the MLflow run, which has no artifacts, and checks that its page opens on that model.
fn check_logged_model(ui: &mut WebUi, token: &str, mlflow_run: &str) {
    const NAME: &str = "<img src=x onerror=owned=14>";
    let model = json!({ "experiment_id": "1", "name": NAME, "source_run_id": mlflow_run });
    let created = call_mlflow(ui, token, "logged-models", model);
    let uri = created["model"]["info"]["artifact_uri"].as_str().expect("a location");
    let directory = uri.trim_start_matches("mlflow-artifacts:").trim_start_matches('/');
    let url = format!("/mlflow/default/api/2.0/mlflow-artifacts/artifacts/{directory}/MLmodel");
    let headers = json!({ "authorization": format!("Bearer {token}") });
    let upload = json!({ "method": "PUT", "headers": headers, "body": EVIL });
    assert_eq!(ui.value(&format!("fetch('{url}', {upload}).then((it) => it.status)")), 200);

    ui.click_text(".tabs a", "Artifacts");
    ui.wait_for_texts("[aria-label=Artifacts] [aria-current] .truncate:first-child", &[NAME]);
    ui.wait_for_texts("[aria-label=Artifacts] .chip", &["incomplete"]);
    ui.wait_for_texts(".file-text", &[EVIL]);
    ui.assert_harmless();
}

#[test]
fn a33_web_ui_does_not_execute_malicious_names_or_logs() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = hostile_repository(&cluster, &[("runyard.yaml", PIPELINE), ("say.sh", SAY)]);
    let run = cluster.cli(&folder, &["run", "-d", "-p", &format!("word={EVIL}")]).exits(0);
    let run = run.stdout.trim().to_owned();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    // Control check: this browser does execute such text when it is not escaped.
    ui.visit("data:text/html,<img src=x onerror=window.owned=1>");
    ui.wait_until("window.owned === 1");
    let over = cluster.wait_over(&run, RUN_TIMEOUT);
    assert_eq!(over["state"], "failed", "one stage fails, as it should: {over}");
    let address = format!("{}/", ui.origin);
    ui.visit(&address);
    let token = admin_token(&cluster);
    ui.log_in(&token);
    let mlflow_run = log_hostile_mlflow_run(&mut ui, &token);

    // Each screen shows the text whose marker has the given number.
    for (route, markers) in [
        ("/runs?cols=params.word".to_owned(), &[2, 12][..]),
        ("/".to_owned(), &[2]),
        (format!("/runs/{run}"), &[2, 12]),
        (format!("/sweeps/{run}/search"), &[11]),
        (format!("/compare?runs={run},{run}/say[0],{mlflow_run}"), &[2, 5, 6, 11]),
        ("/mlflow".to_owned(), &[2]),
        // The address that MLflow's client prints.
        (format!("/experiments/1/runs/{mlflow_run}"), &[2]),
    ] {
        ui.go(&route);
        for marker in markers {
            ui.wait_for_text(&format!("window.owned={marker}"));
        }
        ui.assert_harmless();
    }
    ui.wait_for_text("has NaN");
    ui.click_text(".tabs a", "Parameters and tags");
    ui.wait_for_texts(".card:first-child dd", &[&format!("param {EVIL}")]);
    ui.wait_for_text(&format!("tag {EVIL}"));
    check_logged_model(&mut ui, &token, &mlflow_run);
    ui.go("/events");
    ui.wait_for_text("run.submitted");
    ui.assert_harmless();

    // A log, at its address in release 0.1.0: escape sequences have no effect.
    ui.go(&format!("/logs/{run}/fail.1:0"));
    ui.wait_for_text("the end");
    let text = ui.text();
    assert!(text.contains("<script>window.owned=7</script>"), "{text}");
    assert!(text.contains("red\n") && text.contains("click\n"), "{text}");
    assert!(!text.contains('\u{1b}') && !text.contains("b3duZWQ"), "{text}");
    ui.wait_until("document.title.endsWith('· Runyard')");
    ui.assert_harmless();

    // A link from someone else may have anything in its fragment.
    for screen in ["", "logs/", "sweeps/", "mlflow/", "compare?runs=", "runs?filter="] {
        ui.go(&format!("/{screen}{EVIL}"));
        ui.assert_harmless();
    }
    ui.go("/runs/..%2F..%2Fnodes");
    ui.wait_for_element("[role=alert]");
    ui.assert_harmless();

    check_policy_blocks_injected_content(&mut ui);
}

/// Violates the content security policy, so [`WebUi::assert_harmless`] fails afterwards.
fn check_policy_blocks_injected_content(ui: &mut WebUi) {
    ui.value(
        "window.refused = [];
         document.addEventListener('securitypolicyviolation', (event) => refused.push(event.effectiveDirective));
         0",
    );
    // Even if the page's own script had a bug, the browser would block the injection.
    let thrown = |code: &str| {
        format!("(() => {{ try {{ {code}; return 'done' }} catch (e) {{ return e.name }} }})()")
    };
    for markup in [
        "document.body.innerHTML = '<img src=x onerror=window.owned=1>'",
        "document.body.insertAdjacentHTML('beforeend', '<svg onload=window.owned=1>')",
        "document.write('<script>window.owned=1</script>')",
        "document.createElement('script').text = 'window.owned=1'",
    ] {
        assert_eq!(ui.value(&thrown(markup)), "TypeError", "{markup}");
    }
    let append = |tag: &str, set: &str| {
        format!("const e = document.createElement('{tag}'); {set}; document.body.append(e)")
    };
    for (code, directive) in [
        (
            append("button", "e.setAttribute('onclick', 'window.owned=1')"),
            "require-trusted-types-for",
        ),
        (append("iframe", "e.src = 'https://127.0.0.1:1/'"), "frame-src"),
        (append("style", "e.append('body{display:none}')"), "style-src-elem"),
        (
            append("link", "e.rel = 'stylesheet'; e.href = 'https://127.0.0.1:1/x.css'"),
            "style-src-elem",
        ),
        ("fetch('https://127.0.0.1:1/').catch(() => 0)".to_owned(), "connect-src"),
        ("new Image().src = 'https://127.0.0.1:1/x.png'".to_owned(), "img-src"),
    ] {
        ui.value(&format!("refused.length = 0; {}; 0", thrown(&code)));
        ui.wait_until(&format!("refused.includes('{directive}')"));
    }
    assert_eq!(ui.value("String(window.owned)"), "undefined", "a script ran");
    assert_eq!(ui.value("document.cookie"), "", "the session is not for scripts");
}
