//! Says how many labels matched, and why the others may not have.

use runyard_errors::{CliError, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, json_of, time_to_minute,
};
use runyard_proto::v1;
use runyard_tables::{first_five, quote_cell};
use serde_json::{Value, json};

use super::table::{DAY_MS, JoinKind, LabelTable};
use crate::commands::inspect::describe::{
    describe_skips, exact_duration, exact_percent, format_fields,
};

/// The result of `runyard deploy labels`.
#[derive(Debug)]
pub(super) struct LabelsReport {
    pub(super) deployment: String,
    /// Whether all rows come from tables of predictions, and none from a gateway.
    pub(super) is_published: bool,
    /// The status before the labels were sent.
    pub(super) capture: v1::CaptureStatus,
    pub(super) table: LabelTable,
    pub(super) response: v1::AddLabelsResponse,
}

impl LabelsReport {
    /// Fails if there were labels, and none found or changed a row.
    pub(super) fn check_any_matched(&self) -> Result<()> {
        let response = &self.response;
        if response.matched > 0 || response.unmatched == 0 || response.rows_withdrawn > Some(0) {
            return Ok(());
        }

        let message = format!(
            "no label matches a row of {} by {}, so none was stored; unmatched: {}",
            response.dataset,
            self.join_column(),
            self.describe_unmatched()
        );
        let mut causes = self.likely_causes();
        causes.extend(Some(response.warning.clone()).filter(|warning| !warning.is_empty()));
        causes.push(match self.table.join {
            _ if self.is_published => {
                format!("the values must be those of the predictions' `{}`", self.join_column())
            }
            JoinKind::Request => "the IDs must be those of the answers' `x-request-id`".to_owned(),
            _ => format!("the values must be those of the requests' `{}`", self.capture.key),
        });
        Err(CliError::failed(message).help(causes.join("\n")))
    }

    fn join_column(&self) -> &str {
        if self.table.join == JoinKind::Request { "request_id" } else { &self.capture.key }
    }

    fn describe_unmatched(&self) -> String {
        let examples = first_five(&self.response.unmatched_examples, quote_cell);
        let labels = count(self.response.unmatched, "label");
        if examples.is_empty() { labels } else { format!("{labels}, such as {examples}") }
    }

    /// Returns what can explain the unmatched labels, the most likely first.
    fn likely_causes(&self) -> Vec<String> {
        let Self { capture, response, .. } = self;
        let mut causes = Vec::new();
        if response.unfit > 0 {
            causes.push(format!(
                "{} of them name a captured request, but not its rows: a batch needs a `row` from \
                 0, or a list with one label for each row",
                response.unfit
            ));
        }
        if response.unmatched <= response.unfit {
            return causes;
        }

        if capture.sample < 1.0 && !self.is_published {
            let sample = exact_percent(capture.sample);
            causes.push(format!("`sample: {sample}` captures only that share of the requests"));
        }
        let skips = describe_skips(capture);
        if !skips.is_empty() {
            causes.push(format!("the capture has skipped {skips}"));
        }
        if self.table.join == JoinKind::KeyAndTime {
            causes.push(
                "a row takes only the earliest label at or after its own time, and no later than \
                 any `labels.within`; a date means its midnight, and a time without an offset UTC"
                    .to_owned(),
            );
        }
        if capture.oldest_row_ms > 0 {
            causes.push(format!(
                "the oldest row is from {}, and `keep` is {}",
                time_to_minute(capture.oldest_row_ms),
                exact_duration(capture.keep_ms)
            ));
        }
        if self.is_published {
            let cause = format!(
                "labels do not wait for their predictions; send those first, with `runyard deploy \
                 predictions {} FILE` or a scoring run, and then this table again",
                self.deployment
            );
            causes.insert(0, cause);
        } else {
            causes.push(
            "requests of the last 10 seconds may not have left their gateway; it is safe to send \
                 the table again"
                .to_owned(),
            );
        }
        causes
    }
}

impl Printable for LabelsReport {
    fn json(&self) -> Result<Value> {
        let mut document = json_of("AddLabelsResponse", &self.response)?;
        document["deployment"] = json!(self.deployment);
        document["joined_by"] = json!(self.join_column());
        document["has_times"] = json!(self.table.join == JoinKind::KeyAndTime);
        document["without_label"] = json!(self.table.rows_without_label);
        document["repeated"] = json!(self.table.repeated_rows);
        document["likely_causes"] = json!(self.likely_causes());
        Ok(document)
    }

