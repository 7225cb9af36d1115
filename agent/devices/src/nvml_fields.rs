//! Reads NVML field values, identified by field ID, in a single call.
#![expect(unsafe_code, reason = "the NVML wrapper cannot query all NVLinks in one call")]

use std::ffi::{c_int, c_uint};

use nvml_wrapper::Device;
use nvml_wrapper::enums::device::SampleValue;
use nvml_wrapper::error::{NvmlError, nvml_sym, nvml_try};
use nvml_wrapper::struct_wrappers::device::FieldValueSample;
use nvml_wrapper_sys::bindings::{field_id, nvmlFieldValue_t};
use runyard_types::ByteSize;

/// The fields to read, each for the whole device.
const FIELDS: [c_uint; 14] = [
    field_id::NVML_FI_DEV_REMAPPED_COR,
    field_id::NVML_FI_DEV_REMAPPED_UNC,
    field_id::NVML_FI_DEV_REMAPPED_PENDING,
    field_id::NVML_FI_DEV_REMAPPED_FAILURE,
    field_id::NVML_FI_DEV_PCIE_COUNT_TX_BYTES,
    field_id::NVML_FI_DEV_PCIE_COUNT_RX_BYTES,
    field_id::NVML_FI_DEV_PCIE_REPLAY_COUNTER,
    field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX,
    field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX,
    field_id::NVML_FI_DEV_NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL,
    field_id::NVML_FI_DEV_NVLINK_REPLAY_ERROR_COUNT_TOTAL,
    field_id::NVML_FI_DEV_NVLINK_RECOVERY_ERROR_COUNT_TOTAL,
    field_id::NVML_FI_DEV_MEMORY_TEMP,
    field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION,
];
/// Fields that are reported for a single link unless `ALL_LINKS` is requested.
const PER_LINK_FIELDS: [c_uint; 2] = [
    field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX,
    field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX,
];
const ALL_LINKS: c_uint = c_uint::MAX;
/// The error counters of a single NVLink.
const LINK_ERRORS: [c_uint; 3] = [
    field_id::NVML_FI_DEV_NVLINK_ERROR_DL_REPLAY,
    field_id::NVML_FI_DEV_NVLINK_ERROR_DL_RECOVERY,
    field_id::NVML_FI_DEV_NVLINK_ERROR_DL_CRC,
];

/// The values of `FIELDS` for one device. Counters start when the driver is loaded.
#[derive(Debug, Default)]
pub(crate) struct NvmlFields([Option<u64>; FIELDS.len()]);

impl NvmlFields {
    pub(crate) fn read(device: &Device<'_>) -> Self {
        let scope = |field| (field, if PER_LINK_FIELDS.contains(&field) { ALL_LINKS } else { 0 });
        let values = read_fields(device, &FIELDS.map(scope)).unwrap_or_default();
        let mut fields = Self::default();
        for (slot, value) in fields.0.iter_mut().zip(values) {
            *slot = value;
        }
        fields
    }

    /// Returns a value by its field ID in NVIDIA's header, or `None` if the driver does not report
    /// it.
    pub(crate) fn get(&self, field: c_uint) -> Option<u64> {
        let index = FIELDS.iter().position(|id| *id == field)?;
        self.0[index]
    }

    /// Returns a throughput counter for all NVLinks together, converted from the driver's KiB to
    /// bytes.
    pub(crate) fn link_bytes(&self, field: c_uint) -> Option<ByteSize> {
        self.get(field).map(|kib| ByteSize(kib.saturating_mul(1 << 10)))
    }
}

/// Returns the sum of the error counters of a device's first `links` NVLinks, or `None` if the
/// driver reports none of them.
pub(crate) fn link_errors(device: &Device<'_>, links: u32) -> Option<u64> {
    let fields: Vec<_> =
        (0..links).flat_map(|link| LINK_ERRORS.map(|field| (field, link))).collect();
    read_fields(device, &fields).ok()?.into_iter().flatten().reduce(u64::saturating_add)
}

/// Reads fields, each given by its ID and its scope.
fn read_fields(
    device: &Device<'_>,
    fields: &[(c_uint, c_uint)],
) -> Result<Vec<Option<u64>>, NvmlError> {
    let call = nvml_sym(device.nvml().lib().nvmlDeviceGetFieldValues.as_ref())?;
    let request = |(field, scope): &(c_uint, c_uint)| {
        // SAFETY: the struct holds only numbers, so all zeros is a valid value.
        let mut value: nvmlFieldValue_t = unsafe { std::mem::zeroed() };
        (value.fieldId, value.scopeId) = (*field, *scope);
        value
    };
    let mut values: Vec<nvmlFieldValue_t> = fields.iter().map(request).collect();

    // SAFETY: the handle belongs to this library and lives as long as `device`. `values` has the
    // stated length, and every element has its field ID set.
    unsafe { nvml_try(call(device.handle(), values.len() as c_int, values.as_mut_ptr()))? };

    let samples = values.into_iter().map(|value| FieldValueSample::try_from(value).ok());
    Ok(samples.map(|sample| sample.and_then(as_u64)).collect())
}

fn as_u64(sample: FieldValueSample) -> Option<u64> {
    match sample.value.ok()? {
        SampleValue::U32(value) => Some(value.into()),
        SampleValue::U64(value) => Some(value),
        SampleValue::I64(value) => u64::try_from(value).ok(),
        SampleValue::F64(_) => None,
    }
}
