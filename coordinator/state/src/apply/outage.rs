//! Applies `ReportOutage`. The reports of an outage and of its end strictly alternate.

use runyard_types::DurationMs;

use crate::command::ReportOutage;
use crate::entity::Outage;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn report_outage(
        &mut self,
        ctx: &mut ApplyContext,
        command: ReportOutage,
    ) -> Result<CommandReply, CommandError> {
        let ReportOutage { project, deployment, is_down, reason, has_only_waited } = command;
        let now = self.clock.elapsed;
        let entity = self.deployment_mut(&project, &deployment)?;
        if entity.is_removed() || entity.open_outage().is_some() == is_down {
            return Err(CommandError::precondition(format!(
                "the report on the health of {deployment} is outdated"
            )));
        }

        let previous = entity.outage.take();
        let kind = if is_down {
            let ended = previous.and_then(|previous| previous.ended);
            let since_previous = ended.map(|ended| DurationMs(now.0.saturating_sub(ended.0)));
            let open =
                Outage { reason: reason.clone(), since_previous, ended: None, has_only_waited };
            entity.outage = Some(Box::new(open));
            EventKind::DeploymentDown { deployment, reason }
        } else {
            entity.outage = previous.map(|open| Box::new(Outage { ended: Some(now), ..*open }));
            EventKind::DeploymentRecovered { deployment, reason }
        };
        self.emit(ctx, Some(&project), kind);
        Ok(CommandReply::Done)
    }
}
