#!/usr/bin/env python3
"""Renders benchmark results as Markdown tables and an SVG chart.

As a script, prints a table of the JSON lines in the files that compare.sh has written.
"""

import fileinput
import json
import math
import statistics
import textwrap
from collections import defaultdict, namedtuple
from html import escape

from report_sections import ETCD, PEERS, REDIS, ROOST, SECTIONS, ZOOKEEPER

# `ratio` is above 1 if Roost is better, or `None` if either value is missing or zero.
Comparison = namedtuple("Comparison", "row peer ours theirs ratio is_loss")

# The fields that a table of compare.sh's results shows.
FIELDS = (
    "per_second",
    "p50_us",
    "p99_us",
    "handover_p50_us",
    "events_per_second",
    "event_p50_us",
    "server_cpu_s_per_100k",
    "median_ms",
    "rss_mb_1",
    "rss_mb_3",
    "max_rss_mb",
    "milliseconds",
)

WIDTH, ROW_HEIGHT, PLOT_LEFT, PLOT_RIGHT, VALUES_RIGHT = 940, 21, 345, 645, 850
PROTOCOL_RIGHT = 750
LOSSES_PER_PEER = 3
STYLE = """<style>
svg { font: 13px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif }
text { fill: #1f2328 } .note { fill: #59636e; font-size: 12px } .bold { font-weight: 600 }
.end { text-anchor: end } .page { fill: #fff } line { stroke: #818b98 }
.win { fill: #0969da } .loss { fill: #d1570a }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note { fill: #9198a1 } .page { fill: #0d1117 }
  .win { fill: #4493f8 } .loss { fill: #f0883e }
}
</style>"""


def samples(result, row, column):
    return result.get("samples", {}).get(row.key(column), [])


def main_peer(row):
    return next(peer for peer in PEERS if peer in row.systems)


def cell(result, row, column, peer=None):
    """Returns a cell's value, or `None` if it has no samples or any of its runs failed.

    The machine's speed varies, so all of a row comes from one round: the one with the median ratio
    to `peer`, or the worse for Roost of the middle two. The default is the row's main peer. A
    system that had fewer rounds gets its own median.
    """
    values = samples(result, row, column)
    if not values or None in values:
        return None
    ours, theirs = samples(result, row, ROOST), samples(result, row, peer or main_peer(row))
    if not len(values) == len(ours) == len(theirs) or not all(ours + theirs):
        return statistics.median(values)
    ratios = [a / b if row.is_higher_better else b / a for a, b in zip(ours, theirs)]
    return values[ratios.index(statistics.median_low(ratios))]


def problems(results):
    """Returns a description of each missing section and failed measurement."""
    missing = [f"{name}: not measured" for name in SECTIONS if name not in results]
    return missing + [
        f"{name}: {row.label} ({row.protocol} protocol): {column} failed"
        for name, section in SECTIONS.items()
        if name in results
        for row in section.rows
        for column in row.systems
        if cell(results[name], row, column) is None
    ]


def compare(result, row, peer):
    ours, theirs = cell(result, row, ROOST, peer), cell(result, row, peer, peer)
    if ours is None or theirs is None:
        return Comparison(row, peer, ours, theirs, None, False)
    top, bottom = (ours, theirs) if row.is_higher_better else (theirs, ours)
    return Comparison(
        row, peer, ours, theirs, top / bottom if top and bottom else None, top < bottom
    )


def comparisons(results, peer):
    return [
        compare(results.get(name, {}), row, peer)
        for name, section in SECTIONS.items()
        for row in section.rows
        if peer in row.systems
    ]


def losses(results, peer):
    """Returns the comparisons that Roost loses, worst first."""
    return sorted((c for c in comparisons(results, peer) if c.is_loss), key=lambda c: c.ratio or 0)


def format_value(value, unit):
    """Formats a count exactly, and any other value with three significant digits."""
    if value is None:
        return "failed"
    return f"{float(f'{value:.3g}'):,.10g}{unit}" if unit else f"{value:,.0f}"


def format_ratio(ratio):
    return f"{ratio:.{0 if ratio >= 10 else 2 if ratio >= 0.1 else 3}f}×"


