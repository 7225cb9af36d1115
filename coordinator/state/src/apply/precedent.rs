//! Remembers verdicts and people's answers to them, so that nobody decides the same thing twice.
//!
//! | Earlier | Applies to |
//! |---|---|
//! | A branch's last verdict | Its pull requests, which do not fail for a model that they inherit |
//! | A refusal of that verdict | The branch's next runs, unless a person retries them |
//! | An approval or override | Its run, later runs of its pull request, and one release of the merge |
//! | An approval of a *setup*, such as a server that opens no model file | Every run with that setup |
//!
//! All of this needs a [`VerdictBasis`], which no verdict has before state version 7.

use std::collections::BTreeSet;

use runyard_pipeline_model::Stage;
use runyard_types::{Digest, ProjectName, RunName, StageName, TaskKey};

use crate::entity::{
    AcceptedPull, AnswerKind, BranchVerdict, GateDecision, GateOutcome, Objection, Precedent,
    Precedents, Repository, Run, VerdictAnswer, VerdictBasis,
};
use crate::state::State;

/// Number of accepted pull requests that a repository keeps. Beyond it, the oldest is dropped.
const ACCEPTED_PULLS_MAX: usize = 200;

impl State {
    /// Returns who has accepted a setup and in which run, as in `ann in churn-7`. The leader identifies a
    /// setup by a digest of its parts, so a changed one has no answer.
    pub fn setup_acceptance(&self, project: &ProjectName, setup: Digest) -> Option<&str> {
        self.releases.accepted_setups.get(&(project.clone(), setup)).map(String::as_str)
    }

    pub(crate) fn accept_setup(&mut self, run: &Run, setup: Digest, principal: &str) {
        let acceptance = format!("{principal} in {}", run.name);
        self.releases.accepted_setups.insert_mut((run.project.clone(), setup), acceptance);
    }

