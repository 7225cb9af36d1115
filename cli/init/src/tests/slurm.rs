//! Tests of importing a Slurm job.

use super::commands::{generated, run_of};
use crate::generate_from_command;
use crate::tests::repository_with;

#[test]
fn sbatch_script_gives_the_resources_and_the_command() {
    let script = "#!/bin/bash\r\n#SBATCH --gres=gpu:a100:2 -c8 # it's big\r\n#SBATCH --mem 32G\r\n##SBATCH -N 9\r\n\
                  #SBATCH -t 1-12:30\r\n\r\nmodule load cuda\r\n#SBATCH --mem=1G\r\nconda activate ml\r\n\
                  cd $SLURM_SUBMIT_DIR\r\nSEED=4\r\nsrun -u --cpu-bind none python train.py \\\r\n  --lr 3e-4 --seed $SEED\r\necho done\r\n";
    let (parsed, text) = generated(&[("job.sbatch", script)], "sbatch job.sbatch");
    let run = "SEED=4\npython train.py \\\n  --lr 3e-4 --seed $SEED\necho done";
    assert_eq!(run_of(&parsed), run, "{text}");
    assert!(
        text.contains("{ gpu: 2, cpu: 8, memory: 32GiB }") && text.contains("timeout: 36h30m"),
        "{text}"
    );
}

#[test]
fn slurm_totals_are_divided_among_nodes_and_differences_are_gaps() {
    let script = "#!/bin/sh\n#SBATCH -N 1 --ntasks=8 --gpus=8 --cpus-per-task=3 --mem-per-cpu=100 --array=0-3\n\
                  srun python t.py $1 $SLURM_ARRAY_TASK_ID\n";
    let text = generated(&[("job.sh", script)], "sbatch --nodes=2 job.sh 'a b'").1;
    let parts = [
        "nodes: 2",
        "gpu: 4, cpu: 12, memory: 1200MiB",
        "launch: per-gpu",
        "set -- 'a b'",
        "`matrix:`",
        "not have $SLURM_ARRAY_TASK_ID",
    ];
    for part in parts {
        assert!(text.contains(part), "{part}\n{text}");
    }

    let dir = repository_with(&[("job.sh", "#!/bin/sh\n#SBATCH --mem={{size}}\npython t.py\n")]);
    let text = generate_from_command(dir.path(), "t", "sbatch job.sh").expect_err("a template");
    assert!(text.contains("cannot read Slurm's `--mem={{size}}`"), "{text}");
}

#[test]
fn options_of_a_step_and_missing_arguments_of_a_batch_script_are_gaps() {
    let script = "#!/bin/sh\nsrun --chdir=sub --export=ALL,A=1 --container-image=i python t.py $1 ${2} \"$@\"\n";
    let text = generated(&[("job.sh", script)], "sbatch job.sh").1;
    for part in ["`--chdir` was", "`--export` was", "`--container-image` was", "for $1, $2, $@:"] {
        assert!(text.contains(part), "{part}\n{text}");
    }

    let text = generated(&[("job.sh", script)], "sbatch job.sh a").1;
    assert!(text.contains("no arguments for $2:"), "{text}");
}

#[test]
fn directives_have_no_shell_operators_and_the_last_line_may_continue() {
    let script = "#!/bin/sh\n#SBATCH --mail-user=<you@example.org>\n#SBATCH -A <name> -C a100|h100 --gpus=2\n\
                  python t.py \\\n  # --amp\n";
    let (parsed, text) = generated(&[("job.sh", script)], "sbatch job.sh");
    assert_eq!(run_of(&parsed), "python t.py", "{text}");
    assert!(text.contains("gpu: 2"), "{text}");
}
