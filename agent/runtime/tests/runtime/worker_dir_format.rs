//! F24: byte-exact tests of the worker directory protocol. A shim may be weeks older than the agent
//! that adopts it, or newer after a downgrade. Any change here would lose workers that are running
//! on users' nodes.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use crate::common::{Gate, Yard, await_output, ended, records, until};
use nix::fcntl::{Flock, FlockArg};
use runyard_runtime::spool::{CutReason, OutputStream, RecordBody, SpoolRecord};
use runyard_runtime::{ExitReason, ExitStatus, WorkerDir, WorkerDirState, clock};

const SPEC: &str = "runyard-shim 1\nuid 3\nold\narg 5\ntrain\ncwd 2\n/w\nisolation 4\nauto\n\
                    spool 17\n4096 100000 20000\ngrace 3\n500\nend 0\n\n";
const STATUS: &str = "runyard-status 1\nsignal 9\nreason timeout\nerror one\\ntwo\noom-kills 1\npeak-memory-bytes 2048\n\
                      cpu-ms 30\nlog-end 311\nlog-dropped 300\nboot e1f0\nstarted-ms 1766500000100\n\
                      ended-ms 1766500000200\nisolation pid-namespace no-read-only-mounts:EPERM\nend\n";
/// Four records: stdout, stderr, a cut caused by a full disk, and the end.
const SEGMENT: [&str; 4] = [
    "52594c310600000000000000000000007be19a4b9b01000001000000a675a62e68656c6c6f0a",
    "52594c310500000006000000000000007ce19a4b9b0100000200000026c878bf6f6f70730a",
    "52594c31080000000b000000000000007de19a4b9b01000000010200543358372c01000000000000",
    "52594c310000000037010000000000007ee19a4b9b01000000020000dbde0c8e",
];

/// Creates a worker directory as an old shim left it, with the given contents of `lock`.
fn left(yard: &Yard, lock: &str) -> WorkerDir {
    let path = yard.path().join("old");
    std::fs::create_dir_all(path.join("spool")).expect("made");
    let segment = hex::decode(SEGMENT.concat()).expect("hexadecimal digits");
    let files =
        [("spec", SPEC.as_bytes()), ("status", STATUS.as_bytes()), ("lock", lock.as_bytes())];
    for (name, bytes) in files.into_iter().chain([("spool/00000000000000000000.seg", &*segment)]) {
        std::fs::write(path.join(name), bytes).expect("written");
    }
    WorkerDir::adopt(&path).expect("a worker")
}

#[test]
fn f24_agent_reads_worker_directory_of_older_shim() {
    let yard = Yard::new();
    let worker = left(&yard, "4711 e1f0 1766500000100 987654\n");
    assert_eq!(worker.spec().expect("readable").argv, ["train"]);
    assert_eq!(worker.shim_pid().expect("readable"), Some(4711));
    assert_eq!(worker.started_ms().expect("readable"), Some(1_766_500_000_100));
    assert_eq!(worker.state().expect("looked"), WorkerDirState::Released);
    let status = ExitStatus {
        code: None,
        signal: Some(9),
        reason: ExitReason::Timeout,
        error: Some("one\ntwo".into()),
        oom_kills: 1,
        peak_memory_bytes: 2_048,
        cpu_ms: 30,
        log_end_offset: 311,
        log_dropped_bytes: 300,
        boot_id: "e1f0".into(),
        started_ms: 1_766_500_000_100,
        ended_ms: 1_766_500_000_200,
        isolation_report: "pid-namespace no-read-only-mounts:EPERM".into(),
    };
    assert_eq!(worker.status().expect("readable"), Some(status.clone()));
    assert_eq!(status.encode(), STATUS, "an agent of old reads what a shim writes now");
    for (text, reason) in [
        ("exit", ExitReason::Exit),
        ("stopped", ExitReason::Stopped),
        ("deadline", ExitReason::LeaseExpired),
        ("not-started", ExitReason::NotStarted),
    ] {
        let text = STATUS.replace("timeout", text).replace("signal 9", "exit 3");
        let status = ExitStatus { code: Some(3), signal: None, reason, ..status.clone() };
        assert_eq!(ExitStatus::decode(&text).expect("readable"), status);
        assert_eq!(status.encode(), text);
    }
    let record = |offset, at_ms, stream, body| SpoolRecord { offset, at_ms, stream, body };
    let cut = RecordBody::Cut { len: 300, reason: CutReason::Disk };
    let expected = [
        record(0, 1_766_500_000_123, OutputStream::Stdout, RecordBody::Data(b"hello\n".into())),
        record(6, 1_766_500_000_124, OutputStream::Stderr, RecordBody::Data(b"oops\n".into())),
        record(11, 1_766_500_000_125, OutputStream::Shim, cut),
        record(311, 1_766_500_000_126, OutputStream::Shim, RecordBody::End),
    ];
    assert_eq!(records(&worker), expected);

    // Without a status, the worker is lost: first from an earlier boot, then from this boot with a
    // shim that did not record its process start time.
    std::fs::remove_file(worker.path().join("status")).expect("removed");
    assert_eq!(worker.state().expect("looked"), WorkerDirState::Lost { rebooted: true });
    let worker = left(&yard, &format!("4711 {} 1766500000100\n", clock::boot_id()));
    std::fs::remove_file(worker.path().join("status")).expect("removed");
    assert_eq!(worker.state().expect("looked"), WorkerDirState::Lost { rebooted: false });
}

