//! Tests the example that imports the history of an MLflow server.

use runyard_harness::{Cluster, write_files};

use super::mlflow::{LaptopLogin, mlflow_python};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const IMPORTER: &str = include_str!("../../../examples/mlflow-import/import_mlflow.py");
const SCENARIO: &str = include_str!("mlflow_import/scenario.py");

#[test]
#[ignore = "long: starts an MLflow server"]
fn import_that_is_interrupted_after_each_write_copies_everything_once() {
    let Some(python) = mlflow_python(3) else { return };
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("import");
    write_files(&folder, &[("import_mlflow.py", IMPORTER), ("scenario.py", SCENARIO)]);

    let laptop = LaptopLogin::of(&cluster, "/mlflow/default");
    let imported = laptop.python(&python, &folder, &["scenario.py"]).exits(0);

    let command = ["models", "alias", "iris-forest@champion", "2", "--project", "default"];
    let line = format!("runyard {}  # version 4 in MLflow", command.join(" "));
    assert!(imported.stdout.contains(&line), "{imported}");
    cluster.cli(&folder, &command).exits(0);
}
