//! Tests code that loads its model from a fixed path, and a hotfix of such a server.

use runyard_harness::{Cluster, http_get, write_files};

use super::{BINARY, PASSED, Project, REJECTED, assert_estimate, condition, tasks};

const PIPELINE: &str = r#"version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    code: [recipe, features]
    run: mkdir -p models; cp recipe models/skill; echo new >models/extra
    outputs: { model: { path: models, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [eval.sh] }
    run: sh -e eval.sh
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
  serve:
    needs: gate
    code: [features, greeting]
    deploy: { name: churn, model: churn@champion, run: 'exec python3 -S -m http.server --bind $HOST $PORT', drain: 1s }
"#;

const SCORE: &str = r#"score=$(($(cat models/skill) + $(cat features)))
seq 500 | awk -v score=$score 'BEGIN { print "id,correct" } { print $1 "," ($1 % 100 < score) }' >rows.csv
"#;

/// Returns a project that has an old model with a score of 40 where the training writes its own.
fn project() -> Project {
    let project = Project::on(Cluster::builder(BINARY).agents(1).gateway().start(), "", SCORE);
    let files = [
        ("runyard.yaml", PIPELINE),
        ("models/skill", "40"),
        ("recipe", "70"),
        ("features", "0"),
        ("greeting", "first"),
    ];
    write_files(&project.folder, &files);
    project
}

/// Returns a file of the live server's working directory, or `None` if it has none.
fn served(project: &Project, path: &str) -> Option<String> {
    let gateway = project.cluster.gateway().expect("a gateway");
    let (status, body) = http_get(gateway, &format!("/churn/{path}"));
    (status == 200).then(|| body.trim().to_owned())
}

#[test]
fn evaluations_and_replicas_get_their_own_model_in_place_of_a_committed_one() {
    let project = project();
    let first = project.run(&[], PASSED);
    assert_eq!(served(&project, "models/skill").as_deref(), Some("70"));
    assert_eq!(served(&project, "models/extra"), None);
    assert_eq!(tasks(&first, "eval")[0]["warning"], "", "{first}");

    // A longer test makes the champion run again, with its own file.
    let longer = SCORE.replace("500", "600");
    let worse =
        project.run(&[("recipe", "60"), ("eval.sh", &longer), ("models/old", "")], REJECTED);
    assert_estimate(condition(&project.record(&worse), "margin"), -0.1);
    let warning = tasks(&worse, "eval")[0]["warning"].to_string();
    assert!(warning.contains("`models/old` under the model's path"), "{warning}");
    let remarks = project.record(&worse)["remarks"].to_string();
    assert!(remarks.contains("`models/old`") && remarks.contains("RY0524"), "{remarks}");

    let declared =
        PIPELINE.replace("    needs: gate\n", "    needs: gate\n    model-dir: models\n");
    project.run(&[("recipe", "80"), ("runyard.yaml", &declared)], PASSED);
    for (path, text) in [("skill", "80"), ("extra", "new"), ("old", "")] {
        assert_eq!(served(&project, &format!("models/{path}")).as_deref(), Some(text), "{path}");
    }
}

#[test]
#[ignore = "long: three rollouts"]
fn committed_copy_is_named_and_another_pipeline_serves_the_model_itself() {
    let project = project();
    let copy = SCORE.replace("models/skill", "app/skill");
    project.run(&[("app/skill", "50"), ("eval.sh", &copy)], PASSED);
    let waits = 8;
    let unused = project.run(&[("recipe", "60")], waits);
    let reason = tasks(&unused, "gate")[0]["reason"].to_string();
    assert!(reason.contains("`app/skill`") && reason.contains("`model-dir: app`"), "{reason}");
    project.cluster.cli(&project.folder, &["approve", "churn-2", "--reason", "known"]).exits(0);
    project.cluster.cli(&project.folder, &["watch", "churn-2"]).exits(PASSED);

    let (_, stage) = PIPELINE.split_once("    needs: gate\n").expect("a deploy stage");
    let ship = format!("version: 3\nname: ship\nstages:\n  serve:\n{stage}");
    project.run(&[("runyard.yaml", &ship), ("greeting", "shipped")], PASSED);
    assert_eq!(served(&project, "greeting").as_deref(), Some("shipped"));
    assert_eq!(served(&project, "models/skill").as_deref(), Some("60"));
}

#[test]
#[ignore = "long: three rollouts and four gates"]
fn hotfix_that_why_offers_is_judged_and_keeps_the_pin() {
    let project = project();
    let cli = |words: &str| project.cluster.cli(&project.folder, &Vec::from_iter(words.split(' ')));
    project.run(&[], PASSED);
    project.run(&[("recipe", "100"), ("features", "-20")], PASSED);
    cli("rollback churn").exits(0);

    let command = "run --from eval --reuse churn-1";
    let why = cli("why churn").to_string();
    assert!(why.contains(command) && why.contains("the server is not judged"), "{why}");

    write_files(&project.folder, &[("greeting", "fixed")]);
    let ungated = cli("run --only serve --detach").exits(0).to_string();
    assert!(ungated.contains("features, greeting") && ungated.contains(command), "{ungated}");
    cli("cancel churn-3").exits(0);
    cli(&format!("{command} --wait")).exits(REJECTED);

    write_files(&project.folder, &[("features", "0")]);
    cli(&format!("{command} --detach")).exits(0);
    runyard_harness::wait_for("the approval", std::time::Duration::from_secs(60), || {
        let approved = cli("gate approve churn-5 --reason hotfix").to_string();
        let run = project.cluster.run("churn-5")?;
        if tasks(&run, "gate")[0]["state"] == "succeeded" { Ok(()) } else { Err(approved) }
    });
    cli("watch churn-5 --exit-status").exits(0);
    assert_eq!(served(&project, "greeting").as_deref(), Some("fixed"));
    assert_eq!(served(&project, "models/skill").as_deref(), Some("70"));
    assert!(cli("pin").stdout.contains("churn"));
}
