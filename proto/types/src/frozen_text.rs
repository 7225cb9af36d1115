//! The parts of Runyard's messages that must never be reworded, because a released program or a stored
//! record has nothing else to tell one case from another.
//!
//! Whoever writes such a message takes its part from here or has a test for it, and only this module searches a message for one.
//! Do not add to the table: give a new reason, note or error a kind, and decide by that.

use std::fmt;

/// Where a message has a frozen part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Start,
    End,
    Anywhere,
}

macro_rules! frozen_texts {
    ($($(#[$doc:meta])* $name:ident = $position:ident $text:literal,)*) => {
        /// A part of a message that identifies its kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum FrozenText { $($(#[$doc])* $name,)* }

        impl FrozenText {
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$name),*];

            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            const fn position(self) -> Position {
                match self { $(Self::$name => Position::$position,)* }
            }
        }
    };
}

frozen_texts! {
    // Refusals, which the state stores as replies.
    ProtectedAlias = Anywhere "is protected",
    LoginCannotCreateTokens = Anywhere "cannot create user tokens",

    // Stored reasons of runs, tasks, revisions and checks.
    /// It follows the names of a run's failed stages.
    StagesFailed = End " did not succeed",
    RunSuperseded = Start "superseded",
    DeploySuperseded = Start "superseded: ",
    DeployUnchanged = Start "no change: ",
    GateWaitsAsInconclusive = Start "inconclusive, waits",
    RolledBack = Start "rolled back",
    RolledBackByUser = Start "rolled back by ",
    ExitStatus = Anywhere "exit status",
    NoGateway = Start "no gateway is in contact with the coordinators",
    NodeDiskFull = Start "the node's disk was full: ",
    NodeEngineBroken = Start "the node's container engine is broken: ",
    AuditRecordsDropped = Start "records were dropped: the disk could not keep up",
    /// This and the next end the audit record of a call that was asked to change nothing.
    AuditedCheck = End "check_only yes",
    AuditedDryRun = End "dry_run yes",
    OverlapAboveLimit = Anywhere " in the training data, but `max` is ",
    PullRequestClosed = End "its pull request was closed",
    MergeConflict = Start "merge conflict: ",
    InvalidOnBase = Anywhere " is invalid on ",

    // Warnings and descriptions that agents send, or that are stored.
    InputModified = Anywhere "was modified after it was pinned",
    PublishingLeftOut = Start "this run may not release, so it leaves out the stages that seem to publish",
    FilesNotKept = Anywhere "new files are not kept: ",
    FilesKeptAsPartial = Anywhere "new files are kept only as a partial output: ",
    /// It ends the notice that one of the two above starts.
    ScratchAdvice = Anywhere "List scratch files in `.runyardscratch`",
    /// The reason why a node has no container engine follows it.
    NoContainers = Anywhere "; containers: none: ",
    /// An older agent has a private `/tmp` if its description has this, and not the next.
    HasPidNamespace = Anywhere "(PID namespace)",
    LacksPrivateMounts = Anywhere "private ",

    // Stored names of a release's sources, and of the components of a cache key.
    FileSource = Start "file ",
    ParameterSource = Start "parameter ",
    InputSource = Start "input ",
    DatasetSource = Start "dataset ",
    ModelSource = Start "model ",
    VersionSource = Start "the version of ",
    ContentSource = Start "the content of ",
    OutputSource = Start "the output of ",
    SeedCountSource = Start "the number of seeds",

    // Texts in decision records and stored results.
    ComparedWithStored = Start "compared with stored results",
    GroupExamplesChanged = Anywhere "the examples or their labels have changed, and a group table has no value for a part of them",
    FailureNotSignificant = Anywhere "not a significant failure",
    PassesByNamedMethod = Anywhere "by `method",
    TooFewClusters = Anywhere " clusters cannot show",
    UnreadableRows = Start "cannot read promptfoo's rows",
}

impl FrozenText {
    /// Returns whether `message` is of this kind.
    pub fn is_in(self, message: &str) -> bool {
        self.split(message).is_some()
    }

    /// Returns the attempt that made a cached result: the last word of the task's `cache_reason`.
    pub fn cached_attempt(cache_reason: &str) -> Option<&str> {
        cache_reason.rsplit_once(' ').map(|(_, attempt)| attempt)
    }

    /// Returns what follows this part, if `message` is of this kind.
    pub fn rest_of(self, message: &str) -> Option<&str> {
        self.split(message).map(|(_, after)| after)
    }

