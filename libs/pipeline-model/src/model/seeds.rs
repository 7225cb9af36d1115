//! The stages that repeat another stage for a further seed.

use runyard_types::StageName;
use serde::{Deserialize, Serialize};

use crate::model::{Pipeline, Stage};

/// Marks a stage as the copy of a stage of the file, which itself stands for the first seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// The stage of the file.
    pub of: StageName,
    /// 2 or higher.
    pub seed: u32,
}

impl Pipeline {
    /// Returns the copies of `stage`, each with its seed, in the order of the seeds.
    pub fn siblings_of<'a>(
        &'a self,
        stage: &'a StageName,
    ) -> impl Iterator<Item = (u32, &'a Stage)> {
        self.stages.iter().filter_map(move |copy| {
            let sibling = copy.sibling.as_ref().filter(|sibling| sibling.of == *stage)?;
            Some((sibling.seed, copy))
        })
    }
}
