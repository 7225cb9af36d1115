//! Continues the rollouts, approvals and rollbacks that a release left behind.
//!
//! Each project has a pipeline, a model and a deployment named `ranker`. A model answers with its
//! quality: 80 for version 1, and 90 for version 2 (85 in the project `alias`).

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use runyard_harness::{CliOutput, scaled_timeout, wait_for};
use serde_json::Value;

use crate::cluster::{RecordedCluster, TIMEOUT};
use crate::release::Release;

/// The projects with a rollback: one in the snapshot, and one in the log entries after it.
const ROLLBACK_PROJECTS: [&str; 2] = ["rollback-snapshot", "rollback-log"];

#[test]
fn cluster_upgraded_in_mid_rollout_finishes_the_rollout() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        assert_rollout_is_in_first_step(&cluster);

        cluster.finalize();
        assert_rollout_finishes(&cluster);

        let ranker = Ranker::new(&cluster, "rollout");
        ranker.cli("rollback ranker --reason complaints --yes").exits(0);
        ranker.assert_live(1, "80");
    }
}

#[test]
fn waiting_deploy_stage_is_approved_after_finalize() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        cluster.finalize();
        assert_approved_stage_deploys(&cluster);
    }
}

#[test]
fn rolled_back_model_stays_out_after_finalize() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        cluster.finalize();

        for project in ROLLBACK_PROJECTS {
            let ranker = Ranker::new(&cluster, project);
            assert_rolled_back_model_stays_out(&ranker);

            // The release recorded no sources, so only a person can tell that this is a fix.
            ranker.cli("run -f ranker.yaml -p quality=100 -d").exits(0);
            ranker.wait_gate_waiting("ranker-5");
            ranker.cli("gate approve ranker-5 --reason fixed").exits(0);
            ranker.wait_succeeded("ranker-5");
            ranker.assert_live(3, "100");
        }
    }
}

#[test]
fn gate_that_waits_for_a_rolled_back_model_is_approved_after_finalize() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        cluster.finalize();

        for project in ROLLBACK_PROJECTS {
            let ranker = Ranker::new(&cluster, project);
            ranker.cli("gate approve ranker-3 --reason outage").exits(0);
            ranker.wait_succeeded("ranker-3");
            ranker.assert_live(ranker.champion(), "90");
        }
    }
}

#[test]
fn api_keys_authorize_and_deployment_follows_its_alias_after_finalize() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        cluster.finalize();
        assert_api_keys_authorize(&cluster);
        assert_deployment_follows_alias(&cluster);
    }
}

#[test]
fn deployments_continue_before_finalize() {
    for release in Release::since("0.2.0") {
        let cluster = RecordedCluster::start(&release);
        assert_rollout_finishes(&cluster);
        assert_approved_stage_deploys(&cluster);
        assert_api_keys_authorize(&cluster);
        assert_deployment_follows_alias(&cluster);
        for project in ROLLBACK_PROJECTS {
            assert_rolled_back_model_stays_out(&Ranker::new(&cluster, project));
        }
    }
}

fn assert_rollout_is_in_first_step(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "rollout");
    ranker.wait_response(200, "80");
    ranker.wait_response(200, "90");

    let deployment = ranker.json("deploy get ranker");
    assert_eq!(deployment["rollout"]["step"], 1, "{deployment:#}");
    assert_eq!(deployment["revisions"][1]["weight_permille"], 250, "{deployment:#}");
}

/// Cuts the first step's hour short. The second step ends by itself.
fn assert_rollout_finishes(cluster: &RecordedCluster) {
    assert_rollout_is_in_first_step(cluster);

    let ranker = Ranker::new(cluster, "rollout");
    ranker.cli("deploy promote ranker --revision 2 --step 1").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
    assert_eq!(ranker.json("deploy get ranker")["serving_revision"], 2);
}

fn assert_approved_stage_deploys(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "approval");
    ranker.wait_response(200, "80");
    assert_eq!(ranker.revision_count(), 1);

    ranker.cli("approve ranker-2/serve --reason checked").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
}

fn assert_rolled_back_model_stays_out(ranker: &Ranker) {
    ranker.assert_live(1, "80");
    ranker.wait_gate_waiting("ranker-3");

    let refusal = ranker.cli("models alias ranker@candidate 2").exits(4).stderr;
    assert!(refusal.contains("rolled back"), "{refusal}");

    // An unrelated file changes the code, so the same model is trained again.
    fs_err::write(ranker.cluster.path("project/README.md"), "Ranks results.\n").expect("written");
    ranker.cli("run -f ranker.yaml -p quality=90 -d").exits(0);
    ranker.wait_gate_waiting("ranker-4");

    ranker.assert_live(1, "80");
    assert_eq!(ranker.revision_count(), 3, "{}", ranker.project);
}

