"""Hooks for MkDocs (mkdocs.yml). They make a site of pages that are written to be read on GitHub."""

import posixpath
import re
import sys
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))  # the page comes from this clone, whatever is installed

from scripts.website.lab_site import lab_files
from scripts.website.playground_site import BuildError, site_files
from scripts.website.redirects import folder_of, read_redirects, redirect_page, redirect_script
from scripts.website.transcripts import with_text_to_copy

LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#) ])")
DIRECTIVE = re.compile(r"<!-- ::: ([^\n]*) -->\n.*?<!-- end -->", re.DOTALL)
"""Names a class for mkdocstrings, and perhaps the only members to show. `Name()` also shows the constructor, for the
classes that programs create themselves. `Name --own` leaves out the inherited members, which another class shows.
GitHub hides the comments, and shows the text between them."""
"""A method or attribute in that text."""
ON_SITE = re.compile(r"<!-- on the site: (.*?) -> (\S+) -->")
"""A link whose target exists only on the site."""
CARDS = re.compile(r"<!-- cards on the site:\n(.*?)-->", re.DOTALL)
"""Such links with pictures, side by side. Each line is `title | target | image | text`."""
SETTING = re.compile(r"^\| (`[A-Z_]+`) \| (.*?) \| (.*) \|$", re.MULTILINE)
"""A row in the tables of settings."""
OUTSIDE = "repository/"
"""The site's folder for the files outside of docs/ that a page links to."""
SEARCH_WEIGHTS = {
    "repository/CHANGELOG.md": 0.4,
    "repository/CONTRIBUTING.md": 0.7,
    "operating/metrics.md": 0.7,
    "operating/performance.md": 0.85,
    "operating/upgrading.md": 0.8,
    "programming/commands.md": 0.85,
    "programming/reference": 0.7,
    "maintaining/": 0.6,
    "learning/lab.md": 0.7,
    "learning/lab-part-2": 0.5,
    "learning/paper.md": 0.7,
    "learning/playground.md": 0.7,
}
"""These pages mention many topics, but are seldom the best answer to a user's question. Other pages weigh 1."""


def on_config(config: MkDocsConfig) -> None:
    """Make the navigation from the index: a section for each of its tables."""
    index = Path(config.docs_dir, "README.md").read_text(encoding="utf-8")
    config.nav = [{"Home": "README.md"}]
    for heading, rows in re.findall(r"^\| (.*?) \|.*\n\|-.*\n((?:\|.*\n)+)", index, re.MULTILINE):
        pages = re.findall(r"^\| \[(.*?)\]\((.*?)\)", rows, re.MULTILINE)
        section = [{title: _uri(posixpath.normpath(f"docs/{link}"))} for title, link in pages]
        config.nav.append({heading: section})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the playground, the lab, the redirects, and a page for each linked file. Point the links there."""
    try:
        for folder, contents in (("playground", site_files()), ("lab", lab_files())):
            for path, content in contents.items():
                files.append(File.generated(config, f"{folder}/{path}", content=content))
    except BuildError as error:
        raise PluginError(str(error)) from None
    for old_page, targets in read_redirects(Path(config.docs_dir)).items():
        if old_page not in files.src_uris and not old_page.startswith(OUTSIDE):  # these pages are added below
            files.append(File.generated(config, f"{folder_of(old_page)}/index.html", content=redirect_page(targets)))
    root = Path(config.docs_dir).parent
    pending = [(f"docs/{page.src_uri}", page) for page in files.documentation_pages()]

    def relinked(source: str, link: str) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), link))
        if not (root / target).is_file():
            return link  # MkDocs reports it
        if _uri(target) not in files.src_uris:
            page = File.generated(config, _uri(target), content=_as_page(root, target))
            files.append(page)
            if target.endswith(".md"):
                pending.append((target, page))
        return posixpath.relpath(_uri(target), posixpath.dirname(_uri(source)) or ".")

    while pending:
        source, page = pending.pop()
        text = LINK.sub(lambda link, source=source: relinked(source, link[0]), page.content_string)
        text = CARDS.sub(_cards, text)
        page.content_string = DIRECTIVE.sub(_directive, ON_SITE.sub(r"**[\1](\2)**", text))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, **_: object) -> str:
    """Set the page's weight in the search, and adapt the home page and the settings to the site."""
    # Front matter could set the weight too, but GitHub would display it.
    for prefix, weight in SEARCH_WEIGHTS.items():
        if page.file.src_uri.startswith(prefix):
            page.meta["search"] = {"boost": weight}
    if page.file.src_uri == "README.md":
        return _home_page(markdown, config.repo_url)
    if page.file.src_uri == "operating/settings.md":
        return _settings_as_sections(markdown)
    return markdown


def on_post_page(html: str, page: Page, config: MkDocsConfig) -> str:
    """Redirect the headings that have left this page, and tell the copy buttons what to copy."""
    html = with_text_to_copy(html)
    targets = read_redirects(Path(config.docs_dir)).get(page.file.src_uri, {})
    if targets:
        html = html.replace("</head>", f"{redirect_script(targets)}</head>", 1)
    return on_post_template(html)


def on_post_template(html: str, **_: object) -> str:
    """Keep the theme from asking GitHub for the repository's stars: the site loads nothing from other hosts."""
    return html.replace(' data-md-component="source"', "")


def on_env(_env: object, files: Files, **_: object) -> None:
    """Append site_search.js to the theme's search worker."""
    [worker] = (file for file in files if re.fullmatch(r"assets/javascripts/workers/search\..*\.js", file.src_uri))
    worker.content_string += "\n;" + Path(__file__).with_name("site_search.js").read_text(encoding="utf-8")


def _home_page(markdown: str, repository: str | None) -> str:
    """Leave out the contents, which the menu shows, and link the repository if its address is known."""
    markdown = markdown.partition("\n## Contents\n")[0]
    return markdown.replace("the repository", f"[the repository]({repository})", 1) if repository else markdown


def _settings_as_sections(markdown: str) -> str:
    """Give each setting a heading, so that links and the search can lead to it."""
    markdown = markdown.replace("| setting | default | meaning |\n|---|---|---|\n", "")
    return SETTING.sub(lambda row: f"#### {row[1]}\n\nDefault: **{row[2] or 'empty'}**\n\n{row[3]}\n", markdown)


def _cards(comment: re.Match[str]) -> str:
    cards = [
        f"- **[{title}]({target})**\n\n    {text}\n\n    [![{title}]({image})]({target})\n\n"
        for title, target, image, text in (line.split(" | ") for line in comment[1].splitlines())
    ]
    return f'<div class="grid cards" markdown>\n\n{"".join(cards)}</div>'


def _directive(comment: re.Match[str]) -> str:
    name, *members = comment[1].removesuffix(" --own").split()
    options = {"merge_init_into_class": name.endswith("()")} | ({"members": members} if members else {})
    if comment[1].endswith(" --own"):
        options["inherited_members"] = False
    return f"::: {name.removesuffix('()')}\n    options: {options}\n"


def _uri(path: str) -> str:
    """Return the place in the site of a file of the repository."""
    if path.startswith("docs/"):
        return path.removeprefix("docs/")
    return OUTSIDE + path.lstrip(".") + ("" if path.endswith(".md") else ".md")


def _as_page(root: Path, path: str) -> str:
    text = (root / path).read_text(encoding="utf-8")
    if path.endswith(".md"):
        return text
    language = Path(path).suffix[1:] or "text"
    return f"---\nsearch: {{exclude: true}}\n---\n# `{path}`\n\n````{language}\n{text}\n````\n"
