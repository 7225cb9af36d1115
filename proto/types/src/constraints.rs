//! Placement constraints: a worker's requirements other than resource amounts. They restrict where
//! it may run, but allocate nothing.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::constraint_error::ConstraintError;
use crate::price::Price;

/// The label that is `true` on a node that stops a fork's code from changing the caches of other runs.
pub const PROTECTS_CACHES_LABEL: &str = "protects-caches";
/// The label that names the pool of a node which `runyard nodes autoscale` has started.
pub const POOL_LABEL: &str = "autoscale-pool";
/// The toleration with which a replica may use a pool's nodes. Other work needs none.
pub const POOL_TOLERATION: &str = "autoscaled";

/// Maximum number of components in a version.
const COMPONENTS_MAX: usize = 4;

/// A driver version, CUDA version or compute capability, compared component by component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VersionNumber {
    components: [u32; COMPONENTS_MAX],
    /// Number of components given; the rest are 0.
    len: usize,
}

impl VersionNumber {
    fn components(&self) -> &[u32] {
        &self.components[..self.len]
    }

    /// Compares only the components that both versions have: 535.183 is not newer than 535, and a
    /// driver for CUDA 12.4 satisfies 12.4.1.
    fn cmp_common_prefix(&self, other: &Self) -> Ordering {
        let mut pairs = self.components().iter().zip(other.components());
        let first_difference = pairs.find(|(a, b)| a != b);
        first_difference.map_or(Ordering::Equal, |(a, b)| a.cmp(b))
    }
}

impl FromStr for VersionNumber {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let error = || ConstraintError::new("version", "dot-separated numbers, such as 12.4", text);
        let mut version = Self { components: [0; COMPONENTS_MAX], len: 0 };
        for part in text.trim().split('.') {
            if !part.bytes().all(|b| b.is_ascii_digit()) {
                return Err(error());
            }

            let component = version.components.get_mut(version.len).ok_or_else(error)?;
            *component = part.parse().map_err(|_| error())?;
            version.len += 1;
        }
        Ok(version)
    }
}

impl TryFrom<String> for VersionNumber {
    type Error = ConstraintError;

    fn try_from(text: String) -> Result<Self, ConstraintError> {
        text.parse()
    }
}

impl From<VersionNumber> for String {
    fn from(version: VersionNumber) -> Self {
        version.to_string()
    }
}

impl fmt::Display for VersionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, number) in self.components().iter().enumerate() {
            match position {
                0 => write!(f, "{number}")?,
                1 => write!(f, ".{number}")?,
                // Zero-padded, as in driver versions: 535.183.01.
                _ => write!(f, ".{number:02}")?,
            }
        }
        Ok(())
    }
}

/// An inclusive range of acceptable versions. Without bounds, it accepts all.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VersionRange {
    pub min: Option<VersionNumber>,
    pub max: Option<VersionNumber>,
}

impl VersionRange {
    /// Returns whether the range accepts every version, including an unknown one.
    pub fn is_any(&self) -> bool {
        self.min.is_none() && self.max.is_none()
    }

    /// Returns whether the range accepts `version`. Only an unbounded range accepts an unknown
    /// version.
    pub fn accepts(&self, version: Option<&VersionNumber>) -> bool {
        let Some(version) = version else { return self.is_any() };
        self.min.as_ref().is_none_or(|min| version.cmp_common_prefix(min).is_ge())
            && self.max.as_ref().is_none_or(|max| version.cmp_common_prefix(max).is_le())
    }
}

impl FromStr for VersionRange {
    type Err = ConstraintError;

    /// Parses `12.4` or `12.4..` (at least), `..9.0` (at most), or `7.0..9.0`.
    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let (min, max) = text.split_once("..").unwrap_or((text, ""));
        let parse_bound = |text: &str| match text.trim() {
            "" => Ok(None),
            text => text.parse().map(Some),
        };
        let range = Self { min: parse_bound(min)?, max: parse_bound(max)? };

        let is_empty = match (&range.min, &range.max) {
            (None, None) => true,
            (Some(min), Some(max)) => min.cmp_common_prefix(max).is_gt(),
            _ => false,
        };
        let expected = "a minimum version, such as 12.4, or a range, such as 7.0..9.0";
        if is_empty {
            Err(ConstraintError::new("version range", expected, text))
        } else {
            Ok(range)
        }
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.min, &self.max) {
            (Some(min), Some(max)) => write!(f, "{min} to {max}"),
            (Some(min), None) => write!(f, "{min} or newer"),
            (None, Some(max)) => write!(f, "{max} or older"),
            (None, None) => f.write_str("any"),
        }
    }
}

/// The versions of a device and its driver. Values that the driver does not report are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceVersions {
    pub driver: Option<VersionNumber>,
    /// The newest CUDA version that the driver supports.
    pub cuda: Option<VersionNumber>,
    pub compute_capability: Option<VersionNumber>,
}

