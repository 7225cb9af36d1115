//! Tests that a long history with many clients is decided, and that a single wrong response in it
//! is found.

use std::time::Duration;

use crate::dice::Dice;
use crate::workload::Workload;
use runyard_linearizability::{
    Call, CallOutcome, CallResponse, CheckLimits, History, HistoryEvent, Recorder,
};

/// Returns 30 s of 16 clients at 100 calls per second; some calls are lost while there is no
/// leader.
fn workload(seed: u64, tells_revisions: bool) -> Workload {
    let (clients, calls_per_second) = (16, 100);
    Workload { seed, seconds: 30, clients, calls_per_second, aliases: 4, tells_revisions }
}

fn limits() -> CheckLimits {
    // Generous for a busy machine; on an idle one the check takes milliseconds.
    let time = Duration::from_secs(120);
    CheckLimits { time, explain: time, ..CheckLimits::default() }
}

#[test]
fn a_long_history_is_valid() {
    for seed in 1..=10 {
        for tells_revisions in [true, false] {
            let history = workload(seed, tells_revisions).play();
            let lost = history
                .events
                .iter()
                .filter(|event| matches!(event.end, CallOutcome::Unknown { .. }));
            assert!(history.events.len() >= 2_000 && lost.count() >= 5, "seed {seed}: too little");
            let report = history.check(limits());
            assert!(report.is_valid(), "seed {seed}: {report}");
        }
    }
}

/// Injects a stale read, as served by a deposed leader that does not know of its successor.
#[test]
fn checker_finds_one_stale_response_in_a_long_history() {
    for seed in 1..=10 {
        let mut history = workload(seed, true).play();
        let mut dice = Dice(seed);
        let (old, new) = stale_pair(&history, &mut dice);
        let stale = history.events[old].end.clone();
        match (&mut history.events[new].end, stale) {
            (CallOutcome::Answered { answer, .. }, CallOutcome::Answered { answer: stale, .. }) => {
                *answer = stale
            }
            _ => unreachable!("both were answered"),
        }
        let report = history.check(limits());
        let [(_, clash)] = &report.invalid[..] else { panic!("seed {seed}: {report}") };
        assert_eq!(clash.culprit, new, "seed {seed}: {report}");
        assert!((1..=3).contains(&clash.with.len()), "seed {seed}: {report}");
        println!("{report}");
    }
}

/// Finds two reads of an alias with an acknowledged move between them.
fn stale_pair(history: &History, dice: &mut Dice) -> (usize, usize) {
    let answered = |event: &HistoryEvent| match event.end {
        CallOutcome::Answered { at_ns, .. } => at_ns,
        CallOutcome::Unknown { .. } | CallOutcome::Failed { .. } => u64::MAX,
    };
    loop {
        let moved = dice.pick(&history.events);
        let Call::SetAlias { alias, .. } = &moved.call else { continue };
        let read = Call::ReadAlias { alias: alias.clone() };
        let is_read = |event: &HistoryEvent| event.call == read && answered(event) < u64::MAX;
        let before = |event: &HistoryEvent| is_read(event) && answered(event) < moved.called_at_ns;
        let after = |event: &HistoryEvent| is_read(event) && event.called_at_ns > answered(moved);
        let before = history.events.iter().rposition(before);
        if let Some(pair) = before.zip(history.events.iter().position(after)) {
            return pair;
        }
    }
}

/// This many concurrent writes have too many orders to search.
#[test]
fn checker_reports_timeout_instead_of_guessing_a_verdict() {
    let alias = || "digits@champion".to_owned();
    let event = |client, call, called_at_ns, at_ns, answer| HistoryEvent {
        client,
        call,
        called_at_ns,
        end: CallOutcome::Answered { at_ns, answer },
    };
    let write = |version: u32| {
        let call = Call::SetAlias { alias: alias(), version: Some(version.into()) };
        event(version, call, 0, 10 + u64::from(version), CallResponse::Moved { revision: None })
    };
    let mut events: Vec<HistoryEvent> = (1..=60).map(write).collect();
    let nothing = CallResponse::Alias { version: None, revision: None };
    events.push(event(0, Call::ReadAlias { alias: alias() }, 100, 110, nothing));
    let limits =
        CheckLimits { time: Duration::from_millis(100), memory_bytes: 1 << 20, ..limits() };
    let history = History { events };
    let report = history.check(limits);
    assert_eq!((report.invalid.len(), report.timed_out.len()), (0, 1), "{report}");
    assert!(!report.is_valid());
}

#[test]
fn recorded_history_round_trips_through_its_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("history.jsonl");
    let recorder = Recorder::create(&path).expect("a new file");
    std::thread::scope(|scope| {
        for client in 0..8u32 {
            let recorder = recorder.clone();
            scope.spawn(move || {
                let alias = format!("digits@{client}");
                for version in 1..=100 {
                    let call = Call::SetAlias { alias: alias.clone(), version: Some(version) };
                    let pending = recorder.begin(client, &call);
                    match version % 10 {
                        0 => pending.unknown("the connection was lost"),
                        1 => pending.failed("nobody leads"),
                        2 => drop(pending),
                        _ => pending.answer(CallResponse::Moved { revision: Some(version) }),
                    }
                }
            });
        }
    });
    recorder.finish().expect("all was written");

    let history = History::read(&path).expect("a history");
    assert_eq!(history.events.len(), 800);
    for client in 0..8 {
        let own: Vec<_> = history.events.iter().filter(|event| event.client == client).collect();
        for (event, version) in own.iter().zip(1..) {
            let alias = format!("digits@{client}");
            assert_eq!(event.call, Call::SetAlias { alias, version: Some(version) });
            let is_as_told = match (&event.end, version % 10) {
                (CallOutcome::Unknown { why }, 0) => why == "the connection was lost",
                (CallOutcome::Failed { why }, 1) => why == "nobody leads",
                (CallOutcome::Unknown { why }, 2) => why.is_empty(),
                (CallOutcome::Answered { at_ns, answer }, _) => {
                    *at_ns >= event.called_at_ns
                        && *answer == CallResponse::Moved { revision: Some(version) }
                }
                _ => false,
            };
            assert!(is_as_told, "{event:?}");
        }
    }
    assert!(history.check(limits()).is_valid());

    // A killed recorder leaves a partial line; the complete lines are still read.
    let text = fs_err::read(&path).expect("bytes");
    let cut = History::read_from(&text[..text.len() - 5]).expect("a history");
    assert_eq!(cut.events.len(), 800);
    let first = &text[..text.iter().position(|byte| *byte == b'\n').expect("a line") + 1];
    let other = String::from_utf8_lossy(first).replace("\"version\":1", "\"version\":2");
    let refused = History::read_from(other.as_bytes()).expect_err("another version");
    assert!(refused.to_string().contains("version 2"), "{refused}");
}
