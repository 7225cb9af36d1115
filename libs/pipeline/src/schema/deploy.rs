//! The schema of deployments.

use schemars::JsonSchema;

use super::{Amount, Duration, NameText, OneOrMany, Role, Scalar};

schema_alternatives! {
    /// The HTTP path of the readiness probe, or a map.
    enum ReadyOr { Path(String), Ready(Ready), }
    enum PublishOr { Command(String), Publish(Publish), }
    enum ReplicasOr { Count(u32), Range(Replicas), }
    enum DurationOrNever { After(Duration), Never(Never), }
    enum Arguments { One(String), Many(Vec<Scalar>), }
    enum StepOr { Weight(String), Step(RolloutStep), }
    enum Steps { One(StepOr), Many(Vec<StepOr>), }
    enum LatencyOr { Enabled(bool), Watch(LatencyWatch), }
    enum FeedbackOr { Enabled(bool), Watch(FeedbackWatch), }
    enum QualityOr { Enabled(bool), Watch(QualityWatch), }
    enum LiveDriftOr { Enabled(bool), Watch(DriftWatch), }
    enum FieldOr { Path(String), Field(FieldWatch), }
    enum Fields { One(FieldOr), Many(Vec<FieldOr>), }
}

schema_keywords! {
    enum Preset { Vllm, Mlflow, Triton, }
    enum Tier { Staging, Production, }
    enum Protocol { Http, Grpc, None, }
    enum ServerProtocol { Http, Grpc, }
    enum Strategy { Canary, BlueGreen, Shadow, }
    enum ReadyStatus { Any, }
    enum Never { Never, }
    enum OnAlarm { Notify, Rollback, Run, }
}

