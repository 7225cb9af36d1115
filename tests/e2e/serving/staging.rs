//! Staging, a smoke test and an approval before production.

use runyard_harness::wait_for;

use super::fixture::{HEADER, Shop, TIMEOUT};

const STAGES: &str = r#"  staging:
    env: { MODE: "${{ params.mode }}" }
    deploy: { name: shop-staging, tier: staging, model: shop@live, run: exec python3 -S server.py }
  smoke:
    needs: staging
    run: python3 -S -c 'import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read())' "$RUNYARD_DEPLOYMENT_SHOP_STAGING/predict"
  production:
    needs: smoke
    approval: operator
    env: { MODE: "${{ params.mode }}" }
    deploy: { name: shop, model: shop@live, run: exec python3 -S server.py }
"#;

#[test]
fn production_gets_only_what_passed_the_smoke_test_and_was_approved() {
    let shop = Shop::start(&[]);
    shop.write(&[("runyard.yaml", &format!("{HEADER}{STAGES}"))]);
    shop.add_live_model("1");
    let wait_for_approver = |run: &str| {
        wait_for("the approval", TIMEOUT, || {
            let why = shop.cli(&["why", run]);
            if why.to_string().contains("runyard approve") { Ok(()) } else { Err(why.to_string()) }
        });
    };
    let approve = |run: &str| {
        shop.cli(&["approve", run, "--reason", "staging works"]).exits(0);
        shop.cluster.wait_over(run, TIMEOUT)["state"].clone()
    };
    shop.submit("one");
    wait_for_approver("shop-1");
    shop.assert_prints(&["logs", "shop-1/smoke"], r#""mode": "one""#);
    assert_eq!(approve("shop-1"), "succeeded");
    shop.wait_for_mode("one");

    // The smoke test's own inputs are unchanged, but its cached success is of another revision.
    shop.submit("broken");
    assert_eq!(shop.cluster.wait_over("shop-2", TIMEOUT)["state"], "failed");
    shop.assert_prints(&["logs", "shop-2/smoke"], "HTTP Error 500");

    shop.submit("three");
    wait_for_approver("shop-3");
    shop.cli(&["rollback", "shop-staging"]).exits(0);
    assert_eq!(shop.cluster.wait_over("shop-3", TIMEOUT)["state"], "failed");
    shop.assert_prints(&["why", "shop-3"], "of shop-staging was rolled back");

    // With and without staging, an approval is for the model of its time.
    let production =
        STAGES[STAGES.find("  production").expect("a stage")..].replace("    needs: smoke\n", "");
    for (run, stages) in [("shop-4", STAGES), ("shop-5", &production)] {
        shop.write(&[("runyard.yaml", &format!("{HEADER}{stages}"))]);
        shop.submit(run);
        wait_for_approver(run);
        shop.add_live_model(run);
        assert_eq!(approve(run), "failed");
        shop.assert_prints(&["why", run], "has moved to a model that this run did not test");
    }

    // The moved alias does not go round the approval either.
    shop.assert_prints(&["deploy", "get", "shop"], "runyard deploy promote shop");
    let promote = |version| {
        shop.cli(&["deploy", "promote", "shop", "--model-version", version, "--reason", "tested"])
    };
    assert!(promote("2").stderr.contains("version 2 is not waiting"));
    promote("3").exits(0);
    shop.wait_until("the moved alias", |deployment| deployment["serving_revision"] == 2);

    shop.assert_prints(&["deploy", "ls", "--all-projects", "-o", "name"], "default/shop-staging");
    let remove = |name| shop.cli(&["deploy", "rm", name, "--yes"]).exits(0).stderr;
    assert!(remove("shop").contains("drops the operator's approval"));
    assert!(!remove("shop-staging").contains("approval"));
    shop.stop();
}
