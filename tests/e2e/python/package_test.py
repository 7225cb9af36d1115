"""Uses the package against the cluster that python.rs has started, in an empty directory."""

import contextlib
import enum
import io
import math
import os
import pickle
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import types
import unittest
import unittest.mock
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import runyard

GUIDE = Path(__file__).parents[3] / "docs/guide/python.md"

CHURN = """
version: 3
name: churn
params: { lr: 0.1, amp: false }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: |
      echo "lr $RUNYARD_PARAM_LR amp $RUNYARD_PARAM_AMP"
      printf '{"step": 1, "loss": NaN}\\n{"step": 2, "loss": 0.5}\\n' >> "$RUNYARD_METRICS"
      mkdir out; echo "$RUNYARD_PARAM_LR" > out/lr
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: awk '{ print "id,correct"; for (i = 0; i < 99; i++) print i "," (i / 99 >= $1) }' "$RUNYARD_INPUT_MODEL/lr" > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.8, margin: 2pt } }
      promote: { model: train.model, to: churn@champion }
"""


def pipeline(name, stage, params="{}"):
    """Writes a pipeline with the one stage `only` into a directory of its own."""
    file = Path(name, "runyard.yaml")
    file.parent.mkdir()
    file.write_text(f"version: 3\nname: {name}\nparams: {params}\nstages:\n  only:\n    resources: {{ cpu: 0.1 }}\n    {stage}\n")
    return file


