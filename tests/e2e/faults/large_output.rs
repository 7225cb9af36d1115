//! Hundreds of megabytes of anything but lines, from a stage to its reader.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster, exclusive_host};

use super::{BINARY, OVER, submit};

/// What the stage writes again and again, a number behind each.
const BLOCK: usize = 1 << 20;
/// 300 MiB, times RUNYARD_TEST_SCALE; all of a log is kept up to 1 GiB.
const BLOCKS: usize = 300;
const BLOCKS_MAX: usize = 1_000;
/// How much private memory each process may take for it, however much it is: three times what is in use. That is 13 MiB: in an
/// agent a segment of 8 MiB, and what is read and compressed for it at a time; in a coordinator a segment that is read, and its
/// records on their way. What was freed is given back after a second, and each thread that has compressed keeps a mebibyte.
const GROWTH_KIB: u64 = 40 << 10;

const PIPELINE: &str = r#"version: 1
name: large
stages:
  work:
    run: i=0; while [ $i -lt BLOCKS ]; do cat block; printf %s, $i; i=$((i+1)); done; echo
"#;

/// All bytes but the newline, in no order: NUL, escapes, halves of characters.
fn noise() -> Vec<u8> {
    let mut x = 0x2545_F491_4F6C_DD1D_u64;
    let mut next = || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x.to_le_bytes()
    };
    let bytes = std::iter::repeat_with(&mut next).flatten();
    bytes.filter(|byte| *byte != b'\n').take(BLOCK).collect()
}

/// Memory of a process that no file stands behind, in KiB; zero once it is gone.
fn private_kib(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Looks at processes until it is asked for their peaks.
struct Peaks {
    over: Arc<AtomicBool>,
    looking: Option<JoinHandle<BTreeMap<i32, u64>>>,
}

impl Peaks {
    fn of(pids: Vec<i32>) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&over);
        let looking = std::thread::spawn(move || {
            let mut peaks = BTreeMap::new();
            while !until.load(Ordering::Relaxed) {
                for pid in &pids {
                    let peak = peaks.entry(*pid).or_insert(0);
                    *peak = private_kib(*pid).max(*peak);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            peaks
        });
        Self { over, looking: Some(looking) }
    }

    fn take(mut self) -> BTreeMap<i32, u64> {
        self.over.store(true, Ordering::Relaxed);
        self.looking.take().expect("taken once").join().expect("it does not panic")
    }
}

impl Drop for Peaks {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

#[test]
fn binary_output_of_several_segments_is_read_byte_exact() {
    write_and_read_blocks(12);
}

#[test]
#[ignore = "long: 300 MiB of output"]
fn f35_hundreds_of_megabytes_without_a_line_are_read_byte_exact_and_take_no_memory() {
    let _host = exclusive_host();
    let scale = std::env::var("RUNYARD_TEST_SCALE").ok().and_then(|text| text.parse().ok());
    write_and_read_blocks(BLOCKS.saturating_mul(scale.unwrap_or(1)).min(BLOCKS_MAX));
}

/// Has a stage write this many blocks, reads them back, and checks the memory of coordinator and agent.
fn write_and_read_blocks(blocks: usize) {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("large");
    let noise = noise();
    fs_err::write(folder.join("block"), &noise).expect("written");
    // What is made once for all, as threads and caches are, is there after a small one.
    through(&cluster, &folder, &noise, 4);
    let names = [COORDINATOR, "node-1"];
    let pids = names.map(|name| cluster.pid(name).expect("it lives"));
    let before = pids.map(private_kib);
    let peaks = Peaks::of(pids.to_vec());
    through(&cluster, &folder, &noise, blocks);
    let peaks = peaks.take();
    for ((name, pid), before) in names.iter().zip(pids).zip(before) {
        let peak = peaks[&pid];
        println!("{name}: {before} KiB before, {peak} KiB at the peak");
        assert!(peak < before + GROWTH_KIB, "{name} grew from {before} to {peak} KiB");
    }
}

/// Has a stage write so many blocks, and reads them back.
#[track_caller]
fn through(cluster: &Cluster, folder: &Path, noise: &[u8], blocks: usize) {
    let pipeline = PIPELINE.replace("BLOCKS", &blocks.to_string());
    fs_err::write(folder.join("runyard.yaml"), pipeline).expect("written");
    let run = submit(cluster, folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    read(cluster, &format!("{run}/work"), noise, blocks);
}

/// Reads a log as a person does who keeps it in a file.
#[track_caller]
fn read(cluster: &Cluster, target: &str, noise: &[u8], blocks: usize) {
    let mut reader = cluster.cli_begun(cluster.root(), &["logs", target]);
    let mut log = reader.stdout.take().expect("piped");
    let mut got = vec![0; noise.len()];
    for number in 0..blocks {
        log.read_exact(&mut got).expect("it goes on");
        assert!(got == noise, "other bytes in block {number} of {blocks}");
        let mark = format!("{number},");
        log.read_exact(&mut got[..mark.len()]).expect("it goes on");
        assert_eq!(&got[..mark.len()], mark.as_bytes(), "behind block {number}");
    }
    let mut rest = Vec::new();
    log.read_to_end(&mut rest).expect("it ends");
    assert_eq!(rest, b"\n");
    let said = reader.wait_with_output();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
}
