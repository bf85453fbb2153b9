#!/usr/bin/env python3
"""apply: puts deliberate defects into a copy of a source file, from which the tests build programs.

    tests/lib/defects/apply.py FILE     prints the source FILE with all edits that belong to it
    tests/lib/defects/apply.py --list   prints the mutants' names as a C header, for mutant.h

The *.edits files beside this program read like patches without line numbers:

    VOTE_TWICE (VOTE2): forgets whom it voted for in this term
    @@ cluster/store/raft/election.c raft_step_vote_request
    +    if (IS_MUTANT(VOTE_TWICE))
    +        free_to_vote = raft->role == RAFT_FOLLOWER;
         if (message->type == RAFT_MESSAGE_PRE_VOTE_REQUEST)

The first line names a mutant, the rule that it breaks or the test that finds it, and what it does wrong. `@@` names a
file and a function (without one: the whole file). The lines that begin with `-` or a space must be there exactly once,
in one piece. Spaces and line ends don't matter. They are replaced by the lines that begin with `+` or a space.
"""

import glob
import os
import re
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
MUTANT = re.compile(r"([A-Z][A-Z_]+)(?: \((\w+)\))?: (.+)")


def read_edits():
    """Yields (place of the edit, file, function, lines before, lines after)."""
    for path in sorted(glob.glob(f"{HERE}/*.edits")):
        for edit in re.finditer(r"^@@ (\S+) ?(\w*)\n((?:[-+ ].*\n)+)", text := open(path).read(), re.M):
            place = f"tests/lib/defects/{os.path.basename(path)}:{text.count(chr(10), 0, edit.start()) + 1}"
            lines = edit[3].splitlines()
            yield (place, edit[1], edit[2], "\n".join(line[1:] for line in lines if line[0] != "+"),
                   "\n".join(line[1:] for line in lines if line[0] != "-"))


def pattern(code):
    """Matches the same words and signs, however they are laid out."""
    tokens = re.findall(r"\w+|[^\w\s]", code)
    spaces = [r"\s+" if one[-1].isalnum() and next[0].isalnum() else r"\s*" for one, next in zip(tokens, tokens[1:])]
    return re.compile("".join(re.escape(token) + space for token, space in zip(tokens, [*spaces, ""])))


def function_span(source, name):
    """Where the function's definition begins and ends."""
    found = re.search(rf"^\w[^;{{}}\n]*\b{name}\([^;{{}}]*\)\n\{{\n.*?^\}}", source, re.M | re.S)
    return found.span() if found else None


def apply(source, file):
    for place, edited, function, before, after in read_edits():
        if edited != file:
            continue
        span = function_span(source, function) if function else (0, len(source))
        found = list(pattern(before).finditer(source, *span)) if span else []
        if len(found) != 1:
            where = f"{function}() in {file}" if function else file
            why = (f"is in {where} {len(found)} times: add lines around it" if found else f"isn't in {where} any more: "
                   "change the lines that begin with '-' or a space to what is there now" if span else
                   f"belongs to {where}, which doesn't exist: name the function that has this code now")
            sys.exit(f"{place}: a deliberate defect for the tests no longer fits. This code {why}.\n{before}")
        source = source[:found[0].start()] + after.strip() + source[found[0].end():]
    return source


def list_mutants():
    print("// Generated from tests/lib/defects/*.edits.\n#define MUTANT_LIST(X) \\")
    for path in sorted(glob.glob(f"{HERE}/*.edits")):
        part = os.path.basename(path).removesuffix(".edits")
        for line in open(path):
            if mutant := MUTANT.fullmatch(line.rstrip("\n")):
                print(f'    X({part}, {mutant[1]}, "{mutant[2] or ""}", "{mutant[3]}") \\')
    print()


if sys.argv[1] == "--list":
    list_mutants()
else:
    print(apply(open(sys.argv[1]).read(), sys.argv[1]), end="")
