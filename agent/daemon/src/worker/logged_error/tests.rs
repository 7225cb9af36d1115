use super::*;

const RESET: &str = "RuntimeError: [gloo/pair.cc:561] Connection closed by peer [10.0.0.2]:738";

fn traceback(prefix: &str, message: &str) -> String {
    let lines = ["Traceback (most recent call last):", "  File \"train.py\", line 3", message];
    lines.map(|line| format!("{prefix}{line}\n")).concat()
}

fn torchrun_report(rank: u32, code: i32) -> String {
    format!(
        "E1228 api.py:1007] failed (exitcode: {code}) local_rank: 0 (pid: 7) of binary: python\n{}\
         Root Cause (first observed failure):\n[0]:\n  rank      : {rank} (local_rank: 0)\n  \
         exitcode  : {code} (pid: 7)\n",
        traceback("", "torch.distributed.elastic.multiprocessing.errors.ChildFailedError:")
    )
}

/// Returns the rank, the last line, and whether the error is about a lost peer.
fn found(log: &str, ended_ms: u64) -> Option<(Option<u32>, String, bool)> {
    let record = |data: &[u8]| SpoolRecord {
        offset: 0,
        at_ms: 0,
        stream: OutputStream::Stderr,
        body: RecordBody::Data(data.to_vec()),
    };
    let records: Vec<_> = log.as_bytes().chunks(7).map(record).collect();
    let mut error = parse::find_error(&lines(&records), ended_ms)?;
    Some((error.rank, error.lines.pop().unwrap_or_default(), error.is_lost_peer))
}

#[test]
fn own_error_wins_over_a_lost_peer_that_torchrun_calls_the_root_cause() {
    let (victim, report) = (traceback("[rank0]: ", RESET), torchrun_report(0, 1));
    assert_eq!(found(&format!("{victim}{report}"), 0), Some((Some(0), RESET.into(), true)));
    let cause = traceback("[rank1]: ", "ValueError: bad");
    let log = format!("{victim} 10%\r 20%{cause}{report}");
    assert_eq!(found(&log, 0), Some((Some(1), "ValueError: bad".into(), false)));
}

#[test]
fn unfinished_line_of_a_server_does_not_hide_the_next_line_of_the_command() {
    let record = |(stream, text): (OutputStream, &str)| SpoolRecord {
        offset: 0,
        at_ms: 0,
        stream,
        body: RecordBody::Data(text.as_bytes().to_vec()),
    };
    let parts = [
        (OutputStream::Stderr, "server | loading"),
        (OutputStream::Shim, "\n"),
        (OutputStream::Stderr, "KeyError: 1\n"),
    ];
    let texts: Vec<_> = lines(&parts.map(record)).into_iter().map(|line| line.text).collect();
    assert_eq!(texts, ["KeyError: 1"]);
}

#[test]
fn killed_rank_is_taken_from_the_report_of_torchrun() {
    let log = traceback("[rank0]: ", RESET) + &torchrun_report(1, -11);
    assert_eq!(found(&log, 0), Some((Some(1), "(killed by signal 11)".into(), false)));
}

#[test]
fn handled_exceptions_are_not_the_error() {
    let handled = traceback("", "KeyError: 1");
    assert_eq!(found(&handled, 3_600_000), None);
    assert_eq!(found(&format!("{handled}{}", "step\n".repeat(20)), 0), None);
    let log = format!("{handled}{}", traceback("", "ValueError: bad"));
    assert_eq!(found(&log, 0), Some((None, "ValueError: bad".into(), false)));
    let log = handled + &traceback("[rank0]: ", RESET);
    assert_eq!(found(&log, 0), Some((Some(0), RESET.into(), true)));
}

#[test]
fn lost_peer_is_recognized_in_a_chain_and_without_a_traceback() {
    let chain = "\nDuring handling of the above exception, another exception occurred:\n\n";
    let log = traceback("", RESET) + chain + &traceback("", "OSError: cleanup");
    assert_eq!(found(&log, 0), Some((None, "OSError: cleanup".into(), true)));
    assert_eq!(
        found("  what():  [gloo] Connection reset by peer", 0),
        Some((None, String::new(), true))
    );
}

#[test]
fn connection_error_outside_a_collective_is_the_ranks_own() {
    let storage = "ConnectionResetError: Connection reset by peer";
    assert_eq!(found(&traceback("[rank2]: ", storage), 0), Some((Some(2), storage.into(), false)));
}

#[test]
fn crashed_rank_is_taken_from_the_report_of_runyards_launchers() {
    let log = traceback("[rank2]: ", RESET) + "runyard: rank 3 exited with status 139\n";
    assert_eq!(found(&log, 0), Some((Some(3), "(exit status 139)".into(), false)));
}

#[test]
fn error_of_a_single_process_is_its_last_frame_and_its_exception() {
    let repeated = "  [Previous line repeated 996 more times]";
    let lines =
        ["  File \"a.py\"", "  File \"b.py\"", "    f()", repeated, "RecursionError", "bye"];
    let error = LoggedError { lines: lines.map(str::to_owned).into(), ..Default::default() };
    assert_eq!(from_last_frame(error).expect("a frame").lines, [lines[1], lines[4]]);
}