class Package(unittest.TestCase):
    def setUp(self):
        # The machine may cause warnings of its own.
        warnings.simplefilter("ignore", runyard.RunyardWarning)

    def test_guide(self):
        Path("runyard.yaml").write_text(CHURN)
        Path("data").mkdir()
        Path("data/rows.csv").write_text("a\n1\n")
        sys.modules.setdefault("pandas", types.SimpleNamespace(DataFrame=list))
        names, printed = {}, io.StringIO()
        with contextlib.redirect_stdout(printed):
            exec("\n".join(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)), names)  # noqa: S102

        self.assertIn("lr 0.01 amp true", printed.getvalue())
        self.assertIn("the gate rejected the candidate", printed.getvalue())
        first, last = names["curves"]
        self.assertTrue(math.isnan(first["value"]))
        self.assertEqual((last["task"], last["metric"], last["step"], last["value"]), ("churn-1/train", "loss", 2, 0.5))
        self.assertEqual(names["table"], [{"run": "churn-1", "lr": "0.01", "amp": "true", "loss": 0.5}])
        self.assertEqual((names["latest"].name, names["latest"].last_metrics), ("churn-1", {"loss": 0.5}))
        self.assertEqual([(names[name] / "lr").read_text() for name in ("model", "weights")], ["0.01\n"] * 2)
        self.assertEqual((names["folder"] / "rows.csv").read_text(), "a\n1\n")
        self.assertEqual([item["name"] for item in runyard.datasets.ls() + runyard.models.ls()], ["reviews", "churn"])

        rejected = runyard.get_run("churn-2")
        self.assertRaises(runyard.GateRejected, rejected.gate)
        self.assertRaisesRegex(runyard.GateRejected, "^churn-2 was rejected: gate did not accept the model\n", rejected.wait)
        self.assertEqual(rejected.logs(tail=0), "")
        self.assertFalse(rejected.gate(check=False))
        self.assertEqual(rejected.gate(check=False).record["verdict"], "fail")
        with self.assertWarnsRegex(runyard.RunyardWarning, "only the outputs"):
            self.assertEqual(list(rejected.download("model", into="-a b")), ["train/model"])
        with self.assertRaisesRegex(runyard.RunyardError, "already exists\n  help: "):
            rejected.download("model", into="-a b")
        self.assertRaises(runyard.NotFound, runyard.get_run, "reviews")

    def test_title_and_tags(self):
        file = pipeline("titled", "run: 'true'")
        self.assertRaisesRegex(runyard.RunyardError, "invalid tag name", runyard.run, file, tags="a b")
        run = runyard.run(file, title="--wider", tags=["draft", "data=v1"])
        self.assertEqual((run.name, run.title, run.tags), ("titled-1", "--wider", {"draft": "", "data": "v1"}))
        self.assertEqual(runyard.runs("tags = data and tags != draft"), [])

        run.label(tags={"data": "v2"}, remove_tags="draft")
        found = runyard.runs("title ~ WIDER and tags = data and tags != draft and tags.data = v2")
        self.assertEqual([item.tags for item in found], [{"data": "v2"}])
        self.assertEqual(runyard.call("compare", "titled-1/only")["items"][0]["summary"]["title"], "--wider")

    def test_gate_of_a_cancelled_run_is_not_pending(self):
        file = Path("stopped/runyard.yaml")
        file.parent.mkdir()
        file.write_text(CHURN.replace("churn", "stopped").replace("mkdir out;", "sleep 3600;"))
        run = runyard.run(file)
        run.cancel()
        run.wait(check=False)

        with self.assertRaises(runyard.RunyardError) as raised:
            run.gate()
        self.assertEqual(raised.exception.code, 2)

    def test_parameters_arrive_unchanged_and_a_failure_raises(self):
        class Scalar:
            ndim = 0

            def item(self):
                return False

        color = enum.Enum("Color", {"RED": "red"}, type=str).RED
        texts = ["007", "--a,b=c", " é\n'$x\" ", "", "None"]
        params = dict(zip("abcdefghi", [*texts, 2**62 + 1, Scalar(), color, Path("a/b")]))
        declared = "{ a: x, b: x, c: x, d: x, e: x, f: 1, g: true, h: x, i: x, unused: 1 }"
        words = " ".join(f'"$RUNYARD_PARAM_{name.upper()}"' for name in params)
        file = pipeline("texts", f"run: printf '<%s>' {words}; exit 3", declared)
        with self.assertWarnsRegex(runyard.RunyardWarning, "`unused` is not referenced") as warned:
            run = runyard.run(file, params=params)
        self.assertEqual(warned.filename, __file__)

        lines = []
        with self.assertRaisesRegex(runyard.RunFailed, "exit status 3") as raised:
            lines.extend(run.follow())
        self.assertEqual("\n".join(lines), "".join(f"<{text}>" for text in [*texts, 2**62 + 1, "false", "red", "a/b"]))
        self.assertEqual(str(pickle.loads(pickle.dumps(raised.exception))), str(raised.exception))
        self.assertEqual(run.wait(check=False).state, "failed")

        for value in (None, [1], {"a": 1}, b"x"):
            self.assertRaises(TypeError, runyard.run, file, params={"a": value})
        self.assertRaises(ValueError, runyard.run, file, params={"a=b": "c"})
        self.assertRaisesRegex(runyard.RunyardError, "not a valid int", runyard.run, file, params={"f": 1.5})

    def test_errors_have_cause_and_remedy(self):
        with self.assertRaises(runyard.RunyardError) as raised:
            runyard.run(pipeline("invalid", "rn: x"))
        self.assertEqual(raised.exception.code, 3)
        self.assertIn("did you mean `run`?", raised.exception.causes[-1])
        self.assertIn("runyard explain", raised.exception.help)
        self.assertRaises(runyard.NotFound, runyard.get_run, "--help")
        self.assertRaisesRegex(runyard.RunyardError, "unexpected argument", runyard.call, "ps", "--bogus")

    def test_timeout_and_interrupt_leave_the_run_and_no_process(self):
        run = runyard.run(pipeline("slow", "run: echo started; sleep 3600"))
        self.assertRaisesRegex(runyard.StillPending, "the run continues", run.wait, 0.01)
        with contextlib.closing(run.follow()) as lines:
            self.assertEqual(next(lines), "started")

        lines = run.follow()
        next(lines)
        self.assertRaises(KeyboardInterrupt, lines.throw, KeyboardInterrupt)

        def interrupt_once(*_):
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            raise KeyboardInterrupt

        # This command fills its pipe, so it knows that it is being read. Python may miss a signal between two reads.
        script = Path("slow/interrupt.sh").resolve()
        script.write_text("#!/bin/sh\nhead -c 200000 /dev/zero\nwhile kill -INT $PPID; do sleep 0.1; done\n")
        script.chmod(0o755)
        signal.signal(signal.SIGINT, interrupt_once)
        with unittest.mock.patch.dict(os.environ, RUNYARD_BINARY=str(script)):
            self.assertRaises(KeyboardInterrupt, run.wait)

        self.assertRaises(ChildProcessError, os.waitpid, -1, os.WNOHANG)
        self.assertIn(run.refresh().state, ("queued", "starting", "running"))
        run.cancel("--enough")
        with ThreadPoolExecutor() as pool:
            self.assertEqual(pool.submit(run.wait).exception().code, 2)

    def test_binary_of_the_wheel_is_found_without_path(self):
        with tempfile.TemporaryDirectory() as prefix:
            site = Path(prefix, "lib/python3/site-packages")
            shutil.copytree(Path(runyard.__file__).parent, site / "runyard")
            (site / "runyard-1.dist-info").mkdir()
            (site / "runyard-1.dist-info/RECORD").write_text("../../../bin/runyard,,\n")
            Path(prefix, "bin").mkdir()
            Path(prefix, "bin/runyard").symlink_to(os.environ["RUNYARD_BINARY"])
            environment = {**os.environ, "PYTHONPATH": str(site), "PATH": "/nowhere", "RUNYARD_BINARY": ""}
            subprocess.run([sys.executable, "-c", "import runyard; runyard.runs()"], env=environment, check=True)


class LongCurves(unittest.TestCase):
    def test_curves_are_whole_or_come_with_a_warning(self):
        script = """seq 510000 | awk '{ printf "{\\"step\\": %d, \\"a\\": %d, \\"b\\": 1}\\n", $1, $1 }' > "$RUNYARD_METRICS\""""
        run = runyard.run(pipeline("curves", f"run: |\n      {script}")).wait()
        with self.assertWarnsRegex(runyard.RunyardWarning, "2 of the series are downsampled"):
            run.metrics()
        warnings.simplefilter("error", runyard.RunyardWarning)
        self.assertTrue([point["value"] for point in run.metrics("a")] == list(range(1, 510_001)))


if __name__ == "__main__":
    unittest.main()
