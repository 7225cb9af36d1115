//! The pipelines of the release workload, and their submissions.

use runyard_state::entity::{CommitAncestry, GitInfo};
use runyard_state::{State, SubmitRun};

use super::repository::{CommitNumber, PIPELINE_FILE, SimRepository};
use super::{DEVELOPER, REGION};
use crate::client::submission_of;
use crate::random::SimRng;

/// The training command. Only the import in this script leads to `features.py`.
pub(crate) const TRAIN: &str = "python train.py";
/// The name of [`ReleasePipeline::Rival`].
pub(crate) const RIVAL: &str = "rival";

const ROLLOUTS: [&str; 4] = [
    "",
    "rollout: { strategy: canary, steps: [20%, 100%], hold: 3s },",
    "rollout: { steps: [10%, 50%], hold: 2s },",
    "rollout: { steps: [10%, { weight: 50%, approval: operator }], hold: 1s },",
];

/// How the team has set up its releases. Drawn once per history.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TeamHabits {
    has_staging: bool,
    /// Whether the stage `production` of [`ReleasePipeline::Ship`] has `approval:`.
    pub(crate) has_approval: bool,
    /// Whether the deploy stages have `code:`.
    pub(crate) lists_server_code: bool,
    rollout: &'static str,
    /// How many of 1000 runs train without the cache, which gives other weights every time.
    uncached_permille: u64,
    /// How many of 1000 opportunities to interfere with a release are taken.
    pub(crate) intervention_permille: u64,
    /// Whether the team writes `version: 3` and sets pins, once the cluster can.
    wants_pins: bool,
    /// The stage that the stage of a second region needs, if the team wants one once the cluster has tiers.
    region_needs: Option<&'static str>,
}

/// A pipeline file in the repository.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReleasePipeline {
    /// Trains, compares with the champion, and deploys. Pushes and new data start it.
    Ship,
    /// Promotes to the same alias without a comparison, and deploys nothing.
    Rival,
    /// Deploys the champion or a fixed version, without a gate or an approval. A large server uses
    /// a secret, and has no room for two revisions at once.
    Redeploy { version: Option<u64>, is_large: bool },
}

impl TeamHabits {
    pub(crate) fn draw(random: &mut SimRng, seed: u64) -> Self {
        Self {
            wants_pins: seed % 7 >= 5,
            region_needs: matches!(seed % 7, 2 | 6).then_some(if seed.is_multiple_of(2) {
                "gate"
            } else {
                "production"
            }),
            has_staging: random.chance(500),
            has_approval: random.chance(500),
            lists_server_code: random.chance(700),
            rollout: ROLLOUTS[random.below(4) as usize],
            intervention_permille: [150, 500, 1_000][random.below(3) as usize],
            uncached_permille: [100, 300, 900][random.below(3) as usize],
        }
    }

    pub(crate) fn uses_pins(self, state: &State) -> bool {
        self.wants_pins && state.version_has_pins()
    }

    pub(crate) fn has_regions(self, state: &State) -> bool {
        self.region_needs.is_some() && state.version_protects_production()
    }

    /// Returns the text of a pipeline file whose servers have the variable `WORKERS`.
    fn text(self, state: &State, pipeline: ReleasePipeline, workers: usize) -> String {
        let code = if self.lists_server_code { "code: [serve.py]," } else { "" };
        let server = |stage: &str, keys: &str, deploy: &str| {
            format!(
                "  {stage}: {{ {keys}, {code} env: {{ WORKERS: '{workers}' }}, deploy: {{ {deploy} \
                 run: python serve.py, keep-warm: 15s, watch: {{ on-alarm: rollback }} }} }}\n"
            )
        };
        let small = "resources: { cpu: 0.1 }";
        let target = |at: &str| format!("name: digits, model: digits@{at}, {}", self.rollout);

        match pipeline {
            ReleasePipeline::Ship => {
                let against = "against: { model: digits@champion, if-none: absolute }";
                let mut text = "version: 2\nname: ship\ntriggers: { dataset: [rows] }\n".to_owned();
                text += &gated_training(against, ", margin: 2pt");
                if self.has_staging {
                    let staging = "name: staging, model: digits@champion,";
                    text += &server("staging", &format!("needs: gate, {small}"), staging);
                    text += &format!("  smoke: {{ needs: staging, run: 'true', {small} }}\n");
                }

                let needs = if self.has_staging { "smoke" } else { "gate" };
                let approval = if self.has_approval { "approval: operator," } else { "" };
                let keys = format!("needs: {needs}, {approval} {small}");
                let Some(needs) = self.region_needs.filter(|_| self.has_regions(state)) else {
                    return text + &server("production", &keys, &target("champion"));
                };
                let region = format!("name: {REGION}, model: digits@champion, {}", self.rollout);
                text += &server("production", &keys, &(target("champion") + " tier: production,"));
                text + &server(REGION, &format!("needs: {needs}, {small}"), &region)
            }
            ReleasePipeline::Rival => {
                format!("version: 2\nname: {RIVAL}\n{}", gated_training("", ""))
            }
            ReleasePipeline::Redeploy { version, is_large } => {
                let target = target(&version.map_or("champion".to_owned(), |at| at.to_string()));
                let stage = if is_large {
                    let keys = "secrets: [KEY], resources: { cpu: 0.1, memory: 40GB }";
                    server("production", keys, &format!("{target} replicas: 3,"))
                } else {
                    server("production", small, &target)
                };
                format!("version: 2\nname: redeploy\nsecrets: [KEY]\nstages:\n{stage}")
            }
        }
    }
}

fn gated_training(against: &str, margin: &str) -> String {
    format!(
        "stages:
  train:
    run: {TRAIN}
    resources: {{ cpu: 0.1 }}
    inputs: {{ rows: 'dataset://rows@latest' }}
    outputs: {{ model: {{ path: out, type: model, register: trained }} }}
  eval: {{ evaluates: {{ model: train.model }}, run: 'true', resources: {{ cpu: 0.1 }}, results: rows.csv }}
  gate:
    gate:
      results: eval
      {against}
      checks: {{ accuracy: {{ metric: correct, min: 0.85{margin} }} }}
      promote: {{ model: train.model, to: digits@champion }}
"
    )
}

impl SimRepository {
    /// Builds the developer's submission of `pipeline` from a checkout of `commit`.
    pub(crate) fn submission(
        &self,
        state: &State,
        pipeline: ReleasePipeline,
        commit: CommitNumber,
        now: u64,
        random: &mut SimRng,
    ) -> SubmitRun {
        let checkout = &self.commits[commit];
        let mut git = GitInfo { commit: checkout.id.clone(), ..GitInfo::default() };
        if state.version_has_release_policy() {
            let log = self.log(commit).map(|at| (self.commits[at].id.as_str(), at as u64 + 1));
            git.ancestry = CommitAncestry::from_log(log, false);
        }

        let mut text = self.habits.text(state, pipeline, checkout.files[PIPELINE_FILE]);
        if self.habits.uses_pins(state) {
            text = text.replacen("version: 2", "version: 3", 1);
        }
        SubmitRun {
            code_root: Some(checkout.root),
            git,
            no_cache: random.chance(self.habits.uncached_permille),
            ..submission_of(&text, DEVELOPER, now, random.below(1 << 60))
        }
    }
}
