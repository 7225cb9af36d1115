//! Real uvicorn and MLflow servers under steady requests: everyday changes fail no request, and each
//! kind of dead revision is rolled back.

use std::cell::Cell;
use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster};

use super::fixture::{BINARY, HEADER, Shop, TIMEOUT};
use super::programs::{ml_environment, run};
use super::staying_up::ready_replicas;
use super::traffic::{Request, SteadyTraffic, chat, invoke, post};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// A deployment on three nodes with one GPU each.
struct RealServer {
    shop: Shop,
    venv: String,
    /// The keys of `deploy:` that start the server.
    server_keys: &'static str,
    /// A Python program that saves a model with the behaviour in its argument to `model/`.
    save_model: &'static str,
    model_version: Cell<u32>,
}

impl RealServer {
    fn start(server_keys: &'static str, save_model: &'static str) -> Option<Self> {
        let venv = ml_environment()?;
        let shop = Shop::on(Cluster::builder(BINARY).agents(3).gpus(1).gateway().start());
        shop.write(&[("server.py", include_str!("uvicorn_server.py")), (".gitignore", "model/")]);
        Some(Self { shop, venv, server_keys, save_model, model_version: Cell::new(1) })
    }

    fn add_model(&self, behaviour: &str) {
        fs_err::remove_dir_all(self.shop.folder.join("model")).expect("the last model");
        let python = format!("{}/bin/python", self.venv);
        run(&self.shop.folder, &python, &["-c", self.save_model, behaviour]).exits(0);

        self.shop.cli(&["models", "add", "shop", "model"]).exits(0);
        self.model_version.set(self.model_version.get() + 1);
    }

    /// Deploys the newest model. Returns the run's exit code and output.
    fn deploy(&self, replicas: u32, hold: &str) -> (Option<i32>, String) {
        let Self { venv, server_keys, .. } = self;
        let stage = format!(
            "  serve:
    python: {{ venv: {venv} }}
    resources: {{ gpu: 1 }}
    code: [server.py]
    deploy:
      {server_keys}
      name: shop
      model: shop@{}
      replicas: {replicas}
      rollout: {{ steps: [50%], hold: {hold}, min-requests: 20 }}
      keep-warm: 0s
      drain: 5s
",
            self.model_version.get()
        );
        self.shop.write(&[("runyard.yaml", &format!("{HEADER}{stage}"))]);

        let output = self.shop.cli(&["run", "--wait"]);
        (output.code, output.to_string())
    }

    fn wait_for_replicas(&self, count: usize) {
        self.shop.wait_until("the replicas", |shown| ready_replicas(shown).len() == count);
    }

    fn change_everyday_things(&mut self) {
        self.add_model("good");
        let (code, output) = self.deploy(2, "1s");
        assert_eq!(code, Some(0), "{output}");
        self.wait_for_replicas(2);

        let traffic = SteadyTraffic::start(self.shop.gateway(), invoke);
        assert_eq!(self.deploy(3, "1s").0, Some(0));
        self.wait_for_replicas(3);
        self.shop.cli(&["deploy", "scale", "shop", "1"]).exits(0);
        self.wait_for_replicas(1);
        assert_eq!(self.deploy(2, "1s").0, Some(0));
        self.wait_for_replicas(2);
        traffic.assert_none_failed("scaling");

        let traffic = SteadyTraffic::start(self.shop.gateway(), invoke);
        self.add_model("better");
        let (code, output) = self.deploy(2, "1s");
        assert_eq!(code, Some(0), "{output}");
        traffic.assert_none_failed("the rollout");

        let traffic = SteadyTraffic::start(self.shop.gateway(), invoke);
        for node in NODES {
            self.shop.cli(&["nodes", "drain", node, "--wait"]).exits(0);
            self.wait_for_replicas(2);
            self.shop.cli(&["nodes", "uncordon", node]).exits(0);
        }
        traffic.assert_none_failed("the drains");

        let traffic = SteadyTraffic::start(self.shop.gateway(), invoke);
        self.shop.cluster.kill(COORDINATOR);
        self.shop.cluster.start(COORDINATOR);
        self.wait_for_replicas(2);
        traffic.assert_none_failed("the coordinator's restart");

        let events = self.shop.cli(&["events", "shop"]).stdout;
        assert!(!events.contains("before a replacement is ready"), "{events}");
    }

    /// Rolls out a model that fails every `request`, and checks that the old one serves again.
    fn assert_rolled_back(&self, behaviour: &str, request: Request) {
        self.add_model(behaviour);
        let traffic = SteadyTraffic::start(self.shop.gateway(), request);
        let (code, output) = self.deploy(2, "2m");
        traffic.stop();
        assert!(code == Some(1) && output.contains("rolled back"), "{behaviour}: {output}");

        let restored =
            self.shop.wait_until("the old replicas", |shown| ready_replicas(shown).len() == 2);
        assert_eq!(restored["serving_revision"], 2, "{behaviour}");
        SteadyTraffic::start(self.shop.gateway(), invoke).assert_none_failed(behaviour);
        self.shop.cli(&["unpin", "shop", "--yes"]).exits(0);
    }
}

#[test]
#[ignore = "long: needs uvicorn and FastAPI"]
fn uvicorn_stays_up_through_changes_and_its_dead_revisions_are_rolled_back() {
    let keys = "run: exec python server.py\n      ready: /health\n      watch: { fields: [label] }";
    let save = "import os, sys; os.mkdir('model'); open('model/behaviour', 'w').write(sys.argv[1])";
    let Some(mut server) = RealServer::start(keys, save) else { return };
    server.change_everyday_things();

    server.assert_rolled_back("raises", invoke);
    server.assert_rolled_back("refuses", invoke);
    server.assert_rolled_back("error-event", |gateway| post(gateway, "stream", "", TIMEOUT));
    server.assert_rolled_back("raises-in-websocket", chat);
    server.assert_rolled_back("hangs", |gateway| {
        post(gateway, "invocations", "", Duration::from_secs(2))
    });
    server.assert_rolled_back("wrong-label", |gateway| {
        post(gateway, "invocations", "accept-encoding: gzip\r\n", TIMEOUT)
    });
    server.shop.stop();
}

#[test]
#[ignore = "long: needs MLflow"]
fn mlflow_stays_up_through_changes_and_a_model_that_raises_is_rolled_back() {
    let save = include_str!("mlflow_pyfunc.py");
    let Some(mut server) = RealServer::start("preset: mlflow", save) else { return };
    server.change_everyday_things();

    server.assert_rolled_back("raises", invoke);
    server.shop.stop();
}
