//! An `image:` whose name contains the run's commit.

use runyard_types::{ImageError, ImageRef};
use serde::{Deserialize, Serialize};

/// An image reference with `${{ git.commit }}`. Its parameters are already substituted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CommitImage(pub String);

impl CommitImage {
    /// The expression, in the spelling that the parser stores.
    pub const EXPRESSION: &str = "${{ git.commit }}";

    /// Returns the image of `commit`.
    pub fn at(&self, commit: &str) -> Result<ImageRef, ImageError> {
        ImageRef::parse(&self.0.replace(Self::EXPRESSION, commit))
    }
}
