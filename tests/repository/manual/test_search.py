"""The site's search shows the answer among its first three results."""

import dataclasses
from pathlib import Path

import pytest

from raftkv.server.config import NodeConfig
from tests.repository.manual.search import read_questions, search
from tests.support.long_tests import slow_test

pytestmark = [slow_test, pytest.mark.timeout(600)]


def test_terms_identifiers_messages_and_unfinished_words_are_found(site):
    terms = read_questions(Path(__file__).with_name("terms.txt"))
    assert len(terms) >= 30
    missed = {
        term: results
        for term, results in search(site, list(terms)).items()
        if not any(result.is_among(terms[term]) for result in results)
    }
    assert missed == {}


def test_name_of_a_setting_finds_its_definition_first(site):
    names = {field.name.upper(): field.name.upper() for field in dataclasses.fields(NodeConfig)}
    names |= {"lease_duration": "LEASE_DURATION", "RAFTKV_LEASES": "LEASES"}
    assert {query: results[0].title for query, results in search(site, list(names)).items()} == names


def test_query_without_a_known_word_finds_nothing(site):
    queries = ["", "?", "--", "xyzzy", "__proto__"]
    assert search(site, queries) == {query: [] for query in queries}
