//! Plays a year of weekly retraining on nightly scores, with the pipeline of the guides and a known true accuracy.
//!
//! The year lies in the past. So a week's scores are sent only with all their outcomes, as `delay` would have it.

use std::path::PathBuf;

use runyard_harness::{Cluster, wait_for};
use serde_json::Value;

use super::fixture::{BINARY, Shop, TIMEOUT};
use super::programs::{self, ml_environment};

const RETRAINING_GUIDE: &str = include_str!("../../../docs/guide/retrain.md");
const BATCH_GUIDE: &str = include_str!("../../../docs/guide/batch.md");
const WORLD: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/e2e/serving/retraining_year/world.py");
const WEEKS_BEFORE: usize = 10;
const LAST_WEEK: usize = WEEKS_BEFORE + 51;

/// Returns the guide's first YAML block that contains `text`.
fn yaml_block<'a>(guide: &'a str, text: &str) -> &'a str {
    let blocks =
        guide.split("```yaml").skip(1).filter_map(|it| it.split_once('\n')?.1.split("```").next());
    blocks.into_iter().find(|block| block.contains(text)).expect("the guide has the block")
}

/// Returns the retraining guide's pipeline, which ends with the batch guide's stage.
fn pipeline(venv: &str) -> String {
    let retraining = yaml_block(RETRAINING_GUIDE, "skip-last");
    let (retraining, _) = retraining.split_once("  serve:").expect("a deploy stage");
    let release = (yaml_block(BATCH_GUIDE, "publish:").replace('\n', "\n  "))
        .replace("release:", "release:\n    needs: gate")
        .replace("churn-scores", "churn-traffic")
        .replace("keep: 180d", "keep: 600d")
        // The test starts each run itself.
        .replace("on-alarm: run", "on-alarm: notify");
    format!("defaults: {{ python: {{ venv: {venv} }} }}\n{retraining}  {release}")
}

struct Team {
    shop: Shop,
    python: String,
    world: PathBuf,
    runs: u32,
    rows: usize,
}

/// A gate's comparison with the champion, in shares.
#[derive(Debug)]
struct Verdict {
    is_pass: bool,
    estimate: f64,
    standard_error: f64,
    report: String,
}

impl Team {
    fn path(&self, name: &str) -> String {
        self.world.join(name).display().to_string()
    }

    fn send_week(&mut self, week: usize) {
        let scores = self.path(&format!("scores-{week}.csv"));
        self.rows += fs_err::read_to_string(&scores).expect("scores").lines().count() - 1;
        self.shop
            .cli(&["deploy", "predictions", "churn", &scores, "--model-version", "1"])
            .exits(0);
        wait_for("the week's rows", TIMEOUT, || {
            let shown = self.shop.cli(&["deploy", "get", "churn", "-o", "json"]).json();
            (shown["capture"]["rows"] == self.rows).then_some(()).ok_or(shown.to_string())
        });
        self.shop
            .cli(&["deploy", "labels", "churn", &self.path(&format!("left-{week}.csv"))])
            .exits(0);
    }

    /// Returns `None` if the model does not pass on the trusted set, from which the customers drift away.
    fn retrain(&mut self, recipe: &str) -> Option<Verdict> {
        self.shop.write(&[("recipe", recipe)]);
        self.runs += 1;
        let output = self.shop.cli(&["run", "--wait"]);
        if output.code == Some(8) {
            let run = format!("churn-{}", self.runs);
            self.shop.cli(&["reject", &run, "--reason", "undecided"]).exits(0);
        }
        if ["sanity: failed", "sanity: waiting"].iter().any(|it| output.to_string().contains(it)) {
            return None;
        }

        let gate = format!("churn-{}/gate", self.runs);
        let shown = self.shop.cli(&["gate", "show", &gate, "-o", "json"]).json();
        let record: Value =
            serde_json::from_str(shown["record_json"].as_str().expect("a record")).expect("JSON");
        let conditions = record["checks"][0]["conditions"].as_array();
        let margin = conditions.into_iter().flatten().find(|it| it["kind"] == "margin");
        let margin: &Value = margin.unwrap_or_else(|| panic!("no comparison: {output}\n{record}"));
        let number = |name: &str| margin[name].as_f64().expect("a number");

        assert_eq!(number("level"), 0.9);
        Some(Verdict {
            is_pass: output.code == Some(0),
            estimate: number("estimate"),
            standard_error: (number("high") - number("low")) / (2.0 * 1.645),
            report: format!("{}\n{output}", self.shop.cli(&["gate", "show", &gate]).stdout),
        })
    }

