//! Sends commands and requests to the `ranker` of a recorded project.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use runyard_harness::{CliOutput, scaled_timeout, wait_for};
use serde_json::Value;

use crate::cluster::{RecordedCluster, TIMEOUT, set_version_3};
use crate::live::task;

/// A client of the pipeline, model and deployment `ranker` in one project.
pub(crate) struct Ranker<'a> {
    cluster: &'a RecordedCluster,
    pub(crate) project: &'a str,
    /// The project's own copy of the pipelines, so that its edits reach no other check.
    pub(crate) checkout: PathBuf,
    /// The deployment's name, which is `ranker` unless the project has several.
    deployment: &'a str,
    /// The header line with the API key, or nothing.
    key_header: String,
}

impl<'a> Ranker<'a> {
    pub(crate) fn new(cluster: &'a RecordedCluster, project: &'a str) -> Self {
        let checkout = cluster.path(&format!("checkout-{project}"));
        if !checkout.exists() {
            let copied =
                Command::new("cp").arg("-a").arg(cluster.path("project")).arg(&checkout).status();
            assert!(copied.expect("cp starts").success());
        }

        Self::in_checkout(cluster, project, checkout)
    }

    /// Returns a client that works in the directory where the release ran `init` for this project.
    pub(crate) fn adopted(cluster: &'a RecordedCluster, project: &'a str) -> Self {
        Self::in_checkout(cluster, project, cluster.path(&format!("adopted/{project}/ranker")))
    }

    /// Returns a client that works in the directory from which the release submitted this project's files.
    pub(crate) fn with_own_files(cluster: &'a RecordedCluster, project: &'a str) -> Self {
        Self::in_checkout(cluster, project, cluster.path(&format!("checkouts/{project}")))
    }

    fn in_checkout(cluster: &'a RecordedCluster, project: &'a str, checkout: PathBuf) -> Self {
        Self { cluster, project, checkout, deployment: "ranker", key_header: String::new() }
    }

    pub(crate) fn with_deployment(self, deployment: &'a str) -> Self {
        Self { deployment, ..self }
    }

    pub(crate) fn with_key(self, name: &str) -> Self {
        let key = self.cluster.read(&format!("keys/{name}"));
        Self { key_header: format!("authorization: Bearer {}\r\n", key.trim()), ..self }
    }

    fn in_project(&self, arguments: &str) -> String {
        format!("{arguments} --project {}", self.project)
    }

    pub(crate) fn cli(&self, arguments: &str) -> CliOutput {
        self.cluster.cli_in(&self.checkout, &self.in_project(arguments))
    }

    /// Gives a pipeline of the checkout version 3, and submits it without waiting.
    #[track_caller]
    pub(crate) fn upgrade_and_submit(&self, file: &str, flags: &str) {
        set_version_3(&self.checkout.join(file));
        self.cli(&format!("run -f {file} {flags} -d")).exits(0);
    }

    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        self.cluster.json(&self.in_project(arguments))
    }

    #[track_caller]
    pub(crate) fn wait_succeeded(&self, run: &str) {
        self.cluster.wait_succeeded(&self.in_project(run));
    }

    #[track_caller]
    pub(crate) fn wait_state(&self, run: &str, state: &str) {
        self.cluster.wait_field(&self.in_project(&format!("describe {run}")), "/state", state);
    }

    #[track_caller]
    pub(crate) fn wait_gate_waiting(&self, run: &str) {
        self.wait_decision(run, "waiting");
    }

    #[track_caller]
    pub(crate) fn wait_decision(&self, run: &str, decision: &str) {
        let query = self.in_project(&format!("gate show {run}"));
        self.cluster.wait_field(&query, "/decision", decision);
    }

    pub(crate) fn decision_record(&self, run: &str) -> Value {
        // The exit code depends on the verdict.
        let gate = self.cli(&format!("gate show {run} -o json")).json();
        serde_json::from_str(gate["record_json"].as_str().expect("a record")).expect("JSON")
    }

    /// Checks one condition of the gate's first check. `figures` are the candidate's and the baseline's.
    #[track_caller]
    pub(crate) fn assert_compared(&self, run: &str, kind: &str, verdict: &str, figures: [f64; 2]) {
        let record = self.decision_record(run);
        let mut conditions = record["checks"][0]["conditions"].as_array().into_iter().flatten();
        let condition = conditions.find(|condition| condition["kind"] == kind).expect(kind);

        assert_eq!(condition["verdict"], verdict, "{}: {record:#}", self.project);
        for (side, expected) in ["candidate", "champion"].into_iter().zip(figures) {
            let is_equal = condition[side].as_f64().is_some_and(|it| (it - expected).abs() < 1e-9);
            assert!(is_equal, "{side} is not {expected} in {}: {condition:#}", self.project);
        }
    }

    /// Replaces a text that a file of the checkout must have.
    #[track_caller]
    pub(crate) fn edit(&self, file: &str, old: &str, new: &str) {
        let path = self.checkout.join(file);
        let text = fs_err::read_to_string(&path).expect("a file of the checkout");
        assert!(text.contains(old), "{file} lacks `{old}`");
        fs_err::write(path, text.replace(old, new)).expect("written");
    }

    #[track_caller]
    pub(crate) fn assert_cached(&self, run: &str, stages: &[&str]) {
        let run = self.json(&format!("describe {run}"));
        for stage in stages {
            assert_eq!(task(&run, stage)["cached"], true, "{:#}", task(&run, stage));
        }
    }

    #[track_caller]
    pub(crate) fn assert_logged(&self, task: &str, line: &str) {
        let log = self.cli(&format!("logs {task}")).exits(0).stdout;
        assert!(log.contains(&format!("{line}\n")), "{task} in {}: {log}", self.project);
    }

    pub(crate) fn champion(&self) -> u64 {
        let model = self.json("models get ranker");
        let aliases = model["aliases"].as_array().expect("aliases");
        let champion = aliases.iter().find(|alias| alias["name"] == "champion");
        champion.and_then(|alias| alias["version"].as_u64()).expect("a champion")
    }

    pub(crate) fn revision_count(&self) -> usize {
        self.get_deployment()["revisions"].as_array().expect("revisions").len()
    }

    fn get_deployment(&self) -> Value {
        self.json(&format!("deploy get {}", self.deployment))
    }

    /// Waits until this model version serves and answers, and checks that it is the champion.
    #[track_caller]
    pub(crate) fn assert_live(&self, version: u64, quality: &str) {
        self.assert_serves(version, quality);
        assert_eq!(self.champion(), version, "the champion of {}", self.project);
    }

    /// Waits until this model version serves and answers.
    #[track_caller]
    pub(crate) fn assert_serves(&self, version: u64, quality: &str) {
        wait_for(&format!("version {version} to serve"), TIMEOUT, || {
            let deployment = self.get_deployment();
            let mut revisions = deployment["revisions"].as_array().into_iter().flatten();
            match revisions.find(|revision| revision["number"] == deployment["serving_revision"]) {
                Some(serving) if serving["model_version"] == version => Ok(()),
                _ => Err(deployment.to_string()),
            }
        });

        self.wait_response(200, quality);
    }

    /// Waits until the gateway responds with this status and a body that contains `text`.
    #[track_caller]
    pub(crate) fn wait_response(&self, status: u16, text: &str) {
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
        let deployment = self.get_deployment();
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
