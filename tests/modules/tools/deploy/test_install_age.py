"""With install.sh, an old copy of the folder undoes no renewal, no revocation and no change of a CA."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from raftkv.tools.certificates import new_ca
from tests.support.long_tests import slow_test
from tests.support.setup_folders import FakeMachine, contents, set_up

pytestmark = slow_test
CA, OTHER_CA = new_ca("ours", 100), new_ca("other", 100)


def in_days(days):
    return datetime.now(UTC) + timedelta(days)


def signed(builder, ca=CA):
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def certificate(begin, end):
    name = CA.certificate.subject
    return signed(x509.CertificateBuilder(name, name, CA.key.public_key(), 1, in_days(begin), in_days(end)))


def revoking(*serials, ca=CA):
    entries = [x509.RevokedCertificateBuilder(each, in_days(0)).build() for each in serials]
    return signed(
        x509.CertificateRevocationListBuilder(ca.certificate.subject, in_days(0), in_days(9), [], entries), ca
    )


@pytest.fixture
def install(tmp_path):
    """Installs a copy of one folder, with some other files; None stands for a missing one. Returns the error."""
    set_up(tmp_path / "cluster", "kv-0")
    machine = FakeMachine(tmp_path / "machine")

    def run(files, *options):
        shutil.rmtree(copy := tmp_path / "copy", ignore_errors=True)
        shutil.copytree(tmp_path / "cluster/kv-0", copy)
        for name, content in files.items():
            if content is None:
                (copy / name).unlink()
            else:
                (copy / name).write_bytes(content)
        before, done = contents(machine.root), machine.install(copy, *options)
        assert done.returncode == done.stderr.count("\n")
        if done.returncode:
            assert contents(machine.root) == before
        else:
            assert contents(machine.root / "etc/raftkv", "*.pem") == contents(copy, "*.pem")
        return done.stderr

    return run


@pytest.mark.parametrize("name", ["server.pem", "peer.pem", "backup/client.pem", "ca.pem"])
def test_time_of_issue_decides_unless_forced(name, install):
    earlier, later = certificate(-20, 36500), certificate(-10, 5).replace(b"\n", b"\r\n")
    assert install({name: earlier}) == install({name: later}) == ""
    assert f"its {name} was issued earlier" in install({name: earlier})
    assert install({name: earlier}, "--force") == ""


def test_expired_or_damaged_certificate_never_replaces_a_valid_one(install):
    for end in -3, -2, 36500:
        assert install({"peer.pem": certificate(-20, end)}) == ""
    assert "peer.pem has expired" in install({"peer.pem": certificate(-10, -1)}, "--force")
    assert "peer.pem has no certificate" in install({"peer.pem": certificate(-10, 9)[:200]}, "--force")


@pytest.mark.parametrize("name", ["crl.pem", "peer-crl.pem"])
def test_revocation_stays_until_its_ca_is_dropped(name, install):
    first = revoking(ca=OTHER_CA)
    assert install({name: first + revoking(2**158)}) == ""
    assert "lacks a revocation" in install({})
    assert "lacks a revocation" in install({name: first + revoking(2**158 + 1, 7)}), "both copies have changed"
    assert install({name: revoking(*range(1, 50), 2**158)}) == ""
    assert install({name: first, "dropped-cas.pem": CA.certificate_pem()}) == ""


def test_backup_profile_has_a_revocation_list_if_the_folder_has_one(install, tmp_path):
    installed = tmp_path / "machine/etc/raftkv/backup/crl.pem"
    assert (install({}), installed.exists()) == ("", True)
    assert (install({"backup/crl.pem": None}), installed.exists()) == ("", False)


def test_machine_may_skip_the_steps_to_a_new_ca_but_not_go_back(install):
    old, new = CA.certificate_pem(), OTHER_CA.certificate_pem()
    assert install({"peer-ca.pem": old}) == ""
    assert "another member or cluster" in install({"peer-ca.pem": new}, "--force")
    assert install({"peer-ca.pem": new, "dropped-cas.pem": old}) == ""
    for trusted in old, new + old:
        assert "a CA that has been dropped" in install({"peer-ca.pem": trusted})
    assert install({"peer-ca.pem": old}, "--force") == ""
