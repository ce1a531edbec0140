"""Builds the site once for the tests of this folder."""

import shutil

import pytest

from tests.repository.manual.search import build_site


@pytest.fixture(scope="package")
def site(tmp_path_factory):
    pytest.importorskip("material", reason="the extra `docs` is not installed")
    if not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    directory = tmp_path_factory.mktemp("site")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("REPOSITORY_URL", "https://git.example.com/raftkv")
        build_site(directory)
    return directory
