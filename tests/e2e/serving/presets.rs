//! Serves a model with a `preset:` and the real server that it names, or a stand-in.

use std::os::unix::fs::PermissionsExt as _;

use runyard_harness::Cluster;
use serde_json::json;

use super::fixture::{BINARY, HEADER, Shop};
use super::programs::{ml_environment, run};

const STAGE: &str = "  serve:
    python: { venv: VENV }
    deploy: { name: sign, model: sign@1, preset: mlflow, gateway: { timeout: 10m } }
";

#[test]
#[ignore = "long: needs MLflow and scikit-learn"]
fn mlflow_preset_serves_a_saved_model_and_warns_of_other_packages() {
    let Some(venv) = ml_environment() else { return };
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    let save = ["-c", include_str!("mlflow_model.py")];
    run(&shop.folder, &format!("{venv}/bin/python"), &save).exits(0);
    shop.write(&[("sign/requirements.txt", "scikit-learn==1.0.2\n")]);
    shop.cli(&["models", "add", "sign", "sign"]).exits(0);
    shop.write(&[("runyard.yaml", &format!("{HEADER}{}", STAGE.replace("VENV", &venv)))]);
    let shown = shop.cli(&["run", "--wait"]).exits(0).to_string();
    assert!(shown.contains("required: scikit-learn==1.0.2"), "no warning in {shown}");

    let url = format!("http://{}/sign/invocations", shop.gateway());
    let (header, body) = ("content-type: application/json", r#"{"inputs": [[-3], [5]]}"#);
    let answer = run(&shop.folder, "curl", &["-sS", "-H", header, "-d", body, &url]).exits(0);
    assert_eq!(answer.json(), json!({"predictions": ["negative", "positive"]}));
    shop.stop();
}

#[test]
fn vllm_preset_gets_its_share_its_cache_and_the_extra_arguments() {
    const VLLM: &str = "#!/bin/sh\necho \"vllm got: $* in ${VLLM_CACHE_ROOT##*/}\"\n\
                        RUNYARD_PARAM_MODE=one exec python3 -S server.py\n";
    const STAGE: &str = "  serve:
    resources: { gpu: 0.5 }
    env: { PATH: 'bin:/usr/bin:/bin' }
    deploy: { name: shop, model: shop@1, preset: vllm, extra-args: [--chat-template, '$HOME *'] }
";
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gpus(1).gateway().start());
    shop.write(&[("runyard.yaml", &format!("{HEADER}{STAGE}")), ("bin/vllm", VLLM)]);
    let executable = std::fs::Permissions::from_mode(0o755);
    fs_err::set_permissions(shop.folder.join("bin/vllm"), executable).unwrap();
    shop.deploy("one");

    let expected = "--gpu-memory-utilization 0.425 --chat-template $HOME * in vllm";
    shop.send_until("", &["logs", "shop@1/replica[0]", "--no-follow"], expected);
    shop.stop();
}

#[test]
fn environment_is_built_from_the_model_on_request() {
    const STAGE: &str = "  serve:
    python: $RUNYARD_MODEL/requirements.txt
    deploy: { name: shop, model: shop@live, run: 'python -c \"import helper\" && exec python server.py' }
";
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().start());
    shop.write(&[("runyard.yaml", &format!("{HEADER}{STAGE}"))]);
    shop.add_live_model("without requirements");
    let shown = shop.cli(&["run", "--wait"]).to_string();
    assert!(shown.contains("the model has no `requirements.txt`"), "{shown}");

    // A project inside the model is importable without a package index.
    shop.write(&[
        ("model/requirements.txt", "-e ./code\n"),
        ("model/code/pyproject.toml", "[project]\nname = 'helper'\nversion = '1'\n"),
        ("model/code/helper.py", ""),
    ]);
    shop.add_live_model("with requirements");
    shop.deploy("two");
    shop.wait_for_mode("two");
    shop.stop();
}
