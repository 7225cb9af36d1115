//! Checks for a command that begins with a launcher, such as `torchrun`, that Runyard can start.

use runyard_types::Launch;

use crate::codes::Code;
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in &draft.stages {
        check_stage(cx, stage);
    }
}

fn check_stage(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let first_word = stage.stage.run.as_deref().and_then(|run| run.split_whitespace().next());
    let Some(program @ ("torchrun" | "accelerate" | "deepspeed" | "mpirun" | "mpiexec")) =
        first_word
    else {
        return;
    };

    let span = stage.span_of(&StagePart::Run);
    match stage.stage.launch {
        Launch::None if program == "torchrun" => {
            let message =
                "`run` begins with `torchrun`, but Runyard can start these processes itself";
            cx.warn(Code::TorchrunInRun, &span, message);
            cx.help("remove `torchrun` from the command and use `launch: per-gpu`");
        }
        Launch::None => {}
        Launch::PerGpu
        | Launch::Torchrun
        | Launch::Accelerate
        | Launch::Deepspeed
        | Launch::Mpi => {
            let message = format!(
                "`launch` starts one process per device, and `{program}` would start more inside each"
            );
            cx.refuse(Code::TorchrunInRun, &span, &message);
            cx.help(format!("remove `{program}` from the command, e.g. `python train.py`"));
        }
    }
}
