//! One OpenAI address for several models, with a project's key and its usage.

use std::time::Duration;

use runyard_harness::{Cluster, exclusive_host, skip_without, wait_for, write_files};
use serde_json::{Value, json};

use super::fixture::{BINARY, Shop, TIMEOUT};
use super::programs::{ml_environment, run};

const RUN_TIMEOUT: Duration = Duration::from_secs(1_500);

fn ask(shop: &Shop, key: &str) -> String {
    let url = format!("http://{}/v1/chat/completions", shop.gateway());
    let authorization = format!("authorization: Bearer {}", key.trim());
    let args =
        ["-so/dev/null", "-w%{http_code}", "-H", &authorization, "-d", r#"{"model":"shop"}"#, &url];
    run(&shop.folder, "curl", &args).stdout
}

#[test]
fn project_key_closes_nothing_and_its_requests_are_counted_once_across_a_restart() {
    if skip_without(&["curl"]) {
        return;
    }
    let mut shop = Shop::start(&[]);
    shop.deploy("one");
    let wait_for_status = |shop: &Shop, key: &str, wanted: &str| {
        wait_for(wanted, TIMEOUT, || {
            let status = ask(shop, key);
            if status == wanted { Ok(()) } else { Err(status) }
        });
    };

    let added = shop.cli(&["deploy", "keys", "add", "--project-wide", "team"]).exits(0);
    assert!(added.stderr.contains("still answer without a key: shop"), "{added}");
    let key = added.stdout;
    wait_for_status(&shop, &key, "200");
    assert_eq!(ask(&shop, "none"), "200");
    shop.assert_prints(&["deploy", "keys", "add", "shop", "team"], "project default already has");

    shop.cli(&["deploy", "keys", "require", "shop"]).exits(0);
    wait_for_status(&shop, "none", "401");
    shop.cluster.terminate("coordinator");
    assert_eq!([ask(&shop, &key), ask(&shop, &key)], ["200", "200"]);
    shop.cluster.start("coordinator");
    wait_for("the counts", TIMEOUT, || {
        let usage = shop.cli(&["usage", "--by", "key", "-o", "csv"]).stdout;
        usage.contains("default,team,shop,3,,,3").then_some(()).ok_or(usage)
    });

    shop.cli(&["deploy", "keys", "rm", "--project-wide", "team"]).exits(0);
    wait_for_status(&shop, &key, "401");
    shop.stop();
}

/// Returns the stages that convert a model of the hub, and serve it with llama.cpp on a GPU.
fn model_pipeline(name: &str, version: u32, repository: &str, venv: &str) -> String {
    format!(
        r#"version: 3
name: {name}
defaults: {{ resources: {{ cpu: 0.1 }} }}
stages:
  convert:
    python: {{ venv: {venv} }}
    inputs: {{ base: {{ from: "hf://HuggingFaceTB/{repository}@main", include: ["*.json", "*.safetensors"] }} }}
    run: |
      python -c 'import os, transformers as t
      for kind, options in (t.AutoModelForCausalLM, dict(dtype="float16")), (t.AutoTokenizer, dict()):
          kind.from_pretrained(os.environ["RUNYARD_INPUT_BASE"], **options).save_pretrained("half")'
      RUNYARD_INPUT_MODEL=half python convert.py
    outputs: {{ model: {{ path: out, type: model, register: {name} }} }}
  serve:
    needs: convert
    conda: llama.yml
    priority: high
    resources: {{ gpu: 1, cpu: 0.1 }}
    deploy:
      name: {name}
      model: {name}@{version}
      run: >-
        exec llama-server --model "$RUNYARD_MODEL/model.gguf" --host "$HOST" --port "$PORT"
        --alias {name} --chat-template chatml --threads 1 --parallel 1 --ctx-size 256 --no-cache-prompt --metrics
      ready: {{ path: /health, within: 10m }}
      replicas: {{ min: 0, max: 1, target-concurrency: 4, scale-down-after: 3s }}
"#
    )
}

#[test]
#[ignore = "long: installs llama.cpp, and downloads and serves three language models"]
fn three_models_and_a_training_share_two_gpus() {
    let Some(venv) = ml_environment() else { return };
    if skip_without(&["micromamba"]) {
        return;
    }
    let _host = exclusive_host();
    let builder = Cluster::builder(BINARY).agents(1).gpus(2).gateway();
    let mut cluster = builder.environments_in(crate::target_tmpdir()).start();
    let (folder, python) = (cluster.folder("models"), format!("{venv}/bin/python"));
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0);
    let done = folder.join("done");
    let training = format!(
        "version: 3\nname: train\nstages:\n  train:\n    python: {{ venv: {venv} }}\n    \
         resources: {{ gpu: 1, cpu: 0.1 }}\n    checkpoint: ckpt\n    run: exec python training.py '{}'\n",
        done.display()
    );
    write_files(
        &folder,
        &[
            ("convert.py", include_str!("../../../examples/chat/convert.py")),
            ("llama.yml", include_str!("../../../examples/chat/llama.yml")),
            ("ask.py", include_str!("clients/many_models.py")),
            ("traffic.py", include_str!("clients/steady_traffic.py")),
            ("training.py", include_str!("clients/training.py")),
            ("train.yaml", &training),
        ],
    );

    let models = [
        ("chat", "SmolLM2-135M-Instruct"),
        ("base", "SmolLM2-135M"),
        ("older", "SmolLM-135M-Instruct"),
    ];
    let release = |name: &str, version: u32, repository: &str| {
        let pipeline = model_pipeline(name, version, repository, &venv);
        write_files(&folder, &[("runyard.yaml", &pipeline)]);
        cli(&["run", "--detach"]);
        cluster.wait_over(&format!("{name}-{version}"), RUN_TIMEOUT);
        cli(&["watch", &format!("{name}-{version}")]);
    };
    for (name, repository) in models {
        release(name, 1, repository);
        cli(&["deploy", "keys", "require", name]);
    }
    let keys =
        ["app", "batch"].map(|name| cli(&["deploy", "keys", "add", "--project-wide", name]).stdout);
    cli(&["run", "--detach", "-f", "train.yaml"]);
    let training_log = || cli(&["logs", "--no-follow", "train-1/train"]).stdout;
    wait_for("the first save", RUN_TIMEOUT, || {
        let log = cluster.cli(&folder, &["logs", "--no-follow", "train-1/train"]).stdout;
        log.contains("saved").then_some(()).ok_or(log)
    });

    let gateway = format!("http://{}", cluster.gateway().expect("a gateway"));
    let url = format!("{gateway}/v1");
    let asked =
        run(&folder, &python, &["ask.py", &url, keys[0].trim(), keys[1].trim()]).exits(0).json();
    wait_for("the tokens that the servers reported", TIMEOUT, || {
        let usage = cli(&["usage", "--by", "key", "-o", "json"]).json();
        let rows = usage["requests"]["items"].as_array().into_iter().flatten();
        let columns = ["key", "deployment", "requests", "prompt_tokens", "completion_tokens"];
        let counted: Value = rows.map(|row| json!(columns.map(|name| &row[name]))).collect();
        if counted == asked { Ok(()) } else { Err(format!("{counted} instead of {asked}")) }
    });

    // Two busy models and the training want both GPUs, so the release and the rollback need a turn.
    let marks = cluster.folder("traffic");
    let traffic = {
        let (marks, python, key) = (marks.clone(), python.clone(), keys[0].trim().to_owned());
        let script = folder.join("traffic.py").display().to_string();
        std::thread::spawn(move || run(&marks, &python, &[&script, &gateway, &key]))
    };
    let wait_for_revision = |what: &str, is_wanted: fn(&str) -> bool| {
        wait_for(what, RUN_TIMEOUT, || {
            let read = |name: &str| fs_err::read_to_string(marks.join(name)).unwrap_or_default();
            assert!(!traffic.is_finished(), "the traffic has ended: {}", read("failure"));
            let revision = read("revision");
            if is_wanted(&revision) { Ok(()) } else { Err(revision) }
        });
    };
    wait_for_revision("the first revision's answer", |it| it == "1");
    release("chat", 2, "SmolLM-135M-Instruct");
    wait_for_revision("the release's answer", |it| it == "2");
    cli(&["rollback", "chat"]);
    wait_for_revision("the rollback's answer", |it| it != "2");
    write_files(&marks, &[("enough", "")]);
    traffic.join().expect("the traffic's thread ends").exits(0);

    let events = cli(&["events", "-o", "jsonl"]).stdout;
    assert!(events.contains("deployment.rolled_back"), "{events}");
    assert!(!events.contains("deployment.down") && !events.contains("revision.alarm"), "{events}");

    write_files(&folder, &[("done", "")]);
    let ended = cluster.wait_over("train-1", RUN_TIMEOUT);
    let log = training_log();
    assert!(ended["state"] == "succeeded" && log.contains("resumed at step"), "{log}{ended:#}");
    let undisturbed = run(&folder, &python, &["training.py", "done"]).exits(0).stdout;
    let weights = undisturbed.lines().last().expect("the digest");
    assert!(weights.starts_with("weights ") && log.contains(weights), "{log}\n{undisturbed}");
    cluster.stop();
}
