#!/usr/bin/python3
# test: quick
"""How `ferry bench` reads and presents numbers. The files in recorded/ contain a command and its real output on Debian 12."""

import math
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "programs/ferry-bench"))

import metrics
import regression
import results
import tables
import tool_metrics
from errors import Failure

# Every metric that a recording must produce, or a part of the error message.
RECORDINGS = {
    "fio-mixed": dict(iops=512 / 0.724, bandwidth=(1370 + 1459) / 1024, read_iops=248 / 0.724, write_iops=264 / 0.724,
                      read_latency=2523, write_latency=2667, read_latency_p99=17433, write_latency_p99=12125),
    "fio-null": dict(iops=149e3, bandwidth=582, read_iops=149e3),
    "fio-both": dict(iops=1128 + 1059, bandwidth=8752 / 1024, read_iops=1128, write_iops=1059,
                     read_latency=488.31, write_latency=112.03, read_latency_p99=1614, write_latency_p99=889),
    "fio-unified": dict(iops=2048, bandwidth=8),
    "fio-trim": dict(iops=42.7e3, bandwidth=1333 / 8),
    "fio-phases": {"iops.first": 4923, "iops.second": 6095, "iops.third": 831,
                   "bandwidth.first": 19.2, "bandwidth.second": 23.8, "bandwidth.third": 3325 / 1024,
                   "write_iops.first": 4923, "read_iops.second": 6095, "read_iops.third": 831,
                   "write_latency.first": 126.8, "read_latency.second": 134.46, "read_latency.third": 1127.18,
                   "write_latency_p99.first": 930, "read_latency_p99.second": 2671, "read_latency_p99.third": 4686},
    "fio-verify": dict(read_iops=6244, write_iops=4197),
    "fio-sync": dict(iops=21333, bandwidth=83.3, write_iops=21333, write_latency=12.89, write_latency_p99=48.95,
                     sync_latency=252.16, sync_latency_p99=627),
    "fio-ramp": dict(iops=99.9, bandwidth=412 / 1024, read_iops=99.9),
    "fio-idle": dict(iops=0, bandwidth=0),
    "fio-error": "job 'a' failed with error 28",
    "fio-status": "several results",
    "hyperfine-json": dict(mean=53.5),
    "hyperfine-once": dict(mean=1.6),
    "hyperfine-plain": dict(mean=53.1),
    "hyperfine-two": {"mean.1": 17.1, "mean.2": 27.2},
    "iperf3-tcp": dict(throughput=101, retransmits=0),
    "iperf3-parallel": dict(throughput=23.4 * 8 * 1.048576, retransmits=0),
    "iperf3-bidir": dict(throughput=2 * 201, retransmits=2),
    "iperf3-bidir-json": dict(throughput=2 * 201.27, retransmits=0),
    "iperf3-udp": dict(throughput=99.8, jitter=0.028, loss=0),
    "iperf3-udp-json": dict(throughput=99.9, jitter=0.1458, loss=0),
    "iperf3-refused-json": "Connection refused",
    "pgbench-plain": dict(tps=1009.7, latency=1.981, failed=0),
    "pgbench-connect": dict(tps=94.17, latency=10.619, failed=0),
    "pgbench-scripts": dict(tps=2311.1, latency=0.38, failed=0),
    "sysbench-cpu": dict(events=361.79, latency=2.73, latency_p95=7.56),
    "sysbench-fileio": dict(events=17776 / 1.002, iops=10515.68 + 7010.46, bandwidth=164.31 + 109.54, latency=0.0552, latency_p95=0.01),
    "sysbench-memory": dict(events=1344540, bandwidth=1313.03, latency=0.00042),
    "sysbench-oltp": dict(events=440.94, queries=8818.83, latency=2.23, latency_p95=5.99),
    "sysbench-threads": dict(events=231 / 1.0085, latency=4.35, latency_p99=13.95),
    "wrk-errors": dict(requests=401.49, bandwidth=203.88 / 1024, latency=5, errors=404),
    "wrk-latency": dict(requests=470.44, bandwidth=207.19 / 1024, latency=4.24, latency_p99=12.19, errors=0),
}
METRIC = {"name": "m", "better": "higher", "unit": "", "filter": "/([0-9.]+)/"}
CUT = "captures only"
PATTERNS = [(r"IOPS=([0-9.]+)", "IOPS=12.2k, BW", 12200), (r"IOPS=([0-9.]+k?)", "IOPS=12.2k", 12200), (r"=([0-9.]+).*", "=1.5M,", 1.5e6),
            (r"=([0-9.]+)", "=7.5ms", 7.5), (r"=(\S+)", "=-1e3", -1000), (r",(\d+),", "1,234,5", 234), (r"cpu0:(\d+)", "cpu0:7", 7),
            (r"=(\d+)", "=12.2", CUT), (r"=([0-9.]+)", "=1,234", CUT), (r"=([0-9.]+)", "=1.2e+06", CUT), (r"=([0-9.]+)", "=1m3.5s", CUT),
            (r"(\d+) ops", "1,234 ops", CUT), (r"(\d+) ops", "1.5 ops", CUT), (r".*(\d+) ops", "15 ops", CUT), (r"(\d+) dB", "-3 dB", CUT),
            (r"=([0-9.]+)", "=1:02.5", CUT), (r"(\d+) ops, ", "1,234 ops, ", CUT), (r"(\d+) (?:s|ms)", "1:02 s", CUT),
            (r"=(\d+).*,", "=1,234 ops,", CUT), (r"(\d+)\.\d+", "1.9M", CUT),
            (r"(\d+)\s*,", "12,34", 12), (r"^([^,]+)", "12,34", 12), (r"(\d+)\.\d+", "12.5", 12),
            (r"m([0-9.]+)s", "1m01.5s", CUT), (r"m([0-9.]+)s", "0m59.5s", 59.5), (r".*:([0-9.]+)", "Elapsed: 1:02.50", CUT),
            (r"(\S+)", "1m01.5s", 61.5), (r"(\S+)", "1:00:02", 3602), (r"(\S+)", "1,234,567", 1234567), (r"(\S+)", "12ms", 12),
            (r"(\S+)", "12,5", "isn't a number"), (r"(\d+)s", "1m 2s", CUT), (r"(\d+) s", ".5 s", CUT),
            (r"([0-9.]+ ?k?)", "12.2 k", 12200), (r"5m ([0-9.]+)", "load 5m 0.42", 0.42), (r"job 1:(\d+)", "job 1:45", 45),
            (r"5m\s+([0-9.]+)", "load 5m 0.42", 0.42)]
