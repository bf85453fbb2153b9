"""Results and comparisons as text, Markdown and CSV."""

import csv
import io

from measuring import stats

COLUMNS = ("group", "label", "before", "interval before", "after", "median", "interval", "noise", "runs",
           "change", "change interval", "p", "verdict", "user", "system")
INTERVAL_COLUMNS = {"interval before": "baseline", "interval": "summary"}  # the member of a row that each one shows
LARGE_FACTOR = 2  # larger changes are shown as factors


def number(value):
    """Four significant digits, which show differences of a tenth of a percent."""
    return f"{value:,.0f}" if abs(value) >= 999.95 or value == int(value) else f"{value:#.4g}"


def printable(text):
    """A guest's output must not control the terminal."""
    return "".join(character if character.isprintable() else "?" for character in text)


def label_of(combination):
    return " ".join(f"{name}={value}" for name, value in combination["parameters"].items()) or combination["image"]


def percent(fraction, sign=""):
    return "n/a" if fraction is None else f"{fraction:{sign}.1%}"


def is_large_change(row):
    """Only positive values change by a factor."""
    if min(row["values"] + row["baseline_values"]) <= 0:
        return False
    ratio = 1 + row["difference"]["change"]
    return 0 < ratio < 1 / LARGE_FACTOR or ratio > LARGE_FACTOR


def change(row, *keys):
    """Formats one member of the row's difference, or the interval between two: "+3.1%", or "11.5× to 12.4× lower"."""
    fractions = [row["difference"][key] for key in keys]
    if not is_large_change(row) or min(fractions) <= -1:
        return " to ".join(percent(fraction, "+") for fraction in fractions)
    is_higher = row["difference"]["change"] > 0
    if min(fractions) < 0 < max(fractions):
        return f"{stats.number(1 / (1 + min(fractions)))}× lower to {stats.number(1 + max(fractions))}× higher"
    factors = sorted(1 + fraction if is_higher else 1 / (1 + fraction) for fraction in fractions)
    return " to ".join(dict.fromkeys(f"{stats.number(factor)}×" for factor in factors)) + (" higher" if is_higher else " lower")


def title_of(metric):
    return metric["name"] + f" ({metric['unit']})" * bool(metric["unit"]) + f", {metric['better']} is better" * bool(metric["better"])


def level_of(summary):
    return f"{summary['confidence']:.0%}"


def interval_heading(summaries):
    """The confidence level depends on the number of runs, so the heading names it only if all rows agree."""
    levels = {level_of(summary) for summary in summaries if summary and summary["count"] > 1}
    return f"{levels.pop()} interval" if len(levels) == 1 else "interval"


def interval(summary, heading):
    level = "" if heading.startswith(level_of(summary)) else f" ({level_of(summary)})"
    return f"{number(summary['ci_low'])} to {number(summary['ci_high'])}{level}" if summary["count"] > 1 else ""


def rows_of(document, metric):
    return [row for row in document["rows"] if row["metric"] == metric["name"]]


def label_without(row, parameter):
    return label_of({"parameters": {name: value for name, value in row["parameters"].items() if name != parameter}, "image": ""})


def groups_of(document, metric):
    """{label: rows}. The rows of a group differ only in the baseline's parameter, and the baseline comes first."""
    groups = {}
    for row in rows_of(document, metric):
        label = label_without(row, document["baseline"]["name"]) if document.get("baseline") else ""
        groups.setdefault(label, []).append(row)
    return {label: sorted(rows, key=lambda row: row["baseline_label"] is not None) for label, rows in groups.items()}


def cells_of_row(document, row, headings):
    """Returns {column: text}."""
    summary, difference = row["summary"], row.get("difference")

    def estimate(heading, interval_column, summary):
        return {heading: number(summary["median"]), interval_column: interval(summary, headings[interval_column])} if summary else {}

    if document["kind"] == "comparison":
        cells = {**estimate("before", "interval before", row["baseline"]), **estimate("after", "interval", summary)}
    else:
        cells = estimate("median", "interval", summary)
    cells.update({kind: number(row[f"{kind}_time"]) for kind in ("user", "system") if f"{kind}_time" in row})
    cells.update(noise=percent(summary["noise"]) if len(row["values"]) > 1 else "",
                 runs=str(len(row["values"])) + f" ok, {row['failed']} failed" * bool(row["failed"]))
    if difference:
        cells["change"] = change(row, "change")
    if difference and difference["change_low"] is not None:
        cells["change interval"] = change(row, "change_low", "change_high")
    if difference and difference["has_enough_runs"]:
        cells["p"] = f"{difference['p']:.2g}"
    if document["kind"] == "comparison" or document["baseline"]:
        cells["verdict"] = row["verdict"]
    return cells


