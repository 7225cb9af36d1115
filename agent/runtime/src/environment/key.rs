//! Computes the content key that identifies an environment in the cache.

use super::EnvironmentSpec;

/// What determines an environment besides its spec. It contains no secret's value.
#[derive(Debug, Clone, Default)]
pub(super) struct BuildConditions {
    /// The interpreter's full version and path, so that two interpreters never share a key.
    pub(super) interpreter: String,
    /// Whether uv installs the packages, and not pip.
    pub(super) uses_uv: bool,
    /// The host's settings that select packages, without credentials, which may be rotated.
    pub(super) host_settings: String,
    /// The UID of the build user, if it is not this process's. That user's stages can write to the
    /// caches that the build reads, so no other user may run the result.
    pub(super) builder: Option<u32>,
    /// The name of the cache scope.
    pub(super) scope: Option<String>,
    /// The project whose secrets the build uses, and their names.
    pub(super) secrets: Option<(String, Vec<String>)>,
}

impl BuildConditions {
    /// Returns the content key of `spec` on this platform: 32 hex digits.
    pub(super) fn key(&self, spec: &EnvironmentSpec) -> String {
        let Self { interpreter, uses_uv, host_settings, builder, scope, secrets } = self;
        let platform = (std::env::consts::OS, std::env::consts::ARCH);
        // The debug form is unambiguous and omits no field. If it changes with the compiler,
        // environments are merely built again.
        let parts = (spec, platform, interpreter, uses_uv, host_settings, builder, scope, secrets);
        let hash = blake3::derive_key("runyard environment key 2", format!("{parts:?}").as_bytes());
        hex::encode(&hash[..16])
    }
}

/// Returns whether a directory name is an environment key. An operator may have configured a cache
/// directory that also holds other things.
pub(super) fn is_environment_key(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_key_covers_every_field_unambiguously() {
        let changes: [fn(&mut EnvironmentSpec, &mut BuildConditions); 12] = [
            |_, _| {},
            |spec, _| spec.requirements = "a".into(),
            |spec, _| spec.constraints = "a".into(),
            |spec, _| spec.index = Some("a".into()),
            |spec, _| spec.no_build_isolation = vec!["a".into()],
            |_, with| with.interpreter = "a".into(),
            |_, with| with.uses_uv = true,
            |_, with| with.host_settings = "a".into(),
            |_, with| with.builder = Some(7),
            |_, with| with.scope = Some("a".into()),
            |_, with| with.secrets = Some(("a".into(), vec!["T".into()])),
            |_, with| with.secrets = Some(("b".into(), vec!["T".into()])),
        ];
        let keys = changes.map(|change| {
            let (mut spec, mut with) = (EnvironmentSpec::default(), BuildConditions::default());
            change(&mut spec, &mut with);
            with.key(&spec)
        });
        let different: std::collections::BTreeSet<_> = keys.iter().collect();
        assert_eq!(different.len(), keys.len());
        assert!(keys.iter().all(|key| is_environment_key(key)));
    }
}
