#!/usr/bin/env python3
"""Writes the manual's tables of DOCTOR's findings from their declarations.

With --check it writes nothing, and exits with 1 if a page is out of date.
"""

from collections.abc import Mapping

from generated_files import ROOT, update, with_generated_end

from raftkv.doctor import finding_table


def findings(rows: Mapping[str, finding_table.Row]) -> str:
    lines = ["| name | level | exit status | meaning |", "|---|---|---|---|"]
    for name, row in rows.items():
        level = f"{row.level}; {row.other_level}" if row.other_level else row.level
        lines.append(f"| `{name}` | {level} | {row.exit.value} | {row.meaning} |")
    return "\n".join(lines)


def main() -> None:
    monitoring = ROOT / "docs/operating/monitoring.md"
    general, further = findings(finding_table.GENERAL), findings(finding_table.FOR_PRODUCTION)
    tables = f"\n{general}\n\n### Further findings for production\n\n`--production` adds these:\n\n{further}\n"
    update({monitoring: with_generated_end(monitoring, tables)}, __doc__)


if __name__ == "__main__":
    main()
