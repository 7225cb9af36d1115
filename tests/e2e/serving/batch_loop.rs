//! A model that scores in batches goes round the loop without a gateway: predictions, labels, an alarm,
//! retraining, publishing and a rollback.

use runyard_harness::{Cluster, wait_for};
use runyard_support::wall_ms;

use super::fixture::{BINARY, Shop, TIMEOUT};

/// The model is the class that it always predicts: 1 at first, and 0 once it is trained on traffic.
const RELEASE: &str = r#"version: 3
name: release
stages:
  train:
    inputs: { traffic: { from: "dataset://scores", rows: labelled, optional: true } }
    run: mkdir out; if [ -z "$(ls "$RUNYARD_INPUT_TRAFFIC")" ]; then echo 1; else echo 0; fi > out/class
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp test.csv rows.csv
    test: { files: [test.csv] }
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: accuracy, min: 0.5 } }
      promote: { model: train.model, to: churn@champion }
  publish:
    needs: gate
    deploy:
      name: shop
      model: churn@champion
      publish: cat "$RUNYARD_MODEL/class" > PUBLISHED
      capture: { to: scores, key: customer, drop: [email] }
      watch: { on-alarm: run }
"#;

const NIGHTLY: &str = r#"version: 3
name: nightly
stages:
  score:
    inputs: { model: "model://churn@champion" }
    run: (echo customer,email,prediction; seq -f "%g,a@b,$(cat "$RUNYARD_INPUT_MODEL/class")" 1000) > out.csv
    outputs: { scores: { path: out.csv, predictions: shop } }
"#;

/// One stage reads the rows of both the training and the test.
const SPLIT: &str = r#"version: 3
name: split
stages:
  prepare:
    inputs:
      old: { from: "dataset://scores", rows: { skip-last: 2d } }
      new: { from: "dataset://scores", rows: { last: 2d } }
    run: echo a > a; echo b > b
    outputs: { a: a, b: b }
  train: { inputs: { rows: prepare.a }, run: echo m > m, outputs: { model: { path: m, type: model } } }
  eval: { evaluates: { model: train.model }, inputs: { rows: prepare.b }, run: cp test.csv rows.csv, results: rows.csv }
"#;

fn table(header: &str, row: impl Fn(u32) -> String) -> String {
    format!("{header}\n{}\n", Vec::from_iter((1..=1000).map(row)).join("\n"))
}

#[test]
fn retraining_is_refused_until_it_leaves_a_gap_before_its_test() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    let configure_with = |skip_last: &str, keys: &str| {
        let test = r#"    inputs: { new: { from: "dataset://scores", rows: { last: 2d }, optional: true } }"#;
        let release =
            (RELEASE.replace("PUBLISHED", "class").replace("on-alarm: run", "on-alarm: notify"))
                .replace("rows: labelled", &format!("rows: {{ skip-last: {skip_last} }}"))
                .replace("    results: rows.csv", &format!("    results: rows.csv\n{test}{keys}"))
                .replace("drop: [email]", "labels: { within: 5d, delay: 5d, default: 0 }");
        shop.write(&[("runyard.yaml", &release)]);
    };
    let configure = |skip_last: &str| configure_with(skip_last, "");
    let now_ms = wall_ms();
    let time_ms = |row: u32| now_ms - u64::from(10 + row % 20) * 86_400_000;
    shop.write(&[
        ("test.csv", &table("id,y_true,y_pred", |row| format!("{row},{0},{0}", row % 2))),
        (
            "nights.csv",
            &table("customer,time,prediction", |row| format!("{},{},1", row / 20, time_ms(row))),
        ),
        ("left.csv", &format!("customer,label,time\n1,1,{}\n", time_ms(0))),
    ]);
    configure("2d");
    shop.cli(&["run", "--wait"]).exits(0);
    shop.cli(&["deploy", "predictions", "shop", "nights.csv"]).exits(0);
    shop.wait_until("the rows", |it| it["capture"]["rows"] == 1000);
    shop.cli(&["deploy", "labels", "shop", "left.csv"]).exits(0);

    let remedy = "give the training `rows: { skip-last: 7d }`";
    let is_refused = |args: &[&str]| {
        let shown = shop.cli(&[&["run", "--wait"], args].concat()).exits(1).to_string();
        assert!(shown.contains(remedy) && shown.contains("`allow: no-gap`"), "{shown}");
    };
    is_refused(&["--no-promote"]);
    let run = shop.cli(&["describe", "release-2/train"]).stdout;
    assert!(run.contains(remedy), "the training does not start: {run}");
    shop.write(&[("split.yaml", SPLIT)]);
    is_refused(&["-f", "split.yaml"]);

    configure_with("2d", "\n    allow: no-gap");
    let shown = shop.cli(&["run", "--wait", "--no-promote"]).exits(0).to_string();
    assert!(!shown.contains("outcomes"), "{shown}");
    // Neither the cache nor `--reuse` gets around the rule.
    configure("2d");
    is_refused(&["--no-promote"]);
    is_refused(&["--no-promote", "--from", "eval", "--reuse", "release-3"]);

    configure("7d");
    let shown = shop.cli(&["run", "--wait"]).exits(0).to_string();
    assert!(!shown.contains("outcomes"), "{shown}");
    shop.stop();
}

