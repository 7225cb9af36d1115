//! Fails to compile when the pipeline's model gets a field, because older coordinators and agents
//! would ignore that field without an error.

use runyard_pipeline_model as pipeline;
use runyard_types as types;

/// Compiles only if each struct has exactly the listed fields.
macro_rules! assert_fields {
    ($($home:ident::$name:ident { $($field:ident)+ })+) => {$(
        const _: fn($home::$name) -> $home::$name = |it| $home::$name { $($field: it.$field),+ };
    )+};
}

/// Compiles only if each enum variant has exactly the listed fields.
macro_rules! assert_variant_fields {
    ($($name:ident::$variant:ident { $($field:ident)+ })+) => {$(
        const _: fn(pipeline::$name) -> pipeline::$name = |it| match it {
            pipeline::$name::$variant { $($field,)+ .. } => pipeline::$name::$variant { $($field),+ },
            other => other,
        };
    )+};
}

assert_fields! { // Before you list a field, detect its use in `new_features.rs`.
    pipeline::Against { model if_none stored_allow anchor }
    pipeline::Anchor { model margin }
    pipeline::Autoscale { min max target_concurrency scale_down_after }
    pipeline::Canary { weight_permille hold }
    pipeline::Check { metric stat goal min max margin is_relative by alpha method on_fail }
    pipeline::Checkpoint { path keep signal grace from own_shards }
    pipeline::ChoosingParams { versions resources image files }
    pipeline::Concurrency { group if_running }
    pipeline::DataCheck { files columns min_rows max_nulls ranges unique values drift }
    pipeline::DatasetRef { name at }
    pipeline::Deploy { name model run port ready replicas canary protocol drain keep_warm options
        capture tier priority public }
    pipeline::DriftCheck { against tolerance columns ignore row_ratio on_fail rejects_rare_classes }
    pipeline::EarlyStop { kind min_step max_step eta by }
    pipeline::EvaluationServer { stage aliases client_resources inline }
    pipeline::ExampleColumns { id label cluster files filter }
    pipeline::Examples { from layout metric in_flight }
    pipeline::FromRun { run packages }
    pipeline::Gate { results against against_results checks correct inconclusive blocks_undecided_gain promote show is_holdout }
    pipeline::Hang { after then }
    pipeline::Idle { after below_permille then }
    pipeline::InlineServer { inputs listener }
    pipeline::Listener { port protocol ready ready_check health_service }
    pipeline::Input { source at include checks connection rows optional streamed uses_symlinks chosen_patterns }
    pipeline::Matrix { axes exclude fail_fast max_parallel for_each }
    pipeline::ModelPlace { input path is_declared }
    pipeline::ModelRef { name at }
    pipeline::Notify { url format on }
    pipeline::Output {
        path kind from exclude takes_folder register logged_model predictions replaces prunes
    }
    pipeline::OverlapCheck { train test columns max matching }
    pipeline::OverlapSide { reference input files }
    pipeline::Param { kind default min max choices help }
    pipeline::PinnedCapture { labels key version_time_ms }
    pipeline::Pipeline { version name params stages triggers concurrency notify ignored_warnings
        verdict_warnings assumed_goals date_param experiments implied_needs }
    pipeline::Preparation { step input overlap reuses_result recorded capture }
    pipeline::Promote { stage output model alias }
    pipeline::Publish { timeout lease }
    pipeline::PullRequestTrigger { branches paths drafts forks start params checkout }
    pipeline::PushTrigger { branches tags paths params }
    pipeline::Python { source version index no_build_isolation }
    pipeline::Ready { path within warm_up }
    pipeline::RecordedOutput { root bytes files }
    pipeline::RecordedPreparation { output values }
    pipeline::Results { files id error_rows missing columns error_rows_max }
    pipeline::Retry { max on backoff }
    pipeline::RolloutStep { weight_permille mirror_permille hold approval }
    pipeline::RowSelector { skip_last last exclude_keys min_score }
    pipeline::Schedule { cron tz missed params date }
    pipeline::ScheduleDate { param days_before }
    pipeline::SelectedRows { count oldest newest }
    pipeline::ServingOptions { steps autoscale ready_check health_service traffic watch min_requests
        replay max_changed_permille publish adapters }
    pipeline::ShellHost { changes_bytes_max }
    pipeline::Sibling { of seed }
    pipeline::Stage { name kind needs condition run shell inputs evaluates test server examples overlap
        outputs resources nodes launch network matrix tune seed sibling retry timeout cache
        reruns_if_empty code code_exclude model_places python image commit_image uses_entrypoint env
        secrets args if_false results lost_after lease checkpoint idle hang approval priority
        preparation shell_host tracks_mlflow quotes_commas chosen_by imported_files from_run
        allowed needs_single_run }
    pipeline::StageWarning { stage code message }
    pipeline::TestDefinition { inputs files params }
    pipeline::TriggerConditions { min_new_rows min_new_labels cool_down }
    pipeline::Triggers { push pull_request schedule dataset dataset_conditions model }
    pipeline::Tune { method parameters seed metric trials parallel early_stop gpu_time_budget
        confirm start_with }
    pipeline::TuneMetric { name goal summary runs }
    pipeline::TuneParameter { name argument distribution is_switch when }
    pipeline::ValueRange { min max }
    types::CaptureSettings { to sample_ppm every keep key drop keep_for_models columns labels files }
    types::Constraints { arch driver cuda compute_capability tolerations labels }
    types::DeviceMemory { min max }
    types::DriftWatch { tolerance_permille ignore window }
    types::FeedbackWatch { tolerance_permille is_tolerance_assumed }
    types::FieldWatch { path tolerance_permille }
    types::GpuRequest { count models whole_words memory share mig }
    types::LabelSettings { delay default within }
    types::LatencyWatch { quantile_permille tolerance_permille }
    types::QualityWatch { margin }
    types::Resources { gpu cpu memory constraints }
    types::TrafficSettings { hosts sticky_header timeout stream_timeout max_concurrency max_queue
        queue_timeout retry_post served_name }
    types::VersionRange { min max }
    types::WatchSettings { latency first_byte feedback is_feedback_optional fields
        false_alarm_permille on_alarm cool_down warm_up quality drift }
}

assert_variant_fields! { // Before you list a field, detect its use in `new_features.rs`.
    Distribution::Beta { a b step }
    Distribution::Int { min max }
    Distribution::Normal { mu sigma log step }
    Distribution::Uniform { min max log step }
    Distribution::Values { values probabilities }
    ExampleLayout::Files { label_folder }
    ExampleLayout::Script { label }
    Missing::Drop { at_most }
    NotifyFormat::Json { signing_key }
    RemoteSource::Https { url sha256 }
    RemoteSource::HuggingFace { kind repo revision }
    RemoteSource::S3 { bucket key }
    Source::BestTrial { stage output }
    Source::Mount { path digest }
    Source::Output { stage output }
    Source::TopTrials { stage count output }
    StartWith::Sweep { run stage }
}
