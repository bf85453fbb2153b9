"""Statistics that assume no distribution, because run times are skewed and have outliers (docs/internals/measuring.md)."""

import collections
import functools
import itertools
import math
import statistics
from dataclasses import dataclass

ALPHA = 0.05
MUCH_WORSE = 0.25  # a loss against the median, as a fraction
EXACT_RUNS_LIMIT = 8  # of the smaller sample, for an exact p-value, as in SciPy
EXACT_PAIRS_LIMIT = 2500  # beyond that, the normal distribution is close enough


def number(value):
    """Three significant digits, or all before the point."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def relative(difference, base):
    """A fraction of `base`, or None if there is none."""
    return difference / abs(base) if base else None if difference else 0.0


def median_interval(ordered):
    """(low, high, confidence): the narrowest pair of ranks that encloses the true median with 95 %. Fewer than six values
    only give their range, with a lower confidence."""
    count, rank, outside = len(ordered), 0, 2
    while (wider := outside + 2 * math.comb(count, rank + 1)) / 2**count <= ALPHA:
        rank, outside = rank + 1, wider
    return ordered[rank], ordered[-1 - rank], 1 - outside / 2**count


def summary(values):
    """Of one value or more. `noise` is the interquartile range as a fraction of the median."""
    ordered = sorted(values)
    q1, median, q3 = statistics.quantiles(ordered, n=4, method="inclusive") if len(ordered) > 1 else ordered * 3
    low, high, confidence = median_interval(ordered)
    return {"count": len(ordered), "median": median, "ci_low": low, "ci_high": high, "confidence": confidence,
            "q1": q1, "q3": q3, "min": ordered[0], "max": ordered[-1], "noise": relative(q3 - q1, median)}


@dataclass
class Difference:
    change: float  # as a fraction; None if the median was 0 before
    change_low: float  # its confidence interval, not corrected for the number of comparisons; None with too few runs
    change_high: float
    is_higher: bool
    p: float  # corrected for the number of comparisons
    is_significant: bool
    has_enough_runs: bool  # without them, not even the clearest difference would be significant
    noise: float  # the larger interquartile range, as a fraction like `change`
    is_within_noise: bool


def holm(p_values):
    """Holm's correction: the chance of any false finding among all the tests stays below the level."""
    corrected, largest = list(p_values), 0
    for rank, index in enumerate(sorted(range(len(p_values)), key=p_values.__getitem__)):
        corrected[index] = largest = max(largest, min(1.0, (len(p_values) - rank) * p_values[index]))
    return corrected


@functools.cache
def u_distribution(count_before, count_after):
    """Counts the orderings of the values that produce each U. These are the coefficients of a Gaussian binomial."""
    pairs = count_before * count_after
    ways = [1] + [0] * pairs
    fewer, more = sorted((count_before, count_after))
    for i in range(1, fewer + 1):
        for u in range(pairs, more + i - 1, -1):
            ways[u] -= ways[u - more - i]
        for u in range(i, pairs + 1):
            ways[u] += ways[u - i]
    return ways


def mann_whitney(before, after):
    """The two-sided p-value, and whether `after` tends to be higher."""
    repeats = collections.Counter([*before, *after]).values()
    if len(repeats) == 1:
        return 1.0, False
    pairs, count = len(before) * len(after), len(before) + len(after)
    wins = sum((new > old) + (new == old) / 2 for old in before for new in after)
    u = min(wins, pairs - wins)
    if len(repeats) == count and min(len(before), len(after)) <= EXACT_RUNS_LIMIT:
        ways = u_distribution(len(before), len(after))
        p = 2 * sum(ways[:int(u) + 1]) / sum(ways)
    else:  # the normal approximation, corrected for ties and continuity
        variance = pairs / 12 * (count + 1 - sum(n**3 - n for n in repeats) / (count * (count - 1)))
        p = math.erfc((pairs / 2 - u - 0.5) / math.sqrt(2 * variance))
    # The approximation can fall below what so few values can prove.
    return min(1.0, max(p, least_p(len(before), len(after)))), wins > pairs / 2


def least_p(count_before, count_after):
    return 2 / math.comb(count_before + count_after, count_before)


