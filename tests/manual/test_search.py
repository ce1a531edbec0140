"""The site's search shows the answer among its first three results."""

import shutil
from pathlib import Path

import pytest

from tests.manual.search import build_site, read_questions, search
from tests.support.long_tests import slow_test

pytestmark = [slow_test, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    pytest.importorskip("material", reason="the extra `docs` is not installed")
    if not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    directory = tmp_path_factory.mktemp("site")
    build_site(directory)
    return directory


def unanswered(site, name):
    questions = read_questions(Path(__file__).with_name(name))
    assert len(questions) >= 30
    return {
        question: results
        for question, results in search(site, list(questions)).items()
        if not any(result.is_among(questions[question]) for result in results)
    }


def test_at_least_57_of_60_questions_are_answered(site):
    missed = unanswered(site, "questions.txt")
    assert len(missed) <= 3, missed


def test_terms_identifiers_messages_and_unfinished_words_are_found(site):
    assert unanswered(site, "terms.txt") == {}


def test_query_without_a_known_word_finds_nothing(site):
    queries = ["", "?", "--", "xyzzy", "__proto__"]
    assert search(site, queries) == {query: [] for query in queries}
