//! The `spec` file, which tells a shim what to run. Part of the frozen protocol v1.
//!
//! The first line is `runyard-shim 1`. Each field is then `name length\n`, that many bytes, and
//! `\n`, so a value may contain any byte. A list is a repeated field. A reader skips unknown
//! fields, unless the name starts with `!`, which marks a field that must be understood. The last
//! field is `end 0`.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

const HEADER: &[u8] = b"runyard-shim 1\n";

/// Everything a shim needs to run one worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorkerSpec {
    /// The worker's unique ID, which its processes carry as `RUNYARD_WORKER`. At most 128 bytes of
    /// `[A-Za-z0-9._-]`.
    pub uid: String,
    /// The command and its arguments. A command without a `/` is looked up in the `PATH` of `env`.
    pub argv: Vec<OsString>,
    /// The command without the shell that `argv` starts with, if it does not need one. Tried before
    /// `argv`. Empty if there is no such form.
    pub direct: Vec<OsString>,
    /// The stage's complete environment. The shim adds only the secrets and `RUNYARD_WORKER`.
    pub env: Vec<(OsString, OsString)>,
    /// The environment of the container, if the command is a client that starts one. Empty if the
    /// command is the stage itself.
    ///
    /// The client receives these variables and the secrets on stdin as shell lines, and its own
    /// environment is only `env`. On a stop, the shim signals the client, which forwards the
    /// signal, unless the container's processes have to be signalled directly.
    pub inner: Vec<(OsString, OsString)>,
    /// Working directory of the stage.
    pub cwd: PathBuf,
    /// The level of isolation to attempt.
    pub isolation: IsolationMode,
    /// A directory to mount as `/tmp` and `/var/tmp`, if a mount namespace is available.
    pub tmp: Option<PathBuf>,
    /// Whether to give the stage a private `/dev/shm`, if a mount namespace is available.
    pub private_shm: bool,
    /// Paths under `/tmp` that must stay visible. `cwd` always does.
    pub keep: Vec<PathBuf>,
    /// Pairs of host path and mount point to mount read-only, if a mount namespace is available.
    ///
    /// A mount point may be the host path itself, and is otherwise created. A symlink at the mount
    /// point is replaced by the mount. It stays if mounting is impossible, or if the shim does not
    /// know this field.
    pub read_only: Vec<(PathBuf, PathBuf)>,
    /// Device files that the stage must not open, enforced if a mount namespace is available.
    /// Missing files are ignored.
    pub closed: Vec<PathBuf>,
    /// Variables that replace those in `env` if every device in `closed` really is closed. `env`
    /// must be safe without them, because an older shim ignores this field.
    pub env_if_closed: Vec<(OsString, OsString)>,
    /// Lines that the shim writes to the log before the stage starts.
    pub notices: Vec<String>,
    /// Texts that are masked in the log, like the secrets.
    pub masked: Vec<String>,
    /// The stage's user and groups. Requires root. `None` uses those of the agent.
    pub user: Option<UnixUser>,
    /// Resource limits as (kernel resource number, soft limit, hard limit).
    pub rlimits: Vec<(i32, u64, u64)>,
    /// Size limits of the spool.
    pub spool: SpoolLimits,
    /// The cgroups to create for the worker, as (controller, path). See [`crate::cgroup`].
    pub cgroups: Vec<(String, PathBuf)>,
    /// The limits to set in `cgroups`.
    pub limits: CgroupLimits,
    /// Grace period in milliseconds between SIGTERM and SIGKILL when the shim itself stops the
    /// stage.
    pub grace_ms: u64,
    /// The stage's timeout in milliseconds, measured from its start on the boot-time clock.
    pub timeout_ms: Option<u64>,
    /// The boot-time deadline at which the shim stops the stage, unless it is renewed through
    /// [`crate::WorkerDir::deadline`]. A stage that has not started by then is never started.
    pub deadline_ms: Option<u64>,
}

/// The level of isolation that a shim attempts. It falls back automatically and reports what it
/// got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IsolationMode {
    /// The best available: namespaces as root, then namespaces through a user namespace, then none.
    #[default]
    Auto,
    /// Namespaces through a user namespace, even as root.
    User,
    /// No namespaces. The shim relies on being a subreaper, process groups and scanning `/proc`.
    None,
}

