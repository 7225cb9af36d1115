//! GPU utilization table for finished attempts.

use runyard_output::{Cell, Column, Table, bytes, energy, percent};
use runyard_proto::v1;
use runyard_types::DurationMs;

use super::sparkline;

/// Builds a table with one row for each device of each worker.
pub(super) fn table(usages: &[v1::DeviceUse]) -> Table {
    let columns = [
        Column::new("WORKER"),
        Column::new("NODE"),
        Column::new("GPU"),
        Column::new("TIME"),
        Column::new("BUSY"),
        Column::new("MEMORY PEAK"),
        Column::new("ENERGY"),
        Column::new("SLOWED"),
    ];

    let mut table = Table::new(columns, "");
    for usage in usages {
        let utilization = usage.utilization_ratio.map(percent).unwrap_or_default();
        // The parts are the utilization in consecutive slices of the time.
        let utilization = match usage.utilization_parts.as_slice() {
            [] | [_] => utilization,
            parts => format!("{} {utilization}", sparkline::line(parts)),
        };
        let raw = |value: Option<f64>| value.map(|value| value.to_string()).unwrap_or_default();
        let throttled_ms = usage.slowed_ms.filter(|ms| *ms > 0);
        let time = match usage.unread_ms {
            0 => DurationMs(usage.time_ms).to_string(),
            unsampled_ms => {
                format!("{}, {} missed", DurationMs(usage.time_ms), DurationMs(unsampled_ms))
            }
        };

        table.row([
            Cell::new(&usage.worker),
            Cell::new(&usage.node),
            match usage.share_thousandths.map(|share| runyard_output::gpu_amount(share.into())) {
                Some(share) => {
                    Cell::with_csv(format!("{share} of {}", usage.device), usage.device.clone())
                }
                None => Cell::new(&usage.device),
            },
            Cell::with_csv(time, usage.time_ms.to_string()),
            Cell::with_csv(utilization, raw(usage.utilization_ratio)),
            Cell::with_csv(
                usage.memory_peak_bytes.map(bytes).unwrap_or_default(),
                usage.memory_peak_bytes.map(|bytes| bytes.to_string()).unwrap_or_default(),
            ),
            Cell::with_csv(
                usage.energy_joules.map(energy).unwrap_or_default(),
                raw(usage.energy_joules),
            ),
            Cell::with_csv(
                throttled_ms.map(|ms| DurationMs(ms).to_string()).unwrap_or_default(),
                usage.slowed_ms.map(|ms| ms.to_string()).unwrap_or_default(),
            ),
        ]);
    }
    table
}