failed = False


class Printed(metrics.Output):
    def __init__(self, text):
        super().__init__(None, None)
        self.text = text

    def read(self, stream):
        return self.text if stream == "stdout" else ""


def matches(found, expected):
    if isinstance(found, str) or isinstance(expected, str):
        return type(found) is type(expected) and expected in found
    if isinstance(expected, dict):
        return found.keys() == expected.keys() and all(matches(found[name], expected[name]) for name in expected)
    return math.isclose(found, expected, rel_tol=0.002)


def expect(what, expected, function, *arguments):
    global failed
    try:
        found = function(*arguments)
    except Failure as why:
        found = str(why)
    passed = matches(found, expected)
    failed |= not passed
    print(f"ok - {what}" if passed else f"not ok - {what}: {found!r}")


def recording(name):
    return (Path(__file__).with_name("recorded") / f"{name}.txt").read_text(encoding="utf-8")


def read(tool, text):
    return tool_metrics.read_values(tool_metrics.parse([tool]), Printed(text))


def benchmark(*variants, planned=(METRIC,)):
    """Each variant is a list of runs."""
    combinations = [{"parameters": {"v": str(i)}, "digests": {}, "runs": [{"totals": {}, **run} for run in runs]} for i, runs in enumerate(variants)]
    return results.analyse({"kind": "results", "host": {}, "digests": {}, "metrics": list(planned), "combinations": combinations,
                            "baseline": {"name": "v", "value": "0"}})


def runs_of(text, count=6):
    output = Printed(text)
    return [{"values": {"m": metrics.read_value(METRIC, output)}, "units": output.units}] * count