/// The Unix user that a stage runs as.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct UnixUser {
    /// The user ID.
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// Size limits of a worker's spool, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpoolLimits {
    /// A segment is closed when it reaches this size.
    pub segment_bytes: u64,
    /// The shim never drops output before this offset.
    pub head_bytes: u64,
    /// How much of the newest output after the head is kept, rounded up to whole segments.
    pub tail_bytes: u64,
}

impl Default for SpoolLimits {
    fn default() -> Self {
        Self { segment_bytes: 8 << 20, head_bytes: 512 << 20, tail_bytes: 512 << 20 }
    }
}

/// The cgroup limits of a worker. `None` means that the limit was not requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CgroupLimits {
    /// Limit on resident memory and page cache, in bytes.
    pub memory_bytes: Option<u64>,
    /// Limit on processes and threads.
    pub pids: Option<u64>,
    /// CPU request in millicores. It sets the weight under contention and is not a limit.
    pub cpu_milli: Option<u64>,
}

/// Why a spec was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// The file is not a spec, or has a version that this shim does not know.
    #[error(
        "spec does not begin with `runyard-shim 1`: it was written by another program or version"
    )]
    Header,
    /// The file ends inside a field, or a field's length is not a number.
    #[error("spec is truncated or corrupt at byte {at}")]
    Damaged {
        /// The byte offset of the field.
        at: usize,
    },
    /// The spec has a mandatory field that this version does not know.
    #[error(
        "spec requires `{name}`, which this version of the shim does not support; drain the node and upgrade"
    )]
    Unknown {
        /// The field's name.
        name: String,
    },
    /// A field has an invalid value.
    #[error("spec field `{name}`: {why}")]
    Value {
        /// The field's name.
        name: String,
        /// Why the value is invalid.
        why: String,
    },
}

impl WorkerSpec {
    /// Rejects values that the file format or the kernel cannot handle, such as NUL bytes, `=` in
    /// variable names, an empty command, or a `uid` that is not a valid file name.
    pub fn check(&self) -> Result<(), SpecError> {
        let bad = |name: &str, why: String| Err(SpecError::Value { name: name.into(), why });
        check_uid(&self.uid)?;
        if self.argv.first().is_none_or(|a| a.is_empty()) {
            return bad("argv", "the command is empty".into());
        }
        let words = || self.argv.iter().chain(&self.direct);
        if let Some(a) = words().find(|a| a.as_bytes().contains(&0)) {
            return bad("argv", format!("{a:?} contains a NUL byte"));
        }
        for (k, v) in self.env.iter().chain(&self.env_if_closed) {
            if k.is_empty() || k.as_bytes().iter().any(|b| *b == b'=' || *b == 0) {
                return bad("env", format!("{k:?} is not a valid variable name"));
            }
            if v.as_bytes().contains(&0) {
                return bad("env", format!("the value of {k:?} contains a NUL byte"));
            }
        }
        for (k, v) in &self.inner {
            let plain = |b: &u8| b.is_ascii_alphanumeric() || *b == b'_';
            let begins = k.as_bytes().first().is_some_and(|b| !b.is_ascii_digit());
            if !begins || !k.as_bytes().iter().all(plain) || v.as_bytes().contains(&0) {
                return bad("inner", format!("{k:?} is not a valid shell variable"));
            }
        }
        // The kernel's limits (execve(2)) are a quarter of the stack in total and 128 KiB per
        // string. Check them here to name the offender, rather than fail at start with a bare E2BIG
        // (A9).
        const ONE: usize = 128 << 10;
        const ALL: usize = 2 << 20;
        let over = self.env.iter().find(|(k, v)| k.len() + v.len() + 2 > ONE);
        if let Some((k, v)) = over {
            let n = v.len();
            return bad(
                "env",
                format!(
                    "{k:?} is {n} bytes long; the limit per variable is 128 KiB: pass a file instead"
                ),
            );
        }
        if let Some(a) = words().find(|a| a.len() + 1 > ONE) {
            let n = a.len();
            return bad(
                "argv",
                format!(
                    "an argument is {n} bytes long; the kernel limit is 128 KiB: pass a file instead"
                ),
            );
        }
        let all: usize = self.env.iter().map(|(k, v)| k.len() + v.len() + 10).sum::<usize>()
            + self.argv.iter().map(|a| a.len() + 9).sum::<usize>();
        if all > ALL {
            return bad(
                "env",
                format!(
                    "the command and environment total {all} bytes; the limit is 2 MiB: pass files instead"
                ),
            );
        }
        if !self.cwd.is_absolute() {
            return bad("cwd", format!("{} is not absolute", self.cwd.display()));
        }
        for path in self.read_only.iter().flat_map(|(host, place)| [host, place]) {
            if !path.is_absolute() || path.as_os_str().as_bytes().contains(&0) {
                return bad(
                    "readonly",
                    format!("{path:?} must be an absolute path without NUL bytes"),
                );
            }
        }
        for path in &self.closed {
            if !path.is_absolute() || path.as_os_str().as_bytes().contains(&0) {
                return bad(
                    "closed",
                    format!("{path:?} must be an absolute path without NUL bytes"),
                );
            }
        }
        if self.spool.segment_bytes < 4096 {
            return bad("spool", "the segment size must be at least 4096 bytes".into());
        }
        Ok(())
    }

