"""One HTML file with everything in it. It has no scripts, and loads nothing."""

import base64
import itertools
import json
import statistics
from html import escape
from pathlib import Path

import tables
from measuring import plots
from plan import numbers_of
from results import good_runs, read_report
from tables import label_of, number

WIDTH = 960
FAINT_LINES_LIMIT = 9
METRICS_PER_TABLE = 5
STEPS_LIMIT = 300
VERDICT_COLOURS = {"better": "2f855a", "worse": "c53030"}
# Counters of a run's report: key, title, factor.
COSTS = [("vcpu_ns", "vCPU time (s)", 1e-9), ("ferry_ns", "ferry threads (s)", 1e-9), ("steal_ns", "steal time (s)", 1e-9),
         ("kvm_exits", "KVM exits", 1), ("page_faults", "page faults", 1), ("disk_bytes", "disk (MB)", 1e-6),
         ("net_received_bytes", "received (MB)", 1e-6), ("net_sent_bytes", "sent (MB)", 1e-6)]
RATES = [("CPU usage (% of one CPU)", 1e-7, {"vcpu_ns": "vCPUs", "ferry_ns": "ferry threads", "steal_ns": "steal time"}),
         ("Disk requests per second", 1, {"disk_reads": "reads", "disk_writes": "writes"}),
         ("Network throughput (MB/s)", 1e-6, {"net_received_bytes": "received", "net_sent_bytes": "sent"})]


def tag(name, text, kind=""):
    """All text enters the page here, escaped."""
    return f"<{name}{f' class={kind}' if kind else ''}>{escape(str(text))}</{name}>"


def data_url(media_type, text):
    return f"data:{media_type};base64,{base64.b64encode(text.encode()).decode()}"


def figure(panels, height, caption):
    return (f'<figure><img alt="plot" src="{data_url("image/svg+xml", plots.svg(panels, WIDTH, height))}">'
            f"{tag('figcaption', caption)}</figure>")


def class_of(title, cell):
    """Columns without a title contain labels, which can be arbitrarily long."""
    if title == "":
        return "label"
    return cell if cell in ("better", "worse") else ""


def table(heading, *rows, kind="numbers"):
    lines = ["".join(tag("th", cell) for cell in heading)] * any(heading)
    titles = heading or itertools.repeat(None)
    lines += ["".join(tag("td", cell, class_of(title, cell)) for title, cell in zip(titles, row)) for row in rows]
    return f"<div class=scroll><table class={kind}>{''.join(f'<tr>{line}</tr>' for line in lines)}</table></div>"


def details(title, body, is_open=False):
    return f"<details{' open' * is_open}>{tag('summary', title)}{body}</details>"


def card(document, metric):
    """The largest proven regression of a metric, or else its largest improvement, or else its median."""
    rows = [row for row in tables.rows_of(document, metric) if row["summary"]]
    proven = [row for row in rows if row["verdict"] == "worse"] or [row for row in rows if row["verdict"] == "better"]
    headline, kind, note = "no result", "", "No run produced a usable value."
    if proven:
        row = max(proven, key=lambda row: abs(row["difference"]["change"] or 0))
        headline, kind = tables.change(row, "change"), row["verdict"]
        note = (f"{row['label']} is {kind} than {'before' if document['kind'] == 'comparison' else row['baseline_label']}: "
                f"{number(row['baseline']['median'])} → {number(row['summary']['median'])} {metric['unit']}")
    elif rows:
        medians = sorted(row["summary"]["median"] for row in rows)
        headline = f"{' to '.join(dict.fromkeys(map(number, (medians[0], medians[-1]))))} {metric['unit']}"
        note = rows[-1]["verdict"] if "difference" in rows[-1] and metric["better"] else f"median of {len(rows[-1]['values'])} runs"
    return f"<div>{tag('small', metric['name'])}{tag('strong', headline, kind)}{tag('span', note)}</div>"


def distribution_figure(document, metric):
    strips = []
    for rows in tables.groups_of(document, metric).values():
        for i, row in enumerate(rows):
            if document["kind"] == "comparison":
                strips += [(f"{row['label']}, before", plots.GREY, row["baseline_values"]), ("after", plots.colour_of(i), row["values"])]
            else:
                strips.append((row["label"], plots.colour_of(i), row["values"]))
    strips = [strip for strip in strips if strip[2]]
    caption = "Each dot is one run. Lines mark the medians, and bands show their confidence intervals. The axis may not start at zero."
    return figure([plots.distribution(tables.title_of(metric), strips)], 75 + 38 * len(strips), caption) if strips else ""