    /// Downloads the champion, and returns its file.
    fn pull_champion(&self) -> String {
        let folder = self.path(&format!("model-{}", self.runs));
        self.shop.cli(&["models", "pull", "churn@champion", "--into", &folder]).exits(0);
        format!("{folder}/model.pickle")
    }

    /// Returns by how much the model `new` is truly better than `old` in that week.
    fn true_gain(&self, week: usize, old: &str, new: &str) -> f64 {
        let truth = self.path(&format!("truth-{week}.csv"));
        let output = programs::run(&self.world, &self.python, &[WORLD, &truth, old, new]).exits(0);
        let (old, new) = output.stdout.trim().split_once(' ').expect("two accuracies");
        new.parse::<f64>().expect("a number") - old.parse::<f64>().expect("a number")
    }
}

#[test]
#[ignore = "long: 54 trainings with scikit-learn"]
fn year_of_weekly_retraining_releases_no_worse_model() {
    let Some(venv) = ml_environment() else { return };
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    let (python, world) = (format!("{venv}/bin/python"), shop.cluster.folder("world"));
    programs::run(&world, &python, &[WORLD, "."]).exits(0);
    let mut team = Team { shop, python, world, runs: 1, rows: 0 };

    team.shop.write(&[
        ("runyard.yaml", &pipeline(&venv)),
        ("rows.py", include_str!("retraining_year/rows.py")),
        ("train.py", include_str!("retraining_year/train.py")),
        ("evaluate.py", include_str!("retraining_year/evaluate.py")),
        ("recipe", "linear"),
    ]);
    for dataset in ["churn", "churn-test"] {
        team.shop.cli(&["datasets", "add", dataset, &team.path(dataset)]).exits(0);
    }
    team.shop.cli(&["run", "--wait"]).exits(0);
    let mut champion = team.pull_champion();
    (0..WEEKS_BEFORE).for_each(|week| team.send_week(week));

    let mut releases = 0;
    for week in WEEKS_BEFORE..=LAST_WEEK {
        team.send_week(week);
        let recipe = ["linear", "trees", "linear", "trees", "neighbour"][week % 5];
        let Some(verdict) = team.retrain(recipe) else { continue };
        assert!(!verdict.report.contains("warning:"), "{}", verdict.report);
        if verdict.is_pass {
            let old = std::mem::replace(&mut champion, team.pull_champion());
            let gain = team.true_gain(week, &old, &champion);
            println!("week {week}, {recipe}: measured {:+.3}, true {gain:+.3}", verdict.estimate);
            // The guide's margin is 0, so every release is called better.
            assert!(gain > -3.0 * verdict.standard_error, "week {week}: {gain}, {verdict:?}");
            releases += 1;
        }
    }
    assert!(releases >= 3, "only {releases} releases followed the drift");

    // Without the gap, the training is refused with the remedy.
    let without_gap = pipeline(&venv)
        .replace("skip-last: 37d, last: 90d", "skip-last: 7d, last: 60d")
        .replace("min: 0.7 }", "min: 0.5 }");
    team.shop.write(&[("runyard.yaml", &without_gap)]);
    team.runs += 1;
    let refused = team.shop.cli(&["run", "--wait"]).exits(1).to_string();
    assert!(refused.contains("`rows: { skip-last: 37d, last: 90d }`"), "{refused}");

    // The refusal is needed: with `allow`, a worse model is released.
    let allowed =
        without_gap.replacen("    results: rows", "    allow: no-gap\n    results: rows", 1);
    team.shop.write(&[("runyard.yaml", &allowed)]);
    let verdict = team.retrain("trees").expect("a verdict");
    let gain = team.true_gain(LAST_WEEK, &champion, &team.pull_champion());
    println!("without a gap: measured {:+.3}, true {gain:+.3}", verdict.estimate);
    assert!(verdict.is_pass && gain < -3.0 * verdict.standard_error, "{gain}, {verdict:?}");
    team.shop.stop();
}