def gate(before, after, *choices):
    decision = regression.decide(results.compare(before, after, choices, 0.05), 0.03)
    return f"{decision['answer']}: {decision['reasons']}"


def with_retransmits(*counts):
    return benchmark([{"values": {"throughput": 5, "retransmits": count}} for count in counts], planned=tool_metrics.parse(["iperf3"]))


for name, expected in RECORDINGS.items():
    tool = name.partition("-")[0]
    expect(name, expected, read, tool, recording(name))
    if tool == "fio":
        expect(f"{name} without JSON", expected, read, tool, re.sub(r"(?ms)^\{.*?^\}", "", recording(name)))
for name in ("fio-null", "hyperfine-plain", "iperf3-tcp", "pgbench-plain", "sysbench-cpu", "wrk-latency"):
    tool = name.partition("-")[0]
    expect(f"{tool} rejects unrelated output", "on standard output", read, tool, 'hello\n{"n": 1}\n')
    expect(f"{tool} rejects two reports", "several results", read, tool, recording(name) * 2)
expect("an unknown tool", "choose from fio, hyperfine", read, "../fio", "")
expect("two tools get prefixes", dict(hyperfine_mean=1.6, fio_iops=2048, fio_bandwidth=8),
       read, "fio,hyperfine", recording("fio-unified") + recording("hyperfine-once"))
expect("sysbench 1.1's fileio", dict(iops=192, bandwidth=3, latency=0.5), read, "sysbench",
       "  read:  IOPS=128.00 2.00 MiB/s (2.10 MB/s)\n  write: IOPS=64.00 1.00 MiB/s (1.05 MB/s)\n  avg:  0.50\n  sum:  96.00\n")
expect("iperf3's server on the same output", "server's report", read, "iperf3", recording("iperf3-tcp") + "Accepted connection from ::1\n")
expect("wrk's errors get a warning", "up to 404 requests per run failed", tables.text,
       benchmark([{"values": read("wrk", recording("wrk-errors"))}], planned=tool_metrics.parse(["wrk"])))
expect("an old iperf3's UDP summary", "without --json", read, "iperf3", '{"start": {}, "end": {"sum": {"bits_per_second": 1}}}')
for text, expected in (('note\n{"n": 1}\nnote', 1), ('note\n{"n": 1}\n{"n": ', "parse error")):
    expect(f"a jq filter on {text!r}", expected, metrics.read_value, {"name": "m", "filter": ".n"}, Printed(text))

for pattern, text, expected in PATTERNS:
    expect(f"/{pattern}/ on '{text}'", expected, metrics.read_value, {"name": "m", "filter": f"/{pattern}/"}, Printed(text))
for old, new in (("900KiB/s", "1.2MiB/s"), ("940 Mbits/sec", "1.1 Gbits/sec"), ("990us", "1.1ms"), ("900 kops/s", "1.2 Mops/s"),
                 ("1.1 Mitem/s", "950 Kitem/s"), ("lat (usec): avg=950", "lat (msec): avg=12")):
    expect(f"{old} isn't compared with {new}", "units differ", tables.text, benchmark(runs_of(old), runs_of(new)))
    expect("not even between benchmarks", "its unit changes", gate, benchmark(runs_of(old)), benchmark(runs_of(new)))
percentiles = Printed(recording("fio-sync"))
expect("fio's percentiles take their unit from the heading", "from 'nsec' to 'usec'", metrics.read_value, {**METRIC, "filter": r"/99.00th=\[ *(\d+)/"}, percentiles)
expect("a unit can't change within a series", "its unit changes", metrics.read_series, {"name": "s", "filter": r"/(\d) (\d)/"}, Printed("1 9us\n2 1ms"))
timed = [{**run, "values": {**run["values"], "time": 1}} for run in runs_of("990us") + runs_of("1.1ms")]
rows = benchmark(timed, planned=[METRIC, metrics.TIME])["rows"]
expect("a changing unit discards all of that metric and nothing else", dict(m=0, time=12), lambda: {row["metric"]: len(row["values"]) for row in rows})
without_units = benchmark([{"values": {"m": 12.2}}] * 6)
for new, expected in (("11.0k", "older ferry"), ("9800", "older ferry"), ("12.3", regression.PASSED)):
    expect(f"{new} against 12.2 from 0.4.0", expected, gate, without_units, benchmark(runs_of(new)))