schema_maps! {
    struct Deploy {
        /// The name of the deployment to create or update.
        name: NameText,
        /// The model to serve, such as `digits@champion`.
        model: String,
        /// Whether the deployment tests releases or serves users. A model must pass against what a
        /// production deployment serves. Required if a later stage deploys the same model. Default:
        /// `production`.
        tier: Option<Tier>,
        /// Whether anyone may call the deployment without an API key. Labels from other hosts still
        /// need one. Only `false` closes a deployment that is public. Default: a new deployment needs a
        /// key at a gateway that other hosts can reach.
        public: Option<bool>,
        /// Fills in `run`, `ready` and, with an `image`, `port` for a well-known server. Explicit
        /// keys take precedence. Default: none.
        preset: Option<Preset>,
        /// Arguments to append to the preset's command, one per item, such as `[--max-model-len,
        /// 4096]`. No shell expands them. Requires `preset`, and is not allowed with `run`.
        extra_args: Option<Arguments>,
        /// The server command, which must listen on `$HOST:$PORT`. Required unless there is
        /// `publish`, a `preset`, or an `image`, whose command is then the default.
        run: Option<String>,
        /// The adapters that the server knows by name. A request to `/v1` selects one as
        /// `DEPLOYMENT:ADAPTER`. Default: none.
        adapters: Option<OneOrMany>,
        /// The `model` that the server gets in requests to `/v1`, such as `Qwen/Qwen2.5-7B-Instruct`.
        /// Default: the deployment's name.
        served_name: Option<String>,
        /// A repeatable command that puts `$RUNYARD_MODEL` into service elsewhere, for each release
        /// and rollback. Only `tier`, `capture` and `watch` apply with it. Default: Runyard serves the model.
        publish: Option<PublishOr>,
        /// A fixed port on which the server listens inside its container; it cannot conflict with
        /// other servers. Requires `image`. Default: a free port, passed in `$PORT`.
        port: Option<u32>,
        /// The readiness probe that a replica must pass before it receives traffic. Default: `/`
        /// must return a 2xx status within 5m. For `grpc`, the standard health check must pass, and
        /// for `none`, the process must run.
        ready: Option<ReadyOr>,
        /// The number of replicas, from 1 to 1000, or a range that follows the load. Default: 1.
        replicas: Option<ReplicasOr>,
        /// How traffic moves to a new revision. Default: all at once.
        rollout: Option<Rollout>,
        /// What is compared with the previous revision. Default: only errors.
        watch: Option<Watch>,
        /// Records requests, answers and labels in a dataset. Requires `protocol: http`
        /// or `publish`. Default: nothing is recorded.
        capture: Option<Capture>,
        /// Host names, timeouts and overload limits.
        gateway: Option<Gateway>,
        /// The protocol between the gateway and the server, or `none` for a worker that takes no
        /// requests. Default: `http`.
        protocol: Option<Protocol>,
        /// How long in-flight requests and streams may take to finish before a replica is stopped.
        /// Default: 5m.
        drain: Option<Duration>,
        /// How long the previous revision keeps running after a rollout, ready for a rollback.
        /// Default: 10m. Not allowed with `protocol: none`.
        keep_warm: Option<Duration>,
    }
    struct Publish {
        /// The command.
        run: String,
        /// The timeout for each attempt. Default: 1h.
        timeout: Option<Duration>,
        /// As for an `exclusive` stage. At least 50s. Default: 5m.
        lease: Option<Duration>,
    }
    struct Capture {
        /// The dataset that gets the rows. It holds nothing else.
        to: NameText,
        /// The share of requests that is recorded, chosen at random. Default: 100%.
        sample: Option<String>,
        /// The period after which new rows become a version, at least 1s. Default: 1h.
        every: Option<Duration>,
        /// The age at which rows expire, at least `every`. Default: 90d.
        keep: Option<Duration>,
        /// The field of the request by which labels can be joined, such as `customer_id`. Default:
        /// labels name the request's ID.
        key: Option<String>,
        /// Up to 64 names of fields that are never stored, at any depth of a request or an answer.
        /// Default: none.
        drop: Option<OneOrMany>,
        /// Whether the rows that a model was made from outlive `keep`. Default: `false`.
        keep_for_models: Option<bool>,
        /// The fields of the answer from which live metrics are computed. Default: recognized by
        /// name.
        columns: Option<CaptureColumns>,
        /// When a row's label is known, for live quality and `rows:`. Default: once it arrives.
        labels: Option<CaptureLabels>,
        /// Keeps uploaded files, such as images, beside their rows. Default: none are kept.
        files: Option<CaptureFiles>,
    }
    struct CaptureFiles {
        /// The size of all kept files, such as `20GB`. Beyond it, the oldest are removed.
        max_size: Amount,
        /// The share of the recorded uploads whose files are kept. Default: 100%.
        sample: Option<String>,
    }
    struct CaptureLabels {
        /// The age from which a row counts, such as `30d`. Include the time between uploads of
        /// labels. Shorter than `keep`.
        delay: Duration,
        /// The label of a row that has none by then. Default: the row is left out.
        default: Option<Scalar>,
        /// How far back from its `time` a label by `key` reaches: `30d` for "leaves within 30 days".
        /// `all` reaches all earlier rows. Required once the rows of a label span more than `delay`.
        within: Option<String>,
    }
    struct CaptureColumns {
        /// The field with the predicted class or value. Default: recognized by name.
        y_pred as "y_pred": Option<String>,
        /// The field with the score or probability. Default: recognized by name.
        y_score as "y_score": Option<String>,
    }
    /// Set at most one of `path`, `service`, `exec`, `file` and `log`.
    struct Ready {
        /// The HTTP path that returns a 2xx status when the server is ready. Default: `/`.
        path: Option<String>,
        /// With `any`, the server is ready when it answers `GET /`, even with 404 or 501, unless that is
        /// another 5xx status. For a server without a health check.
        status: Option<ReadyStatus>,
        /// The service to name in the gRPC health check. Default: the server as a whole.
        service: Option<String>,
        /// A shell command that exits with 0 when the replica is ready.
        exec: Option<String>,
        /// A file that the replica creates when it is ready, relative to its working directory.
        file: Option<String>,
        /// Text that the replica prints when it is ready: one line of up to 256 bytes, not a pattern.
        log: Option<String>,
        /// The timeout from a replica's start until it is ready. Default: 5m, or 20m with `preset:
        /// vllm`.
        within: Option<Duration>,
        /// A file of warm-up requests that must succeed before the replica receives traffic.
        warm_up: Option<String>,
    }
    struct Replicas {
        /// The least number of replicas. With 0, requests wait while a replica starts. Default: 1.
        min: Option<u32>,
        /// The greatest number of replicas, up to 1000.
        max: u32,
        /// The number of concurrent requests that one replica should have. At most the gateway's
        /// `max-concurrency`.
        target_concurrency: u32,
        /// How long the load must stay lower before replicas are stopped. With `never`, they stay
        /// loaded until other work needs their GPUs, and a request takes a GPU back only from a task
        /// that has saved a checkpoint. Default: 5m.
        scale_down_after: Option<DurationOrNever>,
    }
    struct Rollout {
        /// `canary` follows `steps`. `blue-green` holds the new revision without traffic, then moves
        /// all of it. `shadow` first copies requests to the new revision and discards its responses,
        /// then follows `steps`, if any. Default: `canary`.
        strategy: Option<Strategy>,
        /// Up to 100 increasing traffic shares, such as `[5%, 25%, 100%]`. Required for `canary`,
        /// unless there is only a `replay` or `sticky`.
        steps: Option<Steps>,
        /// The share of requests that `shadow` copies. Default: 100%.
        mirror: Option<String>,
        /// How long each step lasts. Default: 10m, or 0s for `blue-green`.
        hold: Option<Duration>,
        /// The number of requests, from 1, that the new revision must answer well in each step that
        /// has traffic. A step lasts beyond its `hold` until then. Default: none.
        min_requests: Option<u32>,
        /// The number of captured requests, from 1 to 2000, that are sent to both revisions before the
        /// new one gets traffic. Needs `capture`. Default: none.
        replay: Option<u32>,
        /// The share of replayed answers that may change, such as `10%`. Default: no limit.
        max_changed: Option<String>,
        /// The role that must run `runyard approve` before the revision gets all traffic.
        /// Default: no approval.
        approval: Option<Role>,
        /// The request header whose value keeps a user on one revision and replica, such as `x-user-id`.
        /// Default: none.
        sticky: Option<String>,
    }
    struct RolloutStep {
        /// The new revision's share of the traffic, such as `25%`.
        weight: String,
        /// How long the step lasts. Default: the rollout's `hold`.
        hold: Option<Duration>,
        /// The rollout stays at this step until a user with at least this role runs `runyard
        /// approve`. Default: no approval.
        approval: Option<Role>,
    }
    struct Watch {
        /// Compares the time to the end of the response. Default: false.
        latency: Option<LatencyOr>,
        /// Compares the time to the first byte of the response body. Default: false.
        first_byte: Option<LatencyOr>,
        /// Compares the scores that clients report. Default: if any arrive.
        feedback: Option<FeedbackOr>,
        /// Up to 8 fields of JSON responses whose distributions are compared. Requires `protocol:
        /// http`.
        fields: Option<Fields>,
        /// Compares the metrics of the model's gate on labelled traffic with their values at
        /// promotion. Requires `capture`. Default: true with `capture`.
        quality: Option<QualityOr>,
        /// Compares the fields of captured requests with the model's training data. Requires
        /// `capture`. Default: true with `capture`.
        drift: Option<LiveDriftOr>,
        /// The probability that any test raises an alarm for an equal revision, from 0.1% to 50%.
        /// Default: 1%.
        false_alarm_rate: Option<String>,
        /// What follows an alarm after the old revision has stopped: only a notification (`notify`),
        /// also a restart of the last good revision (`rollback`), or also a new run of the pipeline
        /// (`run`). Default: `notify`.
        on_alarm: Option<OnAlarm>,
        /// The least time between two alarms, and between two runs that they start. Default: 24h.
        cool_down: Option<Duration>,
        /// For how long after its first request a replica's times are not compared. May be zero.
        /// Must be shorter than the holds of the steps with traffic together. Default: a quarter of
        /// the first step's `hold`, or of `keep-warm` without steps, and at most 1m.
        warm_up: Option<Duration>,
    }
    struct QualityWatch {
        /// The accepted fall of every metric, in its unit, such as `2pt`. Default: the margin of its
        /// check, or else 2pt for a share and 5% of any other value.
        margin: Option<Amount>,
    }
    struct DriftWatch {
        /// The share of a field's values that may change, up to 90%. Default: 10%.
        tolerance: Option<String>,
        /// The fields that are not compared. Default: none.
        ignore: Option<OneOrMany>,
        /// The span of the compared requests, such as `7d`. Default: the newest 5,000 rows.
        window: Option<Duration>,
    }
    struct LatencyWatch {
        /// The quantile to compare, from 50% to 99%. Default: 95%.
        quantile: Option<String>,
        /// The accepted slowdown, as a percentage of the old revision's time. Default: 20%.
        tolerance: Option<String>,
    }
    struct FeedbackWatch {
        /// The accepted rise in the share of low scores, up to 90%. Default: 2%, and
        /// a rare rate such as clicks may fall by only a tenth.
        tolerance: Option<String>,
    }
    struct FieldWatch {
        /// Object keys and array indexes joined with dots, such as `choices.0.finish_reason`.
        path: String,
        /// The accepted change in the share of one label, or of the numbers below one value, up to
        /// 90%. Default: 5%.
        tolerance: Option<String>,
    }
    struct Gateway {
        /// Up to 16 host names that select the deployment, such as `chat.example.com`.
        hosts: Option<OneOrMany>,
        /// How long a replica may take to start its response.
        timeout: Option<Duration>,
        /// The longest pause within a response body.
        stream_timeout: Option<Duration>,
        /// The most requests that one gateway has in flight to one replica.
        max_concurrency: Option<u32>,
        /// The most requests that wait at one gateway for a replica. Further ones are refused.
        max_queue: Option<u32>,
        /// How long a request may wait for a busy replica.
        queue_timeout: Option<Duration>,
        /// Whether a POST or PATCH may be sent again although a replica may have read it. Default:
        /// false.
        retry_post: Option<bool>,
    }
}
