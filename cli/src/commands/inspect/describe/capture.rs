//! The lines of a deployment's view about its capture, and about the replay of captured requests.

use runyard_output::{Cell, Column, RenderOptions, Table, age, count, escape_controls, number};
use runyard_pipeline::RowSpan;
use runyard_proto::v1;
use runyard_types::ByteSize;
use runyard_types::DurationMs;

/// The rows of each table of a replay, unless the output is wide.
const REPLAY_ROWS_MAX: usize = 5;

/// Formats a share that is a setting as the pipeline file does: `10%` or `0.25%`.
pub(crate) fn exact_percent(share: f64) -> String {
    format!("{}%", (share * 1e6).round() / 1e4)
}

/// Formats a duration that is a setting as the pipeline file does: `90d`.
pub(crate) fn exact_duration(ms: u64) -> String {
    RowSpan::Duration(DurationMs(ms)).to_string()
}

/// Formats a share of rows, which is `0%` or `100%` only if it is exactly that.
pub(super) fn labelled_share(labelled: u64, rows: u64) -> String {
    match u128::from(labelled) * 100 / u128::from(rows.max(1)) {
        0 if labelled > 0 => "<1%".to_owned(),
        percent => format!("{percent}%"),
    }
}

/// Returns text such as `1200 rows, 300 (25%) with a label`.
pub(crate) fn describe_rows(rows: u64, labelled: u64) -> String {
    if rows == 0 {
        return "no rows".to_owned();
    }
    format!("{}, {labelled} ({}) with a label", count(rows, "row"), labelled_share(labelled, rows))
}

pub(super) fn capture_fields(
    capture: &v1::CaptureStatus,
    options: &RenderOptions,
) -> Vec<(&'static str, String)> {
    let mut settings = format!(
        "{} of requests, every {}, kept for {}",
        exact_percent(capture.sample),
        exact_duration(capture.every_ms),
        exact_duration(capture.keep_ms)
    );
    if !capture.key.is_empty() {
        settings.push_str(&format!("; key {}", capture.key));
    }
    if !capture.drop.is_empty() {
        settings.push_str(&format!("; drops {}", capture.drop.join(", ")));
    }
    if capture.file_bytes_max > 0 {
        let (share, size) = (exact_percent(capture.file_sample), ByteSize(capture.file_bytes_max));
        settings.push_str(&format!("; keeps {share} of the uploaded files, up to {size}"));
    }

    let mut rows = match capture.version {
        0 => format!("{}: no rows yet", capture.dataset),
        version => {
            let rows = describe_rows(capture.rows, capture.labelled_rows);
            format!("{}@{version}: {rows}", capture.dataset)
        }
    };
    if capture.newest_row_ms > 0 {
        rows.push_str(&format!("; newest {} ago", age(options.now_ms, capture.newest_row_ms)));
    }
    if capture.pending_records > 0 {
        rows.push_str(&format!("; {} pending", count(capture.pending_records, "record")));
    }

    let mut fields =
        vec![("capture", settings), ("captured", rows), ("skipped", describe_skips(capture))];
    fields.push(("not kept", describe_counts(capture, SkipEffect::LosesUpload)));
    if capture.labels_sent_ms > 0 {
        let sent = age(options.now_ms, capture.labels_sent_ms);
        fields.push(("labels", format!("last sent {sent} ago")));
    }
    fields.push(("problem", capture.problem.clone()));
    fields.extend(capture.warnings.iter().map(|warning| ("warning", warning.clone())));
    fields
}