impl DeviceVersions {
    /// The value for a device whose driver reports no versions.
    pub const UNKNOWN: Self = Self { driver: None, cuda: None, compute_capability: None };

    /// Returns whether all versions are unknown.
    pub fn is_unknown(&self) -> bool {
        *self == Self::UNKNOWN
    }
}

/// A host's CPU architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Arch {
    X86_64,
    Aarch64,
}

impl Arch {
    /// Parses any of an architecture's common names.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "x86_64" | "amd64" => Some(Self::X86_64),
            "aarch64" | "arm64" => Some(Self::Aarch64),
            _ => None,
        }
    }

    /// Extracts the architecture from a platform such as `linux-x86_64-cpython-3.11`.
    pub fn of_platform(platform: &str) -> Option<Self> {
        Self::parse(platform.split('-').nth(1)?)
    }
}

impl fmt::Display for Arch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        })
    }
}

/// Returns whether `text` is a valid key or value of a taint or label.
fn is_valid_key_or_value(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_./".contains(&b))
}

/// A taint, `KEY` or `KEY=VALUE`, which keeps work off a node unless the work tolerates it.
///
/// Tolerations use the same type. A toleration without a value matches its key with any value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Taint(String);

impl Taint {
    /// Returns the text before the `=`.
    pub fn key(&self) -> &str {
        self.0.split_once('=').map_or(&self.0, |(key, _)| key)
    }

    /// Returns the taint as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this toleration matches `taint`.
    pub fn tolerates(&self, taint: &Self) -> bool {
        self == taint || self.0 == taint.key()
    }
}

impl FromStr for Taint {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let is_valid = match text.split_once('=') {
            Some((key, value)) => is_valid_key_or_value(key) && is_valid_key_or_value(value),
            None => is_valid_key_or_value(text),
        };

        let expected = "KEY or KEY=VALUE, each 1 to 63 letters, digits, '-', '_', '.' and '/'";
        if is_valid {
            Ok(Self(text.to_owned()))
        } else {
            Err(ConstraintError::new("taint", expected, text))
        }
    }
}

impl TryFrom<String> for Taint {
    type Error = ConstraintError;

    fn try_from(text: String) -> Result<Self, ConstraintError> {
        text.parse()
    }
}

impl From<Taint> for String {
    fn from(taint: Taint) -> Self {
        taint.0
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A `KEY=VALUE` node label set by an operator. Labels that agents report for themselves are not
/// restricted to this syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub key: String,
    pub value: String,
}

impl FromStr for Label {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        match text.split_once('=') {
            Some((key, value)) if is_valid_key_or_value(key) && is_valid_key_or_value(value) => {
                Price::check_label(key, value)?;
                Ok(Self { key: key.to_owned(), value: value.to_owned() })
            }
            _ => {
                let expected = "KEY=VALUE, each 1 to 63 letters, digits, '-', '_', '.' and '/'";
                Err(ConstraintError::new("label", expected, text))
            }
        }
    }
}

/// A version requirement that a device does not meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unmet<'a> {
    /// The kind of version: `driver`, `CUDA` or `compute capability`.
    pub what: &'static str,
    /// The required versions.
    pub wanted: &'a VersionRange,
    /// The device's version, or `None` if the driver does not report it.
    pub has: Option<&'a VersionNumber>,
}

const COMPUTE_CAPABILITY: &str = "compute capability";

impl Unmet<'_> {
    /// Returns whether no other driver would help.
    pub fn needs_other_device(&self) -> bool {
        self.what == COMPUTE_CAPABILITY
    }
}

impl fmt::Display for Unmet<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.has {
            Some(actual) => write!(f, "{} {actual} (wanted: {})", self.what, self.wanted),
            None => write!(f, "an unknown {} (wanted: {})", self.what, self.wanted),
        }
    }
}

/// Restrictions on where a worker may be placed.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Constraints {
    /// The required CPU architecture, or `None` for any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arch: Option<Arch>,
    /// The required driver version. Like `cuda` and `compute_capability`, it applies to each of the
    /// worker's devices.
    #[serde(skip_serializing_if = "VersionRange::is_any")]
    pub driver: VersionRange,
    #[serde(skip_serializing_if = "VersionRange::is_any")]
    pub cuda: VersionRange,
    #[serde(skip_serializing_if = "VersionRange::is_any")]
    pub compute_capability: VersionRange,
    /// The taints that the worker tolerates.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tolerations: BTreeSet<Taint>,
    /// Required node labels, each with its acceptable values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, BTreeSet<String>>,
}

impl Constraints {
    /// Returns whether a device meets all version requirements.
    pub fn accepts(&self, device: &DeviceVersions) -> bool {
        self.unmet(device).next().is_none()
    }

