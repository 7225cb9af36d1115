//! Tests for the table and CSV output of `runyard metrics`.

use super::*;

fn response() -> v1::MetricsResponse {
    let point = |step: i64, value: f64| v1::Point { step, at_ms: 1_000 + step as u64, value };
    let sample = |at_ms, busy| v1::DeviceSample {
        at_ms,
        utilization_ratio: Some(busy),
        memory_used_bytes: None,
        temperature_celsius: Some(61.0),
        power_watts: None,
        ..v1::DeviceSample::default()
    };
    v1::MetricsResponse {
        notes: Vec::new(),
        series: vec![v1::Series {
            task: "digits-1/train".into(),
            name: "loss".into(),
            label: String::new(),
            source: String::new(),
            shard_task: None,
            points: vec![point(0, 2.0), point(1, f64::NAN), point(2, 0.5)],
        }],
        devices: vec![v1::DeviceSeries {
            node: "gpu-01".into(),
            device: "GPU-0".into(),
            samples: vec![sample(1, 0.1), sample(2, 0.9)],
        }],
        used: vec![v1::DeviceUse {
            worker: "digits-1/train.1:0".into(),
            node: "gpu-01".into(),
            device: "GPU-0".into(),
            time_ms: 3_600_000,
            unread_ms: 0,
            utilization_ratio: Some(0.75),
            utilization_parts: vec![0.1, 0.9, 1.0],
            memory_peak_bytes: Some(40_000_000_000),
            energy_joules: Some(4_000_000.0),
            slowed_ms: Some(0),
            share_thousandths: None,
        }],
    }
}

fn look() -> RenderOptions {
    RenderOptions { now_ms: 0, wide: false, width: None, color: false }
}

#[test]
fn metrics_table_has_one_row_per_series_with_trend() {
    let table = MetricsView { response: response(), csv: false }.table(&look());
    insta::assert_snapshot!(table.render(&look()));
}

#[test]
fn metrics_csv_has_one_row_per_point() {
    let table = MetricsView { response: response(), csv: true }.table(&look());
    assert_eq!(
        table.csv(),
        "task,metric,step,at_ms,value\ndigits-1/train,loss,0,1000,2\n\
         digits-1/train,loss,1,1001,NaN\ndigits-1/train,loss,2,1002,0.5\n"
    );
}

#[test]
fn matrix_tasks_and_trials_are_labelled_with_their_values() {
    let mut response = response();
    response.series[0].label = "lr=0.1,seed=2".into();
    let table =
        MetricsView { response: response.clone(), csv: false }.table(&look()).render(&look());
    assert!(table.contains("digits-1/train lr=0.1,seed=2  loss"), "{table}");
    let csv = MetricsView { response, csv: true }.table(&look()).csv();
    let start =
        "task,metric,step,at_ms,value,label\ndigits-1/train,loss,0,1000,2,\"lr=0.1,seed=2\"\n";
    assert!(csv.starts_with(start), "{csv}");
}

#[test]
fn device_metrics_show_driver_readings() {
    let devices = DeviceMetricsView { response: response(), csv: false };
    insta::assert_snapshot!(devices.table(&look()).render(&look()));
    let csv = DeviceMetricsView { response: response(), csv: true }.table(&look()).csv();
    assert_eq!(csv.lines().count(), 3, "{csv}");
}

#[test]
fn device_metrics_show_unsampled_time() {
    let mut response = v1::MetricsResponse { devices: Vec::new(), ..response() };
    response.used[0].unread_ms = 300_000;
    let table = DeviceMetricsView { response, csv: false }.table(&look()).render(&look());
    assert!(table.contains(" 1h00m, 5m00s missed "), "{table}");
}

#[test]
fn finished_run_shows_gpu_utilization_summary() {
    let response = v1::MetricsResponse { devices: Vec::new(), ..response() };
    insta::assert_snapshot!(
        DeviceMetricsView { response, csv: false }.table(&look()).render(&look())
    );
}
