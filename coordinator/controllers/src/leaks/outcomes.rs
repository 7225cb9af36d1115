//! Notices that two selections of captured rows lie so close that one outcome labels rows of both.
//!
//! With `labels.within`, a cancellation labels all rows of its customer in that time before it. A model that
//! remembers the customer from the training rows then knows the answer in the test.

use runyard_pipeline::{ExcludedKeys, RowSelector, RowSpan};
use runyard_state::entity::Selection;
use runyard_types::{CaptureSettings, DurationMs};

/// A training and a test whose rows are at most `within` apart.
pub(super) struct SharedOutcomes<'a> {
    pub(super) training: &'a Selection,
    test: &'a Selection,
    pub(super) distance_ms: u64,
    within_ms: u64,
    /// How far back from the newest labelled row `keep` leaves rows.
    kept_ms: u64,
}

impl<'a> SharedOutcomes<'a> {
    /// Returns `None` if no outcome can have labelled rows of both. `settings` are those of the test's dataset.
    pub(super) fn of(
        training: &'a Selection,
        test: &'a Selection,
        settings: &CaptureSettings,
    ) -> Option<Self> {
        let labels = settings.labels.as_ref()?;
        let within_ms = labels.limit()?.0;
        let is_by_label = [training, test].iter().all(|it| it.selector.min_score.is_none());
        if training.dataset != test.dataset || !is_by_label {
            return None;
        }

        let (older, newer) = if training.rows.oldest <= test.rows.oldest {
            (training, test)
        } else {
            (test, training)
        };
        // An earlier version did not have the keys of today's newer rows, so it could not exclude them.
        let has_separate_keys = newer.selector.exclude_keys == Some(ExcludedKeys::Older)
            || older.selector.exclude_keys == Some(ExcludedKeys::Newer)
                && older.version == newer.version;
        let distance_ms = newer.rows.oldest.0.saturating_sub(older.rows.newest.0);
        let kept_ms = settings.keep.0.saturating_sub(labels.delay.0);

        (distance_ms <= within_ms && !has_separate_keys).then_some(Self {
            training,
            test,
            distance_ms,
            within_ms,
            kept_ms,
        })
    }

    /// Returns the reason to refuse the training, with the selectors that leave a gap.
    pub(super) fn describe(&self) -> String {
        let (own, trained) = (self.test.selector, self.training.selector);
        let test_ms = match own.last {
            Some(RowSpan::Duration(last)) => last.0,
            _ => self.length_ms(self.test),
        };
        let skipped_ms = test_ms.saturating_add(self.within_ms);
        let last_ms =
            trained.last.map(|_| skipped_ms.saturating_add(self.length_ms(self.training)));
        let training = RowSelector {
            skip_last: Some(duration(skipped_ms)),
            last: last_ms.map(duration),
            ..trained
        };

        let mut remedy = format!("give the training `{training}`");
        if own.last != Some(duration(test_ms)) {
            let test = RowSelector { last: Some(duration(test_ms)), ..RowSelector::default() };
            remedy += &format!(" and the test `{test}`");
        }
        let missing_ms = last_ms.unwrap_or(skipped_ms).saturating_sub(self.kept_ms);
        if missing_ms > 0 {
            remedy += &format!(", and raise `capture.keep` by at least {}", duration(missing_ms));
        }
        format!(
            "the test's outcomes are also among the training's: their rows of {} are closer than \
             `labels.within` ({}), so a model that remembers keys scores too well; to leave a gap, {remedy}",
            self.test.dataset,
            duration(self.within_ms)
        )
    }

    /// Returns the warning for `champion`, which was trained before the file left a gap.
    pub(super) fn describe_champion(&self, champion: &str) -> String {
        let missing_ms = round_up(self.within_ms - self.distance_ms + 1, self.within_ms);
        format!(
            "{champion} may score too well: its training rows of {} are closer to the test's than \
             `labels.within` ({}), so it has seen some of the outcomes; this ends with {} of newer rows",
            self.test.dataset,
            duration(self.within_ms),
            duration(missing_ms)
        )
    }

    /// Returns the time that a selection covers.
    fn length_ms(&self, Selection { selector, rows, .. }: &Selection) -> u64 {
        match (selector.skip_last, selector.last) {
            (Some(RowSpan::Duration(skipped)), Some(RowSpan::Duration(last))) => {
                last.0.saturating_sub(skipped.0)
            }
            _ => round_up(rows.newest.0.saturating_sub(rows.oldest.0) + 1, self.within_ms),
        }
    }
}

