"""Tests that a site notices when the manual and the product differ."""

import tempfile
import unittest
from pathlib import Path
from typing import cast

from harness.failure import Failure, expect
from harness.honesty import expect_if_ok
from harness.manual import Manual
from harness.site import Machine

PAGE = """# Page

## Greet

1. Greet.

   ```
   # not a heading
   greet 2 TOKEN
   ```

   ```text
   hello 2 (operation ...)
   done
   ```

2. Leave.

   ```
   leave
   ```

   The output starts
   with `bye`.
"""


class Printer:
    """A machine, and a job on it, whose every command prints the same text."""

    name = what = "printer"

    def __init__(self, text: str) -> None:
        self.text = text
        self.script = ""

    def start(self, script: str) -> "Printer":
        self.script = script
        return self

    def finish(self, *_: object) -> str:
        return self.text

    run = finish


def printing(text: str) -> Machine:
    return cast(Machine, Printer(text))


class ManualTest(unittest.TestCase):
    def setUp(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "page.md").write_text(PAGE)
            self.manual = Manual(Path(directory))
        self.steps = self.manual.follow("page.md", "Greet")

    def untested(self) -> int:
        return len(self.manual.untested(self.manual.sections, exempt=()))

    def test_a_block_counts_once_it_has_run_with_its_placeholders_filled_in(self) -> None:
        self.assertEqual(self.untested(), 2)
        printer = Printer("hello 2  (operation 7)\nmore\ndone")
        self.steps.run(cast(Machine, printer), "#", TOKEN="abc")
        self.assertEqual(printer.script, "# not a heading\ngreet 2 abc")
        self.assertEqual(self.untested(), 1)

    def test_a_block_with_other_example_values_does_not_count(self) -> None:
        steps = self.manual.follow("page.md", "Greet", {"2": "3"})
        steps.run(printing("hello 3 (operation 7) done"), "#")
        self.assertEqual(self.untested(), 2)

    def test_missing_or_reordered_output_fails(self) -> None:
        for output in "hello 2 (operation 7)", "done hello 2 (operation 7)":
            self.assertRaises(Failure, self.steps.run, printing(output), "#")
        self.assertRaises(Failure, self.steps.run, printing("farewell"), "leave")
        self.assertEqual(self.untested(), 2)

    def test_a_step_fails_if_the_status_is_ok_although_a_new_login_fails(self) -> None:
        members = [printing("DEGRADED")]
        self.manual.after_step = lambda: expect_if_ok(members, lambda _: expect(False, "no login"))
        self.steps.run(printing("bye"), "leave")
        members.append(printing("OK"))
        self.assertRaises(Failure, self.steps.run, printing("bye"), "leave")
        self.assertRaises(Failure, self.steps.run_quoted, printing(""), "bye")

    def test_a_hazard_fails_a_step_but_a_warning_does_not(self) -> None:
        for hazard in "holdfast: warning: hazard login_lost: ann", '{"severity":"hazard"}':
            self.assertRaises(Failure, self.steps.run, printing(f"{hazard}\nbye"), "leave")
            self.assertRaises(Failure, self.steps.run_quoted, printing(hazard), "bye")
        self.steps.run(printing("holdfast: warning: it can be guessed [password_weak]\nbye"), "leave")

    def test_blocks_must_run_in_the_order_of_the_page(self) -> None:
        self.steps.run(printing("bye"), "leave")
        self.assertRaises(Failure, self.steps.start, printing(""), "#")