    /// Returns the answer that a person has given to this verdict. Only an override answers one that
    /// `is_rejected`, and would otherwise fail its gate. A yes also holds if less is `replaced` than it allowed.
    pub(super) fn earlier_answer<'a>(
        &'a self,
        run: &'a Run,
        key: &TaskKey,
        (basis, replaced): (&VerdictBasis, &BTreeSet<Digest>),
        is_rejected: bool,
    ) -> Option<&'a VerdictAnswer> {
        let gate = &run.stage_of(key)?.name;
        let pulls = self.precedents(run).into_iter().flat_map(|precedents| &precedents.pulls);
        let pulls = pulls.filter(|pull| pull.is_judged_by(run) || pull.is_merged_into(run));

        let is_retried = run.retries > 0 || run.resubmits.is_some();
        let last = match branch_of(run) {
            Some(branch) if !is_retried => self.last_verdict(run, branch, gate),
            _ => None,
        };

        let accepted = run.accepted_verdicts.iter().chain(pulls.map(|pull| &pull.answer));
        accepted.chain(last.and_then(|last| last.refusal.as_ref())).find(|answer| {
            (&answer.gate, answer.comparison) == (gate, basis.comparison)
                && (!is_rejected || answer.kind == AnswerKind::Override)
                && match answer.kind {
                    AnswerKind::Refusal => answer.replaced.is_subset(replaced),
                    AnswerKind::Approval | AnswerKind::Override => {
                        replaced.is_subset(&answer.replaced)
                    }
                }
        })
    }

    /// Returns the run with the last verdict of a pull request's base, if it judged the same model.
    pub(super) fn base_with_same_model(
        &self,
        run: &Run,
        key: &TaskKey,
        basis: &VerdictBasis,
    ) -> Option<&RunName> {
        let gate = run.stage_of(key)?;
        let last = self.last_verdict(run, &base_ref_of(run)?, &gate.name)?;

        // The champion may have changed since. If it is the base's model, only the pull request can
        // have spoilt the comparison.
        let has_other_champion = self.champion_of(key) != self.gate_candidate(run, gate);
        let is_same = last.basis.comparison == basis.comparison
            || last.basis.candidate == basis.candidate && has_other_champion;
        is_same.then_some(&last.run)
    }

    /// Returns the last run of a pull request's base, if a holdout kept the same weights from the gate `key`.
    pub(super) fn base_stopped_by_holdout(&self, run: &Run, key: &TaskKey) -> Option<&RunName> {
        let (gate, base) = (run.stage_of(key)?, base_ref_of(run)?);
        let weights =
            self.gate_candidate(run, gate).filter(|it| self.champion_of(key) != Some(*it))?;
        let judged_in = self.last_verdict(run, &base, &gate.name).map(|last| last.run.number);

        let holdouts = run.pipeline.holdouts_of(gate);
        let mut verdicts = holdouts.filter_map(|(it, _)| self.last_verdict(run, &base, &it.name));
        let last = verdicts
            .find(|it| it.stopped_weights == Some(weights) && Some(it.run.number) > judged_in)?;
        Some(&last.run)
    }

    /// Records a gate's new verdict for the runs that follow.
    pub(super) fn remember_verdict(
        &mut self,
        run: &Run,
        key: &TaskKey,
        outcome: &GateOutcome,
    ) -> Option<()> {
        let stage = run.stage_of(key).filter(|_| outcome.basis.is_some())?;
        let answer = match &outcome.precedent {
            Some(Precedent::Answer(answer)) => Some(answer.clone()),
            Some(Precedent::Base(_)) | None => None,
        };

        if let Some(pull) = run.policy.pull_request() {
            // A merge queue may discard its commit, so the pull request's head stays on record.
            return if pull.is_merge_queue { None } else { self.accept_pull(run, answer?) };
        }
        if run.policy.no_promote.is_none() {
            self.take_merged_answers(run, &stage.name);
        }
        let refusal = answer.filter(|answer| answer.kind == AnswerKind::Refusal);
        self.set_last_verdict(run, (stage, outcome), refusal)
    }

    /// Records what a person has decided at the gate `key`, if that concerns its verdict.
    pub(super) fn remember_answer(
        &mut self,
        run: &Run,
        key: &TaskKey,
        kind: AnswerKind,
        (principal, reason): (&str, &str),
    ) -> Option<()> {
        let (stage, outcome) = (run.stage_of(key)?, self.tasks.get(key)?.gate.clone()?);
        let (gate, basis) = (&stage.name, outcome.basis.clone()?);
        if kind != AnswerKind::Refusal {
            for setup in &basis.setups {
                self.accept_setup(run, *setup, principal);
            }
        }

        let answer = VerdictAnswer {
            kind,
            principal: principal.to_owned(),
            reason: reason.to_owned(),
            run: run.name.clone(),
            gate: gate.clone(),
            comparison: basis.comparison,
            replaced: outcome.questioned_weights(),
        };

        let accepted = &mut self.run_mut(&run.project, &run.name).ok()?.accepted_verdicts;
        match kind {
            AnswerKind::Approval if !outcome.asks_about_verdict(stage) => None,
            AnswerKind::Approval | AnswerKind::Override => {
                accepted.retain(|earlier| earlier.gate != *gate);
                accepted.push(answer.clone());
                self.accept_pull(run, answer)
            }
            AnswerKind::Refusal => {
                accepted.retain(|earlier| earlier.gate != *gate);
                self.forget_pull(run, gate);
                // With a pin, for example, the refusal may only mean "not now".
                if !outcome.objections.iter().all(Objection::is_about_verdict) {
                    return None;
                }
                self.set_last_verdict(run, (stage, &outcome), Some(answer))
            }
        }
    }

    /// Moves the answers of the merged pull requests into `run`, so that no other release gets them.
    fn take_merged_answers(&mut self, run: &Run, gate: &StageName) -> Option<()> {
        let pulls = &mut self.precedents_mut(run)?.pulls;
        let (merged, others) = std::mem::take(pulls)
            .into_iter()
            .partition(|pull| pull.answer.gate == *gate && pull.is_merged_into(run));
        *pulls = others;

        let accepted = &mut self.run_mut(&run.project, &run.name).ok()?.accepted_verdicts;
        accepted.extend(merged.into_iter().map(|pull| pull.answer));
        Some(())
    }

    fn accept_pull(&mut self, run: &Run, answer: VerdictAnswer) -> Option<()> {
        let trigger = run.policy.automatic_trigger()?;
        let accepted = AcceptedPull {
            number: run.policy.pull_request()?.number,
            file: trigger.file.clone(),
            base_ref: base_ref_of(run)?,
            head_ref: trigger.git_ref.clone(),
            head: trigger.commit.clone(),
            merged_in: None,
            answer,
        };
        self.forget_pull(run, &accepted.answer.gate);

        let pulls = &mut self.precedents_mut(run)?.pulls;
        pulls.push_back(accepted);
        if pulls.len() > ACCEPTED_PULLS_MAX {
            pulls.pop_front();
        }
        Some(())
    }

    fn forget_pull(&mut self, run: &Run, gate: &StageName) {
        if let Some(precedents) = self.precedents_mut(run) {
            precedents.pulls.retain(|pull| pull.answer.gate != *gate || !pull.is_judged_by(run));
        }
    }

    fn last_verdict(&self, run: &Run, branch: &str, gate: &StageName) -> Option<&BranchVerdict> {
        let file = run.policy.automatic_trigger()?.file.clone();
        self.precedents(run)?.branches.get(branch)?.get(&(file, gate.clone()))
    }

    fn set_last_verdict(
        &mut self,
        run: &Run,
        (stage, outcome): (&Stage, &GateOutcome),
        refusal: Option<VerdictAnswer>,
    ) -> Option<()> {
        let (gate, basis) = (&stage.name, outcome.basis.clone()?);
        let (branch, file) = (branch_of(run)?, run.policy.automatic_trigger()?.file.clone());
        if let Some(last) = self.last_verdict(run, branch, gate)
            && last.run.pipeline == run.name.pipeline
            && last.run.number > run.name.number
        {
            return None;
        }

        let is_stopped = stage.holdout().is_some() && outcome.decision != GateDecision::Passed;
        let weights = self.gate_candidate(run, run.pipeline.promoting_gate(stage));
        let stopped_weights = weights.filter(|_| is_stopped);

        let branches = &mut self.precedents_mut(run)?.branches;
        let mut verdicts = branches.get(branch).cloned().unwrap_or_default();
        verdicts.insert(
            (file, gate.clone()),
            BranchVerdict { run: run.name.clone(), basis, refusal, stopped_weights },
        );
        branches.insert_mut(branch.to_owned(), verdicts);
        Some(())
    }

    fn precedents(&self, run: &Run) -> Option<&Precedents> {
        let name = &run.policy.automatic_trigger()?.repository;
        Some(&self.repository(&run.project, name)?.precedents)
    }

    fn precedents_mut(&mut self, run: &Run) -> Option<&mut Precedents> {
        let key = (run.project.clone(), run.policy.automatic_trigger()?.repository.clone());
        Some(&mut self.repository_mut(&key).ok()?.precedents)
    }
}

