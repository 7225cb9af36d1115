//! Records the blob store's pack files that garbage collection has condemned (chosen for deletion),
//! until they are known to be deleted.

use std::sync::Arc;

use crate::command::PackList;
use crate::state::{CommandReply, State};

impl State {
    /// Records that no leader may use these packs again, and that any may delete them.
    pub(crate) fn condemn_packs(&mut self, PackList { project, packs }: PackList) -> CommandReply {
        let mut condemned = self.condemned_packs.get(&project).cloned().unwrap_or_default();
        Arc::make_mut(&mut condemned).extend(packs);
        if !condemned.is_empty() {
            self.condemned_packs.insert_mut(project, condemned);
        }
        CommandReply::Done
    }

    /// Forgets condemned packs that have been deleted.
    pub(crate) fn forget_packs(&mut self, PackList { project, packs }: PackList) -> CommandReply {
        let mut condemned = self.condemned_packs.get(&project).cloned().unwrap_or_default();
        for pack in &packs {
            Arc::make_mut(&mut condemned).remove(pack);
        }

        if condemned.is_empty() {
            self.condemned_packs.remove_mut(&project);
        } else {
            self.condemned_packs.insert_mut(project, condemned);
        }
        CommandReply::Done
    }
}
