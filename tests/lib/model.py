"""Runs random operations against ferry and a model of it, and shrinks a failure to a short list of commands.

A *world* is a class that has both sides:

    World(options)       a context manager: makes fresh hosts, and removes them at the end
    @operation(WEIGHT)   marks a method that takes Dice. It raises Inapplicable before it has changed anything, or Wrong.
    verify()             compares ferry with the model, after each operation
    finish()             removes everything as a user would, and checks that nothing is left
    log                  the lines that tell a reader what has happened
"""

import argparse
import collections
import hashlib
import random
import re
import signal
import sys
import time


class Wrong(Exception):
    """ferry has broken a rule of the model."""


class Inapplicable(Exception):
    """The operation has nothing to work on."""


class Dice(random.Random):
    def pick(self, candidates):
        """Chooses by the candidates' names, so that the choice stays the same when shrinking removes other candidates."""
        salt, candidates = self.getrandbits(32), list(candidates)
        if not candidates:
            raise Inapplicable
        return min(candidates, key=lambda candidate: hashlib.sha1(f"{salt}{candidate}".encode()).digest())

    def chance(self, probability):
        return self.random() < probability


def operation(weight, essential=False):
    """Each run leaves out a random part of the operations that aren't essential, so that the others meet more often."""
    def mark(method):
        method.weight, method.essential = weight, essential
        return method
    return mark


def operations_of(world_class):
    return {name: getattr(world_class, name) for name in dir(world_class) if hasattr(getattr(world_class, name), "weight")}


def random_steps(world_class, options, seed):
    """A step is an operation's name, and the seed of its dice."""
    dice = Dice(seed)
    weights = {name: method.weight for name, method in operations_of(world_class).items()
               if (dice.chance(0.7) or method.essential) and name not in options.without}
    return [(name, dice.getrandbits(24)) for name in dice.choices(list(weights), weights.values(), k=20 * options.steps)]


# `steps` are those that were applicable. `fault` is None if ferry was right.
Run = collections.namedtuple("Run", "steps fault log")


def play(world_class, options, steps):
    played = []
    with world_class(options) as world:
        try:
            for name, seed in steps:
                played.append((name, seed))
                try:
                    getattr(world, name)(Dice(seed))
                except Inapplicable:
                    played.pop()
                    continue
                world.verify()
                if len(played) == options.steps:
                    break
            world.finish()
        except Wrong as wrong:
            return Run(played, str(wrong), world.log)
        return Run(played, None, world.log)


def kind_of(fault):
    return re.sub(r"\S*[\d/]\S*", "", fault.partition("\n")[0])


def shrink(world_class, options, run):
    """Leaves out ever smaller groups of steps, as long as the same kind of fault remains."""
    end, size = time.monotonic() + options.shrink, len(run.steps) // 2
    while size:
        stop = len(run.steps)
        while stop > 0 and time.monotonic() < end:
            start = max(0, stop - size)
            shorter = play(world_class, options, run.steps[:start] + run.steps[stop:])
            if shorter.fault and kind_of(shorter.fault) == kind_of(run.fault):
                run = shorter
            stop = min(start, len(run.steps))
        size //= 2
    return run


def arguments(description):
    """The options that all models have."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="of the first run")
    parser.add_argument("--runs", type=int, default=1, help="each begins with fresh hosts")
    parser.add_argument("--steps", type=int, default=100, help="operations of each run")
    parser.add_argument("--without", type=lambda text: text.split(","), default=[], metavar="OPERATION,...")
    parser.add_argument("--shrink", type=int, default=120, metavar="SECONDS", help="how long a failure is shrunk")
    parser.add_argument("--replay", metavar="STEPS", help="as a failure has printed them")
    parser.add_argument("--keep-going", action="store_true", help="go on after a failure, and print each kind once")
    return parser


def main(world_class, options):
    """Prints TAP, and returns the exit status."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    if unknown := set(options.without) - set(operations_of(world_class)):
        sys.exit(f"--without: there is no operation {min(unknown)}")
    replay = [(name, int(seed)) for name, seed in re.findall(r"(\w+):(\d+)", options.replay or "")]
    counts, kinds = collections.Counter(), set()
    for seed in range(options.seed, options.seed + options.runs):
        run = play(world_class, options, replay or random_steps(world_class, options, seed))
        counts.update(name for name, _ in run.steps)
        print(f"{'not ok' if run.fault else 'ok'} - ferry agrees with the model, with seed {seed}", flush=True)
        if not run.fault or kind_of(run.fault) in kinds:
            continue
        kinds.add(kind_of(run.fault))
        run = shrink(world_class, options, run)
        steps = ",".join(f"{name}:{number}" for name, number in run.steps)
        report = "\n".join(["an invariant is broken", *run.log, f"WRONG: {run.fault}", f"--replay {steps}"])
        print("# " + report.replace("\n", "\n# "), flush=True)
        if not options.keep_going:
            break
    print(f"# {counts.total()} operations: " + ", ".join(f"{count} {name}" for name, count in counts.most_common()))
    return 1 if kinds else 0
