"""The page is one document without external resources, and text of users or other sites can't run scripts in it."""

import json
import re

import pytest

from raftkv.server.web.document import document, security_headers
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize("kind", ["node", "playground", "recording"])
def test_the_document_loads_nothing_from_elsewhere(kind):
    html = document(kind)
    assert f'data-kind="{kind}"' in html
    assert re.findall(r"\{\{\w+\}\}", html) == []
    assert [link for link in re.findall(r'(?:src|href)="([^"]*)"', html) if not link.startswith("data:")] == []


def test_data_cannot_end_its_script_element():
    text = "</script><script>alert(1)</script><!--"
    html = document("recording", {"key": text}, data={"more": text})
    assert "alert(1)</script>" not in html
    data = re.search(r'<script type="application/json" id="data">(.*?)</script>', html)[1]
    assert json.loads(data).items() >= {"recording": {"key": text}, "data": {"more": text}}.items()


def test_only_the_scripts_of_the_document_may_run():
    html = document("node", scripts=["one()"])
    headers = security_headers(html)
    policy = headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; connect-src 'self'")
    assert "unsafe" not in policy
    assert len(re.findall("'sha256-", policy)) == len(re.findall("<script>|<style>", html))
    assert "frame-ancestors 'none'" in policy
    assert headers["X-Content-Type-Options"] == "nosniff"