def series_runs(text):
    output = Printed(text)
    points = metrics.read_series({"name": "s", "filter": r"/(\d) (\d)/"}, output)
    return [{"values": {"m": 1}, "series": {"s": points}, "units": output.units}]


expect("a series' unit can't change between runs", "cannot read 's'", tables.text, benchmark(series_runs("1 9us"), series_runs("1 1ms")))
halved = results.compare(benchmark(runs_of("4000")), benchmark(runs_of("2000")), [], 0.05)
expect("half the rate is within a limit of 60%", regression.PASSED, lambda: regression.decide(halved, 0.6)["answer"])

zeros, fives = benchmark(runs_of("0")), benchmark(runs_of("5"))
expect("a rate of zero gets a warning", "zero in every run", tables.text, zeros)
expect("and leaves the gate undecided", regression.UNDECIDED, gate, zeros, zeros)
expect("even if only the baseline is zero", regression.UNDECIDED, gate, zeros, fives)
expect("but a drop to zero is a regression", "v=0 is worse", gate, fives, zeros)
killed = benchmark([{**run, "round": 1, "kernel_events": [{"kind": "out-of-memory", "lines": []}]} for run in runs_of("9")])
expect("a new OOM kill leaves the gate undecided", "kernel errors", gate, fives, killed)

fio = tool_metrics.parse(["fio"])
reads, writes = ([{"values": {"iops": 5, name: 5}}] * 6 for name in ("read_iops", "write_iops"))
mixed = benchmark(reads, writes, planned=fio)
expect("metrics that don't apply have no rows", 4, len, mixed["rows"])
expect("and don't block the gate", regression.PASSED, gate, mixed, mixed)
expect("unless they applied before", regression.UNDECIDED, gate, mixed, benchmark(writes, reads, planned=fio))

none, one, some, many = (with_retransmits(*counts) for counts in ([0] * 6, [0] * 5 + [1], range(10, 16), range(50, 56)))
expect("a noisy metric doesn't block the gate", "except possibly retransmits", gate, some, some)
expect("even with a baseline of zero", "except possibly retransmits", gate, none, one)
expect("unless the user selects it", "median of 0", gate, none, one, "retransmits")
expect("an occasional count passes if it hasn't grown", regression.PASSED, gate, one, one, "retransmits")
expect("a noisy metric fails if it's clearly worse", "retransmits for v=0 is worse", gate, some, many)
expect("and is undecided if it only looks worse", regression.UNDECIDED, gate, with_retransmits(5, 6, 7, 80), with_retransmits(90, 91, 92, 93))
expect("or has a few much worse runs", regression.UNDECIDED, gate, some, with_retransmits(10, 11, 12, 13, 900, 901))
expect("ordinary words aren't units", regression.PASSED, gate, benchmark(runs_of("[GET] 5 MySQL")), benchmark(runs_of("[SET] 5 MariaDB")))

for count, heading in ((3, "75% interval"), (10, "98% interval")):
    expect(f"{count} runs have a {heading}", heading, tables.text, benchmark(runs_of("5", count)))
expect("a narrow table omits columns", "interval  runs", lambda document: tables.text(document, 20), benchmark(runs_of("5")))
expect("different levels appear in the cells", "5 to 5 (97%)", tables.text, benchmark(runs_of("5", 3), runs_of("5")))
for new, shown in (("150", "+50.0%"), ("12.2k", "122× higher"), ("8", "12.5× lower"), ("0", "-100.0%")):
    expect(f"the change from 100 to {new}", shown, tables.text, benchmark(runs_of("100"), runs_of(new)))
expect("an interval that includes no change", "2× lower to 5× higher", tables.text, benchmark(runs_of("10"), runs_of("5", 2) + runs_of("50", 4)))
sys.exit(failed)
