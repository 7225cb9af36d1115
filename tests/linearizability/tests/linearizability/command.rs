//! Tests the binary's output and exit status, which scripts rely on.

use std::path::Path;
use std::process::Command;

use runyard_linearizability::{Call, CallResponse, Recorder};

/// Records two writes and a read that returns `version`, then returns the checker's exit status and
/// output.
fn say(folder: &Path, version: u64) -> (Option<i32>, String) {
    let path = folder.join(format!("{version}.jsonl"));
    let recorder = Recorder::create(&path).expect("a new file");
    let alias = || "digits@champion".to_owned();
    for version in 1..=2 {
        let call = Call::SetAlias { alias: alias(), version: Some(version) };
        recorder.begin(7, &call).answer(CallResponse::Moved { revision: None });
    }
    let read = recorder.begin(8, &Call::ReadAlias { alias: alias() });
    read.answer(CallResponse::Alias { version: Some(version), revision: None });
    recorder.finish().expect("all was written");
    run(&path)
}

fn run(path: &Path) -> (Option<i32>, String) {
    let program = env!("CARGO_BIN_EXE_runyard-linearizability");
    let said = Command::new(program).arg(path).output().expect("it starts");
    let text = String::from_utf8_lossy(&said.stdout) + String::from_utf8_lossy(&said.stderr);
    (said.status.code(), text.into_owned())
}

#[test]
fn checker_command_distinguishes_valid_invalid_and_unreadable_histories() {
    let folder = tempfile::tempdir().expect("a folder");
    let (code, text) = say(folder.path(), 2);
    assert_eq!((code, text.as_str()), (Some(0), "valid: 3 operations on 1 object\n"));

    let (code, text) = say(folder.path(), 1);
    assert_eq!(code, Some(1), "{text}");
    let rows: Vec<&str> = text.lines().skip_while(|line| !line.contains("client")).collect();
    let parts = [
        ("* ", "client 7   [-]", "set digits@champion to 1 -> done"),
        ("* ", "client 7       [-]", "set digits@champion to 2 -> done"),
        ("! ", "client 8           [-]", "read digits@champion -> version 1"),
    ];
    assert_eq!(rows.len(), parts.len(), "{text}");
    for (row, (mark, bar, words)) in rows.iter().zip(parts) {
        assert!(
            row.trim_start().starts_with(mark) && row.contains(bar) && row.ends_with(words),
            "{text}"
        );
    }

    let (code, text) = run(&folder.path().join("none.jsonl"));
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("none.jsonl"), "{text}");
}
