//! Tests rollouts, watches, autoscaling, gateway settings, readiness checks and inputs.

use runyard_pipeline::ApproverRole::{Admin, Operator};
use runyard_pipeline::{Autoscale, ReadyCheck, ServingOptions, add_preparation_stages};
use runyard_types::{
    DurationMs, FeedbackWatch, FieldWatch, LatencyWatch, OnAlarm, TrafficSettings, WatchSettings,
};

use crate::common::{accepted, clean, deploy, only, parsed_deploy, refused, with_stages};

fn options(keys: &str) -> ServingOptions {
    *parsed_deploy(&deploy(keys)).options
}

#[test]
fn publish_takes_a_command_and_refuses_the_keys_of_a_server() {
    let file = |keys: &str| deploy(keys).replace("run: serve, ", "");
    let parsed = parsed_deploy(&file("publish: { run: push, timeout: 1m }, capture: { to: rows }"));
    let limits = parsed.options.publish.expect("it publishes");
    assert_eq!((parsed.run.as_str(), limits.timeout.0, limits.lease.0), ("push", 60_000, 300_000));
    assert!(parsed.capture.is_some());

    for keys in ["run: x", "watch: { latency: true }", "capture: { to: rows, sample: 5% }"] {
        let error = only(&file(&format!("publish: push, {keys}")));
        assert!(error.contains("has no effect with `publish`"), "{error}");
    }
}

#[test]
fn each_strategy_becomes_a_list_of_steps() {
    // Weight, mirrored share, hold in minutes, and approval.
    let steps = |keys: &str| -> Vec<_> {
        let parsed = parsed_deploy(&deploy(&format!("rollout: {{ {keys} }}")));
        assert_eq!(parsed.canary, None);
        parsed
            .options
            .steps
            .iter()
            .map(|it| (it.weight_permille, it.mirror_permille, it.hold.0 / 60_000, it.approval))
            .collect()
    };
    assert_eq!(
        steps("steps: [5%, { weight: 25%, hold: 30m, approval: admin }, 100%], hold: 2m"),
        [(50, 0, 2, None), (250, 0, 30, Some(Admin))]
    );
    assert_eq!(steps("steps: [5%, 100%], approval: operator"), [(50, 0, 10, Some(Operator))]);
    assert_eq!(steps("strategy: blue-green"), [(0, 0, 0, None)]);
    assert_eq!(steps("strategy: shadow"), [(0, 1_000, 10, None)]);
    assert_eq!(
        steps("strategy: shadow, mirror: 10%, steps: 50%, approval: admin"),
        [(0, 100, 10, None), (500, 0, 10, Some(Admin))]
    );
}

#[test]
fn watch_takes_switches_and_maps() {
    assert_eq!(options("watch: { latency: false }"), options(""));
    let parsed = options(
        "watch: { latency: { quantile: 50%, tolerance: 150% }, first-byte: true, \
         feedback: { tolerance: 0% }, fields: [label, { path: scores.0, tolerance: 10% }], \
         false-alarm-rate: 0.1%, on-alarm: run, cool-down: 1s, warm-up: 2s }",
    );
    let field =
        |path: &str, tolerance_permille| FieldWatch { path: path.into(), tolerance_permille };
    let expected = WatchSettings {
        latency: Some(LatencyWatch { quantile_permille: 500, tolerance_permille: 1_500 }),
        first_byte: Some(LatencyWatch::default()),
        feedback: Some(FeedbackWatch::with_tolerance(0)),
        fields: vec![field("label", 50), field("scores.0", 100)],
        false_alarm_permille: 1,
        on_alarm: OnAlarm::Run,
        cool_down: DurationMs(1_000),
        warm_up: Some(DurationMs(2_000)),
        ..WatchSettings::default()
    };
    assert_eq!(parsed.watch, expected);
}

#[test]
fn scores_are_never_errors() {
    for (keys, is_compared, is_optional) in [
        ("", true, true),
        ("watch: { latency: true }", true, true),
        ("watch: { feedback: true }", true, false),
        ("watch: { feedback: false }", false, true),
    ] {
        let watch = parsed_deploy(&deploy(keys)).options.watch;
        let found = (watch.feedback.is_some(), watch.is_feedback_optional);
        assert_eq!(found, (is_compared, is_optional), "{keys}");
        assert!(!watch.counts_scores_as_errors());
    }
}

