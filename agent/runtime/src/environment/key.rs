//! Computes the content key that identifies an environment in the cache.

/// Describes a Python environment to build.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnvironmentSpec {
    /// The contents of the requirements or lock file.
    pub requirements: Vec<u8>,
    /// The contents of the constraints file. Empty if there is none.
    pub constraints: Vec<u8>,
    /// The required Python version, such as `3.11`. `None` uses the host's `python3`.
    pub python: Option<String>,
    /// The package index. `None` uses the host's configuration (`PIP_INDEX_URL`, pip.conf).
    pub index: Option<String>,
}

impl EnvironmentSpec {
    /// Returns the content key: 32 hex digits hashed from the requirements, constraints,
    /// interpreter, index, platform and builder.
    ///
    /// `interpreter` is the full version and path, so two interpreters never share a key. `builder`
    /// is the UID of the build user, if it is not this process's. That user's stages can write to
    /// the caches that the build reads, so no other user may run the result.
    pub(super) fn key(&self, interpreter: &str, host_index: &str, builder: Option<u32>) -> String {
        let mut hash = blake3::Hasher::new_derive_key("runyard environment key 1");
        let index = self.index.as_deref().unwrap_or(host_index);
        let platform = format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH);
        let parts = [
            &self.requirements[..],
            &self.constraints[..],
            interpreter.as_bytes(),
            index.as_bytes(),
            platform.as_bytes(),
        ];
        for part in parts {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        if let Some(builder) = builder {
            hash.update(&builder.to_le_bytes());
        }
        hex::encode(&hash.finalize().as_bytes()[..16])
    }
}

/// Returns the key of the environment `key` within a cache scope.
pub(super) fn scoped(key: &str, scope: &str) -> String {
    let hash =
        blake3::derive_key("runyard scoped environment key 1", [key, scope].concat().as_bytes());
    hex::encode(&hash[..16])
}

/// Returns whether a directory name is an environment key. An operator may have configured a cache
/// directory that also holds other things.
pub(super) fn is_key(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_key_covers_every_field_unambiguously() {
        let spec = |r: &str, i: Option<&str>| EnvironmentSpec {
            requirements: r.into(),
            index: i.map(Into::into),
            ..EnvironmentSpec::default()
        };
        let constrained = EnvironmentSpec { constraints: "a".into(), ..spec("", None) };
        let keys = [
            constrained.key("3.11", "", None),
            spec("a", None).key("3.11", "", None),
            spec("b", None).key("3.11", "", None),
            spec("a", None).key("3.12", "", None),
            spec("a", Some("http://x")).key("3.11", "", None),
            spec("a3", None).key(".11", "", None),
            spec("a", None).key("3.11", "http://y", None),
            spec("a", None).key("3.11", "", Some(7)),
            spec("a", None).key("3.11", "", Some(8)),
        ];
        let different: std::collections::BTreeSet<_> = keys.iter().collect();
        assert_eq!(different.len(), keys.len());
        let own_index = |host: &str| spec("a", Some("i")).key("3", host, None);
        assert_eq!(own_index("j"), own_index("k"));
    }
}
