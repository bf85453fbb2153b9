"""Plots with gnuplot: a panel for each metric with a bar for each subject, and CPU time over time."""

import os
import shutil
import statistics
import subprocess
from collections import namedtuple

# `samples` maps each subject to its measurements.
Panel = namedtuple("Panel", "title unit samples")
TALLEST = 8  # a bar is cut off at this multiple of the next one, so that one slow subject doesn't flatten the others


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def panel_script(panel):
    """Bars with their medians as labels, and the single measurements as points beside them."""
    medians = {subject: statistics.median(values) for subject, values in panel.samples.items()}
    *others, top = sorted(medians.values())
    if len(others) > 1 and others[-1] > 0:
        top = min(top, TALLEST * others[-1])
    labels = ", ".join(f"{quoted(subject)} {i}" for i, subject in enumerate(medians))
    script = [f"set title {quoted(panel.title)}; set ylabel {quoted(panel.unit)}",
              f"set xtics ({labels}) scale 0 {'rotate by -30' if len(medians) > 4 else 'norotate'}",
              f"set xrange [-0.6:{len(medians) - 0.4}]; set yrange [*<0:{1.25 * top if top > 0 else 1}]", "$bars << END"]
    for i, (subject, median) in enumerate(medians.items()):
        colour = 0x2b6cb0 if subject.startswith("ferry") else 0xa0aec0
        script.append(f'{i} {min(median, top)} {colour} "{number(median)}{" (cut off)" if median > top else ""}"')
    points = [f"{i + 0.35} {value}" for i, values in enumerate(panel.samples.values()) if len(values) > 1 for value in values]
    return [*script, "END", "$points << END", *points, "END",
            "plot $bars using 1:2:3 with boxes linecolor rgb variable, $bars using 1:2:4 with labels offset 0,0.7"
            + (", $points with points pointtype 7 pointsize 0.3 linecolor 'gray40'" if points else "")]


def draw_panels(path, title, panels):
    """Writes an SVG file. Each panel has a scale of its own."""
    columns = min(3, len(panels))
    lines = (len(panels) + columns - 1) // columns
    run([f"set terminal svg size {330 * columns},{230 * lines + 30} font 'sans-serif,12' noenhanced background 'white'",
         f"set output {quoted(str(path))}", f"set multiplot layout {lines},{columns} title {quoted(title)}",
         "set style fill solid; set boxwidth 0.5; set key off; set border 3; set tics nomirror",
         *(line for panel in panels for line in panel_script(panel)), "unset multiplot"])


def draw(folder, result, case, rows):
    if not shutil.which("gnuplot"):
        print("bench: no plots, as gnuplot is not installed (scripts/setup bench)", flush=True)
        return
    if not rows:
        return
    draw_panels(os.path.join(folder, result["case"] + ".svg"), f"{case.title} ({result['where']})", [
        Panel(metric.name, metric.unit, {subject: [v[metric.name] for v in result["values"][subject] if metric.name in v]
                                         for subject in by_subject}) for metric, by_subject, _ in rows])
    series = {subject: values[-1]["series"] for subject, values in result["values"].items()
              if values and "series" in values[-1]}
    if series:
        draw_series(folder, result, case, series)


def draw_series(folder, result, case, series):
    """A panel a subject, a line a machine: per cent of a CPU that it had between two looks, in the last round."""
    script = [f"set terminal pngcairo size 900,{300 * len(series) + 40} font 'sans,9'",
              f"set output {quoted(os.path.join(folder, result['case'] + '-over-time.png'))}",
              f"set multiplot layout {len(series)},1 title {quoted(case.title)} noenhanced",
              "set yrange [0:*]; set grid y; set xlabel 's'; set ylabel '% of a CPU'; set key outside noenhanced"]
    for subject, points in series.items():
        names = list(dict.fromkeys(name for point in points for name in point if name != "t"))
        for i, name in enumerate(names):
            script.append(f"$line{i} << END")
            for before, after in zip(points, points[1:]):
                if name in before and name in after and after["t"] > before["t"]:
                    per_cent = (after[name] - before[name]) / (after["t"] - before["t"]) / 1e7
                    script.append(f"{after['t']} {per_cent}")
                else:
                    script.append("")  # a gap
            script += ["", "END"]
        script.append(f"set title {quoted(subject)} noenhanced")
        script.append("plot " + ", ".join(f"$line{i} using 1:2 with lines linewidth 1.5 title {quoted(name)}"
                                          for i, name in enumerate(names)))
    script.append("unset multiplot")
    run(script)


def run(script):
    subprocess.run(["gnuplot"], input="\n".join(script) + "\n", text=True, check=True)


def quoted(text):
    return "'" + text.replace("'", "''") + "'"
