//! Counts the applied commands by variant, and finds those that the simulation never generates.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use runyard_state::Command;
use serde::Deserialize as _;
use serde::de::value::StrDeserializer;

/// The commands that no history generates, with the reason. docs/design/testing.md has this table too.
pub const NOT_GENERATED: [(&[&str], &str); 7] = [
    (&["AddReferenceTask"], "Verdicts are drawn at random, so no gate evaluates the champion"),
    (&["RemoveNode"], "The checks assume five fixed hosts, which cannot join again"),
    (&["LoseCheckpoint"], "The simulated store never loses a checkpoint that it has verified"),
    (&["HaltPeer"], "A coordinator that diverges fails the history"),
    (
        &["BeginUpgrade", "SteerUpgrade", "StepUpgrade"],
        "Simulated agents have no binary to replace",
    ),
    (
        &["SetAuthorities", "SetSealingKey", "SealAnew"],
        "Rotation is driven by the server and its key files, which are not simulated",
    ),
    (&["RecordHang", "ClearHang"], "Simulated workers report neither progress nor stacks"),
];

/// How often the state accepted each variant of `Command`. A variant that it always refused has 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandCounts(BTreeMap<String, u64>);

impl CommandCounts {
    pub(crate) fn count(&mut self, command: &Command, is_accepted: bool) {
        *self.0.entry(variant_name(command)).or_default() += u64::from(is_accepted);
        if let Command::Once(once) = command {
            self.count(&once.command, is_accepted);
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name.clone()).or_default() += count;
        }
    }

    /// Describes each command on which these counts and [`NOT_GENERATED`] disagree.
    pub fn gaps(&self) -> Vec<String> {
        let listed = Vec::from_iter(NOT_GENERATED.iter().flat_map(|(names, _)| *names));
        let variants = variant_names();
        let unknown = listed.iter().filter(|name| !variants.contains(name));
        let unknown = unknown.map(|name| format!("{name} is in NOT_GENERATED, but is no command"));

        let gaps = variants.iter().filter_map(|name| {
            let gap = match (listed.contains(&name), self.0.get(*name)) {
                (true, None) | (false, Some(1..)) => return None,
                (true, Some(_)) => "is generated; remove it from NOT_GENERATED",
                (false, Some(0)) => "is always refused",
                (false, None) => "is never generated; generate it, or add it to NOT_GENERATED",
            };
            Some(format!("{name} {gap}"))
        });
        gaps.chain(unknown).collect()
    }
}

pub(crate) fn variant_name(command: &Command) -> String {
    /// Keeps the first piece of text, and then fails so that the payload is not formatted.
    struct FirstPiece(String);

    impl fmt::Write for FirstPiece {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.push_str(text);
            Err(fmt::Error)
        }
    }

    let mut name = FirstPiece(String::new());
    let _ = write!(name, "{command:?}");
    name.0
}

/// Returns all variants of `Command`, which serde lists when it is asked for an unknown one.
fn variant_names() -> &'static [&'static str] {
    let refusal = Command::deserialize(StrDeserializer::<ExpectedVariants>::new(""));
    refusal.expect_err("no variant has an empty name").0
}

#[derive(Debug)]
struct ExpectedVariants(&'static [&'static str]);

impl serde::de::Error for ExpectedVariants {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(&[])
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self(expected)
    }
}

impl fmt::Display for ExpectedVariants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected one of {:?}", self.0)
    }
}

impl std::error::Error for ExpectedVariants {}

#[cfg(test)]
mod tests {
    use runyard_state::HaltPeer;

    use super::*;

    #[test]
    fn gaps_are_missing_refused_and_wrongly_listed_commands() {
        let mut counts = CommandCounts::default();
        counts.count(&Command::BeginMaintenance(1), true);
        counts.count(&Command::EndMaintenance(1), false);
        counts.count(&Command::HaltPeer(HaltPeer { peer: 1, index: 1 }), false);

        let gaps = counts.gaps().join("\n");
        for gap in ["SubmitRun is never", "EndMaintenance is always", "HaltPeer is generated"] {
            assert!(gaps.contains(gap), "{gaps}");
        }
        for text in ["BeginMaintenance", "RemoveNode", "is no command"] {
            assert!(!gaps.contains(text), "{gaps}");
        }
    }
}
