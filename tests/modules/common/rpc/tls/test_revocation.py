"""Reading the serial numbers of revocation lists, without the package cryptography."""

from datetime import UTC, datetime

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.common.rpc.tls.files import PemFile, TlsError
from raftkv.common.rpc.tls.revocation import read_revoked
from raftkv.tools.certificates import new_ca, new_revocation_list

CA = new_ca("CA", 10)


def list_of(serials, encoding, year=2030):
    return new_revocation_list(CA, dict.fromkeys(serials, datetime(year, 1, 1, tzinfo=UTC))).public_bytes(encoding)


@pytest.fixture
def read(tmp_path):
    def read(data):
        (tmp_path / "crl").write_bytes(data)
        return read_revoked(PemFile("TLS_CRL", tmp_path / "crl"))

    return read


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
@pytest.mark.parametrize("year", [2030, 2060])  # later years have another type
@pytest.mark.parametrize("serials", [set(), {1, 128, 2**158}, {*range(1, 5000)}], ids=len)
def test_all_serial_numbers_are_read(read, serials, encoding, year):
    assert read(list_of(serials, encoding, year)) == serials


def test_list_may_have_headers(read):
    assert read(list_of([7], Encoding.PEM).replace(b"-----\n", b"-----\nComment: made-by hand\n\n", 1)) == {7}


def test_lists_may_be_joined_with_other_text_and_have_any_line_ends(read):
    data = b"a comment\n" + list_of([1], Encoding.PEM) + CA.certificate_pem() + list_of([2], Encoding.PEM)
    assert read(data.replace(b"\n", b"\r\n")) == {1, 2}


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
def test_every_truncation_is_refused(read, encoding):
    data = list_of([1, 2], encoding)
    for size in range(len(data) - 1):
        with pytest.raises(TlsError, match="no complete revocation list"):
            read(data[:size])


def test_list_that_lacks_a_line_is_refused(read):
    lines = list_of([1, 2], Encoding.PEM).splitlines(keepends=True)
    for number in range(len(lines)):
        with pytest.raises(TlsError, match="no complete revocation list"):
            read(b"".join(lines[:number] + lines[number + 1 :]))


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
def test_certificate_is_no_list(read, encoding):
    with pytest.raises(TlsError, match="no complete revocation list"):
        read(CA.certificate.public_bytes(encoding))
