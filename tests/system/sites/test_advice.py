"""Tests that every NEXT ACTION that names a command or an option is followed by a test, or is listed with a reason."""

import re
import tomllib
import unittest

from harness.site import HARNESS, REPOSITORY

ENTRY = re.compile(r'^    \w+ = (\w+)\(.*:\s+".*",\s+"(.*)";$', re.MULTILINE)
# A command, an option, a section, a flag, a unit's limit, or advice that is composed elsewhere.
NAMES_SOMETHING = re.compile(r"`|\w_\w|\[\w+\]| -\w|Limit[A-Z]|\{fix\}")


class AdviceTest(unittest.TestCase):
    def setUp(self) -> None:
        self.listed = tomllib.loads((REPOSITORY / "tests/next_actions.toml").read_text())

    def test_each_next_action_is_followed_or_listed(self) -> None:
        table = (REPOSITORY / "crates/api/src/problems/table.rs").read_text()
        actions = dict(ENTRY.findall(table))
        self.assertEqual(len(actions), table.count('";\n'))
        sites = "".join(it.read_text() for it in HARNESS.parent.glob("*.py"))
        followed = {code for it in re.findall(r"\badvice\((.*)", sites) for code in re.findall(r'"(\w+)"', it)}
        wanted = {code for code, text in actions.items() if NAMES_SOMETHING.search(text)} - followed
        self.assertEqual(wanted, {*self.listed["followed"], *(code for it in self.listed["untested"] for code in it["codes"])})

    def test_each_listed_test_exists(self) -> None:
        for test in [*self.listed["followed"].values(), *self.listed["doctor"]["followed"].values()]:
            file, name = test.split(": ")
            self.assertTrue(name in (REPOSITORY / file).read_text(), test)
