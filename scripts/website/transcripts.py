"""Makes the copy button of a transcript copy only the input, without the prompts and the output."""

import doctest
import html
import re

CODE_BLOCK = re.compile(r'<div class="[^"]*\bhighlight\b[^"]*"(?=><pre>(.*?)</pre>)', re.DOTALL)
SHELL_COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)", re.MULTILINE)


def input_of(code: str) -> str | None:
    """Return what the user types in a transcript of Python or a shell; None if the code is not a transcript."""
    if code.startswith(">>> "):
        sources = [example.source for example in doctest.DocTestParser().get_examples(code)]
        # At Python's prompt, only an empty line ends a block.
        return "".join(source + "\n" if source.count("\n") > 1 else source for source in sources).rstrip()
    if code.startswith("$ "):
        return "\n".join(SHELL_COMMAND.findall(code))
    return None


def with_text_to_copy(page: str) -> str:
    """Give each transcript in the HTML the attribute `data-copy`, which Material copies instead of the block's text."""

    def mark(block: re.Match[str]) -> str:
        typed = input_of(html.unescape(re.sub(r"<[^>]*>", "", block[1])))
        return block[0] if typed is None else f'{block[0]} data-copy="{html.escape(typed)}"'

    return CODE_BLOCK.sub(mark, page)