#[test]
fn stated_feedback_tolerance_is_told_from_the_default() {
    // Release 0.5.0 stored all three like this.
    let stored = r#"{"tolerance_permille":20}"#;
    for (keys, is_assumed, is_stored_as_before) in [
        ("", true, true),
        ("watch: { feedback: true }", true, false),
        ("watch: { feedback: { tolerance: 2% } }", false, true),
    ] {
        let watch = parsed_deploy(&deploy(keys)).options.watch;
        let applied = watch.effective_feedback().expect("a signal");
        assert_eq!((applied.tolerance_permille, applied.is_tolerance_assumed), (20, is_assumed));
        let json = serde_json::to_string(&watch.feedback).expect("JSON");
        assert_eq!(json == stored, is_stored_as_before, "{keys}");
    }
    assert_eq!(serde_json::from_str(stored).ok(), Some(FeedbackWatch::with_tolerance(20)));
}

#[test]
fn quality_and_drift_are_on_by_default_and_need_capture() {
    let watch = |keys: &str| {
        let file = deploy(&format!("capture: {{ to: t }}, watch: {{ {keys} }}"));
        parsed_deploy(&file).options.watch
    };
    assert!(!watch("quality: true").has_live_settings());

    let parsed = watch("quality: { margin: 2pt }, drift: { tolerance: 5%, ignore: campaign }");
    assert_eq!(parsed.quality.and_then(|quality| quality.margin), Some(0.02));
    let drift = parsed.drift.expect("it is on");
    assert_eq!((drift.tolerance_permille, drift.ignore), (50, vec!["campaign".to_owned()]));

    assert_eq!(watch("drift: { window: 1h }").drift_window().map(|it| it.get()), Some(3_600_000));
    let unfilled = deploy("capture: { to: t, keep: 7d }, watch: { drift: { window: 7d } }");
    assert!(only(&unfilled).contains("over half of `keep`"));

    let off = watch("drift: false");
    let stored: WatchSettings =
        runyard_types::decode("settings", &runyard_types::encode(&off)).expect("it decodes");
    assert_eq!((stored.quality.is_some(), stored.drift), (true, None));

    assert!(only(&deploy("watch: { drift: true }")).contains("captures none"));
}

#[test]
fn traffic_settings_have_lower_case_names() {
    let parsed = options(
        "rollout: { steps: 5%, sticky: X-User }, gateway: { hosts: [A.Example., a.example], \
         timeout: 1s, stream-timeout: 2s, queue-timeout: 3s, max-concurrency: 4, max-queue: 5, \
         retry-post: true }",
    );
    let expected = TrafficSettings {
        hosts: vec!["a.example".into()],
        sticky_header: Some("x-user".into()),
        timeout: Some(DurationMs(1_000)),
        stream_timeout: Some(DurationMs(2_000)),
        queue_timeout: Some(DurationMs(3_000)),
        max_concurrency: Some(4),
        max_queue: Some(5),
        retry_post: true,
        served_name: None,
    };
    assert_eq!(parsed.traffic, expected);
}

#[test]
fn autoscaled_revision_starts_with_at_least_one_replica() {
    for (keys, min, initial) in [("min: 0", 0, 1), ("", 1, 1), ("min: 3", 3, 3)] {
        let parsed = parsed_deploy(&deploy(&format!(
            "replicas: {{ max: 4, target-concurrency: 8, {keys} }}"
        )));
        let range =
            Autoscale { min, max: 4, target_concurrency: 8, scale_down_after: DurationMs(300_000) };
        assert_eq!((parsed.replicas, parsed.options.autoscale), (initial, Some(range)));
    }
}

#[test]
fn replicas_that_never_scale_down_stay_loaded() {
    let keys = |after| {
        format!("replicas: {{ min: 0, max: 1, target-concurrency: 8, scale-down-after: {after} }}")
    };
    for (after, stays_loaded) in [("never", true), ("30d", false)] {
        let parsed = parsed_deploy(&deploy(&keys(after)));
        let found = parsed.options.autoscale.map(|rule| rule.stays_loaded());
        assert_eq!((parsed.replicas, found), (1, Some(stays_loaded)));
    }
    assert!(only(&deploy(&keys("always"))).contains("`scale-down-after`"));
}

