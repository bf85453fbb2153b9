"""Reads the numbers of --metric and --series from a command's output."""

import contextlib
import json
import re
import shutil
import subprocess

from errors import Failure, UsageError
from files import read_text

# What the guest measures of each command. `key` is the member of the run's report.
TIME = {"name": "time", "better": "lower", "unit": "s", "key": "elapsed_s"}
CPU_TIMES = [{"name": f"{kind}_time", "better": "lower", "unit": "s", "key": f"{kind}_s"} for kind in ("user", "system")]
NAME = r"(\w[\w.-]*)(?::(lower|higher))?"
JQ_SECONDS = 120
JQ_COMPILE_ERROR = 3
MULTIPLIERS = {"k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
# Tools switch between these units as a value grows.
SCALED_UNIT = (r"(?:[kKMGTP]i?(?i:b|bytes?|bits?|[bp]ps|hz?|(?:fl|i)?ops?|ips|reqs?|elem|msgs?)?|"
               r"[kKMGT](?:[A-Za-z]+(?=/s)|[a-z]+ps)|"
               r"[Bb]|[Bb]ytes?|bits?|bps|Hz|[mg](?:b|bps|ops|flops)|[mb]illion|"
               r"[nuµμm]?s(?:ecs?)?|(?:nano|micro|milli)?seconds|min|minutes|hours)\b")
UNIT_AFTER = re.compile(rf"(?:\.\d+)?([^\W\d_]+|[ \t]+{SCALED_UNIT})")  # any letters that touch the number count as a unit
UNIT_LABEL = re.compile(rf"[(\[]({SCALED_UNIT})(?:/\w+)?[)\]]")  # as in "lat (usec): avg=950"
CONTEXT = 500  # how many characters around a match are examined


def is_number(value):
    """gnuplot can't scale an axis for more extreme values."""
    return type(value) in (int, float) and (value == 0 or 1e-100 < abs(value) < 1e100)


def pattern_of(text):
    return re.compile(text[1:-1], re.M) if len(text) > 2 and text[0] == text[-1] == "/" else None


def jq(text, output):
    try:
        return subprocess.run(["jq", "-c", f" {text}"], input=output, capture_output=True, text=True, errors="replace",
                              timeout=JQ_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        raise Failure(f"jq timed out after {JQ_SECONDS} s while running the filter '{text}'") from None


def require_jq(option):
    if not shutil.which("jq"):
        raise Failure(f"--{option} requires jq. To install it on Debian, run: apt-get install jq")


def parse(option, text):
    """Checks the value of the option "metric" or "series". Only the user says what is better: a name doesn't show that."""
    found = re.fullmatch(NAME + "=(.+)", text, re.S)
    if not found:
        raise UsageError(f"--{option}: invalid value '{text}': expected NAME=FILTER, such as score=.total or 'score=/total: ([0-9.]+)/'. "
                         "For a tool's built-in metrics, use --metrics TOOL")
    name, better, source = found.groups()
    if re.match(r"/.*(\[:[a-z]+:\]|/[imsx]+\Z)", source):
        raise UsageError(f"--{option} {name}: patterns use Python's syntax, so write \\d for [[:digit:]], and /(?i).../ for /.../i")
    try:
        pattern = pattern_of(source)
    except re.error as why:
        raise UsageError(f"--{option} {name}: {why}") from None
    if pattern and pattern.groups != (1 if option == "metric" else 2):
        raise UsageError(f"--{option} {name}: the pattern must have exactly "
                         + ("one capture group, for the number" if option == "metric" else "two capture groups, for the seconds and the value"))
    if not pattern:
        require_jq(option)
    if not pattern and (trial := jq(source, "")).returncode == JQ_COMPILE_ERROR:
        raise UsageError(f'the filter for --{option} {name} is invalid. jq reported "{trial.stderr.splitlines()[0]}"')
    return {"name": name, "better": better, "unit": "", "filter": source}


class Output:
    """The output of the run in `folder`. `guest` is that member of the run's report."""

    def __init__(self, folder, guest):
        self.folder, self.guest = folder, guest
        self.units = {}  # by metric name: the unit that was printed with a pattern's number

    def read(self, stream):
        path = self.folder / stream
        if self.guest[f"{stream}_is_cut"]:
            raise Failure(f"the command's {stream} is too large to filter: the guest can only buffer {path.stat().st_size >> 20} MiB")
        return read_text(path)


def is_spelled_out(match, position):
    """Whether the pattern asks for the character at `position`, rather than ignoring it or matching it with a wildcard."""
    first = max(0, match.start() - CONTEXT)
    before, after = match.string[first:position], match.string[position + 1:match.end() + CONTEXT]
    changed = match.re.match(f"{before}\0{after}", match.start() - first)
    return not changed or changed.groups() != match.groups() or len(changed[0]) != len(match[0])


def is_cut_short(match, start, end):
    """Whether the text around a captured number continues it. Separators that the pattern spells out, as in CSV, don't count."""
    before, after = match.string[max(0, start - 20):start], match.string[end:end + CONTEXT]
    if re.search(r"(\d(\.|[eE][-+])?|(^|[\s=])\.)\Z", before) or re.match(r"([eE][-+]?|[hm])?\d|\.\d+([kKMGT]\b|[eE][-+\d])", after):
        return True
    follows_minutes = re.search(r"(?<![\w.])[0h:]*[1-9][\dh:]*([hm] ?|:)\Z", before)  # as in 1m01.5s or 1:01.5
    # A label is part of the pattern, as in /job 1:\s*(\d+)/.
    is_label = follows_minutes and re.search(re.escape(follows_minutes[0].strip()) + r"(( |\\s)[*+?]?)*\(", match.re.pattern)
    if follows_minutes and not is_label and re.fullmatch(r"[0-5]?\d(\.\d+)?", match.string[start:end]):
        return True
    if re.search(r"((?<![\w-])-|\d[,:'_])\Z", before) and not is_spelled_out(match, start - 1):
        return True
    return bool(re.match(r"[.,:'_]\d", after)) and not is_spelled_out(match, end)


def parse_number(text):
    """Also accepts 1,234,567, and converts durations such as 1m01.5 and 1:01.5 to seconds. Raises ValueError."""
    if duration := re.fullmatch(r"(?:(\d+)[h:])?(\d+)[m:](\d+(?:\.\d+)?)", text):
        hours, minutes, seconds = map(float, duration.groups("0"))
        return 3600 * hours + 60 * minutes + seconds
    has_thousands = re.fullmatch(r"-?[1-9]\d{0,2}(,\d{3})+(\.\d+)?", text)
    try:
        return float(text.replace(",", "") if has_thousands else text)
    except ValueError:
        raise ValueError(f"the pattern captures '{text[:40]}', which isn't a number such as 1234.5 or 1,234.5") from None


def captured_number(match, group):
    """Returns (value, unit). A multiplier, as in 12.2k, applies whether or not the pattern captures it. Raises ValueError."""
    digits = re.sub(r"(?<=\d) ?(?:[^\W\d]|[/%,])+\Z", "", (match[group] or "").rstrip())  # without a captured unit
    value = parse_number(digits.strip())
    end = match.start(group) + len(digits)
    start = end - len(digits.lstrip())
    # In fio's percentile tables, lines that start with | continue the line with the unit.
    preceding = match.string[max(0, match.start() - CONTEXT):start]
    lines = re.split(r"\n(?! +\|)", preceding)[-1 - match.string.count("\n", match.start(), start):]
    before, after = "\n".join(lines), match.string[end:end + CONTEXT]
    if is_cut_short(match, start, end):
        context = re.split(r"\s", before)[-1][-20:] + digits.strip() + re.split(r"\s", after)[0][:20]
        raise ValueError(f"the pattern captures only '{digits.strip()}' of '{context}'. Make it capture the whole number, "
                         "or include the separator in the pattern if these are separate fields")
    found = UNIT_AFTER.match(after)
    unit = found[1] if found else ""
    if match.string[end:match.end(group)].strip() == unit.strip():  # a captured multiplier may follow a space
        unit = unit.strip()
    if unit in MULTIPLIERS:
        value, unit = value * MULTIPLIERS[unit], ""
    return value, " ".join(UNIT_LABEL.findall(before)[-1:] + unit.split())


def describe_units(first, second):
    return (f"its unit changes from '{first or 'none'}' to '{second or 'none'}', so the numbers aren't comparable. "
            "Make the tool print a fixed unit, or use --metrics")


def series_key(name):
    """A series' key in Output.units, which differs from that of a metric with the same name."""
    return f"--series {name}"


def find_matches(name, pattern, streams):
    matches = list(pattern.finditer(streams.read("stdout"))) or list(pattern.finditer(streams.read("stderr")))
    numbers = [captured_number(match, pattern.groups) for match in matches]
    units = list(dict.fromkeys(unit for _, unit in numbers))
    if len(units) > 1:
        raise ValueError(describe_units(*units[:2]))
    if pattern.groups == 2:
        streams.units[series_key(name)] = "".join(units)
        return [[captured_number(match, 1)[0], value] for match, (value, _) in zip(matches, numbers)]
    streams.units[name] = "".join(units)
    return [value for value, _ in numbers]


def split_output(text):
    """Separates JSON objects from the lines around them, and removes colors."""
    text = re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", text)
    documents, lines, position = [], [], 0
    for start in (found.start() for found in re.finditer(r"^\{", text, re.M)):
        if start < position:
            continue
        with contextlib.suppress(ValueError, RecursionError):
            document, end = json.JSONDecoder().raw_decode(text, start)
            documents.append(document)
            lines += text[position:start].splitlines()
            position = end
    return {"json": documents, "lines": lines + text[position:].splitlines()}


def find_all(metric, streams):
    """Everything that the filter finds in the Output `streams`."""
    try:
        if pattern := pattern_of(metric["filter"]):
            return find_matches(metric["name"], pattern, streams)
        output = streams.read("stdout")
        result = jq(metric["filter"], output)
        if result.returncode:  # programs such as fio print notes around their JSON
            parts = split_output(output)
            has_damaged_json = any(line.startswith("{") for line in parts["lines"])
            if parts["json"] and not has_damaged_json:
                result = jq(metric["filter"], "\n".join(map(json.dumps, parts["json"])))
        if result.returncode:
            raise ValueError(result.stderr.strip()[:200])
        return [json.loads(line) for line in result.stdout.split("\n") if line not in ("", "null")]
    except (ValueError, RecursionError) as why:
        raise Failure(f"cannot read '{metric['name']}' from the command's output: {why}") from None


def read_value(metric, streams):
    found = find_all(metric, streams)
    if len(found) != 1 or not is_number(found[0]):
        raise Failure(f"--metric {metric['name']}: expected exactly one number in the command's output, but found "
                      + (json.dumps(found)[1:-1][:60] or "nothing"))
    return found[0]


def is_point(value):
    return isinstance(value, list) and len(value) == 2 and all(map(is_number, value))


def read_series(series, streams):
    found = find_all(series, streams)
    if len(found) == 1 and isinstance(found[0], list) and not is_point(found[0]):
        found = found[0]
    if not found or not all(map(is_point, found)):
        raise Failure(f"--series {series['name']}: expected [seconds, value] pairs in the command's output")
    return sorted(found)
