//! Tests of the encoding and validation of specs.

use std::os::unix::ffi::OsStringExt;

use super::encoding::HEADER;
use super::*;

fn full() -> WorkerSpec {
    WorkerSpec {
        uid: "01J.a-b_c".into(),
        argv: vec!["sh".into(), "-c".into(), "echo \n\"x\" end 0\n".into()],
        direct_argv: vec!["/bin/echo".into(), "a b".into()],
        env: vec![
            ("A".into(), "b=c\nd".into()),
            ("E".into(), OsString::from_vec(vec![0xff, 0xfe])),
        ],
        container_env: vec![("B".into(), "x=\ny".into())],
        cwd: "/w".into(),
        isolation: IsolationMode::User,
        overlay: Some(WorkspaceOverlay {
            workspace: "/s".into(),
            lower: "/o/lower".into(),
            scratch: "/o/scratch".into(),
        }),
        tmp: Some("/t".into()),
        stable_workspace: Some("/s".into()),
        private_shm: true,
        preserved_paths: vec!["/tmp/x y".into()],
        read_only_mounts: vec![("/mnt/a b".into(), "/w/data".into()), ("/n".into(), "/n".into())],
        closed_devices: vec!["/dev/nvidia1".into(), "/dev/nvidia-caps/nvidia-cap3".into()],
        env_if_devices_closed: vec![("A".into(), "0,1".into())],
        watch_host_except: vec!["/usr".into(), "/a b".into()],
        log_notices: vec!["left out `ä`".into()],
        masked_texts: vec!["~0123".into()],
        server_spool: Some("../s/spool".into()),
        user: Some(UnixUser { uid: 7, gid: 8, groups: vec![8, 9] }),
        rlimits: vec![(4, 0, u64::MAX)],
        spool: SpoolLimits { segment_bytes: 4096, head_bytes: 1, tail_bytes: 2 },
        cgroups: vec![("memory".into(), "/sys/fs/cgroup/memory/x".into())],
        limits: CgroupLimits { memory_bytes: Some(1), pids: Some(2), cpu_milli: Some(3) },
        grace_ms: 5,
        timeout_ms: Some(6),
        deadline_ms: Some(7),
    }
}

#[test]
fn worker_spec_round_trips() {
    assert_eq!(WorkerSpec::decode(&full().encode()).expect("own bytes"), full());
    full().check().expect("a good spec");
}

#[test]
fn truncated_worker_spec_is_rejected() {
    let bytes = full().encode();
    for n in 0..bytes.len() {
        assert!(WorkerSpec::decode(&bytes[..n]).is_err(), "a spec cut to {n} bytes was read");
    }
}

#[test]
fn worker_spec_v1_encoding_is_stable() {
    let spec = WorkerSpec {
        uid: "u".into(),
        argv: vec!["true".into()],
        cwd: "/".into(),
        spool: SpoolLimits { segment_bytes: 4096, head_bytes: 5, tail_bytes: 6 },
        ..WorkerSpec::default()
    };
    let text = "runyard-shim 1\nuid 1\nu\narg 4\ntrue\ncwd 1\n/\nisolation 4\nauto\nspool 8\n4096 5 6\ngrace 1\n0\nend 0\n\n";
    assert_eq!(String::from_utf8(spec.encode()).expect("ascii"), text);
    let newer = text.replace("end 0", "colour 3\nred\nend 0");
    assert_eq!(WorkerSpec::decode(newer.as_bytes()).expect("unknown fields are skipped"), spec);
    let cut = text.replace("end 0", "readonly 4\n/mnt\nend 0");
    let error = WorkerSpec::decode(cut.as_bytes()).expect_err("half a mount");
    assert!(error.to_string().contains("readonly"), "{error}");
    let must = text.replace("end 0", "!colour 3\nred\nend 0");
    let error = WorkerSpec::decode(must.as_bytes()).expect_err("must be understood");
    assert!(error.to_string().contains("!colour"), "{error}");
}

#[test]
fn a9_argv_and_env_invalid_for_exec_are_rejected_by_name() {
    let refused = |change: fn(&mut WorkerSpec), word: &str| {
        let mut spec = full();
        change(&mut spec);
        let text = spec.check().expect_err(word).to_string();
        assert!(text.contains(word), "{text}");
    };
    refused(|s| s.argv.clear(), "empty");
    refused(|s| s.argv.push("a\0b".into()), "NUL");
    refused(|s| s.env.push(("A=B".into(), "".into())), "A=B");
    refused(|s| s.env.push(("BIG".into(), "x".repeat(200 << 10).into())), "BIG");
    refused(
        |s| s.env.extend((0..40).map(|n| (format!("V{n}").into(), "x".repeat(100_000).into()))),
        "2 MiB",
    );
    refused(|s| s.container_env.push(("a.b".into(), "".into())), "a.b");
    refused(|s| s.container_env.push(("A=$(id)".into(), "".into())), "shell");
    refused(|s| s.uid = "../x".into(), "uid");
    refused(|s| s.cwd = "w".into(), "absolute");
    refused(|s| s.read_only_mounts.push(("/a".into(), "data".into())), "readonly");
    refused(|s| s.read_only_mounts.push(("/a\0b".into(), "/w/data".into())), "readonly");
    refused(|s| s.closed_devices.push("nvidia1".into()), "closed");
}

proptest::proptest! {
    #[test]
    fn no_bytes_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
        let mut text = HEADER.to_vec();
        text.extend(bytes);
        let _ = WorkerSpec::decode(&text);
    }
}