#[test]
#[ignore = "long: a release and two scoring runs"]
fn submitter_adds_predictions_but_cannot_replace_them() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    let release =
        RELEASE.replace("PUBLISHED", "class").replace("on-alarm: run", "on-alarm: notify");
    let nightly = NIGHTLY
        .replace("> out.csv", "; cp night.csv out.csv")
        .replace("shop }", "shop, replace: true }");
    shop.write(&[
        ("runyard.yaml", &release),
        ("nightly.yaml", &nightly),
        ("test.csv", &table("id,y_true,y_pred", |row| format!("{row},{0},{0}", row % 2))),
        ("night.csv", &format!("customer,time,prediction\n1,{},1\n", wall_ms())),
    ]);
    shop.cli(&["run", "--wait"]).exits(0);

    let token =
        shop.cli(&["token", "create", "user", "admin", "--role", "submitter"]).exits(0).stdout;
    let token_file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&token_file, token).expect("written");
    let token_path = token_file.path().to_string_lossy();
    let as_submitter = |args: &[&str]| shop.cli(&[args, &["--token-file", &token_path]].concat());

    as_submitter(&["deploy", "predictions", "shop", "night.csv"]).exits(0);
    let replacements: [&[&str]; 2] = [
        &["deploy", "predictions", "shop", "night.csv", "--replace"],
        &["run", "-f", "nightly.yaml", "--wait"],
    ];
    for replace in replacements {
        let refusal = as_submitter(replace).to_string();
        assert!(refusal.contains("operator"), "{refusal}");
        shop.cli(replace).exits(0);
    }
    shop.stop();
}

#[test]
#[ignore = "long: two releases, five scoring runs and a rollback"]
fn batch_model_is_retrained_on_its_labelled_predictions_and_rolled_back() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    let outside = tempfile::tempdir_in(crate::target_tmpdir()).expect("a folder");
    let published = outside.path().join("class");
    let test_row = |row: u32| format!("{row},{},{}", row % 2, (row + u32::from(row > 900)) % 2);
    shop.write(&[
        ("runyard.yaml", &RELEASE.replace("PUBLISHED", &published.to_string_lossy())),
        ("nightly.yaml", NIGHTLY),
        ("broken.yaml", &NIGHTLY.replace("email,prediction", "email,guess")),
        ("test.csv", &table("id,y_true,y_pred", test_row)),
        ("labels.csv", &table("customer,label", |row| format!("{row},{}", row % 2))),
        ("late.csv", "customer,prediction\n2000,1\n"),
    ]);
    let score = || {
        let shown = shop.cli(&["run", "-f", "nightly.yaml", "--wait"]).exits(0).to_string();
        assert!(shown.contains("is never cached"), "{shown}");
    };
    let wait_for_rows = |rows: u32| shop.wait_until("the rows", |it| it["capture"]["rows"] == rows);
    let wait_for_class = |class: &str| {
        wait_for("the published model", TIMEOUT, || match std::fs::read_to_string(&published) {
            Ok(text) if text.trim() == class => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };

    shop.cli(&["run", "--wait"]).exits(0);
    wait_for_class("1");
    shop.cli(&["run", "-f", "broken.yaml", "--wait", "--no-promote"]).exits(0);
    shop.cli(&["run", "-f", "broken.yaml", "--wait"]).exits(1);
    score();
    score();
    wait_for_rows(1000);

    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
    wait_for_class("0");
    assert_eq!(shop.cluster.wait_over("release-2", TIMEOUT)["state"], "succeeded");
    score();
    let send = ["deploy", "predictions", "shop", "late.csv", "--model-version", "1", "-o", "json"];
    shop.assert_prints(&send, "churn@1");
    shop.assert_prints(&send, r#""is_duplicate": true"#);
    wait_for_rows(2001);

    shop.cli(&["rollback", "shop", "--yes"]).exits(0);
    wait_for_class("1");
    shop.wait_until("the restored release", |it| it["serving_revision"] == 3);
    shop.assert_prints(&["deploy", "rm", "shop", "--yes"], "stays in service");
    shop.stop();
}
