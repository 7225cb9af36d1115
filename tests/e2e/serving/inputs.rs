//! Tests the `inputs:` of a deploy stage, which its revision pins.

use runyard_harness::Cluster;

use super::fixture::{BINARY, HEADER, Shop};

/// The server's `mode` joins the content of its model and of each input.
const STAGES: &str = r#"  train:
    run: printf "$RUNYARD_PARAM_MODE" > adapter.txt
    outputs: { adapter: adapter.txt }
  serve:
    inputs:
      adapter: train.adapter
      model: { from: "model://shop@live", at: base }
      index: { from: "dataset://index@latest", include: [kept] }
      prompt: "file:prompt.txt"
    deploy:
      name: shop
      model: shop@1
      keep-warm: 0s
      run: |
        files=$(find "$RUNYARD_MODEL" "$RUNYARD_INPUT_ADAPTER" base "$RUNYARD_INPUT_INDEX" "$RUNYARD_INPUT_PROMPT" -type f)
        RUNYARD_PARAM_MODE=$(cat $files) exec python3 -S server.py
"#;

#[test]
fn rollback_restores_the_inputs_that_its_revision_pinned() {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    shop.write(&[("runyard.yaml", &format!("{HEADER}{STAGES}")), ("index/left-out", "!")]);

    for mode in ["a", "b"] {
        shop.add_live_model(&format!("-base.{mode}"));
        shop.write(&[
            ("index/kept", &format!("-index.{mode}")),
            ("prompt.txt", &format!("-prompt.{mode}")),
        ]);
        shop.cli(&["datasets", "add", "index", "index"]).exits(0);
        shop.deploy(mode);
        shop.wait_for_mode(&format!("1{mode}-base.{mode}-index.{mode}-prompt.{mode}"));
    }

    shop.cli(&["rollback", "shop"]).exits(0);
    shop.wait_for_mode("1a-base.a-index.a-prompt.a");
    shop.stop();
}
