"""Reads the examples of the manual, so that tests run what users read."""

import re

from lib.pyharness.programs import ROOT
from lib.pyharness.system import Failed


def block(page: str, heading: str, language: str = "sh") -> str:
    """Returns the first code block of a language under a second-level heading."""
    section = (ROOT / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    if not (found := re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)):
        raise Failed(f"{page} has no {language} block under the heading {heading!r}")
    return found[1]
