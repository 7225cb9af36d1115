//! Snapshot tests that run each file in `scenarios/` and record the decisions. The first line of
//! each file says what it tests.

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            let text = include_str!(concat!("../scenarios/", stringify!($name), ".txt"));
            insta::with_settings!({ omit_expression => true, prepend_module_to_snapshot => false }, {
                insta::assert_snapshot!(stringify!($name), crate::common::run(text));
            });
        })*

        #[test]
        fn every_scenario_file_has_a_test() {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios");
            let mut files: Vec<String> = std::fs::read_dir(folder)
                .expect("the folder of scenarios")
                .map(|entry| entry.expect("a file").file_name().to_string_lossy().into_owned())
                .collect();
            files.sort();
            let mut named = vec![$(concat!(stringify!($name), ".txt")),*];
            named.sort_unstable();
            assert_eq!(files, named);
        }
    };
}

scenarios! {
    order best_fit small_devices_first bytes_present
    gang gang_blocks_nobody gang_not_starved gang_behind_nat gang_behind_one_nat gang_apart
    avoid avoid_in_vain mounts containers leaving closing unavailable withheld no_nodes
    drivers architectures taints labels kept_for_it
    preempt_least preempt_gangs preempt_in_vain
    gpu_quota gpu_quota_kept gpu_quota_in_vain gpu_quota_preempt
    explain_fewer_devices explain_fewer_nodes explain_models explain_uncordon explain_cpu explain_memory explain_wait
    ever_fits never_fits_hosts
}
