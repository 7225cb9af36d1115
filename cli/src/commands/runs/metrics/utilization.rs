//! GPU utilization table for finished attempts.

use runyard_output::{Cell, Column, Table, bytes, energy, percent};
use runyard_proto::v1;
use runyard_types::DurationMs;

use super::sparkline;

/// Builds a table with one row for each device of each worker.
pub(super) fn table(used: &[v1::DeviceUse]) -> Table {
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
    for one in used {
        let busy = one.utilization_ratio.map(percent).unwrap_or_default();
        let busy = match one.utilization_parts.as_slice() {
            [] | [_] => busy,
            parts => format!("{} {busy}", sparkline::line(parts)),
        };
        let raw = |value: Option<f64>| value.map(|value| value.to_string()).unwrap_or_default();
        let slowed = one.slowed_ms.filter(|ms| *ms > 0);
        let time = match one.unread_ms {
            0 => DurationMs(one.time_ms).to_string(),
            unread => format!("{}, {} missed", DurationMs(one.time_ms), DurationMs(unread)),
        };
        table.row([
            Cell::new(&one.worker),
            Cell::new(&one.node),
            match one.share_thousandths.map(|share| runyard_output::gpu_amount(share.into())) {
                Some(share) => {
                    Cell::with_raw(format!("{share} of {}", one.device), one.device.clone())
                }
                None => Cell::new(&one.device),
            },
            Cell::with_raw(time, one.time_ms.to_string()),
            Cell::with_raw(busy, raw(one.utilization_ratio)),
            Cell::with_raw(
                one.memory_peak_bytes.map(bytes).unwrap_or_default(),
                one.memory_peak_bytes.map(|bytes| bytes.to_string()).unwrap_or_default(),
            ),
            Cell::with_raw(
                one.energy_joules.map(energy).unwrap_or_default(),
                raw(one.energy_joules),
            ),
            Cell::with_raw(
                slowed.map(|ms| DurationMs(ms).to_string()).unwrap_or_default(),
                one.slowed_ms.map(|ms| ms.to_string()).unwrap_or_default(),
            ),
        ]);
    }
    table
}
