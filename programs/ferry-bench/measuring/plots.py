"""Plots, which gnuplot draws. Each kind of panel is a function that returns lines of a script, and svg() runs them."""

import re
import subprocess

from .stats import summary

COLOURS = ("2b6cb0", "dd6b20", "2f855a", "805ad5", "c53030", "0987a0", "b7791f", "b83280")
GREY = "a0aec0"
STYLE = ["set key off; set border 3 linecolor '#a0aec0'; set tics nomirror out scale 0.5 textcolor '#4a5568'",
         "set style line 9 linecolor '#e2e8f0'; unset grid; unset object; unset label; unset arrow",
         "set autoscale; set xtics autofreq; set ytics autofreq; set format '%g'"]


def colour_of(index):
    return COLOURS[index % len(COLOURS)]


def quoted(text):
    """Between single quotes, gnuplot substitutes nothing. A quote in the text becomes an apostrophe: gnuplot misreads doubled ones."""
    return "'" + re.sub(r"[\x00-\x1f]", " ", text).replace("'", "’") + "'"


def data(name, rows):
    return [f"${name} << END", *(" ".join(map(str, row)) for row in rows), "END"]


def tics(axis, labels):
    """gnuplot takes each label for a format."""
    entries = ", ".join(f"{quoted(text.replace('%', '%%'))} {i}" for i, text in enumerate(labels))
    return f"set {axis}tics ({entries}) scale 0"


def strips(axis, labels, least, most):
    """The frame of a panel that has a horizontal strip for each label."""
    labels = [label if len(label) <= 48 else f"{label[:23]}…{label[-24:]}" for label in labels]
    return [f"set xlabel {quoted(axis)}; set grid x linestyle 9; set border 1", tics("y", labels),
            f"set lmargin {max(map(len, labels)) * 0.9 + 3}; set rmargin 4",
            f"set yrange [{len(labels) - 0.4}:-0.6]; set xrange [{least}:{most}]"]


def intervals(axis, rows, as_factors):
    """Draws a dot on a bar for each (label, colour, estimate, low, high). A line marks "no change", and factors use a log scale."""
    unchanged = 1 if as_factors else 0
    least, most = min(unchanged, *(row[3] for row in rows)), max(unchanged, *(row[4] for row in rows))
    margin = (most - least or 1) * 0.06
    limits = (least / 1.3, most * 1.3) if as_factors else (least - margin, most + margin)
    return [*strips(axis, [row[0] for row in rows], *limits),
            f"set logscale x {10 if most / least > 50 else 2}; set format x '%g×'" if as_factors else "",
            f"set arrow from {unchanged},graph 0 to {unchanged},graph 1 nohead linecolor '#4a5568'",
            *data("bars", [(estimate, y, low, high, int(colour, 16)) for y, (_, colour, estimate, low, high) in enumerate(rows)]),
            "plot $bars using 1:2:3:4:5 with xerrorbars pointtype 7 pointsize 0.7 linewidth 2 linecolor rgb variable"]


def curves(title, axis, lines):
    """`lines` are (label, colour, [(x, summary)]): the medians over a number, with their intervals."""
    places = sorted({x for _, _, points in lines for x, _ in points})
    margin = (places[-1] - places[0]) * 0.04
    script = [f"set label {quoted(title)} at graph 0,1 offset 0,1; set xlabel {quoted(axis)}; set grid y linestyle 9",
              "set lmargin 9; set rmargin 30; set tmargin 2.2; set key outside right top samplen 1.5 reverse Left",
              f"set xrange [{places[0] - margin}:{places[-1] + margin}]; set yrange [*<0:0<*]"]
    if len(places) <= 12:
        script.append(f"set xtics ({', '.join(map(str, places))})")
    plots = []
    for i, (label, colour, points) in enumerate(lines):
        script += data(f"line{i}", [(x, s["median"], s["ci_low"], s["ci_high"]) for x, s in sorted(points, key=lambda point: point[0])])
        plots.append(f"$line{i} with yerrorlines title {quoted(label[:28])} pointtype 7 pointsize 0.6 linewidth 2 linecolor '#{colour}'")
    return [*script, "plot " + ", ".join(plots)]


