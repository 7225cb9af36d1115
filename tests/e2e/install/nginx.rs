//! Runs the manual's nginx configuration in front of a coordinator.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use runyard_harness::{Cluster, free_address, scaled_timeout, skip_without, wait_for, write_files};
use serde_json::{Value, json};

use super::BINARY;
use super::release::repository;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps nginx in one process, and its files in one directory.
const MAIN_CONFIG: &str = "daemon off; master_process off; pid nginx.pid; events {}
    http {
        access_log off; client_body_temp_path temp; proxy_temp_path temp;
        fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
        include runyard.conf;
    }";
const PIPELINE: &str = "version: 3\nname: talks\nstages:\n  a: { run: echo hello; sleep 3600 }\n";

/// nginx with its own certificate. It stops on drop.
struct Nginx {
    dir: PathBuf,
    origin: String,
    process: Child,
}

impl Nginx {
    /// Changes only the addresses and the directory in the manual's configuration.
    fn start(cluster: &Cluster) -> Self {
        let (dir, address) = (cluster.folder("nginx"), free_address());
        let page = fs_err::read_to_string(repository().join("docs/guide/install-hosts.md"))
            .expect("the page");
        let config =
            page.split("```").find_map(|block| block.strip_prefix("nginx\n")).expect("a block");
        assert!(config.contains("listen 443") && config.contains("127.0.0.1:7443"), "{config}");
        let config = config
            .replace("127.0.0.1:7443", &cluster.address())
            .replace("listen 443", &format!("listen {address}"))
            .replace("/etc/nginx", &dir.display().to_string());
        let ca = cluster.cli(&dir, &["cert", "ca"]).exits(0).stdout;
        write_files(
            &dir,
            &[("nginx.conf", MAIN_CONFIG), ("runyard.conf", &config), ("runyard-ca.pem", &ca)],
        );
        let request = "req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem \
                       -subj /CN=company -addext subjectAltName=IP:127.0.0.1";
        stdout(Command::new("openssl").args(request.split(' ')).current_dir(&dir));

        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&dir);
        let nginx = Self {
            dir,
            origin: format!("https://{address}"),
            process: command.spawn().expect("it starts"),
        };
        wait_for("nginx", TIMEOUT, || {
            TcpStream::connect(address).map(drop).map_err(|error| error.to_string())
        });
        nginx
    }

    /// Returns a request from a client that trusts only nginx's certificate.
    fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(
            "-sSN --fail-with-body --noproxy * --cacert fullchain.pem -b cookies -c cookies"
                .split(' '),
        );
        curl.args(["--max-time", &scaled_timeout(TIMEOUT).as_secs().to_string()]);
        curl.arg(format!("{}/{path}", self.origin)).current_dir(&self.dir);
        curl
    }

    fn post(&self, path: &str, header: &str, body: &Value) -> Value {
        let flags = ["-H", header, "-H", "content-type: application/json", "-d", &body.to_string()];
        serde_json::from_str(&stdout(self.curl(path).args(flags))).expect("JSON")
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[track_caller]
fn stdout(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "long: starts nginx"]
fn manuals_nginx_configuration_serves_browsers_and_mlflow_clients() {
    if skip_without(&["nginx", "openssl", "curl"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let nginx = Nginx::start(&cluster);
    let origin = format!("origin: {}", nginx.origin);
    assert!(stdout(&mut nginx.curl("")).contains("<html"));
    let link = cluster.cli(cluster.root(), &["open", "--print"]).exits(0).stdout;
    let (_, code) = link.trim().split_once("code=").expect("a link");
    nginx.post("login", &origin, &json!({ "code": code }));

    // A line arrives while its stage runs.
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", PIPELINE)]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let mut follow = nginx.curl(&format!("api/v1/logs/{run}?follow=true"));
    let mut follow = follow.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(follow.stdout.take().expect("a pipe")).lines();
    let has_line = lines.any(|line| line.expect("text").contains("hello"));
    let _ = follow.kill();
    follow.wait().expect("it ends");
    assert!(has_line, "the log was not streamed");
    nginx.post("api/v1/rpc/Runs/Cancel", &origin, &json!({ "run": run }));

    // The artifact exceeds nginx's default limit of 1 MiB.
    let token = cluster.cli(&folder, &["token", "mlflow"]).exits(0).stdout;
    let (api, bearer) =
        ("mlflow/default/api/2.0", format!("authorization: Bearer {}", token.trim()));
    let created =
        nginx.post(&format!("{api}/mlflow/runs/create"), &bearer, &json!({ "experiment_id": "0" }));
    let id = created["run"]["info"]["run_id"].as_str().expect("an ID");
    let path = format!("{api}/mlflow-artifacts/artifacts/0/{id}/artifacts/weights");
    let weights = "w".repeat(3 << 20);
    write_files(&nginx.dir, &[("weights", &weights)]);
    stdout(nginx.curl(&path).args(["-H", &bearer, "-T", "weights"]));
    assert_eq!(stdout(nginx.curl(&path).args(["-H", &bearer])).len(), weights.len());
}
