//! Writes and reads the `spec` file, in the frozen format that the parent module describes.
//!
//! A shim skips unknown fields, unless their name starts with `!`.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use super::{IsolationMode, SpecError, SpoolLimits, UnixUser, WorkerSpec};
use crate::overlay::WorkspaceOverlay;

pub(super) const HEADER: &[u8] = b"runyard-shim 1\n";

impl WorkerSpec {
    /// Encodes the spec in its file format.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = HEADER.to_vec();
        let mut put = |name: &str, value: &[u8]| {
            out.extend_from_slice(format!("{name} {}\n", value.len()).as_bytes());
            out.extend_from_slice(value);
            out.push(b'\n');
        };

        // The worker's unique ID, not a Unix user ID.
        put("uid", self.uid.as_bytes());
        for argument in &self.argv {
            put("arg", argument.as_bytes());
        }
        // The same command without its shell, which the shim tries first.
        for argument in &self.direct_argv {
            put("direct", argument.as_bytes());
        }
        for (name, value) in &self.env {
            let mut pair = name.as_bytes().to_vec();
            pair.push(b'=');
            pair.extend_from_slice(value.as_bytes());
            put("env", &pair);
        }
        for (name, value) in &self.container_env {
            // Mandatory: a shim that skipped this field would run a container without its
            // variables.
            put("!inner", &[name.as_bytes(), value.as_bytes()].join(&b'='));
        }

        put("cwd", self.cwd.as_os_str().as_bytes());
        put("isolation", self.isolation.as_str().as_bytes());
        if let Some(WorkspaceOverlay { workspace, lower, scratch }) = &self.overlay {
            // Mandatory: a shim that skipped this field would show the stage inputs of zeros.
            let paths = [workspace, lower, scratch].map(|path| path.as_os_str().as_bytes());
            put("!overlay", &paths.join(&0));
        }
        if let Some(tmp) = &self.tmp {
            put("tmp", tmp.as_os_str().as_bytes());
        }
        if let Some(workspace) = &self.stable_workspace {
            // Mandatory: a shim that skipped this field would look for `cwd` on the host.
            put("!stable", workspace.as_os_str().as_bytes());
        }
        if self.private_shm {
            put("shm", b"private");
        }
        for path in &self.preserved_paths {
            put("keep", path.as_os_str().as_bytes());
        }
        for (host, mount_point) in &self.read_only_mounts {
            let pair = [host.as_os_str().as_bytes(), mount_point.as_os_str().as_bytes()];
            put("readonly", &pair.join(&0));
        }
        // The device files that the stage must not open.
        for device in &self.closed_devices {
            put("closed", device.as_os_str().as_bytes());
        }
        for (name, value) in &self.env_if_devices_closed {
            put("env.closed", &[name.as_bytes(), value.as_bytes()].join(&b'='));
        }
        for folder in &self.watch_host_except {
            put("watch.except", folder.as_os_str().as_bytes());
        }

        for line in &self.log_notices {
            put("notice", line.as_bytes());
        }
        for text in &self.masked_texts {
            put("mask", text.as_bytes());
        }
        if let Some(spool) = &self.server_spool {
            put("server.spool", spool.as_os_str().as_bytes());
        }

        if let Some(user) = &self.user {
            let groups = user.groups.iter().map(|group| format!(" {group}")).collect::<String>();
            // Mandatory: a shim that skipped this field would run the stage as the agent's user.
            put("!user", format!("{} {}{groups}", user.uid, user.gid).as_bytes());
        }
        for (resource, soft, hard) in &self.rlimits {
            put("rlimit", format!("{resource} {soft} {hard}").as_bytes());
        }
        let spool = &self.spool;
        let text = format!("{} {} {}", spool.segment_bytes, spool.head_bytes, spool.tail_bytes);
        put("spool", text.as_bytes());
        for (controller, path) in &self.cgroups {
            put(&format!("cgroup.{controller}"), path.as_os_str().as_bytes());
        }
        for (name, limit) in [
            ("limit.memory", self.limits.memory_bytes),
            ("limit.pids", self.limits.pids),
            ("share.cpu", self.limits.cpu_milli),
        ] {
            if let Some(limit) = limit {
                put(name, limit.to_string().as_bytes());
            }
        }

        put("grace", self.grace_ms.to_string().as_bytes());
        if let Some(timeout) = self.timeout_ms {
            put("timeout", timeout.to_string().as_bytes());
        }
        if let Some(deadline) = self.deadline_ms {
            // Mandatory: without the deadline, the stage would keep running after another has
            // replaced it.
            put("!deadline", deadline.to_string().as_bytes());
        }