def distribution(axis, rows):
    """For each (label, colour, values): the values as dots, their median as a line, and its interval as a band."""
    everything = [value for _, _, values in rows for value in values]
    margin = (max(everything) - min(everything) or abs(everything[0]) or 1) * 0.06
    script = strips(axis, [label for label, _, _ in rows], min(everything) - margin, max(everything) + margin)
    dots = []
    for y, (_, colour, values) in enumerate(rows):
        s = summary(values)
        script += [f"set object rectangle from {s['ci_low']},{y - 0.3} to {s['ci_high']},{y + 0.3} "
                   f"fillcolor '#{colour}' fillstyle transparent solid 0.16 noborder",
                   f"set arrow from {s['median']},{y - 0.38} to {s['median']},{y + 0.38} nohead linewidth 2.5 linecolor '#{colour}'"]
        dots += [(value, y - 0.22 + 0.44 * (i + 0.5) / len(values), int(colour, 16)) for i, value in enumerate(values)]
    return [*script, *data("dots", dots), "plot $dots using 1:2:3 with points pointtype 7 pointsize 0.55 linecolor rgb variable"]


def timeline(title, lines, marks=(), end=0):
    """`lines` are (label, colour, [(seconds, value)]); a line without a label is faint. `marks` are (label, begin, end)."""
    # These numbers come from files. A text in their place could be a command for gnuplot, or for its shell.
    lines = [(label, colour, [(float(time), float(value)) for time, value in line]) for label, colour, line in lines]
    marks, end = [(label, float(begin), float(until)) for label, begin, until in marks], float(end)
    points = [point for _, _, line in lines for point in line]
    values = [0, *(value for _, value in points)]
    top = max(values) * 1.25 or 1
    script = [f"set label {quoted(title)} at graph 0,1 offset 0,1; set grid y linestyle 9",
              "set lmargin 9; set rmargin 4; set tmargin 2.2; set format x '%g s'",
              "set key at graph 1,1 bottom right horizontal samplen 1.5 reverse Left",
              f"set xrange [0:{max(end, *(time for time, _ in points)) or 1}]; set yrange [{min(values)}:{top}]",
              f"set ytics {float(f'{(top - min(values)) / 4:.0e}')}"]
    for label, begin, until in marks:
        script += [f"set object rectangle from {begin},graph 0 to {until},graph 1 "
                   "fillcolor '#ecc94b' fillstyle transparent solid 0.22 noborder",
                   f"set arrow from {begin},graph 0 to {begin},graph 1 nohead linecolor '#b7791f'",
                   f"set label {quoted(label)} at {begin},graph 1 offset 0.4,-0.6 textcolor '#744210' font ',11' front"]
    plots = []
    for i, (label, colour, line) in enumerate(lines):
        script += data(f"line{i}", line)
        plots.append(f"$line{i} with {'lines' if len(line) > 1 else 'points pointtype 7'} "
                     + (f"linewidth 2 linecolor '#{colour}'" if label else f"linecolor '#b8{colour}'") + f" title {quoted(label)}")
    return [*script, "plot " + ", ".join(plots)]


def rates(samples, time, counter, scale=1):
    """The steps of a line that shows how fast a cumulative counter has grown."""
    line = []
    for before, after in zip(samples, samples[1:]):
        if counter in before and counter in after and after[time] > before[time]:
            rate = max(0, after[counter] - before[counter]) / (after[time] - before[time]) * scale
            line += [(before[time], rate), (after[time], rate)]
    return line


def svg(panels, width, height, columns=1, title=""):
    """Returns the text of a picture. Each panel has `width` by `height` pixels."""
    rows = -(-len(panels) // columns)
    script = ["set encoding utf8",
              f"set terminal svg size {width * columns},{height * rows + 30 * bool(title)} font 'sans-serif,12' noenhanced background 'white'",
              f"set multiplot layout {rows},{columns}" + (f" title {quoted(title)}" if title else ""),
              *(line for panel in panels for line in [*STYLE, *panel]), "unset multiplot", ""]
    result = subprocess.run(["gnuplot", "--default-settings"], input="\n".join(script), encoding="utf-8", capture_output=True, check=False)
    if result.returncode:
        raise OSError(f"gnuplot failed: {result.stderr.strip()[-300:]}")
    return result.stdout
