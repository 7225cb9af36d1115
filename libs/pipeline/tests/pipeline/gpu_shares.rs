//! Tests requests for a part of a GPU.

use runyard_types::{ByteSize, GpuRequest, GpuShare};

use crate::common::{codes, refused, task, with_task};

fn gpu(text: &str) -> GpuRequest {
    task(&format!("resources: {{ gpu: {text} }}")).resources.gpu
}

#[test]
fn share_is_a_fraction_or_memory_of_one_device() {
    let quarter = Some(GpuShare::Thousandths(250));
    for text in
        ["0.25", "'0.25'", "H100:0.25", "24GB:0.25", "{ share: 0.25, any: [H100], count: 1 }"]
    {
        assert_eq!((gpu(text).count, gpu(text).share), (1, quarter), "{text}");
    }
    assert_eq!(gpu("H100:0.25").models, ["H100"]);
    assert_eq!(gpu("{ share: 10GB }").share, Some(GpuShare::Memory(ByteSize(10_000_000_000))));
    assert_eq!(gpu("{ share: 1 }"), gpu("1.0"));
    assert_eq!(gpu("10GB").share, None, "a size alone selects a whole device");
}

#[test]
fn mig_takes_a_profile() {
    for profile in ["2g.20gb", "1c.3g.40gb", "1g.10gb+me", "1g.24gb-me"] {
        let request = gpu(&format!("{{ mig: {} }}", profile.to_uppercase()));
        assert_eq!((request.count, request.mig.as_deref()), (1, Some(profile)));
    }
}

#[test]
fn invalid_part_of_a_gpu_is_refused_with_its_cause() {
    for (text, cause) in [
        ("1.5", "must be a whole number or below 1, but it is 1.5"),
        ("0.0001", "at most three decimal places"),
        ("{ count: 0.5 }", "`count` must be a whole number"),
        ("{ share: 0 }", "must be above 0 and at most 1"),
        ("{ share: 10 }", "must be above 0 and at most 1"),
        ("{ share: 50% }", "`50%` is not a number of devices"),
        ("{ share: half }", "`half` is not a size"),
        ("{ share: 10kB }", "must be at least 1 MB"),
        ("{ share: 30GB, memory: ..24GB }", "does not fit on a device of at most 24 GB"),
        ("{ share: 0.5, count: 2 }", "a part of one GPU, but `count` is 2"),
        ("{ mig: 2g.20gb, count: 2 }", "a part of one GPU, but `count` is 2"),
        ("{ mig: 2g.20gb, share: 0.5 }", "cannot be shared"),
        ("{ mig: 2g }", "invalid MIG profile"),
        ("{ mig: 2g.20gb+ }", "invalid MIG profile"),
    ] {
        let found = refused(&with_task(&format!("resources: {{ gpu: {text} }}")));
        assert!(found.len() == 1 && found[0].message.contains(cause), "{text}: {found:?}");
    }
    for part in ["0.5", "{ mig: 2g.20gb }"] {
        let gang = with_task(&format!("nodes: 2\nresources: {{ gpu: {part} }}"));
        assert_eq!(codes(&gang), ["RY0113"], "{part}");
    }
}
