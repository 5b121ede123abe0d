"""Measured values, their bounds and their verdicts."""

import dataclasses

from lib.pyharness.machine import Measurement

Results = dict[str, Measurement]


@dataclasses.dataclass
class Row:
    """One target."""

    what: str
    value: float | None
    bound: float
    at_least: bool
    form: str

    def reached(self) -> bool | None:
        """Whether the target was reached, or None if it was not measured."""
        if self.value is None:
            return None
        return self.value >= self.bound if self.at_least else self.value <= self.bound

    def value_text(self) -> str:
        return "-" if self.value is None else self.form.format(self.value)

    def bound_text(self) -> str:
        return ("≥ " if self.at_least else "≤ ") + self.form.format(self.bound)

    def verdict(self) -> str:
        return {None: "not measured", True: "reached", False: "NOT REACHED"}[self.reached()]


def ratio(numerator: float | None, denominator: float | None) -> float | None:
    """Returns the ratio, or None if either value is missing."""
    return numerator / denominator if numerator is not None and denominator else None


@dataclasses.dataclass
class Figure:
    """A measured value. Its bound, such as `≤ 2`, applies to the ratio to the baseline if `is_ratio`, else to the value."""

    what: str
    unit: str
    value: float | None
    bound: str = ""
    is_ratio: bool = False
    baseline: float | None = None

    def judged(self) -> float | None:
        return ratio(self.value, self.baseline) if self.is_ratio else self.value

    def verdict(self) -> str:
        if not self.bound:
            return ""
        sign, limit = self.bound.split()
        return Row(self.what, self.judged(), float(limit), sign == "≥", "").verdict()

    def is_unmet(self) -> bool:
        return self.verdict() not in ("", "reached")

    def cells(self) -> list[str]:
        def text(number: float | None, unit: str) -> str:
            if number is None:
                return "-"
            digits = 0 if number >= 100 or isinstance(number, int) else 1 if number >= 10 else 2
            return f"{number:,.{digits}f} {unit}".replace(" /", "/").strip()

        bound = self.bound and f"{self.bound} {'×' if self.is_ratio else self.unit}".strip()
        return [self.what, text(self.value, self.unit), text(self.baseline, self.unit),
                text(self.judged() if self.is_ratio else None, "×"), bound, self.verdict()]


def figure_table(figures: list[Figure], value: str = "Caucus", baseline: str = "baseline") -> list[list[str]]:
    return [["figure", value, baseline, "ratio", "bound", ""], *(figure.cells() for figure in figures)]