fn duration(ms: u64) -> RowSpan {
    RowSpan::Duration(DurationMs(ms))
}

/// Rounds `ms` up to the largest unit that `scale_ms` reaches.
fn round_up(ms: u64, scale_ms: u64) -> u64 {
    let unit = [86_400_000, 3_600_000, 60_000].into_iter().find(|unit| *unit <= scale_ms);
    ms.checked_next_multiple_of(unit.unwrap_or(1_000)).unwrap_or(ms)
}

#[cfg(test)]
pub(super) mod tests {
    use runyard_pipeline::{FeedbackScore, SelectedRows};
    use runyard_types::{Digest, LabelSettings, TimestampMs};

    use super::*;

    const DAY: u64 = 86_400_000;

    pub(in crate::leaks) fn selection(
        selector: RowSelector,
        oldest: u64,
        newest: u64,
    ) -> Selection {
        let (oldest, newest) = (TimestampMs(oldest * DAY), TimestampMs(newest * DAY));
        Selection {
            dataset: "scores".parse().expect("a name"),
            version: 1,
            selector,
            rows: SelectedRows { count: 1, oldest, newest },
            root: Digest::of(b""),
        }
    }

    /// Selects from nightly rows that end on day 200.
    fn days(skip_last: u64, last: u64) -> Selection {
        let selector = RowSelector {
            skip_last: (skip_last > 0).then_some(duration(skip_last * DAY)),
            last: Some(duration(last * DAY)),
            ..RowSelector::default()
        };
        selection(selector, 201 - last, 200 - skip_last)
    }

    fn settings(keep_days: u64) -> CaptureSettings {
        let month = DurationMs(30 * DAY);
        CaptureSettings {
            keep: DurationMs(keep_days * DAY),
            labels: Some(LabelSettings { delay: month, default: None, within: Some(month) }),
            ..CaptureSettings::new("scores".parse().expect("a name"))
        }
    }

    fn warning(training: &Selection, test: &Selection) -> Option<String> {
        SharedOutcomes::of(training, test, &settings(180)).map(|it| it.describe())
    }

    #[test]
    fn suggested_values_are_the_smallest_gap() {
        let text = warning(&days(7, 60), &days(0, 7)).expect("a warning");
        assert!(
            text.ends_with("give the training `rows: { skip-last: 37d, last: 90d }`"),
            "{text}"
        );

        assert_eq!(warning(&days(37, 90), &days(0, 7)), None);
        assert!(warning(&days(36, 90), &days(0, 7)).is_some());
    }

    #[test]
    fn counts_become_durations_and_a_short_keep_is_named() {
        let count = Some(RowSpan::Count(3000));
        let training = selection(RowSelector { skip_last: count, ..Default::default() }, 100, 190);
        let test = selection(RowSelector { last: count, ..Default::default() }, 191, 200);
        let text = SharedOutcomes::of(&training, &test, &settings(65)).expect("a leak").describe();
        let remedy = "`rows: { skip-last: 40d }` and the test `rows: { last: 10d }`, and raise \
                      `capture.keep` by at least 5d";
        assert!(text.ends_with(remedy), "{text}");
    }

    #[test]
    fn separate_keys_ratings_and_other_datasets_share_no_outcome() {
        let changed = |mut selection: Selection, change: fn(&mut Selection)| {
            change(&mut selection);
            selection
        };
        let (training, test) = (days(7, 60), days(0, 7));
        let without_newer =
            changed(training.clone(), |it| it.selector.exclude_keys = Some(ExcludedKeys::Newer));
        assert_eq!(warning(&without_newer, &test), None);
        assert!(warning(&without_newer, &changed(test.clone(), |it| it.version = 2)).is_some());

        let changes: [fn(&mut Selection); 3] = [
            |it| it.selector.exclude_keys = Some(ExcludedKeys::Older),
            |it| it.selector.min_score = FeedbackScore::new(1.0),
            |it| it.dataset = "other".parse().expect("a name"),
        ];
        for change in changes {
            assert_eq!(warning(&training, &changed(test.clone(), change)), None);
        }
    }

    #[test]
    fn champion_is_told_when_the_test_will_be_far_enough() {
        let (training, test) = (days(14, 60), days(0, 7));
        let shared = SharedOutcomes::of(&training, &test, &settings(180)).expect("a leak");
        let text = shared.describe_champion("the champion");
        assert!(text.ends_with("this ends with 23d of newer rows"), "{text}");
    }
}
