//! A cluster with a gateway, the model `shop@1`, and a pipeline that deploys it as `shop`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, scaled_timeout, wait_for, write_files};
use serde_json::Value;

pub(super) const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The start of a pipeline file, up to its first stage.
pub(super) const HEADER: &str = "version: 3\nname: shop\nparams: { mode: one }\nstages:\n";

pub(super) struct Shop {
    pub(super) cluster: Cluster,
    pub(super) folder: PathBuf,
}

impl Shop {
    /// Starts a cluster whose pipeline runs `server.py` with these further keys of `deploy:`.
    pub(super) fn start(settings: &[&str]) -> Self {
        let shop = Self::on(Cluster::builder(BINARY).agents(1).gateway().start());
        shop.configure(&[&["run: exec python3 -S server.py"], settings].concat());
        shop
    }

    /// Like [`Self::start`], on a node with this many GPUs, of which each replica takes one.
    pub(super) fn with_gpus(gpus: u8, settings: &[&str]) -> Self {
        let shop = Self::on(Cluster::builder(BINARY).agents(1).gpus(gpus.into()).gateway().start());
        shop.configure(
            &[settings, &["run: exec python3 -S server.py\n    resources: { gpu: 1 }"]].concat(),
        );
        shop
    }

    /// Adds a model version and points `shop@live` to it.
    pub(super) fn add_live_model(&self, weights: &str) {
        self.write(&[("model/weights", weights)]);
        self.cli(&["models", "add", "shop", "model", "--alias", "live"]).exits(0);
    }

    /// Adds the model and `server.py` to a running cluster.
    pub(super) fn on(cluster: Cluster) -> Self {
        let shop = Self { folder: cluster.folder("repository"), cluster };
        shop.write(&[("server.py", include_str!("server.py")), ("model/weights", "1")]);
        shop.cli(&["models", "add", "shop", "model"]).exits(0);
        shop
    }

    /// Writes a pipeline with one stage, whose `deploy:` has these keys besides its name and model.
    pub(super) fn configure(&self, settings: &[&str]) {
        let keys = [&["name: shop", "model: shop@1"], settings].concat().join("\n      ");
        self.write(&[("runyard.yaml", &format!("{HEADER}  serve:\n    deploy:\n      {keys}\n"))]);
    }

    pub(super) fn write(&self, files: &[(&str, &str)]) {
        write_files(&self.folder, files);
    }

    pub(super) fn cli(&self, args: &[&str]) -> CliOutput {
        self.cluster.cli(&self.folder, args)
    }

    /// Runs the pipeline to its successful end. Each `mode` gives another revision.
    pub(super) fn deploy(&self, mode: &str) {
        self.cli(&["run", "--wait", "-p", &format!("mode={mode}")]).exits(0);
    }

    /// Submits the pipeline without waiting.
    pub(super) fn submit(&self, mode: &str) {
        self.cli(&["run", "--detach", "-p", &format!("mode={mode}")]).exits(0);
    }

    /// Waits until the JSON of `deploy get shop` meets the condition, and returns it.
    pub(super) fn wait_until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, TIMEOUT, || {
            let shown = self.cli(&["deploy", "get", "shop", "-o", "json"]);
            let deployment = (shown.code == Some(0)).then(|| shown.json());
            deployment.filter(&condition).ok_or_else(|| shown.to_string())
        })
    }

    /// Sends requests until a command's output contains `text`.
    pub(super) fn send_until(&self, query: &str, command: &[&str], text: &str) {
        wait_for(text, TIMEOUT, || {
            for _ in 0..20 {
                let answer = predict(self.gateway(), query, &[]);
                assert_eq!(answer.0, 200, "{answer:?}");
            }
            let shown = self.cli(command);
            if shown.stdout.contains(text) { Ok(()) } else { Err(shown.to_string()) }
        });
    }

    /// Sends requests until one is answered by the revision with this `mode`.
    pub(super) fn wait_for_mode(&self, mode: &str) {
        wait_for(mode, TIMEOUT, || match predict(self.gateway(), "", &[]) {
            (200, body) if body["mode"] == mode => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    pub(super) fn assert_prints(&self, command: &[&str], text: &str) {
        let shown = self.cli(command);
        assert!(shown.to_string().contains(text), "`{text}` is missing in {shown}");
    }

    pub(super) fn gateway(&self) -> SocketAddr {
        self.cluster.gateway().expect("the cluster has a gateway")
    }

    pub(super) fn stop(mut self) {
        self.cluster.stop();
    }
}

/// Sends a POST, which gateways do not repeat, to `/shop/predict`. Returns the status and the JSON
/// body, or else its text.
pub(super) fn predict(gateway: SocketAddr, query: &str, headers: &[&str]) -> (u16, Value) {
    predict_at(gateway, "shop", query, headers)
}

pub(super) fn predict_at(
    gateway: SocketAddr,
    deployment: &str,
    query: &str,
    headers: &[&str],
) -> (u16, Value) {
    send(gateway, &format!("POST /{deployment}/predict?{query}"), headers)
}

/// Sends a request without a body. `method_and_path` starts its request line.
pub(super) fn send(gateway: SocketAddr, method_and_path: &str, headers: &[&str]) -> (u16, Value) {
    let mut stream = TcpStream::connect(gateway).expect("the gateway accepts");
    stream.set_read_timeout(Some(scaled_timeout(TIMEOUT))).expect("a timeout");
    let fixed = ["host: localhost", "connection: close", "content-length: 0"];
    let headers = [&fixed, headers].concat().join("\r\n");
    let request = format!("{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let status = head[9..12].parse().expect("a status");
    (status, serde_json::from_str(body).unwrap_or_else(|_| body.into()))
}
