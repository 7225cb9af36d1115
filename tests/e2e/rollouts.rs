//! Tests rollouts on a single device, which fits only one revision: replacing the serving revision,
//! failing and retrying, and rolling back with no warm revision.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_harness::{
    CliOutput, Cluster, scored_model_pipeline, scored_model_rows, wait_for, write_files,
};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(180);

/// The server of the second revision never starts.
const SERVED: &str = r#"  serve:
    needs: gate
    resources: { gpu: 1 }
    deploy:
      name: shop
      model: shop@champion
      run: echo "version $RUNYARD_MODEL_VERSION begins"; test "${RUNYARD_TASK%/*}" != shop@2 && exec python3 -S -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /kind, within: 1m }
      drain: 1s
"#;

struct Shop {
    cluster: Cluster,
    folder: PathBuf,
}

impl Shop {
    fn says(&self, args: &[&str]) -> CliOutput {
        self.cluster.cli(&self.folder, args)
    }

    /// Waits until `version` is serving, and returns the deployment.
    fn serves(&self, version: u64) -> Value {
        wait_for("the version that serves", PATIENCE, || {
            let said = self.says(&["deploy", "get", "shop", "-o", "json"]);
            if said.code != Some(0) {
                return Err(said.to_string());
            }
            let shop = said.json();
            let revisions = shop["revisions"].as_array().cloned().unwrap_or_default();
            let serving = revisions.iter().find(|r| r["number"] == shop["serving_revision"]);
            match serving.is_some_and(|r| r["model_version"] == version) {
                true => Ok(shop),
                false => Err(shop.to_string()),
            }
        })
    }
}

fn repository(folder: &Path) {
    write_files(
        folder,
        &[
            ("runyard.yaml", &scored_model_pipeline("shop", SERVED)),
            ("rows.csv", &scored_model_rows()),
        ],
    );
}

#[test]
fn rollouts_with_capacity_for_one_revision_replace_roll_back_and_retry() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(1).gateway().start();
    let folder = cluster.folder("repository");
    repository(&folder);
    let mut shop = Shop { cluster, folder };
    shop.says(&["run", "--wait"]).exits(0);
    shop.serves(1);

    // The next rollout warns that it stops the current revision, and its server fails to start.
    let told = "not enough capacity for two revisions of shop: revision 1 will be stopped";
    let plan = shop.says(&["plan", "-p", "kind=two"]).exits(0);
    assert!(format!("{}{}", plan.stdout, plan.stderr).contains(told), "{plan}");
    let failed = shop.says(&["run", "--wait", "-p", "kind=two", "-o", "markdown"]);
    assert_ne!(failed.code, Some(0), "{failed}");
    assert!(failed.stderr.contains(told), "{failed}");
    for said in [failed, shop.says(&["logs", "shop-2"]), shop.says(&["why", "shop-2"])] {
        assert!(said.stdout.contains("version 2 begins"), "the server's log is missing in {said}");
    }
    let back = shop.serves(1);
    let list = shop.says(&["deploy", "ls"]).exits(0);
    assert!(list.stdout.contains("revision 2 failed"), "the past stands beside it: {list}");
    assert_eq!(
        (&back["serving_revision"], &back["state"]),
        (&3.into(), &"serving".into()),
        "{back}"
    );

    let why = shop.says(&["why", "shop@2/replica[0]"]).exits(0);
    assert!(why.stdout.contains("exit code 1"), "{why}");
    let events = shop.says(&["events", "shop"]).exits(0);
    assert!(events.stdout.contains("shop revision 2"), "{events}");

    // On retry, the gate promotes the same model again, and that version is deployed.
    shop.says(&["retry", "shop-2"]).exits(0);
    let run = shop.cluster.wait_over("shop-2", PATIENCE);
    assert_eq!(run["state"], "succeeded", "{run}");
    shop.serves(2);
    let why = shop.says(&["why", "shop@champion"]).exits(0);
    assert!(why.stdout.contains("kind=two"), "{why}");

    // A partial run takes its upstream results from the cache, or is refused.
    shop.says(&["run", "--wait", "--from", "gate", "-p", "kind=two"]).exits(0);
    let refused = shop.says(&["run", "--wait", "--from", "gate", "-p", "kind=new"]);
    assert_ne!(refused.code, Some(0), "{refused}");
    assert!(refused.stderr.contains("results of stage train"), "{refused}");

    // No revision is warm, so the first version is restarted.
    let told = shop.says(&["rollback", "shop", "--reason", "it is dull"]).exits(0);
    assert!(told.stderr.contains("so it restarts as revision"), "{told}");
    shop.serves(1);
    let why = shop.says(&["why", "shop@champion"]).exits(0);
    assert!(why.stdout.contains("it is dull"), "{why}");

    shop.says(&["deploy", "rm", "shop", "--yes"]).exits(0);
    let left = shop.says(&["deploy", "ls", "-q"]).exits(0);
    assert_eq!(left.stdout, "", "{left}");
    shop.cluster.stop();
}
