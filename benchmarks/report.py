"""Formats the rows of a run as Markdown tables."""

import statistics
from collections.abc import Sequence

from benchmarks.rows import Row
from benchmarks.work import ALL, COMPARED, NATIVE


def table(head: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """A Markdown table with a column of text, and columns of numbers."""
    rule = "|---|" + "---:|" * (len(head) - 1)
    first, *others = (f"| {' | '.join(cells)} |" for cells in [head, *lines])
    return "\n".join([first, rule, *others])


def figures(row: Row) -> str:
    """The rate; then the 99th percentile, and the CPU time of all members for one operation."""
    cpu_us = sum(us for process, us in row["cpu_us_per_op"].items() if process != "client")
    return f"{row['ops_per_s']:,.0f} ({_rounded(row['p99_ms'])} ms, {_rounded(cpu_us)} us)"


def _rounded(number: float) -> str:
    return f"{number:,.0f}" if number >= 10 else f"{number:.1f}"


def _ratios(rows: Sequence[Row], label: str) -> dict[str, float]:
    """By the name of the work: the rate of a system as a multiple of etcd's."""
    etcd = {row["name"]: row["ops_per_s"] for row in rows if row["system"] == "etcd"}
    own = {row["name"]: row["ops_per_s"] for row in rows if row["label"] == label}
    return {name: own[name] / etcd[name] for name in own if name in etcd}


def details(rows: Sequence[Row]) -> str:
    """A line for each kind of work, and a column for each system."""
    systems = {row["label"]: row["system"] for row in rows}
    cells = {(row["name"], row["label"]): figures(row) for row in rows}
    for label in (label for label, system in systems.items() if system == "ours"):
        for name, ratio in _ratios(rows, label).items():
            cells[name, label] = f"**{ratio:.2f}x** {cells[name, label]}"
    measured = [work for work in ALL if any(row["name"] == work.name for row in rows)]
    lines = [[work.title, *(cells.get((work.name, label), "") for label in systems)] for work in measured]
    return table(["work", *systems], lines)


def summary(rows: Sequence[Row]) -> str:
    """The median and the worst ratio, and the rates of raftkv's client. Empty unless all compared rows are there."""
    labels = list(dict.fromkeys(row["label"] for row in rows if row["system"] == "ours"))
    ratios = [_ratios(rows, label) for label in labels]
    if not ratios or any(work.name not in own for work in COMPARED for own in ratios):
        return ""
    etcd = next(row["label"] for row in rows if row["system"] == "etcd")
    compared = [sorted((own[work.name], work.name) for work in COMPARED) for own in ratios]
    medians = [statistics.median(ratio for ratio, _ in own) for own in compared]
    lines = [
        [f"the median of ten kinds of work, as a multiple of {etcd}", *(f"{median:.2f}" for median in medians)],
        ["the worst of them", *(f"{own[0][0]:.2f} ({own[0][1]})" for own in compared)],
    ]
    rates = {(row["name"], row["label"]): f"{row['ops_per_s']:,.0f} a second" for row in rows}
    for work in NATIVE:
        if all((work.name, label) in rates for label in labels):
            lines.append([work.title, *(rates[work.name, label] for label in labels)])
    return table(["", *labels], lines)