    /// Iterates over the version requirements that `device` does not meet.
    pub fn unmet<'a>(&'a self, device: &'a DeviceVersions) -> impl Iterator<Item = Unmet<'a>> {
        let requirements = [
            ("driver", &self.driver, &device.driver),
            ("CUDA", &self.cuda, &device.cuda),
            (COMPUTE_CAPABILITY, &self.compute_capability, &device.compute_capability),
        ];

        requirements
            .into_iter()
            .map(|(kind, required, actual)| Unmet {
                what: kind,
                wanted: required,
                has: actual.as_ref(),
            })
            .filter(|requirement| !requirement.wanted.accepts(requirement.has))
    }

    /// Returns whether the worker tolerates `taint`.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| toleration.tolerates(taint))
    }

    /// Iterates over the required labels that a host lacks, with their acceptable values.
    /// `host_label` looks up the host's value for a key.
    pub fn missing_labels<'a, 'n>(
        &'a self,
        host_label: impl Fn(&str) -> Option<&'n String>,
    ) -> impl Iterator<Item = (&'a String, &'a BTreeSet<String>)> {
        let is_satisfied = move |key: &str, values: &BTreeSet<String>| {
            host_label(key).is_some_and(|value| values.contains(value))
        };
        self.labels.iter().filter(move |(key, values)| !is_satisfied(key, values))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{decode, encode};

    fn version(text: &str) -> VersionNumber {
        text.parse().unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn version_ranges_compare_components_numerically() {
        for (range, yes, no) in [
            ("12.4", &["12.4", "12.10", "13.0"][..], &["12.2", "11.8"][..]),
            ("12.4.1", &["12.4"], &["12.3"]),
            ("535..", &["535.183.01", "550"], &["470.256.02"]),
            ("..9.0", &["7.5", "9.0"], &["10.0"]),
            ("535..535", &["535.54.03", "535.183.01"], &["534.9", "536.1"]),
        ] {
            let range: VersionRange = range.parse().expect("a range");
            yes.iter().for_each(|v| assert!(range.accepts(Some(&version(v))), "{v} in {range}"));
            no.iter().for_each(|v| assert!(!range.accepts(Some(&version(v))), "{v} in {range}"));
            assert!(!range.accepts(None), "what is not known may be too old");
        }
        assert!(VersionRange::default().accepts(None));
        for bad in ["", "..", "a", "12.x", "-1", "1.2.3.4.5", "12..11", "99999999999", "1 2", "+1"]
        {
            assert!(bad.parse::<VersionRange>().is_err(), "{bad}");
        }
    }

    #[test]
    fn toleration_without_value_matches_any_taint_value() {
        let taint = |text: &str| text.parse::<Taint>().expect("a taint");
        assert!(taint("team").tolerates(&taint("team=vision")));
        assert!(taint("team=vision").tolerates(&taint("team=vision")));
        assert!(taint("team").tolerates(&taint("team")));
        assert!(!taint("team=vision").tolerates(&taint("team=speech")));
        assert!(!taint("team=vision").tolerates(&taint("team")));
        for bad in ["", "=x", "x=", "a b", "a=b=c", "a:NoSchedule"] {
            assert!(bad.parse::<Taint>().is_err(), "{bad}");
        }
    }

    #[test]
    fn host_must_have_an_accepted_value_for_each_required_label() {
        let host: BTreeMap<String, String> =
            [("disk", "nvme"), ("rack", "a")].map(|(k, v)| (k.into(), v.into())).into();
        let missing = |wanted: &[(&str, &[&str])]| {
            let labels = wanted.iter().map(|(key, values)| {
                ((*key).to_owned(), values.iter().map(ToString::to_string).collect())
            });
            let wanted = Constraints { labels: labels.collect(), ..Constraints::default() };
            let missing = wanted.missing_labels(|key| host.get(key)).map(|(key, _)| key.clone());
            missing.collect::<Vec<_>>()
        };
        assert!(missing(&[("disk", &["ssd", "nvme"]), ("rack", &["a"])]).is_empty());
        assert_eq!(
            missing(&[("disk", &["ssd"]), ("rack", &["a"]), ("site", &["x"])]),
            ["disk", "site"]
        );
        let label: Label = "disk=nvme".parse().expect("a label");
        assert_eq!((label.key.as_str(), label.value.as_str()), ("disk", "nvme"));
        for bad in ["", "disk", "disk=", "=nvme", "a=b=c", "a b=c"] {
            assert!(bad.parse::<Label>().is_err(), "{bad}");
        }
    }

    #[test]
    fn unset_constraints_are_omitted_from_encoding() {
        let plain = Constraints::default();
        assert_eq!(encode(&plain).last(), Some(&0x80), "an empty map");
        let asked = Constraints {
            arch: Some(Arch::Aarch64),
            cuda: "12.4".parse().expect("a range"),
            ..plain
        };
        assert_eq!(decode::<Constraints>("constraints", &encode(&asked)).expect("reads"), asked);
        assert_eq!(Arch::of_platform("linux-aarch64-cpython-3.11"), Some(Arch::Aarch64));
    }
}
