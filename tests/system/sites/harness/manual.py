"""Reads procedures from the manual, runs their commands, and checks the output that they show.

A *procedure* is the text under one heading. In it, a fenced block without a language holds commands.
The output of these commands must contain a `text` block that follows them, and the quotation in a
following "The output starts with `...`" or "contains `...`". In either, `...` stands for any text.
No command of a procedure may report a hazard.
"""

import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from .failure import TIMEOUT_S, Failure, expect
from .site import Job, Machine, say

FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
# A hazard in a warning of the command line, or in a response of the HTTPS API.
HAZARD = re.compile(r'warning: hazard \w+:|"severity": ?"(?:hazard|outage)"')
QUOTED_OUTPUT = re.compile(r"(?:output|line)\s+(?:starts\s+with|contains)\s+`([^`]+)`")


@dataclass
class Block:
    """A block of commands, with the lines of output that the page shows for it."""

    commands: str
    shown: list[str] = field(default_factory=list)
    has_passed: bool = False


@dataclass
class Section:
    page: str
    heading: str
    prose: str = ""
    blocks: list[Block] = field(default_factory=list)
    # The blocks that show the content of a file, by their language.
    files: dict[str, str] = field(default_factory=dict)

    def add_prose(self, prose: str) -> None:
        self.prose += " ".join(prose.split()) + " "
        if self.blocks:
            self.blocks[-1].shown += QUOTED_OUTPUT.findall(prose)

    def add_block(self, language: str, content: str) -> None:
        if not language:
            self.blocks.append(Block(content.strip()))
        elif language == "text" and self.blocks:
            self.blocks[-1].shown += content.strip().splitlines()
        else:
            self.files[language] = content


def parse(page: str, text: str) -> list[Section]:
    sections = [Section(page, "")]
    pieces = [*FENCE.split(text), "end", ""]
    for prose, language, content in zip(pieces[::3], pieces[1::3], pieces[2::3], strict=True):
        first, *rest = HEADING.split(prose)
        sections[-1].add_prose(first)
        for heading, below in zip(rest[::2], rest[1::2], strict=True):
            sections.append(Section(page, heading))
            sections[-1].add_prose(below)
        sections[-1].add_block(language, textwrap.dedent(content))
    return sections


def missing_line(shown: list[str], output: str) -> str | None:
    """Returns the first of the shown lines that the output lacks, in their order."""
    rest = " ".join(output.split())
    for line in shown:
        found = re.search(".*?".join(map(re.escape, " ".join(line.split()).split("..."))), rest)
        if not found:
            return line
        rest = rest[found.end() :]
    return None


def expect_no_hazard(what: str, output: str) -> None:
    expect(not HAZARD.search(output), f"{what}\nis a step of the manual, but has a hazard:\n{output}")


def replaced(text: str, values: dict[str, str]) -> str:
    if not values:
        return text
    return re.sub("|".join(map(re.escape, values)), lambda found: values[found[0]], text)


@dataclass
class Step:
    """A block whose commands are running."""

    job: Job
    block: Block
    shown: list[str]
    is_as_written: bool
    afterwards: Callable[[], None]

    def finish(self, codes: tuple[int, ...] = (0,), timeout_s: float = TIMEOUT_S) -> str:
        output = self.job.finish(codes, timeout_s)
        expect_no_hazard(self.job.what, output)
        line = missing_line(self.shown, output)
        expect(line is None, f"{self.job.what}\ndid not print `{line}`, as the page says:\n{output}")
        self.block.has_passed |= self.is_as_written
        self.afterwards()
        return output


class Procedure:
    """One pass through a section, whose blocks must run in the order of the page."""

    def __init__(self, manual: "Manual", section: Section, instead: dict[str, str]) -> None:
        self.manual, self.section, self.instead = manual, section, instead
        self.reached = 0

    def again(self, instead: dict[str, str]) -> "Procedure":
        """Returns a pass that continues from here with other example values."""
        other = Procedure(self.manual, self.section, self.instead | instead)
        other.reached = self.reached
        return other

    def start(self, machine: Machine, beginning: str, **placeholders: str) -> Step:
        """Starts the next block that begins with the given words."""
        blocks = self.section.blocks
        ahead = range(self.reached, len(blocks))
        found = next((it for it in ahead if blocks[it].commands.startswith(beginning)), None)
        if found is None:
            raise Failure(f"'{self.section.heading}' has no further block `{beginning}`")
        self.reached, block = found, blocks[found]
        commands = replaced(block.commands, self.instead)
        say(f"    {machine.name}# " + commands.replace("\n", "\n" + " " * 14))
        job = machine.start(replaced(commands, placeholders))
        shown = [replaced(line, self.instead) for line in block.shown]
        return Step(job, block, shown, is_as_written=commands == block.commands, afterwards=self.manual.after_step)

    def run(self, machine: Machine, beginning: str, **placeholders: str) -> str:
        return self.start(machine, beginning, **placeholders).finish()

    def quote(self, code: str) -> str:
        """Returns a command or an option that the section's prose must contain in backticks."""
        expect(f"`{code}`" in self.section.prose, f"'{self.section.heading}' lacks `{code}`")
        return replaced(code, self.instead)

    def run_quoted(self, machine: Machine, command: str) -> str:
        say(f"    {machine.name}# {self.quote(command)}")
        output = machine.run(self.quote(command))
        expect_no_hazard(command, output)
        self.manual.after_step()
        return output

    def file(self, language: str) -> str:
        return replaced(self.section.files[language], self.instead)


class Manual:
    def __init__(self, directory: Path) -> None:
        pages = sorted(directory.glob("*.md"))
        self.sections = [it for page in pages for it in parse(page.name, page.read_text())]
        # The site's check of what must hold after every step of every procedure.
        self.after_step: Callable[[], None] = lambda: None

    def blocks(self) -> list[Block]:
        return [block for section in self.sections for block in section.blocks]

    def section(self, page: str, heading: str) -> Section:
        found = [it for it in self.sections if (it.page, it.heading) == (page, heading)]
        expect(len(found) == 1, f"{page} has {len(found)} sections '{heading}'")
        return found[0]

    def follow(self, page: str, heading: str, instead: dict[str, str] | None = None) -> Procedure:
        """Begins a procedure.

        `instead` replaces the page's example values, to repeat a procedure for another member. A block
        that it changes does not count as tested.
        """
        say(f"  {page}: {heading}")
        return Procedure(self, self.section(page, heading), instead or {})

    def untested(self, sections: list[Section], exempt: tuple[str, ...]) -> list[str]:
        """Describes each block that has not passed as it is written, unless it begins as `exempt`."""
        return [
            f"{section.page}, '{section.heading}': {block.commands}"
            for section in sections
            for block in section.blocks
            if not block.has_passed and not block.commands.startswith(exempt)
        ]
