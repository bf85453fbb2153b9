"""Compares a case's subjects with each other, using the statistics of `ferry bench`.

Throughout this module, `samples` holds one metric's measurements as {subject: [value of each round]}.
"""

import fnmatch
import statistics
from typing import NamedTuple

from harness import CONTROL
from measuring import stats

# Stricter than in `ferry bench`: at 5%, one or two of the controls on the published page would fail by chance in every run.
ALPHA = 0.01
CONFIDENCE = f"{1 - ALPHA:.0%}"
LEAST_ROUNDS = stats.least_runs(ALPHA)
NO_DIFFERENCE = "no measurable difference"


class Ratio(NamedTuple):
    value: float  # None if the baseline is 0
    low: float  # the confidence interval, or None if there are too few rounds
    high: float

    def __str__(self):
        if self.low is None:
            return "no ratio" if self.value is None else f"{self.value:.3g} (too few rounds for an interval)"
        # Add digits until the rounded interval shows on which side of 1 it lies.
        digits = next((n for n in range(3, 6) if not self.differs or 1 not in (float(f"{end:.{n}g}") for end in self[1:])), 6)
        return "{} ({} to {})".format(*(f"{number:#.{digits}g}".rstrip(".") for number in self))

    @property
    def differs(self):
        return self.low is not None and not self.low <= 1 <= self.high

    def overlaps(self, other):
        if None in (self.low, other.low):
            return self.low == other.low
        return self.low <= other.high and other.low <= self.high


def ratio(values, baseline):
    difference, = stats.compare([(baseline, values)], ALPHA)
    return Ratio(*(None if change is None else 1 + change
                   for change in (difference.change, difference.change_low, difference.change_high)))


def samples_of(result):
    """Returns {metric: samples} for a case's result, without the metrics and subjects that have no values."""
    by_metric = {}
    for metric in result["units"]:
        for subject, rounds in result["values"].items():
            if values := [measured[metric] for measured in rounds if metric in measured]:
                by_metric.setdefault(metric, {})[subject] = values
    return by_metric


def best(samples, pattern, is_higher_better):
    """Returns the subject with the best median among those that match the pattern, or None."""
    return (max if is_higher_better else min)(fnmatch.filter(samples, pattern), default=None,
                                              key=lambda subject: statistics.median(samples[subject]))


def ferry_for(samples, subject):
    """Returns the subject that stands for ferry in a comparison with `subject`."""
    _, comma, variant = subject.partition(",")
    return name if (name := f"ferry{comma}{variant}") in samples else next(iter(samples))


def against(samples, subject):
    """Returns ferry's value divided by the subject's."""
    return ratio(samples[ferry_for(samples, subject)], samples[subject])


def control_passes(samples):
    return CONTROL in samples and not against(samples, CONTROL).differs


def is_measurable(samples, subject):
    return control_passes(samples) and against(samples, subject).differs


def describe(samples, subject):
    """Returns the ratio to a subject, with its interval and any reason not to trust it. Returns "" for ferry itself."""
    if ferry_for(samples, subject) == subject:
        return ""
    found = against(samples, subject)
    if subject == CONTROL:
        return f"{found}: failed" if found.differs else str(found)
    if found.low is None or is_measurable(samples, subject):
        return str(found)
    return f"{found}: {NO_DIFFERENCE}" + ("" if control_passes(samples) else ", because the control failed")
