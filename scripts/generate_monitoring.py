#!/usr/bin/env python3
"""Writes the manual's tables of metrics and of DOCTOR's findings from their declarations.

With --check it writes nothing, and exits with 1 if a page is out of date.
"""

from collections.abc import Mapping

from internal.generated_files import ROOT, as_markdown, update, with_generated_end

from raftkv.common.protocol import metric_table
from raftkv.tools.doctor import finding_table


def findings(rows: Mapping[str, finding_table.Row]) -> str:
    lines = ["| name | level | exit status | meaning |", "|---|---|---|---|"]
    for name, row in rows.items():
        level = f"{row.level}; {row.other_level}" if row.other_level else row.level
        lines.append(f"| `{name}` | {level} | {row.exit.value} | {row.meaning} |")
    return "\n".join(lines)


def metrics() -> str:
    lines = []
    for topic, rows in metric_table.TOPICS.items():
        lines += ["", f"## {topic}", "", "| name | type | labels | meaning |", "|---|---|---|---|"]
        for name, row in rows.items():
            labels = ", ".join(f"`{label}`" for label in row.labels.split())
            lines.append(f"| `{name}` | {row.kind} | {labels} | {as_markdown(row.help)} |")
    return "\n".join(lines) + "\n"


def main() -> None:
    general, further = findings(finding_table.GENERAL), findings(finding_table.FOR_PRODUCTION)
    tables = f"\n{general}\n\n## Further findings for production\n\n`--production` adds these:\n\n{further}\n"
    ends = {ROOT / "docs/operating/findings.md": tables, ROOT / "docs/operating/metrics.md": metrics()}
    update({page: with_generated_end(page, end) for page, end in ends.items()}, __doc__)


if __name__ == "__main__":
    main()