def changes_figure(document, metric):
    rows = [row for group in tables.groups_of(document, metric).values() for row in group
            if row.get("difference", {}).get("change_low") is not None]
    if not rows:
        return ""
    as_factors = any(map(tables.is_large_change, rows)) and all(row["difference"]["change_low"] > -1 for row in rows)
    bars = []
    for row in rows:
        changes = [row["difference"][key] for key in ("change", "change_low", "change_high")]
        bars.append((row["label"], VERDICT_COLOURS.get(row["verdict"], plots.GREY), *(1 + each if as_factors else each * 100 for each in changes)))
    baseline = "before" if document["kind"] == "comparison" else "{name}={value}".format_map(document["baseline"])
    axis = f"change in {metric['name']} vs. {baseline} ({'ratio' if as_factors else '%'})"
    caption = f"Estimated changes with confidence intervals (at least {100 - 100 * document['alpha']:g}%). Regressions are red, improvements green."
    return figure([plots.intervals(axis, bars, as_factors)], 85 + 30 * len(bars), caption)


def curves_figure(document, metric):
    """A panel for each parameter whose values are numbers. The other parameters make its lines."""
    rows = [row for row in tables.rows_of(document, metric) if row["summary"]]
    panels = []
    for name in rows[0]["parameters"] if rows and document["kind"] == "results" else ():
        numbers = numbers_of([row["parameters"][name] for row in rows])
        if not numbers or len(set(numbers)) < 2:
            continue
        lines = {}
        for value, row in zip(numbers, rows):
            lines.setdefault(tables.label_without(row, name), []).append((value, row["summary"]))
        if len(lines) <= len(plots.COLOURS):
            panels.append(plots.curves(tables.title_of(metric), name,
                                       [(label, plots.colour_of(i), points) for i, (label, points) in enumerate(lines.items())]))
    return figure(panels, 300, "Medians with confidence intervals.") if panels else ""


def metric_section(document, metric):
    return (tag("h2", tables.title_of(metric)) + table(*tables.cells_of(document, metric)) + changes_figure(document, metric)
            + curves_figure(document, metric) + distribution_figure(document, metric))


def without_arrivals(samples):
    """The CPU time that a migration's target has spent on receiving is counted all at once, and would look like a huge peak."""
    result, skipped = samples[:1], 0
    for before, after in zip(samples, samples[1:]):
        if after.get("migrations") != before.get("migrations"):
            skipped += after.get("ferry_ns", 0) - before.get("ferry_ns", 0)
        result.append({**after, "ferry_ns": after.get("ferry_ns", 0) - skipped})
    return result


