//! Tests that a shim records which files of the host its stage opens.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::common::{Yard, ended};
use runyard_runtime::{HostReads, WorkerSpec};
use runyard_testkit::skip;

#[test]
fn shim_tells_read_files_from_listed_folders_and_written_files() {
    let yard = Yard::new();
    let data = yard.path().canonicalize().expect("it is there").join("data");
    for file in ["read", "unread", "listed/a", "excepted/a"] {
        std::fs::create_dir_all(data.join(file).parent().expect("a parent")).expect("made");
        std::fs::write(data.join(file), "1\n").expect("written");
    }

    let script = format!(
        "cd {}; cat read excepted/a; ls listed; echo 2 >new; mv new renamed; cat renamed",
        data.display()
    );
    let watch_host_except = vec![data.join("excepted")];
    let worker = yard.start(&WorkerSpec { watch_host_except, ..yard.script(&script) });
    let status = ended(&worker);
    let reads = HostReads::load(worker.path(), &status);
    if reads.unwatched.iter().any(|folder| data.starts_with(folder)) {
        return skip(format!("fanotify needs root and namespaces: {}", status.isolation_report));
    }

    let in_data = |paths: &BTreeSet<PathBuf>| -> Vec<PathBuf> {
        paths.iter().filter(|path| path.starts_with(&data)).cloned().collect()
    };
    assert_eq!(in_data(&reads.files), [data.join("read")]);
    assert_eq!(in_data(&reads.folders), [data.join("listed")]);
    assert!(reads.written.contains(&data.join("renamed")), "{reads:?}");
}
