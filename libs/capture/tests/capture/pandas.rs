use std::path::Path;
use std::process::Command;

use runyard_capture::record::RequestRecord;
use runyard_capture::{RECENT_FILE, RowRange, SCHEMA_FILE, update_recent};
use runyard_testkit::skip;

use crate::{Dataset, label, request};

const CHECKS: &str = r#"
import datasets
import pandas as pd

def values(column):
    return [None if pd.isna(value) else value for value in column]

rows = pd.read_parquet("version")
assert values(rows["request_id"]) == ["a", "b", "c", "d"], rows
assert rows["time"][0] == pd.Timestamp("2027-01-15 08:00:00.001", tz="UTC")
assert rows["x"].dtype == "float64" and values(rows["x"]) == [1, 2**53, 0.5, None]
assert values(rows["extra"]) == [None, None, '{"prediction":"yes"}', '{"x":"n/a"}']
assert values(rows["customer"]) == ["7", "7.5", "9007199254740993", "c-1"]
assert values(rows["prediction"]) == [1, 1, None, None]
assert values(rows["label"]) == [1, 2, 0.5, None]
assert values(rows["request.__filename"]) == [None, 1, None, None]
assert values(rows["request..é/a.b"]) == [None, None, "ü", None]

assert values(pd.read_parquet("selection")["label"]) == [1, 2, 0.5]
assert list(datasets.load_dataset("selection", cache_dir="cache")["train"]["x"]) == [1, 2**53, 0.5]
assert values(pd.read_parquet("unlabelled")["label"]) == [None]
assert pd.read_parquet("expired").empty
"#;

#[test]
#[ignore = "long: needs pandas, pyarrow and datasets"]
fn pandas_reads_a_folder_whose_types_widen_between_files() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON does not name a Python with pandas and datasets");
    };
    let directory = tempfile::tempdir().unwrap();
    let folder = |name: &str| directory.path().join(name);

    let mut dataset = Dataset::default();
    let periods = [
        ("a", r#"{"x":true,"customer":7}"#, "true", Some("true")),
        ("b", r#"{"x":9007199254740992,"customer":7.5,"__filename":1}"#, "1", Some("2")),
        ("c", r#"{"x":0.5,"customer":9007199254740993,".é/a.b":"ü"}"#, r#""yes""#, Some("0.5")),
        ("d", r#"{"x":"n/a","customer":"c-1"}"#, "null", None),
    ];
    for (time_ms, (id, body, answer, truth)) in (1_800_000_000_001..).zip(periods) {
        let answer = Some(answer.to_owned());
        dataset.append(&[RequestRecord { answer, ..request(id, time_ms, body) }]);
        if let Some(truth) = truth {
            dataset.join_table(None, &[label(id, truth)]).unwrap();
        }
    }

    write_version(&dataset, &folder("version"));
    write_files(&dataset.select(RowRange::default()).unwrap(), &folder("selection"));
    write_version(&Dataset::of(&[request("a", 1, "{}")]), &folder("unlabelled"));
    write_version(&Dataset { files: Default::default(), ..dataset }, &folder("expired"));

    let mut command = Command::new(python);
    command.args(["-c", CHECKS]).current_dir(&directory);
    let output = command.env("HF_HUB_OFFLINE", "1").env("HF_HOME", folder("hf")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn write_version(dataset: &Dataset, folder: &Path) {
    write_files(dataset, folder);
    std::fs::write(folder.join(SCHEMA_FILE), dataset.schema.to_file().unwrap()).unwrap();
    let recent = update_recent(&[], &[request("a", 1, "{}")], 0).unwrap();
    std::fs::write(folder.join(RECENT_FILE), recent).unwrap();
}

fn write_files(dataset: &Dataset, folder: &Path) {
    std::fs::create_dir(folder).unwrap();
    for (name, bytes) in &dataset.files {
        std::fs::write(folder.join(name), bytes).unwrap();
    }
}