#[test]
fn f24_agent_interoperates_with_running_older_shim() {
    let yard = Yard::new();
    let worker = left(&yard, "4711 e1f0 1766500000100 987654\n");
    std::fs::remove_file(worker.path().join("status")).expect("removed");
    let lock = std::fs::File::open(worker.path().join("lock")).expect("there");
    let _held = Flock::lock(lock, FlockArg::LockExclusive).expect("free");
    assert_eq!(worker.state().expect("looked"), WorkerDirState::Running);
    let socket = UnixListener::bind(worker.path().join("sock")).expect("a socket");
    let shim = std::thread::spawn(move || {
        let answers = [
            "ok 4711 12 running",
            "ok 4711 311 ended",
            "ok",
            "ok",
            "ok",
            "error signal: 0 is no signal",
        ];
        let heard = answers.map(|answer| {
            let (mut caller, _) = socket.accept().expect("a caller");
            let mut line = String::new();
            BufReader::new(&caller).read_line(&mut line).expect("a line");
            writeln!(caller, "{answer}").expect("heard");
            line
        });
        heard.concat()
    });
    let (running, over) = (worker.ping().expect("answered"), worker.ping().expect("answered"));
    assert_eq!((running.pid, running.log_offset, running.ended), (4711, 12, false));
    assert_eq!((over.log_offset, over.ended), (311, true));
    worker.stop(Duration::from_secs(5)).expect("heard");
    worker.set_deadline(77).expect("heard");
    worker.signal(10).expect("heard");
    let refused = worker.signal(0).expect_err("refused").to_string();
    assert!(refused.ends_with("`signal 0`: signal: 0 is no signal"), "{refused}");
    let heard = shim.join().expect("it answers");
    assert_eq!(heard, "ping\nping\nstop 5000\ndeadline 77\nsignal 10\nsignal 0\n");
}

#[test]
fn f24_worker_directory_stays_readable_by_older_agent() {
    let yard = Yard::new();
    let gate = Gate::new(&yard);
    let worker = yard.start(&yard.script(&format!("echo hello; {}", gate.wait())));
    await_output(&worker, "hello\n");
    let text = |name: &str| std::fs::read_to_string(worker.path().join(name)).expect("readable");
    let pid = worker.shim_pid().expect("readable").expect("a shim");
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it lives");
    let (_, behind_name) = stat.rsplit_once(')').expect("a name");
    let began = behind_name.split_whitespace().nth(19).expect("the 22nd word of all");
    let started = worker.started_ms().expect("readable").expect("it has begun");
    assert_eq!(text("lock"), format!("{pid} {} {started} {began}\n", clock::boot_id()));
    until("its socket", || worker.path().join("sock").exists());
    let say = |line: &str| said_by(worker.path(), line);
    assert_eq!(say("ping\n"), format!("ok {pid} 6 running\n"));
    assert_eq!(say("signal 0\n"), "error signal: 0 is not a valid signal\n");
    gate.open();
    ended(&worker);
    let segment =
        std::fs::read(worker.path().join("spool/00000000000000000000.seg")).expect("read");
    // Compare everything except the timestamps and the checksums that cover them.
    let (output, end) = segment.split_at(38);
    assert_eq!(output[..16], hex::decode(&SEGMENT[0][..32]).expect("digits"));
    assert_eq!((&output[24..28], &output[32..]), (&[1, 0, 0, 0][..], &b"hello\n"[..]));
    assert_eq!(end[..16], *b"RYL1\0\0\0\0\x06\0\0\0\0\0\0\0");
    assert_eq!((&end[24..28], end.len()), (&[0, 2, 0, 0][..], 32));
}

/// Sends a line to a shim and returns its response.
fn said_by(worker: &Path, line: &str) -> String {
    // Connect through a directory descriptor, because the full path may be too long for a socket
    // address.
    use std::os::fd::AsRawFd as _;
    let folder = std::fs::File::open(worker).expect("there");
    let socket = format!("/proc/self/fd/{}/sock", folder.as_raw_fd());
    let mut shim = UnixStream::connect(socket).expect("it listens");
    shim.write_all(line.as_bytes()).expect("heard");
    shim.shutdown(std::net::Shutdown::Write).expect("said");
    let mut answer = String::new();
    shim.read_to_string(&mut answer).expect("an answer");
    answer
}
