"""Print the first three results of the site's search for each question in a file. Needs Node.js.

The file has one question on each line. A question may be followed by ` => ` and the sections that answer it, such as
`backup#make-a-backup`. `backup#` is the introduction of that page, and `backup` is any of its sections.
"""

import argparse
import html
import json
import re
import subprocess
import tempfile
from pathlib import Path, PurePosixPath
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]


class Result(NamedTuple):
    """The section that the search shows for a page."""

    location: str
    title: str

    def is_among(self, answers: list[str]) -> bool:
        path, _, anchor = self.location.partition("#")
        page = PurePosixPath(path).name
        return page in answers or f"{page}#{anchor}" in answers


def build_site(site: Path) -> None:
    """Build the site without the playground and the lab's editor, which need downloads and are not searched."""
    from mkdocs.commands.build import build
    from mkdocs.config import load_config

    validation = {"links": {"not_found": "ignore"}}
    config = load_config(str(ROOT / "mkdocs.yml"), site_dir=str(site), strict=False, validation=validation)
    [hooks] = config.hooks.values()
    hooks.site_files = hooks.lab_files = dict
    build(config)


def search(site: Path, queries: list[str]) -> dict[str, list[Result]]:
    """Return the first three results of each query, from the site's own worker and index."""
    [worker] = site.glob("assets/javascripts/workers/search.*.js")
    command = ["node", Path(__file__).with_name("run_worker.js"), worker, site / "search/search_index.json"]
    output = subprocess.check_output(command, input=json.dumps(queries), encoding="utf-8", timeout=300)
    return {
        query: [Result(each["location"], html.unescape(re.sub("<.*?>", "", each["title"]))) for each in results]
        for query, results in zip(queries, json.loads(output), strict=True)
    }


def read_questions(path: Path) -> dict[str, list[str]]:
    """Return each question of a file with its answers, if the file names any."""
    lines = (line.partition(" => ") for line in path.read_text(encoding="utf-8").splitlines())
    return {question: answers.split() for question, _, answers in lines if question and not question.startswith("#")}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("questions", type=Path)
    parser.add_argument("--site", type=Path, help="a site that is already built (default: build a temporary site)")
    arguments = parser.parse_args()
    questions = read_questions(arguments.questions)
    with tempfile.TemporaryDirectory() as temporary:
        if not arguments.site:
            build_site(Path(temporary))
        found = search(arguments.site or Path(temporary), list(questions))
    misses = 0
    for question, answers in questions.items():
        missed = bool(answers) and not any(result.is_among(answers) for result in found[question])
        misses += missed
        print(f"MISSED: {question}" if missed else question)
        for result in found[question]:
            print(f"    {result.location}  ({result.title})")
    if labelled := sum(map(bool, questions.values())):
        print(f"{labelled - misses} of {labelled} answered")


if __name__ == "__main__":
    main()
