"""Renders the Helm chart, and stands in for cert-manager."""

import json
import shutil
import subprocess

import pytest
import yaml
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.support.processes import ROOT

CHART = ROOT / "deploy/helm"
HELM = shutil.which("helm", path=ROOT / ".venv-clients/helm/bin") or shutil.which("helm")
needs_helm = pytest.mark.skipif(not HELM, reason="needs Helm: run scripts/install_clients.sh")
_USAGES = {"client auth": ExtendedKeyUsageOID.CLIENT_AUTH, "server auth": ExtendedKeyUsageOID.SERVER_AUTH}


def helm(*words, **values):
    """Run a command of Helm that needs no Kubernetes, for the namespace `staging`."""
    command = [HELM, *map(str, words), "--namespace", "staging", "--values", "-"]
    given = json.dumps({"image": "raftkv", **values})
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False)


def rendered(kubernetes="1.34.0", **values):
    """(kind, name) -> that object."""
    done = helm("template", "kv", CHART, "--kube-version", kubernetes, **values)
    assert done.returncode == 0, done.stderr
    return by_name(done.stdout)


def by_name(manifest):
    return {(part["kind"], part["metadata"]["name"]): part for part in yaml.safe_load_all(manifest) if part}


def issue(authority, certificate, folder):
    """Write the files of the Secret that a Certificate asks for. Like cert-manager, it does not backdate them."""
    spec = certificate["spec"]
    usages = [_USAGES[each] for each in spec["usages"] if each != "digital signature"]
    days = int(spec["duration"].removesuffix("h")) / 24
    files = authority.issue_aged(spec["commonName"], 0, days, spec.get("dnsNames", ()), usages)
    return authority.write_secret(folder, files)
