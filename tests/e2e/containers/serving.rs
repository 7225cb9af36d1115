//! Tests serving models in containers whose servers listen on a fixed port.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use runyard_harness::{scaled_timeout, scored_model_pipeline, scored_model_rows};

use super::*;

/// Both revisions listen on port 80. The first sets its own command; the second uses its image's.
const SERVE: &str = r#"version: 3
name: serve
secrets: KEY
stages:
  serve:
    image: NAMED
    secrets: KEY
    resources: { cpu: 0.1, memory: 100MB }
    deploy:
      name: shop
      model: shop@1
      port: 80
      ready: { path: /which, within: 1m }
      drain: 1s
"#;
const RUN: &str = r#"
      run: |
        cp /which "$RUNYARD_MODEL" && echo "a key of ${#KEY}, $KEY, at $HOST:$PORT"
        exec httpd -f -p "$PORT" -h "$RUNYARD_MODEL"
"#;
const COMMIT_IMAGE: &str = "localhost/served:${{ git.commit }}";
const OWN_COMMAND: &str = r#"CMD ["/bin/sh", "-c", "cp /which $RUNYARD_MODEL; pwd; exec httpd -f -p 80 -h $RUNYARD_MODEL"]"#;

/// Returns the body of the response to a GET request, or an empty string if there is no response.
fn ask(address: &str, path: &str) -> String {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(scaled_timeout(Duration::from_secs(30))))?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    let answer = ask().unwrap_or_default();
    answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default()
}

/// Waits until the gateway's responses come from the container whose `/which` contains `which`.
#[track_caller]
fn serves(cluster: &Cluster, which: &str) {
    let gateway = cluster.gateway().expect("it has one").to_string();
    wait_for(&format!("an answer of the {which}"), OVER, || match ask(&gateway, "/shop/which") {
        said if said == which => Ok(()),
        other => Err(other),
    });
}

#[test]
#[ignore = "long: a rollout in containers"]
fn container_revisions_using_the_same_port_run_side_by_side() {
    let Some(podman) = Podman::here() else { return };
    let mut cluster = podman.builder(1).gateway().start();
    let (model, serve) = (cluster.folder("model"), cluster.folder("serve"));
    write_files(
        &model,
        &[("runyard.yaml", &scored_model_pipeline("shop", "")), ("rows.csv", &scored_model_rows())],
    );
    cluster.cli(&model, &["run", "--wait"]).exits(0);
    let mut set = cluster.command(&serve, &["secrets", "set", "KEY"]);
    let mut set = set.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("it starts");
    set.stdin.take().expect("piped").write_all(b"owl feather").expect("written");
    assert!(set.wait().expect("it ends").success());

    // Each commit has its own image, so the rollback must restore the first one's.
    let release = |run: &str, which: &str, changes: &[&str]| {
        write_files(&serve, &[("runyard.yaml", &(SERVE.replace("NAMED", COMMIT_IMAGE) + run))]);
        let image = format!("localhost/served:{}", images::commit_all(&serve));
        podman.import_with(&image, which, changes);
        cluster.cli(&serve, &["run", "--wait"]).exits(0);
    };
    release(RUN.trim_start_matches('\n'), "first", &[]);
    serves(&cluster, "first");
    let log = cluster.cli(&serve, &["logs", "shop@1/replica[0]", "--no-follow"]);
    assert!(log.stdout.contains("a key of 11, ***, at 0.0.0.0:80"), "{log}");

    release("", "second", &["WORKDIR /etc", OWN_COMMAND]);
    serves(&cluster, "second");
    let log = cluster.cli(&serve, &["logs", "shop@2/replica[0]", "--no-follow"]);
    assert!(log.stdout.contains("/etc"), "its image has a folder of its own: {log}");
    assert_eq!(podman.containers().len(), 2, "the first is kept warm");

    // A restarted agent still knows the replicas' addresses.
    cluster.kill("node-1");
    cluster.start("node-1");
    cluster.wait_session("node-1");
    serves(&cluster, "second");
    let mut forward = cluster.cli_begun(&serve, &["port-forward", "shop@2/replica[0]", "0:80"]);
    let mut stdout = BufReader::new(forward.stdout.take().expect("piped"));
    let mut first_line = String::new();
    stdout.read_line(&mut first_line).expect("a line");
    let local_address = first_line.split(' ').next().expect("an address");
    assert_eq!(ask(local_address, "/which"), "second", "{first_line}");

    cluster.cli(&serve, &["rollback", "shop", "--reason", "it is dull"]).exits(0);
    serves(&cluster, "first");
    cluster.cli(&serve, &["deploy", "rm", "shop", "--yes"]).exits(0);
    wait_for("no container", OVER, || match podman.containers() {
        left if left.is_empty() => Ok(()),
        left => Err(left.join(", ")),
    });
}

#[test]
fn readiness_command_runs_inside_the_container() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.builder(1).gateway().start();
    let folder = cluster.folder("serve");
    // Only the image has `/which`, and only the stage's environment has the secret.
    let check = r#"exec: 'test -e /which && test "$KEY" = "owl feather"'"#;
    let pipeline = SERVE.replace("path: /which", check);
    let pipeline = pipeline.replace("NAMED", IMAGE) + RUN.trim_start_matches('\n');
    write_files(&folder, &[("runyard.yaml", &pipeline), ("model/weights", "1")]);
    cluster.set_secret("KEY", "owl feather");
    cluster.cli(&folder, &["models", "add", "shop", "model"]).exits(0);
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    serves(&cluster, "first");
}

const SERVED_EVALUATION: &str = r#"version: 3
name: shop
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out; cp scores.csv out
    outputs: { model: { path: out, type: model } }
  eval:
    image: IMAGE
    evaluates: { model: train.model }
    server: serve
    run: wget -O rows.csv "$RUNYARD_SERVER_URL/scores.csv"
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: shop@champion, if-none: absolute }
      checks: { accuracy: { metric: score, min: 0.3 } }
      promote: { model: train.model, to: shop@champion }
  serve:
    needs: gate
    image: IMAGE
    deploy:
      name: shop
      model: shop@champion
      port: 80
      ready: { exec: "wget -O - http://127.0.0.1/scores.csv" }
      run: echo "at $HOST:$PORT"; exec httpd -f -p "$PORT" -h "$RUNYARD_MODEL"
"#;

#[test]
#[ignore = "long: starts two containers"]
fn evaluation_in_a_container_reaches_a_server_with_its_own_network() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let (folder, pipeline) = (cluster.folder("shop"), SERVED_EVALUATION.replace("IMAGE", IMAGE));
    write_files(&folder, &[("runyard.yaml", &pipeline), ("scores.csv", &scored_model_rows())]);

    cluster.cli(&folder, &["run", "--wait", "--no-promote"]).exits(0);
    wait_said(&cluster, "shop-1/eval", "server | at 0.0.0.0:80");

    // This server answers from the code snapshot.
    write_files(&folder, &[("runyard.yaml", &pipeline.replace("-h \"$RUNYARD_MODEL\"", "-h ."))]);
    cluster.cli(&folder, &["run", "--wait", "--no-promote"]).exits(8);
    let is_reported = [("shop-1", 0), ("shop-2", 8)].map(|(run, code)| {
        cluster.cli(&folder, &["gate", "show", run]).exits(code).stdout.contains("opened no file")
    });
    assert_eq!(is_reported, [false, true]);
    assert_eq!(podman.containers(), Vec::<String>::new());
}
