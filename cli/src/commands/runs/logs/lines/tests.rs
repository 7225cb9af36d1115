//! Tests for `LogFormatter`: buffering, prefixes, filtering and sanitizing.

use super::*;

fn lines() -> LogFormatter {
    LogFormatter {
        prefix: PrefixMode::WhenSeveral,
        timestamps: false,
        grep_text: None,
        sanitise: false,
        workers: BTreeMap::new(),
        mid_line: false,
        width: 0,
        whole_lines: false,
        resets_colors: false,
    }
}

fn record(worker: &str, data: &[u8]) -> v1::LogRecord {
    v1::LogRecord {
        worker: worker.into(),
        at_ms: 1_000,
        data: data.to_vec().into(),
        ..Default::default()
    }
}

fn all(mut lines: LogFormatter, records: &[v1::LogRecord]) -> String {
    let mut out: Vec<u8> = records.iter().flat_map(|record| lines.push(record)).collect();
    out.extend(lines.finish());
    String::from_utf8_lossy(&out).into_owned()
}

#[test]
fn single_worker_log_passes_through_unchanged() {
    let mut lines = lines();
    assert_eq!(lines.push(&record("d-1/a.1:0", b"no end")), b"no end");
    assert_eq!(lines.push(&record("d-1/a.1:0", b"\xff\x00\n")), b"\xff\x00\n");
    assert!(lines.finish().is_empty());
}

#[test]
fn whole_line_mode_buffers_partial_log_lines() {
    let mut lines = lines().only_whole_lines(true);
    // Unbuffered Python writes the text and its newline separately.
    assert_eq!(lines.push(&record("d-1/a.1:0", b"epoch 1")), b"");
    assert_eq!(lines.push(&record("d-1/a.1:0", b"\n")), b"epoch 1\n");
    assert_eq!(lines.push(&record("d-1/a.1:0", b"the end")), b"");
    assert_eq!(lines.finish(), b"the end\n");
}

#[test]
fn lines_of_several_workers_never_mix() {
    let records = [
        record("d-1/a.1:0", b"first"),
        record("d-1/b.1:0", b"b1\nb2"),
        record("d-1/a.1:0", b"a2\na3\n"),
        record("d-1/b.1:0", b" goes on\n"),
    ];
    assert_eq!(all(lines(), &records), "first\nb │ b1\na │ a2\na │ a3\nb │ b2 goes on\n");
}

#[test]
fn log_prefix_distinguishes_ranks_and_attempts() {
    let records = [record("d-1/t[3].2:0", b"x\n"), record("d-1/t[3].2:1", b"y\n")];
    assert_eq!(all(lines(), &records), "x\nt[3].2:1 │ y\n");
}

fn run_of(stages: &[(&str, &[&str])]) -> v1::Run {
    let task = |key: &&str| v1::Task { key: format!("d-1/{key}"), ..Default::default() };
    let stage = |(name, tasks): &(&str, &[&str])| v1::Stage {
        name: (*name).into(),
        tasks: tasks.iter().map(task).collect(),
        ..Default::default()
    };
    v1::Run { name: "d-1".into(), stages: stages.iter().map(stage).collect(), ..Default::default() }
}

#[test]
fn log_prefix_format_is_stable_from_first_line() {
    let mut several = lines();
    several.fit_prefixes_to(&run_of(&[("a", &["a"]), ("train", &["train[0]", "train[11]"])]), None);
    let records = [
        record("d-1/a.1:0", b"first\n"),
        record("d-1/train[0].1:0", b"x\n"),
        record("d-1/train[11].2:1", b"y\n"),
        record("d-1/a.1:0", b"last\n"),
    ];
    assert_eq!(
        all(several, &records),
        "a         │ first\ntrain[0]  │ x\ntrain[11].2:1 │ y\na         │ last\n"
    );
    // A single task needs no prefix, unless a later stage will add more tasks.
    let mut one = lines();
    one.fit_prefixes_to(&run_of(&[("a", &["a"])]), None);
    assert_eq!(all(one, &records[..1]), "first\n");
    let mut later = lines();
    later.fit_prefixes_to(&run_of(&[("a", &["a"]), ("b", &[])]), None);
    assert_eq!(all(later, &records[..1]), "a │ first\n");
    let mut chosen = lines();
    chosen.fit_prefixes_to(
        &run_of(&[("a", &["a"]), ("b", &[])]),
        Some(&RunTarget { run: "d-1".into(), subpath: "a".into() }),
    );
    assert_eq!(all(chosen, &records[..1]), "first\n");
}

#[test]
fn a_colour_that_a_stage_left_on_does_not_reach_the_next_prefix() {
    let mut raw = lines().timestamps(false);
    (raw.prefix, raw.resets_colors) = (PrefixMode::Always, true);
    let records = [record("d-1/a.1:0", b"\x1b[31mred\n"), record("d-1/b.1:0", b"plain\n")];
    assert_eq!(all(raw, &records), "\x1b[0ma │ \x1b[31mred\n\x1b[0mb │ plain\n");
}

#[test]
fn log_labels_omit_run_first_attempt_and_rank_zero() {
    for (worker, told) in [
        ("d-1/train.1:0", "train"),
        ("d-1/train.2:0", "train.2"),
        ("d-1/train[3].1:2", "train[3]:2"),
        ("d-1/v1.5", "v1.5"),
        ("digits@2/replica[0].1:0", "digits@2/replica[0]"),
    ] {
        assert_eq!(label(worker), told);
    }
}

#[test]
fn log_lines_support_timestamps_and_text_filter() {
    let records = [record("d-1/a.1:0", b"loss 1\nother\nloss 2")];
    let picked = lines().timestamps(true).only_lines_containing(Some("loss".into()));
    assert_eq!(
        all(picked, &records),
        "1970-01-01T00:00:01.000Z loss 1\n1970-01-01T00:00:01.000Z loss 2\n"
    );
}

#[test]
fn dropped_log_bytes_are_marked_in_place() {
    let cut = v1::LogRecord { cut_bytes: 5_000_000, ..record("d-1/a.1:0", b"") };
    let records = [record("d-1/a.1:0", b"head\n"), cut, record("d-1/a.1:0", b"tail\n")];
    assert_eq!(all(lines(), &records), "head\n… 5 MB of log output dropped here …\ntail\n");
}

#[test]
fn a35_log_cannot_inject_terminal_escapes() {
    let mut safe = lines();
    safe.sanitise = true;
    let records =
        [record("d-1/a.1:0", b"ok \x1b]52;c;"), record("d-1/a.1:0", b"ZXZpbA==\x07 done\n")];
    assert_eq!(all(safe, &records), "ok  done\n");
}

#[test]
fn overlong_log_line_is_printed_in_parts() {
    let mut lines = lines();
    lines.prefix = PrefixMode::Always;
    let long = vec![b'x'; LINE_MAX + 1];
    assert_eq!(lines.push(&record("d-1/a.1:0", &long)).len(), LINE_MAX + 1 + "a │ \n".len());
}
