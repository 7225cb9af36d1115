//! Limits on the priority and the size of a submission.

use std::collections::BTreeMap;

use runyard_pipeline::Pipeline;
use runyard_types::encode;
use tonic::Status;

/// Maximum absolute value of a submission's priority.
const PRIORITY_MAX: u32 = 1_000;
/// Size limit of one stage, and separately of the parameters. Both are sent to workers.
const SPEC_BYTES_MAX: usize = 256 << 10;
/// Size limit of a pipeline with its parameters. Leaves space in the log entry for files and the
/// Git commit.
pub(super) const RUN_BYTES_MAX: usize = 768 << 10;

/// Rejects a priority so large that it would outweigh the priority classes in the pipeline file.
pub(in crate::api) fn check_priority(priority: i32) -> Result<(), Status> {
    if priority.unsigned_abs() <= PRIORITY_MAX {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "priority {priority} is out of range: `--priority` accepts -{PRIORITY_MAX} to {PRIORITY_MAX}; to \
         schedule a stage ahead of all others, set `priority: high` in the pipeline file"
    )))
}

/// Checks that each worker's specification and the run's log entry fit their size limits. Checking
/// here lets the error name the oversized part.
pub(in crate::api) fn check_size(
    pipeline: &Pipeline,
    params: &BTreeMap<String, String>,
) -> Result<(), Status> {
    let params_bytes = encode(params).len();
    let sizes = pipeline.stages.iter().map(|stage| (stage, encode(stage).len()));
    let Some((largest, bytes)) = sizes.max_by_key(|(_, bytes)| *bytes) else { return Ok(()) };
    let remedy = "move large values to a file next to the code and read them from there";

    if params_bytes > SPEC_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the parameters total {params_bytes} bytes, over the limit of {SPEC_BYTES_MAX}; {remedy}"
        )));
    }

    if bytes > SPEC_BYTES_MAX {
        let part_sizes = [
            ("command", largest.command().map_or(0, str::len)),
            ("env", encode(&largest.env).len()),
            ("inputs", encode(&largest.inputs).len()),
            ("outputs", encode(&largest.outputs).len()),
            ("matrix", encode(&largest.matrix).len()),
            ("`tune:`", encode(&largest.tune).len()),
        ];
        let largest_part =
            part_sizes.into_iter().max_by_key(|(_, bytes)| *bytes).map_or("", |(part, _)| part);
        return Err(Status::invalid_argument(format!(
            "stage {}: its specification is {bytes} bytes, mostly its {largest_part}, over the per-worker limit of \
             {SPEC_BYTES_MAX}; {remedy}",
            largest.name
        )));
    }

    let total_bytes = encode(pipeline).len() + params_bytes;
    if total_bytes > RUN_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the pipeline is {total_bytes} bytes, over the limit of {RUN_BYTES_MAX}; its largest stage is {} \
             ({bytes} bytes); {remedy}",
            largest.name
        )));
    }
    Ok(())
}