    /// Encodes the spec in its file format.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = HEADER.to_vec();
        let mut put = |name: &str, value: &[u8]| {
            out.extend_from_slice(format!("{name} {}\n", value.len()).as_bytes());
            out.extend_from_slice(value);
            out.push(b'\n');
        };
        put("uid", self.uid.as_bytes());
        for a in &self.argv {
            put("arg", a.as_bytes());
        }
        for a in &self.direct {
            put("direct", a.as_bytes());
        }
        for (k, v) in &self.env {
            let mut pair = k.as_bytes().to_vec();
            pair.push(b'=');
            pair.extend_from_slice(v.as_bytes());
            put("env", &pair);
        }
        for (k, v) in &self.inner {
            // Mandatory: a shim that skipped this field would run a container without its
            // variables.
            put("!inner", &[k.as_bytes(), v.as_bytes()].join(&b'='));
        }
        put("cwd", self.cwd.as_os_str().as_bytes());
        put("isolation", self.isolation.word().as_bytes());
        if let Some(tmp) = &self.tmp {
            put("tmp", tmp.as_os_str().as_bytes());
        }
        if self.private_shm {
            put("shm", b"private");
        }
        for k in &self.keep {
            put("keep", k.as_os_str().as_bytes());
        }
        for (host, place) in &self.read_only {
            let pair = [host.as_os_str().as_bytes(), place.as_os_str().as_bytes()];
            put("readonly", &pair.join(&0));
        }
        for device in &self.closed {
            put("closed", device.as_os_str().as_bytes());
        }
        for (k, v) in &self.env_if_closed {
            put("env.closed", &[k.as_bytes(), v.as_bytes()].join(&b'='));
        }
        for line in &self.notices {
            put("notice", line.as_bytes());
        }
        for text in &self.masked {
            put("mask", text.as_bytes());
        }
        if let Some(u) = &self.user {
            let groups = u.groups.iter().map(|g| format!(" {g}")).collect::<String>();
            // Mandatory: a shim that skipped this field would run the stage as the agent's user.
            put("!user", format!("{} {}{groups}", u.uid, u.gid).as_bytes());
        }
        for (r, soft, hard) in &self.rlimits {
            put("rlimit", format!("{r} {soft} {hard}").as_bytes());
        }
        let s = &self.spool;
        let text = format!("{} {} {}", s.segment_bytes, s.head_bytes, s.tail_bytes);
        put("spool", text.as_bytes());
        for (controller, path) in &self.cgroups {
            put(&format!("cgroup.{controller}"), path.as_os_str().as_bytes());
        }
        let l = &self.limits;
        let limits =
            [("limit.memory", l.memory_bytes), ("limit.pids", l.pids), ("share.cpu", l.cpu_milli)];
        for (name, value) in limits {
            if let Some(v) = value {
                put(name, v.to_string().as_bytes());
            }
        }
        put("grace", self.grace_ms.to_string().as_bytes());
        if let Some(t) = self.timeout_ms {
            put("timeout", t.to_string().as_bytes());
        }
        if let Some(at) = self.deadline_ms {
            // Mandatory: without the deadline, the stage would keep running after another has
            // replaced it.
            put("!deadline", at.to_string().as_bytes());
        }
        put("end", b"");
        out
    }

    /// Decodes a spec from its file format.
    pub fn decode(bytes: &[u8]) -> Result<Self, SpecError> {
        let mut fields = SpecFieldReader { bytes, at: HEADER.len() };
        if !bytes.starts_with(HEADER) {
            return Err(SpecError::Header);
        }
        let mut spec = Self::default();
        loop {
            let (name, value) = fields.next()?;
            if name == "end" {
                return Ok(spec);
            }
            spec.set(name, value)?;
        }
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), SpecError> {
        let path = || PathBuf::from(OsString::from_vec(value.to_vec()));
        let os = |v: &[u8]| OsString::from_vec(v.to_vec());
        let pair = || {
            let eq = value.iter().position(|b| *b == b'=')?;
            Some((os(&value[..eq]), os(&value[eq + 1..])))
        };
        let refuse = |why: &str| SpecError::Value { name: name.into(), why: why.into() };
        match name {
            "uid" => self.uid = String::from_utf8_lossy(value).into_owned(),
            "arg" => self.argv.push(os(value)),
            "direct" => self.direct.push(os(value)),
            "env" => self.env.push(pair().ok_or(refuse("missing `=`"))?),
            "!inner" => self.inner.push(pair().ok_or(refuse("missing `=`"))?),
            "cwd" => self.cwd = path(),
            "isolation" => {
                self.isolation =
                    IsolationMode::parse(value).ok_or(refuse("expected auto, user or none"))?;
            }
            "tmp" => self.tmp = Some(path()),
            "shm" => self.private_shm = value == b"private",
            "keep" => self.keep.push(path()),
            "readonly" => {
                let nul = value.iter().position(|b| *b == 0);
                let nul =
                    nul.ok_or(refuse("missing NUL between the host path and the mount point"))?;
                self.read_only.push((os(&value[..nul]).into(), os(&value[nul + 1..]).into()));
            }
            "closed" => self.closed.push(path()),
            "env.closed" => self.env_if_closed.push(pair().ok_or(refuse("missing `=`"))?),
            "notice" => self.notices.push(String::from_utf8_lossy(value).into_owned()),
            "mask" => self.masked.push(String::from_utf8_lossy(value).into_owned()),
            "!user" => {
                let ids = numbers(name, value)?;
                let id = |n: u64| u32::try_from(n).map_err(|_| refuse("an ID exceeds 32 bits"));
                let [uid, gid, groups @ ..] = ids.as_slice() else {
                    return Err(refuse("expected a user ID and a group ID"));
                };
                let groups = groups.iter().map(|g| id(*g)).collect::<Result<_, _>>()?;
                self.user = Some(UnixUser { uid: id(*uid)?, gid: id(*gid)?, groups });
            }
            "rlimit" => {
                let [r, soft, hard] = exactly::<3>(name, value)?;
                let r = i32::try_from(r).map_err(|_| refuse("unknown resource"))?;
                self.rlimits.push((r, soft, hard));
            }
            "spool" => {
                let [segment_bytes, head_bytes, tail_bytes] = exactly::<3>(name, value)?;
                self.spool = SpoolLimits { segment_bytes, head_bytes, tail_bytes };
            }
            "limit.memory" => self.limits.memory_bytes = Some(exactly::<1>(name, value)?[0]),
            "limit.pids" => self.limits.pids = Some(exactly::<1>(name, value)?[0]),
            "share.cpu" => self.limits.cpu_milli = Some(exactly::<1>(name, value)?[0]),
            "grace" => self.grace_ms = exactly::<1>(name, value)?[0],
            "timeout" => self.timeout_ms = Some(exactly::<1>(name, value)?[0]),
            "!deadline" => self.deadline_ms = Some(exactly::<1>(name, value)?[0]),
            other => match other.strip_prefix("cgroup.") {
                Some(controller) => self.cgroups.push((controller.into(), path())),
                None if other.starts_with('!') => {
                    return Err(SpecError::Unknown { name: other.into() });
                }
                None => {}
            },
        }
        Ok(())
    }
}