fn assert_api_keys_authorize(cluster: &RecordedCluster) {
    for name in ["webshop", "mobile"] {
        Ranker::new(cluster, "alias").with_key(name).wait_response(200, "85");
    }

    Ranker::new(cluster, "alias").wait_response(401, "key");
    Ranker::new(cluster, "alias").with_key("revoked").wait_response(401, "key");
}

fn assert_deployment_follows_alias(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "alias").with_key("webshop");
    ranker.assert_live(2, "85");

    ranker.cli("models alias ranker@champion 1 --override-reason undo").exits(0);
    ranker.assert_live(1, "80");
}

/// A client of the pipeline, model and deployment `ranker` in one project.
struct Ranker<'a> {
    cluster: &'a RecordedCluster,
    project: &'a str,
    /// The header line with the API key, or nothing.
    key_header: String,
}

impl<'a> Ranker<'a> {
    fn new(cluster: &'a RecordedCluster, project: &'a str) -> Self {
        Self { cluster, project, key_header: String::new() }
    }

    fn with_key(self, name: &str) -> Self {
        let key = self.cluster.read(&format!("keys/{name}"));
        Self { key_header: format!("authorization: Bearer {}\r\n", key.trim()), ..self }
    }

    fn in_project(&self, arguments: &str) -> String {
        format!("{arguments} --project {}", self.project)
    }

    fn cli(&self, arguments: &str) -> CliOutput {
        self.cluster.cli(&self.in_project(arguments))
    }

    #[track_caller]
    fn json(&self, arguments: &str) -> Value {
        self.cluster.json(&self.in_project(arguments))
    }

    #[track_caller]
    fn wait_succeeded(&self, run: &str) {
        self.cluster.wait_succeeded(&self.in_project(run));
    }

    #[track_caller]
    fn wait_gate_waiting(&self, run: &str) {
        let query = self.in_project(&format!("gate show {run}"));
        self.cluster.wait_field(&query, "/decision", "waiting");
    }

    fn champion(&self) -> u64 {
        let model = self.json("models get ranker");
        let aliases = model["aliases"].as_array().expect("aliases");
        let champion = aliases.iter().find(|alias| alias["name"] == "champion");
        champion.and_then(|alias| alias["version"].as_u64()).expect("a champion")
    }

    fn revision_count(&self) -> usize {
        self.json("deploy get ranker")["revisions"].as_array().expect("revisions").len()
    }

    /// Waits until this model version serves and answers, and checks that it is the champion.
    #[track_caller]
    fn assert_live(&self, version: u64, quality: &str) {
        wait_for(&format!("version {version} to serve"), TIMEOUT, || {
            let deployment = self.json("deploy get ranker");
            let mut revisions = deployment["revisions"].as_array().into_iter().flatten();
            match revisions.find(|revision| revision["number"] == deployment["serving_revision"]) {
                Some(serving) if serving["model_version"] == version => Ok(()),
                _ => Err(deployment.to_string()),
            }
        });

        self.wait_response(200, quality);
        assert_eq!(self.champion(), version, "the champion of {}", self.project);
    }

    /// Waits until the gateway responds with this status and a body that contains `text`.
    #[track_caller]
    fn wait_response(&self, status: u16, text: &str) {
        wait_for(&format!("the response {status} `{text}` in {}", self.project), TIMEOUT, || {
            let response = self.request(&self.ready_url()?).map_err(|error| error.to_string())?;
            let (header, body) = response.split_once("\r\n\r\n").unwrap_or_default();
            let has_status = header.split(' ').nth(1) == Some(&status.to_string());
            if has_status && body.contains(text) { Ok(()) } else { Err(response) }
        });
    }

    /// Returns the deployment's URL once every revision with traffic is ready. Until then, the URL
    /// may have the recorded gateway's port, and failed requests would count against a canary.
    fn ready_url(&self) -> Result<String, String> {
        let deployment = self.json("deploy get ranker");
        let is_ready = (deployment["revisions"].as_array().into_iter().flatten())
            .filter(|revision| revision["weight_permille"] != 0)
            .all(|revision| revision["replicas"][0]["ready"] == true);

        let url = deployment["addresses"][0].as_str().filter(|_| is_ready);
        url.map(str::to_owned).ok_or_else(|| deployment.to_string())
    }

    fn request(&self, url: &str) -> std::io::Result<String> {
        let (host, path) = url.trim_start_matches("http://").split_once('/').expect("a path");
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(scaled_timeout(TIMEOUT)))?;

        let Self { project, key_header, .. } = self;
        let headers = format!("host: {host}\r\nx-runyard-project: {project}\r\n{key_header}");
        write!(stream, "GET /{path}quality HTTP/1.0\r\n{headers}\r\n")?;

        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}
