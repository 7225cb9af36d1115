//! The stored comparison of the champion with its own release, and the sentences that report it.

use runyard_text::{escape_controls, shorten};
use serde::{Deserialize, Serialize};

use super::decide::only_advises;
use super::format;
use super::input::SinceRelease;
use super::record::{DecisionRecord, SideRecord};
use super::remark::Remark;
use super::spec::Inconclusive;
use super::verdict::Verdict;
use crate::results::without_cell_values;

/// Maximum length of a check's name in the line of scores.
const NAME_CHARS_MAX: usize = 64;

/// Identifies the [`ReleasedResults`](super::ReleasedResults) that a decision was given.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleasedRecord {
    /// The champion and its results at its release.
    pub side: SideRecord,
    /// Why those results could not be read.
    pub unavailable: Option<String>,
    /// Whether the data behind the test was unchanged.
    pub has_same_data: bool,
    /// What else was known about the time since the release.
    #[serde(default, skip_serializing_if = "SinceRelease::is_unknown")]
    pub since: SinceRelease,
}

/// How the champion's results of today compare with those of its release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ChampionCheck {
    /// The metrics of the deciding margins that could be tested, each once.
    pub metrics: Vec<ChampionMetric>,
    /// Why the results, or one of their metrics, could not be compared.
    pub unchecked: Option<String>,
    /// How many examples the test has dropped and gained since the release, if it did both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchanged: Option<[u64; 2]>,
}

/// One metric of the first seeds' models, on the examples that the release's test and today's
/// share. A value covers the examples that its model answered, and is `None` if they give none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChampionMetric {
    /// The name of a check with this metric.
    pub check: String,
    /// Whether the values are proportions.
    pub is_share: bool,
    /// The number of shared examples that the champion answered at its release.
    pub examples: u64,
    /// How many of those have an error row or no finite value today.
    pub unanswered: u64,
    /// The champion's value at its release.
    pub released: Option<f64>,
    /// The champion's value today.
    pub today: Option<f64>,
    /// The candidate's value.
    pub candidate: Option<f64>,
    /// Whether the champion has a significantly worse value, or significantly fewer answers.
    pub is_worse: bool,
    /// Whether the candidate passes this metric's margins against the released results; `None`
    /// unless the champion is worse in some metric.
    pub candidate_passes: Option<bool>,
}

impl ChampionCheck {
    /// Returns whether the champion is worse than at its release in any metric.
    pub fn is_worse(&self) -> bool {
        self.metrics.iter().any(|metric| metric.is_worse)
    }

    fn unmet_metric(&self) -> Option<&ChampionMetric> {
        let unmet = self.metrics.iter().filter(|metric| metric.candidate_passes == Some(false));
        unmet.min_by_key(|metric| !metric.is_worse)
    }

    /// Returns one line with the three scores of a metric in which the champion is worse.
    pub fn scores_line(&self) -> Option<String> {
        let worse = self.metrics.iter().filter(|metric| metric.is_worse);
        let metric = worse.min_by_key(|metric| metric.candidate_passes)?;
        let [released, today, candidate] =
            [metric.released, metric.today, metric.candidate].map(|value| {
                value.map_or("no score".to_owned(), |value| format::value(value, metric.is_share))
            });
        let unanswered = match metric.unanswered {
            0 => String::new(),
            count => format!(", with no answer for {count} of {} examples", metric.examples),
        };

        let name = escape_controls(&shorten(&metric.check, NAME_CHARS_MAX));
        Some(format!(
            "{name}: the champion had {released} at its release and has {today} now{unanswered}; \
             the candidate has {candidate}"
        ))
    }
}

impl DecisionRecord {
    /// Returns one line if a gate that would not reject its candidate must wait for an operator. It has
    /// all three scores if the champion scores worse than at its release and the candidate does not pass
    /// against the released results, and then the [`questions`](Self::questions). An
    /// [unopened model](Self::unopened_model) comes before both. A gate that only advises never waits.
    pub fn approval_reason(&self) -> Option<String> {
        if self.is_rejected() || only_advises(&self.checks) {
            return None;
        }

        let check = self.champion_check.as_ref().filter(|check| check.unmet_metric().is_some());
        // The reason is sent in statuses and notifications.
        let clause = |remark: &Remark| {
            escape_controls(without_cell_values(&remark.text).trim_end_matches('.'))
        };
        let unopened = self.unopened_model.iter().filter(|it| it.needs_approval);
        unopened
            .map(|it| clause(&it.warning))
            .chain(check.and_then(ChampionCheck::scores_line))
            .chain(self.questions.iter().map(clause))
            .reduce(|a, b| a + "; " + &b)
    }

    /// Returns whether the verdict turns the candidate down without asking a person.
    pub fn is_rejected(&self) -> bool {
        match self.verdict {
            Verdict::Pass => false,
            Verdict::Inconclusive => self.spec.inconclusive == Inconclusive::Block,
            Verdict::Fail | Verdict::CannotTest => true,
        }
    }

    pub(super) fn is_champion_worse(&self) -> bool {
        self.champion_check.as_ref().is_some_and(ChampionCheck::is_worse)
    }

    /// Returns the remarks with which a report starts: an unopened model, what a person must decide, and
    /// how the champion's results compare with those of its release.
    pub fn champion_remarks(&self) -> Vec<Remark> {
        let mut remarks: Vec<_> = self.unopened_model.iter().map(|it| it.warning.clone()).collect();
        if !self.is_rejected() {
            remarks.extend(self.questions.iter().cloned());
        }
        remarks.extend(self.champion_check_remarks());
        remarks.extend(self.split_remark());
        remarks
    }

    /// A split that favours the champion matters only if the candidate does not pass.
    fn split_remark(&self) -> Option<Remark> {
        // The coordinator compares a period with the champion's training rows, so nothing needs to be guessed.
        if self.is_test_a_period {
            return None;
        }
        let [dropped, added] = self.champion_check.as_ref()?.exchanged?;
        let text = format!(
            "The test has dropped {dropped} examples and gained {added}. If it is a random split of a growing \
             table, the champion was trained on many of these, and scores too well: split by a hash of the ID, \
             or by time."
        );
        Some(match self.verdict {
            Verdict::Fail | Verdict::Inconclusive => {
                Remark::warning("the champion may know the test", text)
            }
            Verdict::Pass | Verdict::CannotTest => Remark::note(text),
        })
    }

    fn champion_check_remarks(&self) -> Vec<Remark> {
        let Some(check) = &self.champion_check else { return Vec::new() };
        let worse = check.scores_line().map(|scores| {
            let start = format!("The champion scores worse than before in {scores}. The candidate");
            let Some(ChampionMetric { check: name, .. }) = check.unmet_metric() else {
                return Remark::note(format!("{start} passes against the released results."));
            };
            let consequence =
                self.approval_reason().map_or("", |_| ", so it needs an operator's approval");
            let text =
                format!("{start} does not pass {name} against the released results{consequence}.");
            Remark::warning("the champion scores worse than at its release", text)
        });

        let unchecked = check.unchecked.as_ref().map(|reason| {
            let text = format!(
                "The gate could not check whether the champion scores worse than at its release: \
                 {reason}."
            );
            // The margins have then compared the candidate with itself.
            if self.spec.champion_evaluation.is_shared()
                && self.champion.as_ref().is_some_and(|it| it.model == self.candidate.model)
            {
                Remark::warning("not compared with the live release", text)
            } else {
                Remark::note(text)
            }
        });
        worse.into_iter().chain(unchecked).collect()
    }
}
