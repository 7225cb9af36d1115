//! Withdraws predictions and moves labels, on a capture whose outcomes are by customer and day.

use runyard_harness::Cluster;
use runyard_support::wall_ms;

use super::fixture::{BINARY, Shop};

const DAY_MS: u64 = 86_400_000;

const RELEASE: &str = r#"version: 3
name: release
stages:
  publish:
    deploy:
      name: shop
      model: shop@1
      publish: "true"
      capture: { to: scores, key: customer, labels: { within: 1h, delay: 1h } }
"#;

const NIGHTLY: &str = r#"version: 3
name: nightly
stages:
  score:
    inputs: { model: "model://shop@1" }
    run: cp night.csv out.csv
    outputs: { scores: { path: out.csv, predictions: shop, replace: true, prune: true } }
"#;

const PARTS: &str = r#"version: 3
name: parts
stages:
  score:
    matrix: { axes: { part: [a, b, c] } }
    env: { PART: "${{ matrix.part }}" }
    resources: { cpu: 0.1 }
    inputs: { model: "model://shop@1" }
    run: cp "$PART.csv" out.csv
    outputs: { scores: { path: out.csv, predictions: shop, replace: true, prune: true } }
"#;

#[test]
#[ignore = "long: a release, two scoring runs and several versions"]
fn tasks_of_a_stage_prune_against_all_their_rows_and_keep_the_labels() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    shop.write(&[("runyard.yaml", RELEASE), ("parts.yaml", PARTS)]);
    shop.cli(&["run", "--wait"]).exits(0);

    let day = (wall_ms() / DAY_MS - 2) * DAY_MS;
    let rows = |part: &str, customers: u32| -> String {
        (0..customers).map(|it| format!("{part}{it},{day},1\n")).collect()
    };
    let score = |customers: [u32; 3]| {
        for (part, count) in ["a", "b", "c"].into_iter().zip(customers) {
            let table = format!("customer,time,prediction\n{}", rows(part, count));
            shop.write(&[(&format!("{part}.csv"), &table)]);
        }
        shop.cli(&["run", "-f", "parts.yaml", "--wait"]).exits(0);
    };
    let wait_for_rows = |rows: u32, labelled: u32| {
        shop.wait_until("the rows", |it| {
            it["capture"]["rows"] == rows && it["capture"]["labelled_rows"] == labelled
        });
    };

    score([3, 3, 3]);
    wait_for_rows(9, 0);
    let labels = ["a", "b", "c"].map(|part| rows(part, 3)).concat();
    shop.write(&[("labels.csv", &format!("customer,time,label\n{labels}"))]);
    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
    wait_for_rows(9, 9);

    score([3, 2, 0]);
    wait_for_rows(5, 5);
    shop.stop();
}

#[test]
#[ignore = "long: a release, a scoring run and several versions"]
fn corrections_remove_rows_and_labels_and_daily_outcomes_get_no_warning() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    shop.write(&[("runyard.yaml", RELEASE), ("nightly.yaml", NIGHTLY)]);
    shop.cli(&["run", "--wait"]).exits(0);

    let day = |ago: u64| (wall_ms() / DAY_MS - ago) * DAY_MS;
    let write_night = |ago: u64, customers: u32| {
        let rows: String = (0..customers).map(|it| format!("c{it},{},1\n", day(ago))).collect();
        shop.write(&[("night.csv", &format!("customer,time,prediction\n{rows}"))]);
    };
    let predict = |flags: &[&str]| {
        shop.cli(&[&["deploy", "predictions", "shop", "night.csv"], flags].concat()).exits(0).stderr
    };
    let label = |rows: String, flags: &[&str]| {
        shop.write(&[("labels.csv", &format!("customer,time,label\n{rows}"))]);
        shop.cli(&[&["deploy", "labels", "shop", "labels.csv"], flags].concat())
            .exits(0)
            .to_string()
    };
    let wait_for_rows = |rows: u32, labelled: u32| {
        shop.wait_until("the rows", |it| {
            it["capture"]["rows"] == rows && it["capture"]["labelled_rows"] == labelled
        });
    };

    for ago in [4, 3, 2] {
        write_night(ago, 5);
        predict(&[]);
    }
    wait_for_rows(15, 0);
    for (ago, outcome) in [(4, 0), (2, 1)] {
        let shown =
            label((0..5).map(|it| format!("c{it},{},{outcome}\n", day(ago))).collect(), &[]);
        assert!(!["warning", "note", "--replace"].iter().any(|it| shown.contains(it)), "{shown}");
    }
    wait_for_rows(15, 10);

    write_night(2, 4);
    let shown = predict(&["--replace"]);
    assert!(shown.contains("remain in scores (1)") && shown.contains("--prune"), "{shown}");
    assert!(predict(&["--replace", "--prune"]).contains("removed"));
    wait_for_rows(14, 9);

    write_night(2, 3);
    shop.cli(&["run", "-f", "nightly.yaml", "--wait"]).exits(0);
    wait_for_rows(13, 8);

    let shown = label(format!("c0,{},1\nc1,,\n", day(3)), &["--replace"]);
    assert!(shown.contains("the labels of 4 rows"), "{shown}");
    wait_for_rows(13, 5);

    let write_log = |customers: u64| {
        let rows: String =
            (0..customers).map(|it| format!("c{it},{},1\n", day(1) + it * 1000)).collect();
        shop.write(&[("night.csv", &format!("customer,time,prediction\n{rows}"))]);
    };
    write_log(5);
    predict(&[]);
    write_log(3);
    let shown = predict(&["--replace", "--prune"]);
    assert!(shown.contains("remain in scores (2)") && shown.contains("--whole-dates"), "{shown}");
    wait_for_rows(18, 5);
    assert!(!predict(&["--replace", "--prune", "--whole-dates"]).contains("remain"));
    wait_for_rows(16, 5);
    shop.stop();
}
