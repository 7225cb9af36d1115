//! Tests of `version`, and of reading a stored file whose version is refused.

use std::collections::BTreeMap;

use runyard_pipeline::{parse, parse_despite_errors};

use crate::common::{codes, only, refused, with_task};

fn with_version(version: &str, source: &str) -> String {
    source.replacen('3', version, 1)
}

#[test]
fn other_version_is_the_only_error_and_gives_the_step_to_take() {
    for (version, help) in [
        ("1", "changelog's entry for 0.7.0"),
        ("2", "changelog's entry for 0.7.0"),
        ("4", "upgrade Runyard"),
        ("0", "format"),
        ("3.0", "format"),
        ("v3", "format"),
        ("03", "format"),
    ] {
        let source = with_version(version, &with_task("shell: bash"));
        let message = format!("`version: {version}` is not supported; write `version: 3`");
        assert_eq!(only(&source), format!("1:10 RY0108 {message}"));
        assert!(refused(&source)[0].help.as_ref().is_some_and(|it| it.contains(help)), "{version}");
    }
}

/// Valid in version 1, which did not check where `args` go.
const PIPED: &str = "version: 1
name: t
params: { lr: 1 }
notify: { url: CHAT, events: [run-failed] }
stages: { a: { run: train | tee log, args: flags } }
";

#[test]
fn older_file_shows_at_once_what_else_to_change() {
    assert_eq!(codes(PIPED), ["RY0108", "RY0121"]);
}

#[test]
fn refused_file_still_tells_its_stages_and_whom_to_notify() {
    let read = |source: &str| parse_despite_errors("runyard.yaml", source, &BTreeMap::new());
    let pipeline = read(PIPED).expect("a pipeline");
    let corrected = PIPED.replace("version: 1", "version: 3").replace(" | tee log", "");
    let corrected = parse("runyard.yaml", &corrected).expect("valid").pipeline;
    assert_eq!((pipeline.notify, pipeline.stages.len()), (corrected.notify, 1));
    assert_eq!(read("version: ["), None);
}