/// Returns text such as `2 (oversized), 1 (spool full)`. Gateways may add reasons.
pub(crate) fn describe_skips(capture: &v1::CaptureStatus) -> String {
    describe_counts(capture, SkipEffect::Other)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SkipEffect {
    /// The row is there, as is normal for a model that takes uploads.
    LosesUpload,
    Other,
}

fn describe_counts(capture: &v1::CaptureStatus, wanted: SkipEffect) -> String {
    let effect = |reason: &str| match reason {
        "request_not_json" | "request_oversized" | "file_not_kept" | "file_evicted" => {
            SkipEffect::LosesUpload
        }
        _ => SkipEffect::Other,
    };
    let skips =
        capture.skipped.iter().filter(|(reason, count)| **count > 0 && effect(reason) == wanted);
    let skips = skips.map(|(reason, skipped)| match reason.as_str() {
        "file_not_kept" => format!("{skipped} (upload over 3 MiB, or no space)"),
        _ => format!("{skipped} ({})", reason.replace('_', " ")),
    });
    skips.collect::<Vec<_>>().join(", ")
}

/// Renders the newest replay, also if it stopped its revision.
pub(super) fn render_replay(
    deployment: &v1::Deployment,
    options: &RenderOptions,
) -> Option<String> {
    let (revision, replay) = newest_replay(deployment)?;
    let mut text = format!(
        "\nrevision {revision} against {}: {}\n",
        replay.old_revision,
        escape_controls(&replay.summary)
    );
    if let Some(details) = &replay.details {
        text.push_str(&render_failures(details, revision, options));
        text.push_str(&render_changes(details, options));
    }
    Some(text)
}

/// Shortens the reason of a rollback where it repeats what [`render_replay`] shows.
pub(super) fn without_replay_summary(deployment: &v1::Deployment, reason: &str) -> String {
    let Some((_, replay)) = newest_replay(deployment) else { return reason.to_owned() };
    let repeated = format!("{}; see `runyard deploy get {}`", replay.summary, deployment.name);
    reason.replace(&repeated, "replay failed")
}

fn newest_replay(deployment: &v1::Deployment) -> Option<(u32, &v1::ReplayReport)> {
    let mut newest_first = deployment.revisions.iter().rev();
    newest_first.find_map(|revision| Some((revision.number, revision.replay.as_ref()?)))
}

fn rows_shown(options: &RenderOptions) -> usize {
    if options.wide { usize::MAX } else { REPLAY_ROWS_MAX }
}

fn render_failures(details: &v1::ReplayDetails, revision: u32, options: &RenderOptions) -> String {
    let columns = [
        Column::untruncated("REQUEST"),
        Column::new("FAILED BY"),
        Column::new("PATH"),
        Column::new("PROBLEM"),
    ];
    let groups = [
        (&details.failures, format!("revision {revision}")),
        (&details.shared_failures, "both".to_owned()),
    ];

    let mut table = Table::new(columns, "");
    for (failures, failed_by) in groups {
        for failure in failures.iter().take(rows_shown(options)) {
            let cells = [&failure.request_id, &failed_by, &failure.path, &failure.problem];
            table.row(cells.map(Cell::new));
        }
    }
    table.render(options)
}

fn render_changes(details: &v1::ReplayDetails, options: &RenderOptions) -> String {
    let columns = ["FIELD", "CHANGED", "LARGEST DIFFERENCE", "REQUEST", "OLD", "NEW"];
    let mut table = Table::new(columns.map(Column::new), "");
    let no_example = [v1::ReplayChange::default()];
    for field in details.fields.iter().take(rows_shown(options)) {
        let examples =
            if field.examples.is_empty() { &no_example[..] } else { &field.examples[..] };
        for example in examples.iter().take(if options.wide { usize::MAX } else { 2 }) {
            table.row([
                Cell::new(&field.name),
                Cell::new(field.changed),
                Cell::new(field.largest_difference.map(number).unwrap_or_default()),
                Cell::new(&example.request_id),
                Cell::new(&example.old_value),
                Cell::new(&example.new_value),
            ]);
        }
    }

    let more = if details.fields.len() > rows_shown(options) {
        "more fields changed; see `-o wide`\n"
    } else if details.has_more_fields {
        "more fields changed\n"
    } else {
        ""
    };
    table.render(options) + more
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: RenderOptions =
        RenderOptions { now_ms: 61_000, wide: false, width: None, color: false };

    #[test]
    fn capture_shows_its_rows_and_why_records_were_skipped() {
        let capture = v1::CaptureStatus {
            dataset: "traffic".into(),
            sample: 0.07,
            version: 4,
            rows: 1_000,
            labelled_rows: 999,
            newest_row_ms: 1_000,
            labels_sent_ms: 1_000,
            skipped: [
                ("oversized".into(), 2),
                ("spool_full".into(), 1),
                ("file_evicted".into(), 3),
            ]
            .into(),
            ..Default::default()
        };

        let fields = capture_fields(&capture, &OPTIONS);
        assert!(fields[0].1.starts_with("7% of requests"), "{fields:?}");
        assert_eq!(fields[1].1, "traffic@4: 1000 rows, 999 (99%) with a label; newest 60s ago");
        assert_eq!(fields[2].1, "2 (oversized), 1 (spool full)");
        assert_eq!(fields[3], ("not kept", "3 (file evicted)".into()));
        assert_eq!(fields[4].1, "last sent 60s ago");
        assert_eq!(labelled_share(1, 1_000), "<1%");
    }

    #[test]
    fn replay_of_a_rolled_back_revision_shows_failures_and_changes_as_text() {
        let change = v1::ReplayChange {
            request_id: "b".into(),
            old_value: "\"cat\"".into(),
            new_value: "\"dog\u{1b}[2J\"".into(),
        };
        let field = v1::ReplayField {
            name: "label".into(),
            changed: 12,
            largest_difference: None,
            examples: vec![change],
        };
        let failure = v1::ReplayFailure { problem: "status 500".into(), ..Default::default() };
        let details = v1::ReplayDetails {
            failures: vec![failure],
            fields: vec![field],
            ..Default::default()
        };
        let replay = v1::ReplayReport {
            summary: "replay failed".into(),
            old_revision: 1,
            details: Some(details),
            ..Default::default()
        };
        let revisions = vec![
            v1::Revision { number: 2, replay: Some(replay), ..Default::default() },
            v1::Revision { number: 3, ..Default::default() },
        ];

        let deployment = v1::Deployment { revisions, ..Default::default() };
        let text = render_replay(&deployment, &OPTIONS).expect("a replay");
        for part in ["revision 2 against 1: replay failed", "status 500", "\"cat\"", "\"dog"] {
            assert!(text.contains(part), "`{part}` is missing in {text}");
        }
        assert!(!text.contains('\u{1b}'), "{text}");
    }
}
