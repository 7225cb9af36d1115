//! Warns that a run selects only old rows, because the newer ones wait for labels.

use std::collections::BTreeMap;

use runyard_pipeline::{Pipeline, Source};
use runyard_state::State;
use runyard_state::entity::PinnedVersion;
use runyard_types::{DurationMs, ProjectName, TimestampMs, format_utc_minute};

/// Daily labels that pause over a weekend are less late than this.
const STALL_MIN: DurationMs = DurationMs(4 * 86_400_000);

/// Returns a warning if a selection leaves out several days of rows whose `delay` has ended.
pub fn warning(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    pins: &BTreeMap<String, PinnedVersion>,
) -> Option<String> {
    pipeline.stages.iter().find_map(|stage| {
        let preparation = stage.preparation.as_deref()?;
        let capture = preparation.capture.as_ref()?;
        let source = &preparation.input.source;
        let Source::Dataset(dataset) = source else { return None };
        let number = pins.get(&source.to_string())?.number;
        let version = state.dataset(project, &dataset.name)?.version(number)?;
        let sent_at = version.captured?.labels_sent_at?;

        let uses_delay = capture.labels.is_some() && preparation.input.rows?.min_score.is_none();
        let selected_at = TimestampMs(capture.version_time_ms);
        if !uses_delay || version.created_at.since(selected_at) < STALL_MIN {
            return None;
        }

        let current = state.capture(project, &dataset.name)?;
        // Not compared with `sent_at`, which labels that make no version move forward.
        let remedy = if current.label_delivery.as_ref().is_some_and(|it| it.at > selected_at) {
            "labels have come since, so start a new run on the latest version".to_owned()
        } else {
            format!(
                "the last came on {}, so send newer outcomes with `runyard deploy labels {}`, or \
                 add the time between uploads to `delay`",
                format_utc_minute(sent_at),
                current.deployment
            )
        };
        Some(format!(
            "`rows` leaves out the newer rows of {source}, which waited for labels; {remedy}"
        ))
    })
}