def wrap(text, indent=""):
    return textwrap.fill(
        text, 100, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False
    )


def table(section, result):
    columns = list(dict.fromkeys(column for row in section.rows for column in row.systems))
    lines = [
        ["Workload", "Protocol", *columns, "Ratio"],
        ["---"] * 2 + ["--:"] * (len(columns) + 1),
    ]
    for row in section.rows:
        cells = [
            format_value(cell(result, row, column), row.unit) if column in row.systems else ""
            for column in columns
        ]
        peer = main_peer(row)
        ratio = compare(result, row, peer).ratio
        cells.append(f"{format_ratio(ratio)} {peer}" if ratio else "n/a")
        cells = ["**failed**" if value == "failed" else value for value in cells]
        lines.append([row.label, row.protocol, *cells])
    return format_table(lines)


def format_table(lines):
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def comparison_table(results):
    """Formats the medians of tagged results, each followed by the first system's ratio to it."""
    systems, rows = {}, defaultdict(lambda: defaultdict(list))
    for result in results:
        system, workload = result["tag"].split(" ", 1)
        systems[system] = None
        workload = f"{workload} {result.get('part', '')}".strip()
        for field in FIELDS:
            if field in result:
                rows[workload, field][system].append(result[field])
    lines = [["Workload", "Field", *systems], ["---"] * 2 + ["--:"] * len(systems)]
    for labels, values in rows.items():
        medians = [statistics.median(values[s]) if s in values else None for s in systems]
        cells = ["" if value is None else f"{value:,.10g}" for value in medians]
        for index, value in enumerate(medians[1:], 1):
            if medians[0] and value:
                cells[index] += f" ({format_ratio(medians[0] / value)})"
        lines.append([*labels, *cells])
    return format_table(lines)


def provenance(section, result):
    """Describes a section's date, versions, build, and number of runs."""
    counts = {
        column: len(samples(result, row, column)) for row in section.rows for column in row.systems
    }
    versions = ", ".join(f"{name} {version}" for name, version in result["versions"].items())
    if len(set(counts.values())) == 1:
        runs = f"{counts[ROOST]} per system"
    else:
        runs = ", ".join(f"{count} for {column}" for column, count in counts.items())
    return f"Measured on {result['date']} ({versions}). Build: `{result['build']}`. Runs: {runs}."


def loss_list(results):
    blocks = []
    for peer in PEERS:
        items = [
            wrap(
                f"- {c.row.label} ({c.row.protocol} protocol): "
                f"{format_value(c.ours, c.row.unit)} vs. {format_value(c.theirs, c.row.unit)}"
                + (f" ({format_ratio(c.ratio)})" if c.ratio else ""),
                "  ",
            )
            for c in losses(results, peer)
        ]
        if items:
            name = {REDIS: "one unreplicated Redis server", "Skeleton": "the skeleton"}
            blocks += [f"Compared with {name.get(peer, peer)}:", "\n".join(items)]
    return blocks or ["Roost is not behind in any completed measurement."]


def markdown(results):
    machines = {result["machine"] for result in results.values()}
    blocks = ["![Roost compared with etcd, ZooKeeper, and Redis](../images/benchmarks.svg)"]
    if any(result["is_quick"] for result in results.values()):
        blocks.append("**These results come from a smoke test and are not valid.**")
    if failures := problems(results):
        blocks += [
            "**This report is incomplete:**",
            "\n".join(wrap(f"- {failure}", "  ") for failure in failures),
        ]
    if len(machines) == 1:
        blocks.append(wrap(f"Machine: {min(machines)}."))
    for name, section in SECTIONS.items():
        blocks += [f"### {section.title}", wrap(section.description)]
        if result := results.get(name):
            machine = f" Machine: {result['machine']}." if len(machines) > 1 else ""
            blocks += [table(section, result), wrap(provenance(section, result) + machine)]
        else:
            blocks.append("**Not measured.**")
    blocks += [
        "### Where Roost is slower",
        wrap(
            "This list includes every workload in which Roost is behind, however slightly. Each "
            "entry is from the round with the median ratio to that system, so it can differ from "
            "the table."
        ),
        *loss_list(results),
    ]
    return "\n\n".join(blocks)