    /// Returns what comes before and after this part, if `message` is of this kind.
    pub fn split(self, message: &str) -> Option<(&str, &str)> {
        let text = self.as_str();
        match self.position() {
            Position::Start => message.strip_prefix(text).map(|after| ("", after)),
            Position::End => message.strip_suffix(text).map(|before| (before, "")),
            Position::Anywhere => message.split_once(text),
        }
    }
}

impl fmt::Display for FrozenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::FrozenText::{self, *};

    /// A message of each kind, as a release has sent or stored it. Never change one.
    const RELEASED: &[(FrozenText, &str)] = &[
        (ProtectedAlias, "m@champion is protected: only its gate or a rollback can move it"),
        (
            LoginCannotCreateTokens,
            "a login by single sign-on cannot create user tokens, which could outlast it",
        ),
        (StagesFailed, "deploy, gate did not succeed"),
        (RunSuperseded, "superseded by m-2"),
        (DeploySuperseded, "superseded: m-2 is newer"),
        (
            DeployUnchanged,
            "no change: shop revision 1 has the same model, server code and settings",
        ),
        (
            GateWaitsAsInconclusive,
            "inconclusive, waits for `runyard gate approve m-1/gate`: accuracy",
        ),
        (RolledBack, "rolled back to revision 1"),
        (RolledBackByUser, "rolled back by ada: too slow"),
        (ExitStatus, "exit status 127 (command not found)"),
        (NoGateway, "no gateway is in contact with the coordinators"),
        (NodeDiskFull, "the node's disk was full: exit status 1"),
        (NodeEngineBroken, "the node's container engine is broken: no runtime"),
        (AuditRecordsDropped, "records were dropped: the disk could not keep up"),
        (AuditedCheck, "title first, check_only yes"),
        (AuditedDryRun, "reason slow, dry_run yes"),
        (OverlapAboveLimit, "3 test rows are in the training data, but `max` is 0"),
        (PullRequestClosed, "cancelled: its pull request was closed"),
        (MergeConflict, "merge conflict: a.py; merge or rebase, and push"),
        (InvalidOnBase, "runyard.yaml is invalid on main itself, and must be repaired there first"),
        (InputModified, "s3://b/a.csv was modified after it was pinned"),
        (
            PublishingLeftOut,
            "this run may not release, so it leaves out the stages that seem to publish: push",
        ),
        (FilesNotKept, "new files are not kept: a."),
        (FilesKeptAsPartial, "new files are kept only as a partial output: a."),
        (ScratchAdvice, "a. List scratch files in `.runyardscratch`"),
        (NoContainers, "processes; one user; containers: none: no engine"),
        (HasPidNamespace, "the kernel kills a stage's leftover processes (PID namespace)"),
        (LacksPrivateMounts, "(missing: private /tmp: EPERM)"),
        (FileSource, "file train.py"),
        (ParameterSource, "parameter lr"),
        (InputSource, "input file:data.csv"),
        (DatasetSource, "dataset photos"),
        (ModelSource, "model clip"),
        (VersionSource, "the version of python:3.12"),
        (ContentSource, "the content of input mount://data"),
        (OutputSource, "the output of a stage with `cache: false`"),
        (SeedCountSource, "the number of seeds"),
        (ComparedWithStored, "compared with stored results from an earlier evaluation of m@1"),
        (
            GroupExamplesChanged,
            "the examples or their labels have changed, and a group table has no value for a part of them",
        ),
        (FailureNotSignificant, "lower; not a significant failure among 9 conditions"),
        (PassesByNamedMethod, "higher by `method: t`; the default method would not pass it"),
        (TooFewClusters, "unclear; 4 clusters cannot show more than 50.00 %, so add clusters"),
        (UnreadableRows, "cannot read promptfoo's rows: no ID"),
    ];

    #[test]
    fn released_messages_keep_their_kinds() {
        let covered: Vec<FrozenText> = RELEASED.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(covered, FrozenText::ALL);
        for (kind, message) in RELEASED {
            assert!(kind.is_in(message), "{kind:?}");
        }
        let cache_reason = "no dependency has changed since m-1/train.1";
        assert_eq!(FrozenText::cached_attempt(cache_reason), Some("m-1/train.1"));
        assert!(!RunSuperseded.is_in("cancelled by ada: superseded"));
    }
}
