//! Compares the coordinator's responses with those of a real `mlflow server` to the same requests.

use runyard_harness::{Cluster, write_files};

use super::mlflow::{LaptopLogin, mlflow_python};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

#[test]
#[ignore = "long: starts an MLflow server"]
fn responses_match_a_real_mlflow_server_field_by_field() {
    let Some(python) = mlflow_python(3) else { return };
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("conformance");
    let compare = ("compare.py", include_str!("conformance/compare.py"));
    write_files(&folder, &[compare, ("calls.py", include_str!("conformance/calls.py"))]);
    let laptop = LaptopLogin::of(&cluster, "/mlflow/default");
    let said = laptop.python(&python, &folder, &["compare.py"]).exits(0);
    assert!(said.stdout.contains(" calls, 0 differences"), "{said}");
}