def text(x, y, content, style=""):
    return f'<text x="{x:.0f}" y="{y}" class="{style}">{escape(content)}</text>'


def chart_groups(results):
    """Returns each peer's headline comparisons and worst losses, sorted by ratio."""
    groups = {}
    for peer in (ETCD, ZOOKEEPER, REDIS):
        worst = losses(results, peer)[:LOSSES_PER_PEER]
        chosen = [c for c in comparisons(results, peer) if peer in c.row.charted or c in worst]
        groups[peer] = sorted(chosen, key=lambda c: -(c.ratio or 0))
    return groups


def bar(comparison, y, position):
    row, ratio, origin = comparison.row, comparison.ratio, position(1)
    values = [
        format_value(value, row.unit) if value is not None else "no result"
        for value in (comparison.ours, comparison.theirs)
    ]
    parts = [
        text(16, y, row.label),
        text(PROTOCOL_RIGHT, y, row.protocol, "note end"),
        text(VALUES_RIGHT - 14, y, values[0], "note end"),
        text(WIDTH - 16, y, values[1], "note end"),
    ]
    if not ratio:
        return parts + [text(origin + 6, y, "n/a", "loss bold")]
    end = position(ratio)
    return parts + [
        f'<rect x="{min(origin, end):.1f}" y="{y - 12}" width="{max(abs(end - origin), 1):.1f}" '
        f'height="15" class="{"loss" if comparison.is_loss else "win"}"/>',
        text(end - 6, y, format_ratio(ratio), "end")
        if comparison.is_loss
        else text(end + 6, y, format_ratio(ratio)),
    ]


def svg(results):
    groups = chart_groups(results)
    logs = [math.log(c.ratio) for group in groups.values() for c in group if c.ratio]
    low, high = min([-1, *logs]), max([1, *logs])

    def position(ratio):
        return PLOT_LEFT + (math.log(ratio) - low) / (high - low) * (PLOT_RIGHT - PLOT_LEFT)

    title = "Roost compared with etcd, ZooKeeper, and Redis"
    versions = defaultdict(set)
    for result in results.values():
        for name, version in result["versions"].items():
            versions[name].add(version)
    parts = [
        text(16, 28, title, "bold"),
        text(
            16,
            47,
            "Selected workloads, plus Roost's largest losses (up to "
            f"{LOSSES_PER_PEER} per system). Ratios are on a log scale.",
            "note",
        ),
        text(position(1) - 8, 72, "← Roost is worse", "loss end"),
        text(position(1) + 8, 72, "Roost is better →", "win"),
    ]
    y = 62
    for peer, group in groups.items():
        y += ROW_HEIGHT + 12
        nodes = "1 node, no replication" if peer == REDIS else "3 nodes"
        parts += [
            text(16, y, f"{peer} {' or '.join(sorted(versions[peer]))} ({nodes})", "bold"),
            text(PROTOCOL_RIGHT, y, "Protocol", "note bold end"),
            text(VALUES_RIGHT - 14, y, ROOST, "note bold end"),
            text(WIDTH - 16, y, peer, "note bold end"),
            f'<line x1="{position(1):.1f}" x2="{position(1):.1f}" y1="{y + 5}" '
            f'y2="{y + 7 + ROW_HEIGHT * len(group)}"/>',
        ]
        for comparison in group:
            y += ROW_HEIGHT
            parts += bar(comparison, y, position)
    notes = [
        f"Roost runs 3 nodes. All nodes and the client share one machine: {machine}."
        for machine in sorted({result["machine"] for result in results.values()})
    ]
    builds = " or ".join(sorted({result["build"] for result in results.values()}))
    notes.append(f"The protocol is the one that Roost is called through. Build: {builds}")
    y += 12
    for note in notes + ["This report is incomplete."] * bool(problems(results)):
        y += 18
        parts.append(text(16, y, note, "note"))
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y + 16}" '
            f'viewBox="0 0 {WIDTH} {y + 16}" role="img">',
            f"<title>{title}</title>",
            STYLE,
            '<rect width="100%" height="100%" rx="6" class="page"/>',
            *parts,
            "</svg>\n",
        ]
    )


if __name__ == "__main__":
    print(comparison_table(map(json.loads, fileinput.input())))