def pairwise_changes(before, after):
    """The change from each value before to each value after, as sorted fractions. Their median is the Hodges-Lehmann estimate.
    Positive values change by a factor. Others change by a difference, which needs a median other than 0 to become a fraction."""
    if min(*before, *after) > 0:
        return sorted(new / old - 1 for old in before for new in after)
    base = statistics.median(before)
    changes = [relative(new - old, base) for old in before for new in after]
    return [] if None in changes else sorted(changes)


@functools.cache
def critical_u(count_before, count_after, alpha):
    """The largest U of Mann and Whitney that is significant in a two-sided test, or -1."""
    pairs = count_before * count_after
    if pairs > EXACT_PAIRS_LIMIT:
        deviation = math.sqrt(pairs * (count_before + count_after + 1) / 12)
        return max(-1, math.floor(pairs / 2 + statistics.NormalDist().inv_cdf(alpha / 2) * deviation - 0.5))
    ways = u_distribution(count_before, count_after)
    allowed = sum(ways) * alpha / 2
    return sum(tail <= allowed for tail in itertools.accumulate(ways)) - 1


def change_interval(before, after, alpha):
    """(low, high): the changes that the U test doesn't reject at this level. (None, None) if it can't reject any."""
    changes, rank = pairwise_changes(before, after), critical_u(len(before), len(after), alpha)
    return (changes[rank], changes[-1 - rank]) if changes and rank >= 0 else (None, None)


@dataclass
class Tail:
    """The runs that are MUCH_WORSE than the median of the runs before. Ranks don't show by how much, so a rank test overlooks them."""
    indexes: list  # of such runs among those after, the worst first
    least_loss: float  # what they add to the mean, as a fraction, beyond what such runs before make likely, or beyond the worst of them
    p: float  # of Fisher's one-sided test that they have become more frequent


def tail(before, after, is_lower_better):
    median = statistics.median(before)
    are_positive = min(*before, *after) > 0
    scale = abs(median) or max(map(abs, before)) or max(map(abs, after)) or 1

    def loss(value):
        if are_positive:  # a tenth of the rate is as bad as ten times the time
            fraction = value / median - 1 if is_lower_better else median / value - 1
        else:
            fraction = (value - median if is_lower_better else median - value) / scale
        return fraction if fraction > MUCH_WORSE else 0

    old, new = list(map(loss, before)), list(map(loss, after))
    # Only the runs before show what is usual. The spread of those after would excuse their own worst runs.
    chance = 2 * statistics.pstdev(old) * math.sqrt(1 / len(old) + 1 / len(new))
    worst = max(old)
    unseen = statistics.fmean(each - worst if each - worst > MUCH_WORSE else 0 for each in new)
    indexes = sorted((index for index, each in enumerate(new) if each), key=lambda index: -new[index])
    bad = len(indexes) + sum(map(bool, old))
    ways = sum(math.comb(len(new), count) * math.comb(len(old), bad - count) for count in range(len(indexes), bad + 1))
    least_loss = max(statistics.fmean(new) - statistics.fmean(old) - chance, unseen)
    if are_positive and not is_lower_better:  # convert back to a rate: twice the time is a loss of 50%
        least_loss /= 1 + least_loss
    return Tail(indexes, least_loss, ways / math.comb(len(old) + len(new), bad))


def least_runs(alpha):
    """On each side, for any result to be significant."""
    return next(runs for runs in itertools.count(2) if least_p(runs, runs) <= alpha)


def compare(pairs, alpha=ALPHA):
    """A Difference for each (values before, values after). `alpha` is the level of all pairs together."""
    tests = [mann_whitney(*pair) if least_p(*map(len, pair)) <= alpha else (1.0, False) for pair in pairs]
    differences = []
    for pair, (_, is_higher), p in zip(pairs, tests, holm([p for p, _ in tests])):
        before, after = map(summary, pair)
        shift = after["median"] - before["median"]
        changes, (low, high) = pairwise_changes(*pair), change_interval(*pair, alpha)
        spread = max(side["q3"] - side["q1"] for side in (before, after))
        differences.append(Difference(
            change=statistics.median(changes) if changes else relative(shift, before["median"]), change_low=low, change_high=high,
            is_higher=is_higher, p=p, is_significant=p <= alpha,
            has_enough_runs=p <= alpha or least_p(*map(len, pair)) * len(pairs) <= alpha,
            noise=relative(spread, before["median"]), is_within_noise=spread > abs(shift)))
    return differences
