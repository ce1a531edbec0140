"""Passwords and tokens stay out of logs, messages, dumps and metrics."""

import os
import re
import sys
import urllib.request

import pytest

from raftkv import Client
from tests.support.processes import ROOT, Cluster, run


@pytest.mark.builtin_transport  # asks for the metrics at the node's address
def test_secrets_are_shown_nowhere(tmp_path):
    password, wrong = "open sesame", "open barley"
    with Cluster(tmp_path, size=1, is_forked=True) as cluster:
        cluster.configure({"BCRYPT_COST": 4})
        node, address = cluster[1], cluster.addresses[0]
        node.start("--log-level", "debug")
        with Client([address]) as client:
            client.users.add("root", password)
            client.users.grant("root", "root")
            client.users.enable()
        environment = {**os.environ, "RAFTKV_USER": "root"}
        shown = []
        for given in (password, wrong):
            words = [sys.executable, str(ROOT / "client.py"), address, "SET", "k", "v"]
            shown.append(run(words, tmp_path, 30, env={**environment, "RAFTKV_PASSWORD": given}))
        assert [done.status for done in shown] == [0, 1]
        metrics = urllib.request.urlopen(f"http://{address}/metrics").read().decode()
        node.stop()
        dump = run([sys.executable, str(ROOT / "storage.py"), str(node.data_dir), "--full"], tmp_path, 30)
        text = "\n".join([node.whole_log, metrics, dump.stdout, *(done.stdout + done.stderr for done in shown)])
        data = b"".join(path.read_bytes() for path in node.data_dir.iterdir())
    assert "USER-ADD" in dump.stdout
    [hashed] = set(re.findall(rb"\$2[aby]\$04\$[./\w]{53}", data))
    assert [secret for secret in (password, wrong, hashed.decode()) if secret in text] == []
    assert password.encode() not in data
