//! Tests how a stage's output is captured.

use std::io::Read as _;
use std::time::{Duration, Instant};

use crate::common::{Gate, Yard, bytes, ended, heard, records, until};
use nix::sys::stat::Mode;
use runyard_runtime::WorkerDir;
use runyard_runtime::spool::{OutputStream, RecordBody};

#[test]
fn line_by_line_output_is_batched_into_few_records_without_loss() {
    const LINES: usize = 20_000;
    let yard = Yard::new();
    // `echo` is a shell builtin, so each line is one write.
    let script = format!("i=0; while [ $i -lt {LINES} ]; do echo \"line $i\"; i=$((i+1)); done");
    let begin = Instant::now();
    let (worker, _) = yard.run(&yard.script(&script));
    let took = begin.elapsed();
    let all = records(&worker);
    let full: String = (0..LINES).map(|i| format!("line {i}\n")).collect();
    assert!(bytes(&all, Some(OutputStream::Stdout)) == full.as_bytes(), "other bytes");
    let data = all.iter().filter(|r| matches!(r.body, RecordBody::Data(_))).count();
    // The shim waits a millisecond between reads.
    let most = took.as_millis() as usize + 10;
    assert!(data <= most, "{data} records for {LINES} lines in {took:?}");
}

#[test]
fn error_after_a_large_write_follows_it_on_a_line_of_its_own() {
    let yard = Yard::new();
    let script =
        "python3 -c 'import os; os.write(1, b\"x\" * 3000000); os.write(2, b\"Traceback\\n\")'";
    let (worker, _) = yard.run(&yard.script(script));
    let expected = "x".repeat(3_000_000) + "\nTraceback\n";
    assert!(bytes(&records(&worker), None) == expected.as_bytes(), "other bytes");
}

#[test]
fn shim_copies_the_output_of_its_server_from_a_sibling_directory() {
    let yard = Yard::new();
    let (server, _) = yard.run(&yard.script("echo loaded"));
    let mut spec = yard.script("echo asked");
    spec.server_spool = Some(format!("../{}/spool", server.uid()).into());
    spec.tmp = Some(yard.path().join("tmp"));
    std::fs::create_dir(yard.path().join("tmp")).expect("a folder");
    let (worker, _) = yard.run(&spec);
    assert_eq!(bytes(&records(&worker), None), b"server | loaded\nasked\n");
}

#[test]
fn output_burst_is_flushed_without_further_writes() {
    let yard = Yard::new();
    let worker = yard.start(&yard.script("echo one; echo two; echo three; exec sleep 1000"));
    // After a burst of writes, all output arrives without a further write to flush it.
    until("three lines", || {
        let mut reader = worker.output_reader();
        let all = reader.poll_new(1 << 20).expect("readable");
        bytes(&all, None) == b"one\ntwo\nthree\n"
    });
    heard(|| worker.stop(Duration::ZERO));
    ended(&worker);
}

#[test]
fn output_pending_at_stage_exit_is_kept_on_slow_disk() {
    const BYTES: u64 = 1_040_000;
    let yard = Yard::new();
    let (gate, over) = (Gate::new(&yard), yard.path().join("over"));
    let script = format!("echo; {}; head -c {BYTES} /dev/zero; : >{}", gate.wait(), over.display());
    let worker = WorkerDir::create(yard.path(), &yard.script(&script)).expect("a worker");
    // Replace the log segment with a FIFO, so that the shim writes only as fast as this test reads.
    let log = worker.path().join("spool/00000000000000000000.seg");
    nix::unistd::mkfifo(&log, Mode::S_IRUSR | Mode::S_IWUSR).expect("a pipe");
    yard.launcher.launch(worker.path(), &[]).expect("launched");
    let mut disk = std::fs::File::open(&log).expect("the shim writes");
    let mut bytes = vec![0; 550_000];
    disk.read_exact(&mut bytes[..1]).expect("its first line");
    gate.open();
    until("the stage to end", || over.exists());
    disk.read_exact(&mut bytes).expect("half of it");
    // The disk stalls in real time, for longer than the shim's drain timeout.
    std::thread::sleep(Duration::from_secs(3));
    disk.read_to_end(&mut bytes).expect("the rest");
    assert_eq!(ended(&worker).log_end_offset, BYTES + 1);
}
