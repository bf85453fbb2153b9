"""Results and comparisons as text, Markdown and CSV."""

import csv
import io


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


def title_of(metric):
    return f"{metric['name']}{' in ' * bool(metric['unit'])}{metric['unit']}, {metric['better']} is better"


def interval(summary):
    weaker = f" ({summary['confidence']:.0%})" if summary["confidence"] < 0.95 else ""
    return f"{number(summary['ci_low'])} to {number(summary['ci_high'])}{weaker}" if summary["count"] > 1 else ""


def rows_of(document, metric):
    return [row for row in document["rows"] if row["metric"] == metric["name"]]


def cells_of(document, metric):
    """The table of one metric, beginning with its heading."""
    rows, is_comparison = rows_of(document, metric), document["kind"] == "comparison"

    def estimate(summary):
        return [number(summary["median"]), interval(summary)] if summary else ["", ""]

    table = [["", *(["before", "95% interval", "after"] if is_comparison else ["median"]), "95% interval", "noise", "runs",
              "change", "p", "verdict"]]
    for row in rows:
        summary, difference = row["summary"], row.get("difference")
        table.append([printable(row["label"]), *estimate(row["baseline"]) * is_comparison, *estimate(summary),
                      percent(summary["noise"]) if len(row["values"]) > 1 else "",
                      str(len(row["values"])) + f", {row['failed']} failed" * bool(row["failed"]),
                      percent(difference["change"], "+") if difference else "",
                      f"{difference['p']:.2g}" if difference and difference["has_enough_runs"] else "", row["verdict"]])
    return table if is_comparison or len(rows) > 1 else [cells[:-3] for cells in table]


def text(document):
    lines = []
    for metric in document["metrics"]:
        table = cells_of(document, metric)
        formats = [f"{'<' if column[0] in ('', 'verdict') else '>'}{max(map(len, column))}" for column in zip(*table)]
        lines += [title_of(metric), *("  " + "  ".join(map(format, cells, formats)).rstrip() for cells in table), ""]
    return "\n".join(map(printable, [*lines, *(f"warning: {warning}" for warning in document["warnings"])])).rstrip()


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
                                       **{key: row.get("difference", {}).get(key) for key in ("change", "p")}, "verdict": row["verdict"]})
                  for row in results["rows"])


def runs_csv(results):
    return csv_of((combination["parameters"], {"round": run["round"], "exit_status": run["exit_status"], "error": printable(run.get("error", "")),
                                               **{f"metric_{name}": value for name, value in run.get("values", {}).items()},
                                               **run.get("totals", {})})
                  for combination in results["combinations"] for run in combination["runs"])
