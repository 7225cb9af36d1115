//! Tests which GPUs a stage can open, using stand-ins for the driver's device files.

use std::path::PathBuf;

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use runyard_harness::skip;

use super::*;

/// A host number that gives device file names used by no other test.
const HOST: u32 = 7;

/// Device files equivalent to `/dev/null` at the paths of two GPUs. They are removed on drop.
struct Files([PathBuf; 2]);

impl Files {
    fn make() -> Option<Self> {
        let files = Self([0, 1].map(|index| format!("/dev/nvidia{}", 100 * HOST + index).into()));
        let make = |file: &PathBuf| {
            let _ = std::fs::remove_file(file);
            mknod(file, SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(1, 3)).is_ok()
                && std::fs::File::open(file).is_ok()
        };
        files.0.iter().all(make).then_some(files)
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        for file in &self.0 {
            let _ = std::fs::remove_file(file);
        }
    }
}

#[test]
fn a_stage_can_open_the_gpus_that_it_was_given_and_no_others() {
    let Some(files) = Files::make() else {
        return skip("no device files can be made here");
    };
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let host = Host::join(&cluster, HOST, 2);
    cluster.wait_nodes("ready", 1);
    let node = host.node(&cluster);
    if node.to_string().contains("device limits: ") {
        return skip(format!("no mount namespace here: {node}"));
    }
    // Print the numbers of the GPUs that the stage was given, and of those that it can open.
    let [one, other] = files.0.each_ref().map(|file| file.display().to_string());
    let script = format!(
        "echo \"given $(echo $RUNYARD_DEVICES | sed 's/GPU-[-0]*//g') as $CUDA_VISIBLE_DEVICES\"\n      \
         for file in {one} {other}; do (: <$file) 2>/dev/null && echo \"opened ${{file#/dev/nvidia}}\"; done; true"
    );
    let said = |gpus: u32| {
        let folder = cluster.folder(&format!("repository-{gpus}"));
        let gpu = if gpus > 0 { format!("gpu: {gpus}, ") } else { String::new() };
        let pipeline = format!(
            "version: 3\nname: opens\nstages:\n  look:\n    run: |\n      {script}\n    cache: false\n    \
             resources: {{ {gpu}cpu: 0.1 }}\n"
        );
        write_files(&folder, &[("runyard.yaml", &pipeline)]);
        let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
        let over = cluster.wait_over(&run, OVER);
        assert_eq!(over["state"], "succeeded", "{over}");
        cluster.cli(cluster.root(), &["logs", &run]).exits(0).stdout
    };
    let (first, second) = (100 * HOST, 100 * HOST + 1);
    assert_eq!(said(0), "given  as \n");
    let alone = said(1);
    assert!(
        [first, second].map(|gpu| format!("given {gpu} as 0\nopened {gpu}\n")).contains(&alone),
        "{alone}"
    );
    assert_eq!(
        said(2),
        format!("given {first},{second} as 0,1\nopened {first}\nopened {second}\n")
    );
}