        put("end", b"");
        out
    }

    /// Decodes a spec from its file format.
    pub fn decode(bytes: &[u8]) -> Result<Self, SpecError> {
        let mut fields = SpecFieldReader { bytes, offset: HEADER.len() };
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
        let os_string = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let pair = || {
            let equals = value.iter().position(|byte| *byte == b'=')?;
            Some((os_string(&value[..equals]), os_string(&value[equals + 1..])))
        };
        let invalid = |reason: &str| SpecError::Value { name: name.into(), reason: reason.into() };

        match name {
            "uid" => self.uid = String::from_utf8_lossy(value).into_owned(),
            "arg" => self.argv.push(os_string(value)),
            "direct" => self.direct_argv.push(os_string(value)),
            "env" => self.env.push(pair().ok_or(invalid("missing `=`"))?),
            "!inner" => self.container_env.push(pair().ok_or(invalid("missing `=`"))?),
            "cwd" => self.cwd = path(),
            "isolation" => {
                self.isolation =
                    IsolationMode::parse(value).ok_or(invalid("expected auto, user or none"))?;
            }
            "!overlay" => {
                let paths = value.split(|byte| *byte == 0).map(|path| os_string(path).into());
                let [workspace, lower, scratch]: [PathBuf; 3] = Vec::from_iter(paths)
                    .try_into()
                    .map_err(|_| invalid("expected three paths"))?;
                self.overlay = Some(WorkspaceOverlay { workspace, lower, scratch });
            }
            "tmp" => self.tmp = Some(path()),
            "!stable" => self.stable_workspace = Some(path()),
            "shm" => self.private_shm = value == b"private",
            "keep" => self.preserved_paths.push(path()),
            "readonly" => {
                let nul = value.iter().position(|byte| *byte == 0);
                let nul =
                    nul.ok_or(invalid("missing NUL between the host path and the mount point"))?;
                self.read_only_mounts
                    .push((os_string(&value[..nul]).into(), os_string(&value[nul + 1..]).into()));
            }
            "closed" => self.closed_devices.push(path()),
            "env.closed" => self.env_if_devices_closed.push(pair().ok_or(invalid("missing `=`"))?),
            "watch.except" => self.watch_host_except.push(path()),
            "notice" => self.log_notices.push(String::from_utf8_lossy(value).into_owned()),
            "mask" => self.masked_texts.push(String::from_utf8_lossy(value).into_owned()),
            "server.spool" => self.server_spool = Some(path()),
            "!user" => {
                let ids = numbers(name, value)?;
                let id = |number: u64| {
                    u32::try_from(number).map_err(|_| invalid("an ID exceeds 32 bits"))
                };
                let [uid, gid, groups @ ..] = ids.as_slice() else {
                    return Err(invalid("expected a user ID and a group ID"));
                };
                let groups = groups.iter().map(|group| id(*group)).collect::<Result<_, _>>()?;
                self.user = Some(UnixUser { uid: id(*uid)?, gid: id(*gid)?, groups });
            }
            "rlimit" => {
                let [resource, soft, hard] = exact_numbers::<3>(name, value)?;
                let resource = i32::try_from(resource).map_err(|_| invalid("unknown resource"))?;
                self.rlimits.push((resource, soft, hard));
            }
            "spool" => {
                let [segment_bytes, head_bytes, tail_bytes] = exact_numbers::<3>(name, value)?;
                self.spool = SpoolLimits { segment_bytes, head_bytes, tail_bytes };
            }
            "limit.memory" => self.limits.memory_bytes = Some(exact_numbers::<1>(name, value)?[0]),
            "limit.pids" => self.limits.pids = Some(exact_numbers::<1>(name, value)?[0]),
            "share.cpu" => self.limits.cpu_milli = Some(exact_numbers::<1>(name, value)?[0]),
            "grace" => self.grace_ms = exact_numbers::<1>(name, value)?[0],
            "timeout" => self.timeout_ms = Some(exact_numbers::<1>(name, value)?[0]),
            "!deadline" => self.deadline_ms = Some(exact_numbers::<1>(name, value)?[0]),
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
    pub(crate) fn from_encoded_spec(spec: &[u8]) -> Self {
        let mut fields = SpecFieldReader { bytes: spec, offset: HEADER.len() };
        let field =
            std::iter::from_fn(|| fields.next().ok()).find(|(name, _)| *name == "isolation");
        field.and_then(|(_, word)| Self::parse(word)).unwrap_or_default()
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::User => "user",
            Self::None => "none",
        }
    }

    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        [Self::Auto, Self::User, Self::None]
            .into_iter()
            .find(|mode| mode.as_str().as_bytes() == value)
    }
}

struct SpecFieldReader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> SpecFieldReader<'a> {
    fn next(&mut self) -> Result<(&'a str, &'a [u8]), SpecError> {
        let offset = self.offset;
        let field = self.parse();
        field.ok_or(SpecError::Damaged { offset })
    }

    fn parse(&mut self) -> Option<(&'a str, &'a [u8])> {
        let rest = self.bytes.get(self.offset..)?;
        let eol = rest.iter().position(|byte| *byte == b'\n')?;
        let line = std::str::from_utf8(&rest[..eol]).ok()?;
        let (name, len) = line.split_once(' ')?;
        let len: usize = len.parse().ok()?;

        let end = (eol + 1).checked_add(len)?;
        let value = rest.get(eol + 1..end)?;
        if rest.get(end) != Some(&b'\n') {
            return None;
        }

        self.offset += end + 1;
        Some((name, value))
    }
}

fn numbers(name: &str, value: &[u8]) -> Result<Vec<u64>, SpecError> {
    let text = String::from_utf8_lossy(value);
    let parsed = text.split(' ').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>();
    parsed.map_err(|_| SpecError::Value {
        name: name.into(),
        reason: format!("{text:?} is not a list of numbers"),
    })
}

fn exact_numbers<const N: usize>(name: &str, value: &[u8]) -> Result<[u64; N], SpecError> {
    let list = numbers(name, value)?;
    list.try_into().map_err(|list: Vec<u64>| SpecError::Value {
        name: name.into(),
        reason: format!("found {} numbers, expected {N}", list.len()),
    })
}
