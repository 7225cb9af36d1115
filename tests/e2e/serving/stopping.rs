//! Cancels a canary and rolls back, and runs the commands that Runyard then prints.

use runyard_harness::{CliOutput, Cluster, wait_for};

use super::fixture::{BINARY, HEADER, Shop, TIMEOUT};

/// The server's `mode` is the content of its two adapters.
const ADAPTERS: &str = r#"  serve:
    inputs: { acme: "model://acme@live", beta: "model://beta@live" }
    deploy:
      name: shop
      model: shop@1
      run: |
        files=$(find "$RUNYARD_INPUT_ACME" "$RUNYARD_INPUT_BETA" -type f)
        RUNYARD_PARAM_MODE=$(cat $files) exec python3 -S server.py
"#;

/// The second region does not start with the mode `eu-only`.
const REGIONS: &str = r#"  eu:
    env: { MODE: "${{ params.mode }}" }
    deploy: { name: shop, tier: production, model: shop@1, run: exec python3 -S server.py }
  us:
    needs: eu
    env: { MODE: "${{ params.mode }}" }
    deploy: { name: us, model: shop@1, run: test $MODE != eu-only && exec python3 -S server.py }
"#;

fn start(stages: &str) -> Shop {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    shop.write(&[("runyard.yaml", &format!("{HEADER}{stages}"))]);
    shop
}

/// Returns the arguments of the first command in the output that starts with `start`.
#[track_caller]
fn printed<'a>(output: &'a CliOutput, start: &str) -> Vec<&'a str> {
    let mut quoted = output.stdout.split('`').chain(output.stderr.split('`'));
    let command = quoted.find(|text| text.starts_with(start));
    command.unwrap_or_else(|| panic!("no `{start}` in {output}")).split(' ').skip(1).collect()
}

fn approve_when_asked(shop: &Shop, run: &str, cause: &str) {
    wait_for("the approval", TIMEOUT, || {
        let why = shop.cli(&["why", run]).to_string();
        if why.contains("runyard approve") && why.contains(cause) { Ok(()) } else { Err(why) }
    });
    shop.cli(&["approve", run, "--reason", "checked"]).exits(0);
}

#[test]
fn commands_after_an_adapters_rollback_leave_the_other_adapter_alone() {
    let shop = start(ADAPTERS);
    let add = |model: &str, weights: &str| {
        shop.write(&[("adapter/weights", weights)]);
        shop.cli(&["models", "add", model, "adapter", "--alias", "live"]).exits(0);
    };
    add("beta", "b1");
    for (model, weights) in [("acme", "a1"), ("acme", "a2"), ("beta", "b2"), ("beta", "b3")] {
        add(model, weights);
        shop.deploy("one");
    }

    let rolled_back = shop.cli(&["rollback", "beta@live"]).exits(0);
    let command = printed(&rolled_back, "runyard rollback shop");
    assert_eq!(printed(&shop.cli(&["why", "beta@live"]), "runyard rollback shop"), command);
    shop.cli(&command).exits(0);
    shop.wait_for_mode("a2b2");

    // No revision has `a1` together with `b2`.
    let rolled_back = shop.cli(&["rollback", "acme@live"]).exits(0);
    assert!(!rolled_back.stderr.contains("runyard rollback"), "{rolled_back}");
    shop.cli(&[printed(&rolled_back, "runyard run"), vec!["--detach"]].concat()).exits(0);
    approve_when_asked(&shop, "shop-5", "is pinned");
    shop.wait_for_mode("a1b2");
    shop.stop();
}

#[test]
fn failed_run_and_rollback_name_the_region_that_keeps_the_release() {
    let shop = start(REGIONS);
    shop.deploy("one");
    shop.deploy("two");

    let rolled_back = shop.cli(&["rollback", "us"]).exits(0);
    assert!(rolled_back.stderr.contains("this keeps the weights of shop@1"), "{rolled_back}");
    assert_eq!(printed(&rolled_back, "runyard rollback"), ["rollback", "shop", "--to", "1"]);
    let model = shop.cli(&["models", "get", "shop"]);
    assert_eq!(printed(&model, "runyard rollback"), ["rollback", "shop", "--to", "1"]);
    shop.assert_prints(&["releases", "shop", "-o", "json"], "; still serves in shop");
    shop.cli(&["unpin", "us"]).exits(0);

    let failed = shop.cli(&["run", "--wait", "-p", "mode=eu-only"]).exits(1);
    let command = printed(&failed, "runyard rollback");
    for subject in ["shop-3", "us", "shop", "shop@1"] {
        assert_eq!(printed(&shop.cli(&["why", subject]), "runyard rollback"), command);
    }
    // The second release was rolled back in the other region.
    shop.cli(&command).exits(0);
    shop.wait_for_mode("one");
    shop.stop();
}

#[test]
fn version_that_one_region_skips_is_rolled_back_while_another_serves_it() {
    let shop = start(REGIONS);
    shop.deploy("one");
    for version in ["2", "3"] {
        shop.add_live_model(version);
        let stages = REGIONS.replace("shop@1", &format!("shop@{version}"));
        shop.write(&[("runyard.yaml", &format!("{HEADER}{stages}"))]);
        shop.deploy("one");
    }
    shop.cli(&["rollback", "us"]).exits(0);
    shop.cli(&["rollback", "shop", "--to", "1"]).exits(0);

    let model = shop.cli(&["models", "get", "shop@2", "-o", "json"]).exits(0).json();
    assert_eq!(model["versions"][0]["standing"], "rolled_back", "{model}");

    // An alias that nothing follows makes no version live.
    shop.add_live_model("4");
    shop.cli(&["models", "alias", "shop@baseline", "4"]).exits(0);
    let model = shop.cli(&["models", "get", "shop@4", "-o", "json"]).exits(0).json();
    assert_eq!(model["versions"][0]["standing"], "registered", "{model}");
    shop.stop();
}

#[test]
fn cancel_says_that_the_canarys_weights_need_an_approval() {
    let shop = start(
        "  serve:
    deploy:
      name: shop
      model: shop@1
      run: exec python3 -S server.py
      rollout: { steps: [{ weight: 50%, hold: 1h }] }
",
    );
    shop.deploy("one");
    shop.add_live_model("2");
    let pipeline = std::fs::read_to_string(shop.folder.join("runyard.yaml")).expect("a pipeline");
    shop.write(&[("runyard.yaml", &pipeline.replace("shop@1", "shop@2"))]);
    shop.submit("one");
    shop.wait_until("the canary", |deployment| deployment["state"] == "canary");

    let cancelled = shop.cli(&["cancel", "shop-2", "--reason", "looks odd"]).exits(0);

    assert!(cancelled.stderr.contains("shop@2 now need an operator's approval"), "{cancelled}");
    shop.submit("one");
    approve_when_asked(&shop, "shop-3", "looks odd");
    shop.wait_until("the next canary", |deployment| deployment["rollout"]["revision"] == 3);
    shop.stop();
}
