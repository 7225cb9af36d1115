//! Sends commands and requests to the `ranker` of a recorded project.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use runyard_harness::{CliOutput, scaled_timeout, wait_for};
use serde_json::Value;

use crate::cluster::{RecordedCluster, TIMEOUT};
use crate::live::task;

/// A client of the pipeline, model and deployment `ranker` in one project.
pub(crate) struct Ranker<'a> {
    cluster: &'a RecordedCluster,
    pub(crate) project: &'a str,
    /// The project's own copy of the pipelines, so that its edits reach no other check.
    pub(crate) checkout: PathBuf,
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

        Self { cluster, project, checkout, key_header: String::new() }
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

    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        self.cluster.json(&self.in_project(arguments))
    }

    #[track_caller]
    pub(crate) fn wait_succeeded(&self, run: &str) {
        self.cluster.wait_succeeded(&self.in_project(run));
    }

    #[track_caller]
    pub(crate) fn wait_gate_waiting(&self, run: &str) {
        let query = self.in_project(&format!("gate show {run}"));
        self.cluster.wait_field(&query, "/decision", "waiting");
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
        self.json("deploy get ranker")["revisions"].as_array().expect("revisions").len()
    }

    /// Waits until this model version serves and answers, and checks that it is the champion.
    #[track_caller]
    pub(crate) fn assert_live(&self, version: u64, quality: &str) {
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
