//! Tests `drift` checks against the data on which the champion was trained.

use runyard_harness::{Cluster, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

const PIPELINE: &str = r#"version: 3
name: shop
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    inputs:
      data:
        from: dataset://clicks@latest
        include: train/
        checks:
          - { files: [train/], unique: id, values: { country: [DE, FR] } }
          - drift: { on-fail: reject }
    run: mkdir out && cp "$RUNYARD_INPUT_DATA/train/rows.csv" out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: (echo id,correct; seq 60 | sed 's/$/,1/') > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { correct: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: shop@champion }
  serve:
    needs: gate
    deploy:
      name: shop
      model: shop@champion
      run: exec python3 -S -m http.server "$PORT" --bind "$HOST"
      ready: { path: /, within: 60s }
"#;

/// Returns a table of 1,000 rows whose column `price_column` is null in every second one if
/// `has_gaps`.
pub(crate) fn clicks(price_column: &str, has_gaps: bool) -> String {
    let rows = (0..1000).map(|id: usize| {
        let price = (id * 37 % 501) as f64 / 4.0;
        let price = if has_gaps && id % 2 == 1 { String::new() } else { price.to_string() };
        format!("{id},{},{price}\n", ["DE", "DE", "FR"][id % 3])
    });
    std::iter::once(format!("id,country,{price_column}\n")).chain(rows).collect()
}

#[test]
fn reference_follows_promotions_and_rollbacks() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let (data, code) = (cluster.folder("data"), cluster.folder("code"));
    let add = |files: &[(&str, &str)]| {
        write_files(&data, files);
        cluster.cli(&data, &["datasets", "add", "clicks", "."]).exits(0);
    };
    let run = |pipeline: &str, flags: &[&str], succeeds: bool, words: &[&str]| {
        write_files(&code, &[("runyard.yaml", pipeline)]);
        let output = cluster.cli(&code, &[&["run", "--wait"], flags].concat());
        let text = format!("{}{}", output.stdout, output.stderr);
        assert_eq!(text.contains("data.check: succeeded"), succeeds, "{output}");
        assert!(words.iter().all(|words| text.contains(words)), "{words:?}: {output}");
        if succeeds {
            output.exits(0);
        }
    };
    let only_train = ["--only", "train"];

    // Without `include`, the reference would have three times the rows.
    let holdout = clicks("price", false);
    add(&[("train/rows.csv", &holdout), ("other/a.csv", &holdout), ("other/b.csv", &holdout)]);
    run(PIPELINE, &[], true, &["drift was not checked: there is no model shop@champion yet"]);
    run(
        PIPELINE,
        &only_train,
        true,
        &["no drift found against clicks@1 (training data of model shop@1)"],
    );

    add(&[("train/rows.csv", &clicks("price", true))]);
    run(PIPELINE, &[], false, &["price", "clicks@1 (training data of model shop@1)"]);
    let failed = cluster.wait_over("shop-3", std::time::Duration::from_secs(60));
    let json = failed["stages"][0]["tasks"][0]["drift_json"].as_str().expect("it is text");
    let comparisons: Value = serde_json::from_str(json).expect("a failed check keeps them");
    assert_eq!(comparisons[0]["comparison"]["columns"][0]["name"], "price", "{comparisons}");

    run(&PIPELINE.replace("reject", "warn"), &[], true, &["is only a warning"]);
    run(
        PIPELINE,
        &only_train,
        true,
        &["no drift found against clicks@2 (training data of model shop@2)"],
    );

    cluster.cli(&code, &["rollback", "shop"]).exits(0);
    run(PIPELINE, &only_train, false, &["price", "clicks@1 (training data of model shop@1)"]);

    // The third run read `clicks@2`, and keeps values of the version with which it compared.
    let erased =
        cluster.cli(&code, &["datasets", "rm", "clicks@1", "--force", "--yes", "-o", "json"]);
    assert!(erased.exits(0).stdout.contains("shop-3/data.check"));

    let misspelt = PIPELINE.replace("[train/]", "[train/, tset/]").replace("reject", "warn");
    run(&misspelt, &only_train, false, &["`tset/`"]);
}

#[test]
fn champions_data_that_cannot_be_compared_does_not_block_retraining() {
    let disk = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::builder(BINARY).agents(1).mount(disk.path()).start();
    let code = cluster.folder("code");
    let pipeline = "version: 3\nname: shop\nstages:\n  train:
    inputs: { data: { from: 'dataset://clicks', checks: { files: TABLE, drift: true } } }
    run: echo weights > model
    outputs: { model: { path: model, register: shop } }\n";
    let add = |folder: &str, table: &str| {
        write_files(&disk.path().join(folder), &[(table, &clicks("price", false))]);
        let location = format!("mount:{}", disk.path().join(folder).display());
        cluster.cli(&code, &["datasets", "add", "clicks", &location, "--in-place"]).exits(0);
        write_files(&code, &[("runyard.yaml", &pipeline.replace("TABLE", table))]);
    };
    let run = |words: &str| {
        let output = cluster.cli(&code, &["run", "--wait"]).exits(0);
        assert!(output.stderr.contains(words), "{output}");
    };

    add("old", "a.csv");
    run("there is no model shop@champion yet");
    cluster.cli(&code, &["models", "alias", "shop@champion", "1"]).exits(0);

    add("new", "b.csv");
    run("it has no rows in tables");

    fs_err::remove_dir_all(disk.path().join("old")).expect("it exists");
    write_files(&code, &[("runyard.yaml", &pipeline.replace("TABLE", "'*.csv'"))]);
    run("its directory no longer exists");
}