impl IsolationMode {
    /// Reads only the isolation mode from an encoded spec. A damaged spec yields the default, and
    /// its shim reports the error.
    pub(crate) fn of(spec: &[u8]) -> Self {
        let mut fields = SpecFieldReader { bytes: spec, at: HEADER.len() };
        let found =
            std::iter::from_fn(|| fields.next().ok()).find(|(name, _)| *name == "isolation");
        found.and_then(|(_, word)| Self::parse(word)).unwrap_or_default()
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::User => "user",
            Self::None => "none",
        }
    }

    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        [Self::Auto, Self::User, Self::None].into_iter().find(|i| i.word().as_bytes() == value)
    }
}

/// Checks that `uid` is usable as a file name and as the value of an environment variable.
pub(crate) fn check_uid(uid: &str) -> Result<(), SpecError> {
    let good = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    let shape = (1..=128).contains(&uid.len()) && uid.bytes().all(good) && !uid.starts_with('.');
    if shape {
        return Ok(());
    }
    Err(SpecError::Value {
        name: "uid".into(),
        why: format!(
            "{uid:?} must be 1 to 128 characters from [A-Za-z0-9._-] and not start with a dot"
        ),
    })
}

struct SpecFieldReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> SpecFieldReader<'a> {
    fn next(&mut self) -> Result<(&'a str, &'a [u8]), SpecError> {
        let at = self.at;
        let field = self.parse();
        field.ok_or(SpecError::Damaged { at })
    }

    fn parse(&mut self) -> Option<(&'a str, &'a [u8])> {
        let rest = self.bytes.get(self.at..)?;
        let eol = rest.iter().position(|b| *b == b'\n')?;
        let line = std::str::from_utf8(&rest[..eol]).ok()?;
        let (name, len) = line.split_once(' ')?;
        let len: usize = len.parse().ok()?;
        let end = (eol + 1).checked_add(len)?;
        let value = rest.get(eol + 1..end)?;
        if rest.get(end) != Some(&b'\n') {
            return None;
        }
        self.at += end + 1;
        Some((name, value))
    }
}

