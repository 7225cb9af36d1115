"""Checks that a file keeps its meaning when the checker rewrites it, and which slips are made in it."""

from __future__ import annotations

import unittest

from .document import parse, render
from .slips import Slip, list_slips

FILE = """\
# A comment.
triggers: { pull_request: {}, push: { branches: [main, "v{1,2}"] } }
stages:
  gate:
    gate:
      against: { model: m@champion, anchor: { margin: 3pt } }    # another comment
      checks:
        accuracy: { min: 0.8, margin: 2pt }

  serve:
    needs: gate
    run: echo "a # b" c#d
"""


class DocumentTests(unittest.TestCase):
    def test_scalars_keep_their_text(self) -> None:
        document = parse(FILE)
        self.assertEqual(document["triggers"], {"pull_request": {}, "push": {"branches": ["main", '"v{1,2}"']}})
        self.assertEqual(document["stages"]["serve"], {"needs": "gate", "run": 'echo "a # b" c#d'})
        self.assertEqual(parse(render(document)), document)

    def test_block_list_is_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "- main"):
            parse("branches:\n  - main\n")


class SlipTests(unittest.TestCase):
    def test_each_slip_gives_another_file(self) -> None:
        slips, files = list_slips(parse(FILE)), {render(parse(FILE))}
        for slip in slips:
            document = parse(FILE)
            slip.apply(document)
            files.add(render(document))
        self.assertEqual(len(files), len(slips) + 1)
        for text in "model: m@championn", "model: mm@champion", "margin: 2\n", "needs: gatee", "needss: gate":
            self.assertTrue(any(text in file for file in files), text)

    def test_only_the_loss_of_a_checks_margin_is_excused(self) -> None:
        document = parse(FILE)
        excused = [slip for slip in list_slips(document) if slip.removes_margin(document)]
        margin = ("stages", "gate", "gate", "checks", "accuracy", "margin")
        self.assertEqual(excused, [Slip("delete", margin[: length + 1]) for length in range(len(margin))])
