"""Makes a sample of the folders of `raftkv setup`: `python tests/modules/tools/deploy/make_sample.py VERSION`.

It writes samples/folders-VERSION.tar.xz, with a folder of each form. Each has an application and an added machine; from
format 2 on also a further name and a revoked certificate. Their keys protect nothing. For an earlier release, put its
code on PYTHONPATH.
"""

import json
import os
import sys
import tarfile
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from raftkv.tools.deploy import apps, setup
from raftkv.tools.deploy.folder import FORMS, read_description, write_description

SAMPLES = Path(__file__).resolve().parent / "samples"
CLUSTER_ID = "ab" * 16


def host(form, id):
    return f"kv-{id - 1}" if form == "kubernetes" else f"127.0.0.{id}"


def write_folder(form):
    admin = Path(form, "admin")
    assert setup.main([form, *(host(form, id) for id in (1, 2, 3)), "--for", form, "--days", "730"]) == 0
    write_description(admin, replace(read_description(admin), cluster_id=CLUSTER_ID))  # as `raftkv init` does
    with (
        patch.object(apps, "Client"),
        patch.object(apps, "_Application"),
        patch.object(apps, "settings_for", return_value=""),
    ):
        assert apps.main(["add", "shop", "--quota", "1GiB", "--profile", str(admin)]) == 0
    assert setup.main([form, "--add", host(form, 4)]) == 0
    if json.loads((admin / "cluster.json").read_text())["format"] >= 2:
        assert setup.main([form, "--name", "lb.example"]) == 0
        assert setup.main([form, "--revoke", "shop"]) == 0


def without_owner(file):
    file.uid, file.gid, file.uname, file.gname = 0, 0, "", ""
    return file


def main(version):
    with tempfile.TemporaryDirectory() as scratch, patch("socket.getaddrinfo", side_effect=AssertionError("connects")):
        os.chdir(scratch)
        for form in FORMS:
            write_folder(form)
        with tarfile.open(SAMPLES / f"folders-{version}.tar.xz", "w:xz") as archive:
            for form in FORMS:
                archive.add(form, filter=without_owner)


if __name__ == "__main__":
    main(*sys.argv[1:])