#[test]
fn adapters_and_served_name_are_read() {
    let count = |keys: &str| options(keys).adapters.map(|it| it.len());
    let counts = ["served-name: q", "adapters: []", "adapters: [acme]"].map(count);
    assert_eq!(counts, [None, Some(0), Some(1)]);

    assert_eq!(options("served-name: Qwen/Q2.5").traffic.served_name.as_deref(), Some("Qwen/Q2.5"));
    assert!(only(&deploy(r#"served-name: 'a"b'"#)).contains("invalid `served-name`"));
}

#[test]
fn ready_selects_one_check() {
    for (keys, check) in [
        ("protocol: none", None),
        ("ready: { exec: test -e up }", Some(ReadyCheck::Exec("test -e up".into()))),
        ("protocol: none, ready: { file: ./up }", Some(ReadyCheck::File("up".into()))),
        ("protocol: grpc, ready: { log: up }", Some(ReadyCheck::Log("up".into()))),
    ] {
        assert_eq!(options(keys).ready_check, check);
    }
    assert_eq!(options("protocol: grpc, ready: { service: a.B }").health_service, "a.B");
}

#[test]
fn ready_with_any_status_has_no_path() {
    let path = |keys| parsed_deploy(&deploy(keys)).ready.path;
    assert_eq!([path("ready: { status: any }"), path("ready: { within: 1m }")], ["", "/"]);
    for (keys, message) in [
        ("ready: { status: any, path: /up }", "cannot have both"),
        ("ready: { status: ok }", "`status`"),
        ("protocol: grpc, ready: { status: any }", "without `protocol: http`"),
    ] {
        assert!(only(&deploy(keys)).contains(message), "{keys}");
    }
}

#[test]
fn replay_needs_capture_but_no_steps() {
    let file = |keys| deploy(&format!("capture: {{ to: t }}, rollout: {{ {keys} }}"));
    let parsed = parsed_deploy(&file("replay: 2000"));
    assert_eq!((parsed.options.replay, parsed.canary), (Some(2_000), None));
    assert!(parsed.options.steps.is_empty());

    let limited = parsed_deploy(&file("replay: 5, max-changed: 0%"));
    assert_eq!(limited.options.max_changed_permille, Some(0));

    assert!(only(&deploy("rollout: { replay: 5 }")).contains("without `capture`"));
    for (keys, message) in [
        ("replay: 0", "between 1"),
        ("replay: 5, max-changed: 3", "must be a percentage"),
        ("max-changed: 3%", "without `replay`"),
        ("replay: 2001", "between 1"),
        ("replay: 5, hold: 1m", "without `steps`"),
        ("replay: 5, strategy: canary", "`steps`"),
    ] {
        let found = only(&file(keys));
        assert!(found.contains(message), "{keys}: {found}");
    }
}

#[test]
fn min_requests_and_warm_up_apply_to_steps_with_traffic() {
    for steps in ["steps: 5%", "strategy: shadow"] {
        let parsed = options(&format!("rollout: {{ {steps}, min-requests: 1 }}"));
        assert_eq!(parsed.min_requests, Some(1));
    }
    for (rollout, warm_up, ms) in [
        ("steps: [5%, 50%], hold: 1m", "119s", 119_000),
        ("steps: 5%, hold: 0s, approval: admin", "0s", 0),
        ("strategy: blue-green", "1h", 3_600_000),
    ] {
        let parsed = options(&format!("rollout: {{ {rollout} }}, watch: {{ warm-up: {warm_up} }}"));
        assert_eq!(parsed.watch.warm_up, Some(DurationMs(ms)));
    }
}

#[test]
fn deploy_stage_takes_every_input_that_can_be_pinned() {
    let file = with_stages(
        "  train: { run: x, outputs: { adapter: out } }
  serve:
    inputs:
      adapter: train.adapter
      base: { from: 'hf://org/base', at: base, include: '*.safetensors' }
      index: 'dataset://index@1'
      prompt: 'file:prompt.txt'
    deploy: { name: d, model: m@1, run: serve $RUNYARD_INPUT_ADAPTER }",
    );
    let mut pipeline = clean(&file);
    add_preparation_stages(&mut pipeline, |_| None);
    let serve = pipeline.stage("serve").expect("the stage");
    let needs: Vec<_> = serve.needs.iter().map(|need| need.as_str()).collect();
    assert_eq!((serve.inputs.len(), needs), (4, vec!["base.fetch", "base.pin", "train"]));

    let refusal = only(&file.replace("file:prompt.txt", "mount:/prompts"));
    assert!(refusal.contains("cannot pin the `mount:` input `prompt`"), "{refusal}");
}

#[test]
fn only_a_deploy_stage_takes_its_environment_from_the_model() {
    let python = "python: $RUNYARD_MODEL/requirements.txt";
    let parsed = accepted(&deploy("").replace("{ deploy", &format!("{{ {python}, deploy")));
    assert!(parsed.files.is_empty(), "the snapshot need not have the file");

    let refusal = only(&with_stages(&format!("  a: {{ run: x, {python} }}")));
    assert!(refusal.contains("only a deploy stage"), "{refusal}");
}

#[test]
fn setting_that_would_be_ignored_or_misread_is_refused() {
    for (keys, message) in [
        ("protocol: none, rollout: { steps: 5% }", "`rollout` has no effect"),
        ("protocol: none, watch: {}", "`watch` has no effect"),
        ("protocol: none, gateway: {}", "`gateway` has no effect"),
        ("protocol: none, keep-warm: 1m", "`keep-warm` has no effect"),
        ("protocol: none, replicas: { max: 2 }", "takes none"),
        ("protocol: none, ready: /ready", "requires `protocol: http`"),
        ("protocol: grpc, ready: { path: / }", "`path` has no effect"),
        ("protocol: grpc, ready: { warm-up: w }", "`warm-up` has no effect"),
        ("protocol: grpc, watch: { fields: label }", "not JSON"),
        ("protocol: grpc, preset: vllm", "does not support"),
        ("ready: { service: a }", "without `protocol: grpc`"),
        ("ready: { exec: a, log: b }", "cannot have both"),
        ("ready: { file: ../a }", "escapes"),
        ("rollout: { steps: { weight: 100%, hold: 1m } }", "at 100%"),
        ("rollout: { steps: { weight: 100%, approval: admin } }", "at 100%"),
        ("rollout: { steps: 100%, approval: admin }", "below 100%"),
        ("rollout: { steps: 5%, hold: 0s }", "greater than zero"),
        ("rollout: { steps: 5%, mirror: 5% }", "`strategy: shadow`"),
        ("rollout: { steps: 5%, sticky: true }", "header name"),
        ("rollout: { sticky: id, hold: 1m }", "without `steps`"),
        ("rollout: { strategy: blue-green, steps: 5% }", "at once"),
        ("rollout: { steps: 5%, min-requests: 0 }", "between 1"),
        ("rollout: { steps: 100%, min-requests: 9 }", "a step that has traffic"),
        ("rollout: { strategy: blue-green, min-requests: 9 }", "a step that has traffic"),
        ("rollout: { steps: [5%, 50%], hold: 1m }, watch: { warm-up: 2m }", "must be shorter"),
        ("replicas: { min: 3, max: 2, target-concurrency: 1 }", "between 3"),
        ("replicas: { max: 2, target-concurrency: 9 }, gateway: { max-concurrency: 8 }", "only 8"),
        ("replicas: { min: 0, max: 1, target-concurrency: 1 }, gateway: { max-queue: 0 }", "is 0"),
        ("watch: { latency: 100ms }", "or a map"),
        ("watch: { latency: { quantile: 99.9% } }", "cannot be"),
        ("watch: { fields: 'scores[0]' }", "invalid field path"),
        ("watch: { fields: [a, a] }", "twice"),
        ("watch: { fields: [a, b, c, d, e, f, g, h, i] }", "the limit is 8"),
        ("gateway: { hosts: 'a.example:443' }", "invalid host"),
        ("gateway: { hosts: 127.0.0.1 }", "invalid host"),
        ("gateway: { hosts: LOCALHOST }", "invalid host"),
    ] {
        let found = only(&deploy(keys));
        assert!(found.contains(message), "{keys}: {found}");
    }
}

#[test]
fn deployment_variable_must_belong_to_one_upstream_deployment() {
    let file = with_stages(
        "  a: { deploy: { name: chat-a, tier: staging, model: m@1, run: x, gateway: { hosts: a.example } } }
  b: { needs: a, deploy: { name: other, model: m@1, run: x, gateway: { hosts: b.example } } }
  smoke: { needs: b, run: t $RUNYARD_DEPLOYMENT_CHAT_A $RUNYARD_GATEWAY_CA $RUNYARD_HEARTBEAT }",
    );
    clean(&file);
    let errors = refused(&file.replace("needs: a,", ""));
    assert_eq!(errors[0].help.as_deref(), Some("add `a` to `needs`"));
    assert!(only(&file.replace("other", "chat_a")).contains("both map to"));
    assert!(only(&file.replace("b.example", "a.example")).contains("both have the host name"));
    // No stage gets both variables.
    clean(&file.replace("other", "chat_a").replace("needs: b", "needs: a"));
}

#[test]
fn stored_stage_without_a_tier_is_staging_if_a_later_one_may_deploy_its_model_to_production() {
    for (first, second, expected) in [
        ("", "", [true, false]),
        ("tier: production,", "", [false, false]),
        ("", "tier: staging,", [false, true]),
        ("tier: staging,", "tier: staging,", [true, true]),
    ] {
        let source = with_stages(&format!(
            "  a: {{ deploy: {{ name: a, {first} model: m@1, run: x }} }}
  b: {{ needs: a, deploy: {{ name: b, {second} model: m@1, publish: x }} }}"
        ));
        let pipeline =
            runyard_pipeline::parse_despite_errors("t.yaml", &source, &Default::default());
        let pipeline = pipeline.expect("a graph");
        let found = Vec::from_iter(pipeline.stages.iter().map(|it| pipeline.is_staging(it)));
        assert_eq!(found, expected, "{first} {second}");
    }
    assert!(only(&deploy("tier: prod")).contains("`tier`"));
}