fn numbers(name: &str, value: &[u8]) -> Result<Vec<u64>, SpecError> {
    let text = String::from_utf8_lossy(value);
    let parsed = text.split(' ').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>();
    parsed.map_err(|_| SpecError::Value {
        name: name.into(),
        why: format!("{text:?} is not a list of numbers"),
    })
}

fn exactly<const N: usize>(name: &str, value: &[u8]) -> Result<[u64; N], SpecError> {
    let list = numbers(name, value)?;
    list.try_into().map_err(|l: Vec<u64>| SpecError::Value {
        name: name.into(),
        why: format!("found {} numbers, expected {N}", l.len()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> WorkerSpec {
        WorkerSpec {
            uid: "01J.a-b_c".into(),
            argv: vec!["sh".into(), "-c".into(), "echo \n\"x\" end 0\n".into()],
            direct: vec!["/bin/echo".into(), "a b".into()],
            env: vec![
                ("A".into(), "b=c\nd".into()),
                ("E".into(), OsString::from_vec(vec![0xff, 0xfe])),
            ],
            inner: vec![("B".into(), "x=\ny".into())],
            cwd: "/w".into(),
            isolation: IsolationMode::User,
            tmp: Some("/t".into()),
            private_shm: true,
            keep: vec!["/tmp/x y".into()],
            read_only: vec![("/mnt/a b".into(), "/w/data".into()), ("/n".into(), "/n".into())],
            closed: vec!["/dev/nvidia1".into(), "/dev/nvidia-caps/nvidia-cap3".into()],
            env_if_closed: vec![("A".into(), "0,1".into())],
            notices: vec!["left out `ä`".into()],
            masked: vec!["~0123".into()],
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
        refused(|s| s.inner.push(("a.b".into(), "".into())), "a.b");
        refused(|s| s.inner.push(("A=$(id)".into(), "".into())), "shell");
        refused(|s| s.uid = "../x".into(), "uid");
        refused(|s| s.cwd = "w".into(), "absolute");
        refused(|s| s.read_only.push(("/a".into(), "data".into())), "readonly");
        refused(|s| s.read_only.push(("/a\0b".into(), "/w/data".into())), "readonly");
        refused(|s| s.closed.push("nvidia1".into()), "closed");
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let mut text = HEADER.to_vec();
            text.extend(bytes);
            let _ = WorkerSpec::decode(&text);
        }
    }
}
