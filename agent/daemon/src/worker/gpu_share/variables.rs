//! The variables that let a stage keep within its share of a GPU.

use runyard_proto::agent::GpuShare;
use runyard_types::GpuMilli;

/// JAX reads either name, and fails if both are set. Only the first works in older releases.
const JAX_FRACTION_VARIABLES: [&str; 2] =
    ["XLA_PYTHON_CLIENT_MEM_FRACTION", "XLA_CLIENT_MEM_FRACTION"];
/// The part of the share that JAX may preallocate. It is JAX's default for a whole GPU, and leaves
/// the rest for the CUDA context and libraries.
const JAX_PART: f64 = 0.75;
const TENSORFLOW_GROWTH_VARIABLE: &str = "TF_FORCE_GPU_ALLOW_GROWTH";

/// Returns the variables of a worker with `share`. `is_set` returns whether the stage has set a
/// variable, which then keeps its value.
pub(in crate::worker) fn variables(
    share: &GpuShare,
    is_set: impl Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let mut variables = vec![("RUNYARD_GPU_SHARE", GpuMilli(share.thousandths.into()).to_string())];
    if share.memory_bytes > 0 {
        variables.push(("RUNYARD_GPU_MEMORY_BYTES", share.memory_bytes.to_string()));
    }
    if !JAX_FRACTION_VARIABLES.into_iter().any(&is_set) {
        let fraction = f64::from(share.thousandths) / 1_000.0 * JAX_PART;
        variables.push((JAX_FRACTION_VARIABLES[0], format!("{fraction:.5}")));
    }
    if !is_set(TENSORFLOW_GROWTH_VARIABLE) {
        variables.push((TENSORFLOW_GROWTH_VARIABLE, "true".to_owned()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frameworks_are_told_the_share_unless_the_stage_configures_them() {
        let share = GpuShare { thousandths: 500, memory_bytes: 40 };
        let shown = |set: &[&str]| {
            let all = variables(&share, |name| set.contains(&name));
            all.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        const OWN: &str = "RUNYARD_GPU_SHARE=0.5 RUNYARD_GPU_MEMORY_BYTES=40";
        assert_eq!(
            shown(&[]),
            format!("{OWN} XLA_PYTHON_CLIENT_MEM_FRACTION=0.37500 TF_FORCE_GPU_ALLOW_GROWTH=true")
        );
        for jax in JAX_FRACTION_VARIABLES {
            assert_eq!(shown(&[jax, TENSORFLOW_GROWTH_VARIABLE]), OWN);
        }
    }
}
