"""Follows the README of examples/segment on the cluster that python.rs has started, in an empty directory."""

import os
import shlex
import shutil
import subprocess
import unittest
from pathlib import Path

import runyard

EXAMPLE = Path(__file__).parents[3] / "examples/segment"


class Example(unittest.TestCase):
    def test_model_without_augmentation_is_rejected_for_its_dusk_photos(self) -> None:
        shutil.copytree(EXAMPLE, ".", dirs_exist_ok=True)
        lines = Path("README.md").read_text().splitlines()
        commands = [shlex.split(line, comments=True)[1:] for line in lines if line.startswith(("runyard run", "runyard gate"))]
        for command, code in zip(commands, [0, 7, 0], strict=True):
            done = subprocess.run([os.environ["RUNYARD_BINARY"], *command], capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, code, done.stdout + done.stderr)

        run = runyard.get_run("weeds-2")
        gate = run.gate(check=False)
        self.assertEqual(gate.verdict, "fail", gate)
        for condition in gate.record["checks"][0]["conditions"]:
            self.assertEqual((condition["method"], condition["n"]), ("group-jackknife/1", 200))

        pictures = run.download("pictures", stage="eval")["eval/pictures"]
        worst = runyard.call("gate", "diff", run.name)["items"][0]["candidate"]["columns"]
        self.assertEqual(worst["light"], "dusk")
        for column in ["photo", "mask"]:
            self.assertTrue((pictures / Path(worst[column]).relative_to("pictures")).is_file(), worst)


if __name__ == "__main__":
    unittest.main()