def cells_of(document, metric):
    """The table of one metric, beginning with its heading. Columns without contents are left out."""
    headings = {"group": "", "label": ""}
    for column, member in INTERVAL_COLUMNS.items():
        headings[column] = interval_heading(row[member] for row in rows_of(document, metric))
    lines = []
    for group, rows in groups_of(document, metric).items():
        for row in rows:
            name = document["baseline"]["name"] if group else None
            label = f"{name}={row['parameters'][name]}" if group else row["label"]
            lines.append({"group": printable(group) if row is rows[0] else "", "label": printable(label),
                          **cells_of_row(document, row, headings)})
    shown = [column for column in COLUMNS if any(line.get(column) for line in lines)]
    return [[headings.get(column, column) for column in shown],
            *([line.get(column, "") for column in shown] for line in lines)]


def baseline_note(document):
    """In a matrix, says which rows are compared."""
    baseline = document.get("baseline")
    others = [name for name in document["combinations"][0]["parameters"] if name != baseline["name"]] if baseline else []
    if not others:
        return []
    return [f"Each row is compared with {baseline['name']}={baseline['value']} in its own group. "
            f"To compare by another parameter, rerun the command with the same --out and add --baseline {others[0]}."]


def text(document, width=None):
    """Tables wider than `width` omit their least important columns."""
    lines = []
    for metric in document["metrics"]:
        table = cells_of(document, metric)
        for optional in (("user", "system"), ("p",), ("noise",)):
            if width and sum(max(map(len, column)) + 2 for column in zip(*table)) > width:
                table = list(zip(*(column for column in zip(*table) if column[0] not in optional)))
        formats = [f"{'<' if column[0] in ('', 'verdict') else '>'}{max(map(len, column))}" for column in zip(*table)]
        lines += [title_of(metric), *("  " + "  ".join(map(format, cells, formats)).rstrip() for cells in table), ""]
    return "\n".join(map(printable, [*lines, *baseline_note(document), *(f"warning: {warning}" for warning in document["warnings"])])).rstrip()


def markdown(document):
    lines = []
    for metric in document["metrics"]:
        heading, *rows = cells_of(document, metric)
        table = [heading, ["---", *["---:"] * (len(heading) - 1)], *rows]
        lines += [f"**{title_of(metric)}**", "", *("| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |" for cells in table), ""]
    return "\n".join([*lines, *(f"- Warning: {warning}" for warning in document["warnings"]), ""])


def csv_of(records):
    """Takes (parameters, other columns). Parameters get hyperfine's prefix."""
    records = [{**{f"parameter_{name}": value for name, value in parameters.items()}, **others} for parameters, others in records]
    out = io.StringIO()
    writer = csv.DictWriter(out, list(dict.fromkeys(key for record in records for key in record)), lineterminator="\n")
    writer.writeheader()
    writer.writerows(records)
    return out.getvalue()


def summary_csv(results):
    return csv_of((row["parameters"], {"metric": row["metric"], **(row["summary"] or {}), "failed": row["failed"],
                                       **{key: row.get("difference", {}).get(key) for key in ("change", "change_low", "change_high", "p")},
                                       "baseline": row["baseline_label"], "verdict": row["verdict"]})
                  for row in results["rows"])


def runs_csv(results):
    return csv_of((combination["parameters"], {"round": run["round"], "exit_status": run["exit_status"], "error": printable(run.get("error", "")),
                                               **{f"metric_{name}": value for name, value in run.get("values", {}).items()},
                                               **run.get("totals", {})})
                  for combination in results["combinations"] for run in combination["runs"])
