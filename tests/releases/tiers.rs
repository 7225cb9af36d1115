//! Continues a release that has reached only staging. Its pipeline has `examples:` and a holdout.
//!
//! `ranker` serves version 1, whose quality is 80. `ranker-staging` serves version 2, whose quality is 90.

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

pub(crate) fn assert_staged_model_goes_to_production(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "tiers");
    Ranker::new(cluster, "tiers").with_deployment("ranker-staging").assert_serves(2, "90");
    ranker.assert_live(1, "80");

    ranker.cli("run -f ranker-tiers.yaml -p quality=90 --from production -d").exits(0);
    ranker.wait_succeeded("ranker-3");
    ranker.assert_live(2, "90");

    // With another example, the champion is evaluated again, by its recorded `examples:`.
    ranker.edit("test.csv", "customer,left\n", "customer,left\n200,0\n");
    ranker.cli("run -f ranker-tiers.yaml -p quality=100 --stage gate -d").exits(0);
    ranker.wait_succeeded("ranker-4");
    ranker.assert_compared("ranker-4/gate", "margin", "pass", [1.0, 181.0 / 201.0]);
    ranker.assert_compared("ranker-4/holdout", "margin", "pass", [1.0, 0.9]);
}
