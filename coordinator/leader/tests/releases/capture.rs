//! Tests which releases change what a deployment captures.

use runyard_state::{Command, RemoveDataset, RemoveDeployment};

use crate::cluster::Cluster;
use crate::team::{name, project};

const CAPTURE: &str = "      capture: { to: traffic }\n";

fn capturing() -> Cluster {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("      rollout:", &format!("{CAPTURE}      rollout:")).push();
    cluster
}

/// Returns the dataset to which `m` captures, and the dropped fields.
fn recording(cluster: &Cluster) -> Option<String> {
    let settings = &cluster.env.state.recording_capture(&project(), &name("m"))?.settings;
    Some(format!("{} {:?}", settings.to, settings.drop))
}

#[test]
fn change_of_capture_alone_keeps_the_revision() {
    let mut cluster = capturing();
    cluster.has_revisions(1).says("m-2/serve", "captures to dataset traffic");

    cluster.edit_pipeline("to: traffic", "to: other").push().has_revisions(1);
    assert_eq!(recording(&cluster).as_deref(), Some("other []"));

    cluster.edit_pipeline("      capture: { to: other }\n", "").push().has_revisions(1);
    assert_eq!(recording(&cluster), None);
    assert_eq!(cluster.env.state.captures.size(), 2, "both stay captured");
}

#[test]
fn earlier_dataset_takes_uploads_under_the_latest_drop_until_it_or_the_deployment_is_removed() {
    let (project, dataset, principal) = (project(), name("traffic"), "ann".to_owned());
    let rows = RemoveDataset { project: project.clone(), dataset, version: None, principal };
    let deployment = RemoveDeployment {
        project: project.clone(),
        deployment: name("m"),
        principal: "ann".into(),
    };

    for removal in [Command::RemoveDataset(rows), Command::RemoveDeployment(deployment)] {
        let mut cluster = capturing();
        cluster.edit_pipeline("to: traffic", "to: other, drop: email").push();
        cluster.edit_pipeline("      capture: { to: other, drop: email }\n", "").push();
        let earlier = |cluster: &Cluster| {
            cluster.env.state.capture(&project, &name("traffic")).cloned().expect("it is captured")
        };
        assert!(earlier(&cluster).takes_uploads());
        assert_eq!(Vec::from_iter(earlier(&cluster).dropped_fields()), ["email"]);

        cluster.apply(removal);
        assert!(!earlier(&cluster).takes_uploads());
    }
}

#[test]
fn rollback_does_not_bring_back_a_dropped_field() {
    let mut cluster = capturing();
    cluster.edit_pipeline("to: traffic", "to: traffic, drop: email").train("b").has_live(2);

    cluster.roll_back().has_live(1);

    assert_eq!(recording(&cluster).as_deref(), Some(r#"traffic ["email"]"#));
}

#[test]
fn run_that_may_not_promote_changes_nothing() {
    let mut cluster = capturing();
    cluster.edit_pipeline(CAPTURE, "");
    cluster.repository.commits.push(cluster.repository.working_tree.clone());

    let commit = cluster.repository.commits.len() - 1;
    cluster.run_commit(commit, |run| run.policy.no_promote = Some("a pull request".into()));

    assert!(recording(&cluster).is_some());
}

#[test]
fn removal_of_the_deployment_ends_the_recording() {
    let mut cluster = capturing();
    let removal =
        RemoveDeployment { project: project(), deployment: name("m"), principal: "ann".into() };

    cluster.apply(Command::RemoveDeployment(removal));

    assert_eq!(recording(&cluster), None);
}

#[test]
fn submission_is_refused_with_a_remedy() {
    let cluster = capturing();
    let refusal = |stages: &str| {
        let text = format!("version: 3\nname: p\nstages:\n{stages}");
        let pipeline = runyard_pipeline::parse("runyard.yaml", &text).expect("valid").pipeline;
        cluster.env.state.check_captures(&project(), &pipeline, &pipeline).expect_err("refused")
    };
    let serve = |to: &str| {
        format!(
            "  serve: {{ deploy: {{ name: d, model: m@1, run: x, capture: {{ to: {to} }} }} }}\n"
        )
    };

    assert!(refusal(&serve("traffic")).contains("holds the traffic of deployment m"));
    let registers = "  a: { run: x, outputs: { rows: { path: out, register: traffic } } }\n";
    assert!(refusal(registers).contains("use another name"));
    let reads = "  train: { run: x, inputs: { rows: 'dataset://fresh' } }\n";
    assert!(refusal(&(serve("fresh") + reads)).contains("runyard run --only serve"));
}

#[test]
fn first_run_with_an_optional_input_is_accepted() {
    let text = "version: 3
name: p
triggers: { dataset: fresh }
stages:
  train: { run: x, inputs: { rows: { from: 'dataset://fresh', rows: labelled, optional: true } } }
  serve: { deploy: { name: d, model: m@1, run: x, capture: { to: fresh } } }
";
    let pipeline = runyard_pipeline::parse("runyard.yaml", text).expect("valid").pipeline;
    let state = Cluster::live().env.state;

    assert_eq!(state.check_captures(&project(), &pipeline, &pipeline), Ok(()));
}
