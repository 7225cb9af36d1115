//! Says which deploy stages are staging, and which are production.

use std::collections::BTreeSet;

use crate::model::{Deploy, Pipeline, Stage, Tier};

impl Pipeline {
    /// Returns whether `stage` deploys to staging. Without `tier:` it does if a later stage deploys
    /// the same model, unless that one has `tier: staging`.
    pub fn is_staging(&self, stage: &Stage) -> bool {
        let Some(deploy) = stage.deploy() else { return false };
        if let Some(tier) = deploy.tier {
            return tier == Tier::Staging;
        }

        let later = self.with_dependants(BTreeSet::from([stage.name.clone()]));
        self.other_deploys_of_model(stage).any(|(other, deploy)| {
            later.contains(&other.name) && deploy.tier != Some(Tier::Staging)
        })
    }

    /// Returns whether `stage` deploys to staging, and another stage deploys its model to production.
    pub fn is_staging_for_production(&self, stage: &Stage) -> bool {
        self.is_staging(stage)
            && self.other_deploys_of_model(stage).any(|(other, _)| !self.is_staging(other))
    }

    fn other_deploys_of_model<'a>(
        &'a self,
        stage: &'a Stage,
    ) -> impl Iterator<Item = (&'a Stage, &'a Deploy)> {
        self.stages.iter().filter_map(move |other| {
            let (own, deploy) = (stage.deploy()?, other.deploy()?);
            (other.name != stage.name && deploy.model == own.model).then_some((other, deploy))
        })
    }
}