impl AcceptedPull {
    /// Returns whether `run` is for this pull request, which is not merged yet.
    fn is_judged_by(&self, run: &Run) -> bool {
        self.merged_in.is_none()
            && run.policy.pull_request().is_some_and(|pull| pull.number == self.number)
            && run.policy.automatic_trigger().is_some_and(|trigger| trigger.file == self.file)
    }

    /// Returns whether `run` is for the merge, or is a release that contains it. The merge's own run
    /// may have been replaced before its gate, or only tags may release.
    fn is_merged_into(&self, run: &Run) -> bool {
        let (Some(merge), Some(trigger)) = (&self.merged_in, run.policy.automatic_trigger()) else {
            return false;
        };
        let is_later_release = run.policy.no_promote.is_none() && run.git.ancestry.contains(merge);
        trigger.file == self.file
            && run.policy.pull_request().is_none()
            && (trigger.commit == *merge || is_later_release)
    }
}

impl Repository {
    pub(super) fn record_merge(&mut self, number: u64, head: &str, commit: &str) {
        for pull in &mut self.precedents.pulls {
            if pull.number == number && pull.head == head {
                pull.merged_in = Some(commit.to_owned());
            }
        }
    }

    /// Forgets the closed pull requests that a new head of `git_ref` has not merged. Closing alone is
    /// too early, because a poll can see that before it sees the merge.
    pub(super) fn forget_unmerged_pulls(&mut self, git_ref: &str) {
        self.precedents.pulls.retain(|pull| {
            pull.base_ref != git_ref
                || pull.merged_in.is_some()
                || self.pull_requests.contains_key(&pull.number)
        });
    }
}

/// Returns the full name of the branch for which a trigger started `run`.
fn branch_of(run: &Run) -> Option<&str> {
    let git_ref = run.policy.automatic_trigger()?.git_ref.as_str();
    (git_ref.starts_with("refs/heads/") && run.policy.pull_request().is_none()).then_some(git_ref)
}

fn base_ref_of(run: &Run) -> Option<String> {
    Some(format!("refs/heads/{}", run.policy.pull_request()?.base))
}
