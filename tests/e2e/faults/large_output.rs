//! Tests hundreds of megabytes of binary output without newlines, from a stage to its reader.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster, exclusive_host};

use super::{BINARY, OVER, submit};

/// The size of the block that the stage writes repeatedly, each time followed by a number.
const BLOCK: usize = 1 << 20;
/// 300 MiB, multiplied by `RUNYARD_TEST_SCALE`. Logs are kept in full up to 1 GiB.
const BLOCKS: usize = 300;
const BLOCKS_MAX: usize = 1_000;
/// The allowed growth in each process's private memory, regardless of output size: three times the
/// 13 MiB in use. An agent holds an 8 MiB segment plus its read and compression buffers; a
/// coordinator holds the segment being read and its records in transit. Freed memory is released
/// after a second, and each thread that has compressed data keeps 1 MiB.
const GROWTH_KIB: u64 = 40 << 10;

const PIPELINE: &str = r#"version: 3
name: large
stages:
  work:
    run: i=0; while [ $i -lt BLOCKS ]; do cat block; printf %s, $i; i=$((i+1)); done; echo
"#;

/// Returns a block of pseudo-random bytes without newlines, including NULs, escapes and partial
/// characters.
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

/// Returns a process's anonymous resident memory in KiB, or zero if it has exited.
fn private_kib(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Samples the memory of processes in the background and records their peaks.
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
#[ignore = "long: the runtime's F35 test and the `log_sealing` tests cover it"]
fn binary_output_of_several_segments_is_read_byte_exact() {
    write_and_read_blocks(12);
}

#[test]
#[ignore = "long: 300 MiB of output"]
fn f35_huge_output_without_newlines_is_read_byte_exact_in_bounded_memory() {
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
    // Warm up with a small run, so that one-time allocations such as threads and caches already
    // exist.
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

/// Runs a stage that writes `blocks` blocks, and reads them back.
#[track_caller]
fn through(cluster: &Cluster, folder: &Path, noise: &[u8], blocks: usize) {
    let pipeline = PIPELINE.replace("BLOCKS", &blocks.to_string());
    fs_err::write(folder.join("runyard.yaml"), pipeline).expect("written");
    let run = submit(cluster, folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    read(cluster, &format!("{run}/work"), noise, blocks);
}

/// Reads a log through a pipe, like a user who saves it to a file, and checks every byte.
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