    fn names(&self) -> Vec<String> {
        vec![format!("{}@{}", self.response.dataset, self.response.version)]
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let response = &self.response;
        let counts = [
            ("MATCHED", response.matched),
            ("UNMATCHED", response.unmatched),
            ("ROWS LABELLED", response.rows_labelled),
            ("ROWS CORRECTED", response.rows_corrected),
            ("ROWS UNCHANGED", response.rows_unchanged),
            ("WITHOUT LABEL", self.table.rows_without_label),
            ("REPEATED", self.table.repeated_rows),
        ];

        let mut table = Table::new(counts.map(|(title, _)| Column::new(title)), "");
        table.row(counts.map(|(_, number)| Cell::new(number)));
        table
    }

    fn text(&self, _options: &RenderOptions) -> Option<String> {
        let Self { table, response, .. } = self;
        let joined_by = match table.join {
            JoinKind::Request => self.join_column().to_owned(),
            JoinKind::Key => format!("{}, without times: all rows of a key", self.join_column()),
            JoinKind::KeyAndTime => format!("{} and time", self.join_column()),
        };
        let left_out =
            [(table.rows_without_label, "without a label"), (table.repeated_rows, "repeated")];
        let left_out: Vec<_> = left_out
            .into_iter()
            .filter(|(rows, _)| *rows > 0)
            .map(|(rows, why)| format!("{} {why}", count(rows, "row")))
            .collect();

        let withdrawn = response.rows_withdrawn.map(|rows| {
            let undo = if rows > 0 { "; their earlier tables bring them back" } else { "" };
            format!("the labels of {}, among the corrected{undo}", count(rows, "row"))
        });
        // If a label reaches back less than a day, each day's table leaves the earlier days' labels.
        let is_daily = (1..DAY_MS).contains(&self.capture.label_within_ms);
        let kept = (response.rows_kept > 0 && !is_daily).then(|| {
            format!(
                "earlier labels of these keys, on {}; to move or withdraw one, send all labels of \
                 its key with `--replace`",
                count(response.rows_kept, "row")
            )
        });

        let mut fields = vec![
            ("dataset", format!("{}@{}", response.dataset, response.version)),
            ("joined by", joined_by),
            ("matched", count(response.matched, "label")),
            (
                "rows",
                format!(
                    "{} newly labelled, {} corrected, {} unchanged",
                    response.rows_labelled, response.rows_corrected, response.rows_unchanged
                ),
            ),
            ("withdrawn", withdrawn.unwrap_or_default()),
            ("kept", kept.unwrap_or_default()),
            ("not sent", left_out.join(", ")),
            ("unmatched", self.describe_unmatched()),
        ];
        fields.extend(self.likely_causes().into_iter().map(|cause| ("possible cause", cause)));
        Some(format_fields(&fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(matched: u64, unmatched: u64) -> LabelsReport {
        LabelsReport {
            deployment: "churn".into(),
            is_published: false,
            capture: v1::CaptureStatus { sample: 0.1, ..Default::default() },
            table: LabelTable {
                join: JoinKind::Request,
                labels: Vec::new(),
                rows_without_label: 4,
                repeated_rows: 0,
                notes: Vec::new(),
            },
            response: v1::AddLabelsResponse {
                dataset: "traffic".into(),
                version: 3,
                matched,
                unmatched,
                unmatched_examples: vec!["a\u{1b}[2J".into(); unmatched.min(1) as usize],
                rows_labelled: matched,
                ..Default::default()
            },
        }
    }

    #[test]
    fn report_has_the_counts_and_the_likely_cause() {
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = report(2, 18).text(&options).expect("text");
        for part in [
            "traffic@3",
            "2 newly labelled, 0 corrected, 0 unchanged",
            "4 rows without a label",
            "18 labels, such as “a",
            "`sample: 10%`",
        ] {
            assert!(text.contains(part), "`{part}` is missing in {text}");
        }
        assert!(!text.contains('\u{1b}'), "{text}");

        let document = report(2, 0).json().expect("JSON");
        assert_eq!((&document["matched"], &document["without_label"]), (&json!(2), &json!(4)));
        assert_eq!(document["likely_causes"], json!([]));
    }

    #[test]
    fn published_deployment_asks_for_its_predictions_first() {
        let report = LabelsReport { is_published: true, ..report(0, 9) };
        let error = report.check_any_matched().expect_err("no match").render();
        assert!(error.contains("runyard deploy predictions churn"), "{error}");
        assert!(
            !["gateway", "sample", "x-request-id"].iter().any(|it| error.contains(it)),
            "{error}"
        );
    }

    #[test]
    fn nothing_matching_is_an_error() {
        assert!(report(1, 9).check_any_matched().is_ok());
        assert!(report(0, 0).check_any_matched().is_ok(), "a file with only a header");

        let error = report(0, 9).check_any_matched().expect_err("no match").render();
        assert!(error.contains("no label matches") && error.contains("`sample: 10%`"), "{error}");
    }
}
