//! A gate compares with what each production deployment serves, and a trial on staging is no release.

use runyard_harness::{Cluster, wait_for};

use super::fixture::{BINARY, Shop, TIMEOUT};

/// The model is right on `skill` percent of the examples.
const GATED: &str = r#"version: 3
name: shop
params: { mode: one, skill: 60, us: "exec python3 -S server.py" }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && echo "$RUNYARD_PARAM_SKILL" >out/weights
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: python3 -S score.py "$RUNYARD_INPUT_MODEL/weights" >rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      inconclusive: ask
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: churn@champion }
  eu:
    needs: gate
    deploy: { name: eu, model: churn@champion, run: exec python3 -S server.py, TIER }
  us:
    needs: eu
    env: { START: "${{ params.us }}" }
    deploy: { name: us, model: churn@champion, run: eval "$START" }
"#;

const SCORE: &str = "import sys
skill = int(open(sys.argv[1]).read())
print('id,correct')
for i in range(1000):
    print(f'{i},{int(i % 100 < skill)}')
";

/// Returns a cluster in which both deployments serve 60%. `keys` are further keys of the first.
fn live(keys: &str) -> Shop {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    shop.write(&[("runyard.yaml", &GATED.replace("TIER", keys)), ("score.py", SCORE)]);
    shop.cli(&["run", "--wait"]).exits(0);
    shop
}

fn release_only_to_eu(shop: &Shop) {
    shop.cli(&["run", "--wait", "-p", "skill=80", "-p", "us=false"]).exits(1);
}

fn question_of(shop: &Shop, run: &str) -> String {
    wait_for("the gate's question", TIMEOUT, || {
        let why = shop.cli(&["why", run, "-o", "json"]).stdout;
        if why.contains("runyard approve") { Ok(why) } else { Err(why) }
    })
}

#[test]
#[ignore = "long: several releases to two regions"]
fn release_of_one_region_must_take_the_same_test_too() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    let pipeline = (GATED.replace("TIER", "tier: production"))
        .replace("    results: rows.csv", "    results: rows.csv\n    test: { files: [score.py] }");
    let score =
        format!("from helper import BONUS\n{}", SCORE.replace("< skill", "< skill + BONUS"));
    shop.write(&[("runyard.yaml", &pipeline), ("score.py", &score), ("helper.py", "BONUS = 0")]);
    shop.cli(&["run", "--wait"]).exits(0);
    release_only_to_eu(&shop);

    shop.write(&[("helper.py", "BONUS = 25")]);
    shop.cli(&["run", "--detach", "-p", "skill=65"]).exits(0);
    let question = question_of(&shop, "shop-3");
    assert!(question.contains("this model may not be comparable with it"), "{question}");
    shop.stop();
}

#[test]
fn worse_model_waits_once_before_it_replaces_the_release_of_one_region() {
    let shop = live("tier: production");
    release_only_to_eu(&shop);
    let difference = "differ: eu serves churn@2 from shop-2, us serves churn@1 from shop-1";
    for command in [["releases", "churn"], ["why", "us"], ["why", "churn@champion"]] {
        let output = shop.cli(&command).exits(0).to_string();
        assert!(output.contains(difference), "{output}");
    }

    shop.cli(&["run", "--detach", "-p", "skill=65"]).exits(0);
    let question = question_of(&shop, "shop-3");
    let expected =
        "eu serves churn@2, which is not the champion, and this model is worse: accuracy 65";
    assert!(question.contains(expected), "{question}");

    shop.cli(&["approve", "shop-3", "--reason", "one model for both"]).exits(0);
    assert_eq!(shop.cluster.wait_over("shop-3", TIMEOUT)["state"], "succeeded");
    assert!(!shop.cli(&["releases", "churn"]).to_string().contains("differ"));
    shop.stop();
}

#[test]
fn gate_asks_before_it_replaces_a_hotfix_that_it_cannot_evaluate() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    let pipeline = (GATED.replace("TIER", "tier: production"))
        .replace(r#""$RUNYARD_INPUT_MODEL/weights" >rows.csv"#, "skill >rows.csv\n    server: eu")
        .replace("run: exec python3", r#"run: cat "$RUNYARD_MODEL/weights"; exec python3"#);
    shop.write(&[("runyard.yaml", &pipeline), ("score.py", SCORE), ("skill", "60")]);
    shop.cli(&["run", "--wait"]).exits(0);
    shop.cli(&["run", "--wait", "--only", "us", "-p", "mode=fixed"]).exits(0);

    shop.cli(&["run", "--detach"]).exits(0);
    let question = question_of(&shop, "shop-3");
    assert!(question.contains("us serves the hotfix of shop-2"), "{question}");
    shop.stop();
}

#[test]
fn report_on_the_release_of_one_region_quotes_no_cell() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    let pipeline = GATED.replace("TIER", "tier: production").replace("correct,", "accuracy,");
    let score = "import sys
skill = int(open(sys.argv[1]).read())
print('id,target,prediction')
for i in range(1000):
    answer = i % 2 if i % 100 < skill else 1 - i % 2
    print(i, i % 2, f'confidential{answer}' if skill == 90 else answer, sep=',')
";
    shop.write(&[("runyard.yaml", &pipeline), ("score.py", score)]);
    shop.cli(&["run", "--wait"]).exits(0);
    release_only_to_eu(&shop);
    shop.cli(&["run", "--wait", "-p", "skill=90"]).exits(7);

    let report = shop.cli(&["gate", "show", "shop-3", "-o", "markdown"]).stdout;
    assert!(report.contains("could not be compared with it"), "{report}");
    assert!(!report.contains("confidential"), "{report}");
    shop.stop();
}

#[test]
#[ignore = "long: `model_that_passes_against_both_regions_needs_no_person` covers the rule"]
fn better_model_replaces_both_releases_unasked() {
    let shop = live("tier: production");
    release_only_to_eu(&shop);
    shop.cli(&["run", "--wait", "-p", "skill=90"]).exits(0);
    shop.assert_prints(&["gate", "show", "shop-3"], "this model passes against it");
    shop.stop();
}

#[test]
#[ignore = "long: several releases to staging and production"]
fn trial_on_staging_is_released_only_by_a_run_that_selects_production() {
    let shop = live("tier: staging");
    shop.cli(&["run", "--wait", "--stage", "eu", "-p", "skill=80"]).exits(0);
    shop.assert_prints(&["releases", "churn"], "staged");
    shop.assert_prints(&["why", "shop-2"], "selects production");
    assert_ne!(shop.cluster.wait_over("shop-2", TIMEOUT)["outcome"], "superseded");
    assert!(!shop.cli(&["deploy", "get", "eu"]).stderr.contains("warning"));
    // The live model still equals the champion.
    shop.cli(&["run", "--wait"]).exits(0);

    shop.cli(&["run", "--wait", "--stage", "eu", "-p", "skill=80"]).exits(0);
    let notes = shop.cli(&["run", "--wait", "--from", "us"]).exits(0).stderr;
    assert!(notes.contains("deploys churn@2, which shop-4 put on staging"), "{notes}");
    shop.assert_prints(&["why", "us"], "revision 2 (run shop-5) is serving");
    shop.cli(&["models", "pull", "churn@champion", "--into", "pulled"]).exits(0);
    assert_eq!(
        std::fs::read_to_string(shop.folder.join("pulled/weights")).expect("a file"),
        "80\n"
    );
    shop.stop();
}