def timelines(results, combination, directory):
    """Shows a real run, because an average of runs would blur each spike."""
    name = next(each["name"] for each in results["metrics"] if all(each["name"] in run["values"] for run in good_runs(combination)))
    others = sorted(good_runs(combination), key=lambda run: run["values"][name])
    typical = others.pop((len(others) - 1) // 2)
    samples = read_report(directory / typical["folder"]).get("samples", [])
    marks = [(event["label"], event["begin_s"], event["end_s"]) for event in typical["events"]]
    marks = marks or [("migration", before["elapsed_s"], after["elapsed_s"]) for before, after in zip(samples, samples[1:])
                      if after.get("migrations") != before.get("migrations")]
    samples = without_arrivals(samples)
    samples = samples[:-1:len(samples) // STEPS_LIMIT + 1] + samples[-1:]
    end = samples[-1]["elapsed_s"] if samples else 0
    panels = [plots.timeline(series, [*(("", plots.COLOURS[0], run["series"][series]) for run in others[:FAINT_LINES_LIMIT]),
                                      (f"run {typical['round']}", plots.COLOURS[0], points)], marks, end)
              for series, points in typical["series"].items()]
    for title, scale, counters in RATES:
        lines = [(label, plots.colour_of(i), plots.rates(samples, "elapsed_s", key, scale)) for i, (key, label) in enumerate(counters.items())]
        if lines := [line for line in lines if any(value for _, value in line[2])]:
            panels.append(plots.timeline(title, lines, marks, end))
    caption = f"Run {typical['round']} (the median run by {name})." + " Faint lines show other runs." * bool(typical["series"] and others)
    events = [[run["round"], event["label"], f"{event['begin_s']:.2f} to {event['end_s']:.2f} s", event["output"]]
              for run in good_runs(combination) for event in run["events"]]
    return ((figure(panels, 210, caption) if panels else "")
            + (table(["run", "event", "time", "output"], *events, kind="facts") if events else ""))


def costs(combinations):
    medians = [{key: statistics.median(run["totals"].get(key, 0) for run in good_runs(each)) for key, _, _ in COSTS} for each in combinations]
    shown = [cost for cost in COSTS if any(each[cost[0]] for each in medians)]
    return table(["median per run", *(title for _, title, _ in shown)],
                 *([label_of(combination), *(number(each[key] * factor) for key, _, factor in shown)]
                   for combination, each in zip(combinations, medians)))


def runs_table(results, names):
    return table(["", "run", *names, "files"],
                 *([label_of(each), run["round"], *(number(run["values"][name]) if name in run["values"] else "" for name in names), run["folder"]]
                   for each in results["combinations"] for run in good_runs(each)))


def all_runs(results):
    names = [metric["name"] for metric in results["metrics"]]
    return "".join(runs_table(results, names[i:i + METRICS_PER_TABLE]) for i in range(0, len(names), METRICS_PER_TABLE))


def conditions(results):
    facts = {"started": results["started"][:19].replace("T", " ") + " UTC", "ferry": results["version"],
             **{f"host: {key.replace('_', ' ')}": "; ".join(value) if key == "noise" else value for key, value in results["host"].items()},
             "guest kernel": ", ".join(dict.fromkeys(each["guest_kernel"] for each in results["combinations"]))}
    for each in results["combinations"]:
        facts.update({f"{label_of(each)}: {disk['id']}": f"cache={disk['cache']}, on {disk['storage']}" for disk in each.get("disks", [])})
    for each in [*results["combinations"], results]:
        facts.update({name: f"sha256:{digest}" for name, digest in each["digests"].items()})
    return tag("pre", results["command_line"]) + table([], *(fact for fact in facts.items() if fact[1]), kind="facts")


def whole_page(document, title, subtitle, sections):
    method = ("Each run starts from a fresh clone of a booted machine, with the parameter combinations interleaved. Confidence intervals are "
              "distribution-free. The reported change is the median change across all pairs of runs. "
              "Noise is the interquartile range divided by the median. P-values come from a two-sided Mann-Whitney U test "
              f"with Holm's correction, at a significance level of {document['alpha'] * 100:g}% across all comparisons on this page. "
              "“No difference found” doesn't rule out a difference.")
    warnings = "".join(tag("li", warning) for warning in [*document.get("regression", {}).get("reasons", []), *document["warnings"]])
    return "\n".join([
        '<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content="width=device-width,initial-scale=1">',
        "<meta http-equiv=Content-Security-Policy content=\"default-src 'none'; img-src data:; style-src 'unsafe-inline'\">",
        tag("title", f"ferry bench: {title}"), f"<style>{Path(__file__).with_name('page.css').read_text()}</style>",
        f"<header>{tag('small', 'ferry bench')}{tag('h1', title if len(title) < 140 else title[:139] + '…')}{tag('p', subtitle)}</header>",
        f"<section class=cards>{''.join(card(document, metric) for metric in document['metrics'])}</section>",
        f"<ul class=warnings>{warnings}</ul>" * bool(warnings),
        *(metric_section(document, metric) for metric in document["metrics"]), *sections, tag("footer", method), "</html>\n"])


def of_results(results, directory):
    combinations = results["combinations"]
    measured = list(filter(good_runs, combinations))
    failures = [[label_of(each), run["folder"], run["error"]] for each in combinations for run in each["runs"] if "error" in run]
    sections = [tag("h2", "Failed runs"), table([], *failures, kind="facts")] * bool(failures)
    events = [tag("h3", f"{label_of(each)}, run {run['round']}") + tag("pre", "\n".join(event["lines"]))
              for each in combinations for run in each["runs"] for event in run.get("kernel_events", [])]
    sections += [tag("h2", "Guest kernel messages"), *events] * bool(events)
    if measured:
        sections += [tag("h2", "Timeline"),
                     *(details(label_of(each), timelines(results, each, directory), each is measured[0] or bool(each["actions"]))
                       for each in measured), tag("h2", "Host resource usage"), costs(measured)]
    files = {"summary.csv": tables.summary_csv(results), "runs.csv": tables.runs_csv(results)}
    sections += [tag("h2", "Environment"), conditions(results), tag("h2", "Raw data"), details("All runs", all_runs(results)),
                 details("Machine configurations", tag("pre", json.dumps({label_of(each): each["machine"] for each in combinations}, indent=2))),
                 "<p>" + " · ".join(f'<a download={name} href="{data_url("text/csv", text)}">{name}</a>' for name, text in files.items())]
    subtitle = [", ".join(dict.fromkeys(each["image"] for each in combinations)),
                f"{len(combinations)} × " * (len(combinations) > 1) + f"{len(combinations[0]['runs'])} runs",
                results["host"].get("processor"), results["started"][:10]]
    return whole_page(results, results["title"], " · ".join(filter(None, subtitle)), sections)


def of_comparison(comparison, before, after, names):
    return whole_page(comparison, after.get("title", ""), " → ".join(names),
                      [tag("h2", "Environment (before)"), conditions(before), tag("h2", "Environment (after)"), conditions(after)])
