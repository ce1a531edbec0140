"""Reads certificates and keys from files, and reads them again when the files change."""

import errno
import logging
import re
import ssl
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.common.rpc.tls.der import Fields, is_self_issued, issuer_of, parse_pem, subject_of
from raftkv.common.system.text_file import read_limited

_ENCRYPTED: Final = re.compile(rb"^-----BEGIN ENCRYPTED PRIVATE KEY-----|^Proc-Type: 4,ENCRYPTED", re.MULTILINE)
_HEADS: Final = {
    "certificate": re.compile(rb"^-----BEGIN (TRUSTED |X509 )?CERTIFICATE-----[ \t]*\r?\n", re.MULTILINE),
    "private key": re.compile(rb"^-----BEGIN ([A-Z]+ )*PRIVATE KEY-----[ \t]*\r?\n", re.MULTILINE),
}
"""How a PEM file names its contents."""
_JOINT: Final = re.compile(rb"-----END [A-Z0-9 ]+-----[ \t]*-----BEGIN ")
_KEY_MISMATCHES: Final = "KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"
"""OpenSSL's reasons if a key is not the certificate's. The last two mean that even its algorithm differs."""
_TOOLS: Final = {"certificate": "openssl x509", "private key": "openssl pkey"}
_STABLE: Final = 2
"""New files may be half written. So a failure to use them is logged only after this many attempts with the same
files."""


class TlsError(ValueError):
    """The TLS files or settings can't be used. The text is one line that names the file or setting, and what to do."""


class NotYetValid(TlsError):
    """The clock is behind the start of a certificate's validity, as it may be for a while after a boot."""


class HalfCopied(TlsError):
    """The files look as they do in the middle of a copy: one is incomplete, or the key is another certificate's."""


class PemFile(NamedTuple):
    name: str
    """The setting or argument that names the file."""
    path: Path
    is_optional: bool = False
    """Whether the file may be missing, as a profile's revocation list may."""


class Pair(NamedTuple):
    """A certificate, with those of its intermediate CAs, and its key."""

    certificate: PemFile
    key: PemFile


def add_pair(context: ssl.SSLContext, pair: Pair) -> None:
    """Let connections present the certificate. Raises TlsError."""
    certificate, key = pair
    _check(certificate, "certificate")
    _check(key, "private key")
    try:
        context.load_cert_chain(certificate.path, key.path, lambda: "")
    except ssl.SSLError as error:
        _check_joints(certificate)
        _check_joints(key)
        if error.reason in _KEY_MISMATCHES:
            _check_order(certificate)
            text = f"the key does not belong to the certificate in {certificate.path}; name the key made for it"
            raise wrong(key, text, HalfCopied) from None
        if error.reason in (None, "PEM_LIB"):
            raise wrong(certificate, f"this file or {key.path} is damaged; copy both files again", HalfCopied) from None
        raise wrong(certificate, f"{reason_of(error)}; make another certificate") from None
    except OSError as error:
        raise _unreadable(certificate, error) from None


def add_ca_certs(context: ssl.SSLContext, ca_certs: PemFile) -> None:
    """Accept a peer's certificate if one of these CAs has signed it. Raises TlsError."""
    _check(ca_certs, "certificate")
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # else OpenSSL trusts an intermediate only with its root
    try:
        context.load_verify_locations(ca_certs.path)
    except ssl.SSLError as error:
        _check_joints(ca_certs)
        raise wrong(ca_certs, f"{reason_of(error)}; copy the file again", HalfCopied) from None
    except OSError as error:
        raise _unreadable(ca_certs, error) from None


def _check(file: PemFile, kind: str) -> None:
    """Raises TlsError if the file obviously does not contain what it should."""
    try:
        if not file.path.is_file():
            missing = "is not a file" if file.path.exists() else "does not exist"
            raise wrong(file, f"{missing}; name a file with a {kind} in PEM format")
    except OSError as error:
        raise _unreadable(file, error) from None
    data = read(file)
    if kind == "private key" and _ENCRYPTED.search(data):
        fix = f"decrypt it: openssl pkey -in {file.path} -out NEW_FILE"
        raise wrong(file, f"the key is encrypted, and raftkv can't ask for its password; {fix}")
    if _HEADS[kind].search(data):
        return
    _check_joints(file)
    other = next((other for other, head in _HEADS.items() if head.search(data)), None)
    if other is not None:
        raise wrong(file, f"has a {other}, but no {kind}; name a file with a {kind}")
    if data.startswith(b"0"):  # in DER, every certificate and key begins with this byte
        fix = f"{_TOOLS[kind]} -inform DER -in {file.path} -out NEW_FILE"
        raise wrong(file, f"is in DER format; convert it: {fix}")
    if b"-----BEGIN" in data.replace(b"\0", b""):
        raise wrong(
            file,
            f"has no {kind}, or has it in another encoding or with other line ends; name another file, or save this "
            "one as plain ASCII text",
        )
    raise wrong(
        file, f"has no {kind} in PEM format (-----BEGIN ...); name another file", TlsError if data else HalfCopied
    )


def _check_joints(file: PemFile) -> None:
    """Raises TlsError if the file was joined from files of which one did not end with a newline."""
    if _JOINT.search(read(file)):
        raise wrong(file, "two PEM blocks are joined without a newline; insert one before each -----BEGIN")


def _check_order(file: PemFile) -> None:
    """Raises TlsError if the file begins with the CA of one of its other certificates."""
    chain = parse_pem(read(file))
    if any(issuer_of(each) == subject_of(chain[0]) and not is_self_issued(each) for each in chain[1:]):
        raise wrong(file, "the chain is in the wrong order; put the key's own certificate first, and then its CAs")


def read(file: PemFile) -> bytes:
    """Return the contents of a file. Raises TlsError."""
    try:
        return read_limited(file.path)
    except OSError as error:
        raise (wrong(file, str(error.strerror)) if error.errno == errno.EFBIG else _unreadable(file, error)) from None


def wrong(file: PemFile, text: str, kind: type[TlsError] = TlsError) -> TlsError:
    return kind(f"{file.name}: {file.path}: {text}")


def _unreadable(file: PemFile, error: OSError) -> TlsError:
    return wrong(file, f"cannot be read: {error.strerror}; let this program's user read it")


def reason_of(error: ssl.SSLError) -> str:
    return (error.reason or "damaged").lower().replace("_", " ")


class Pem(NamedTuple):
    """The contents of the files, for a transport that does TLS itself."""

    ca_certs: bytes | None
    key: bytes | None
    certificate: bytes | None


type Note = Callable[[int, str], None]
"""Gets a level of `logging`, and a line for the log."""


class Reloading[T]:
    """SSL contexts that are created again when their files change. Open connections keep the old ones. If the new files
    can't be used, for example because only one of them is written yet, the old contexts stay in use."""

    def __init__(
        self,
        create: Callable[[], T],
        files: Iterable[PemFile],
        note: Note = lambda level, line: None,
        create_early: Callable[[], T] | None = None,
        inherited: Reloading[T] | None = None,
    ) -> None:
        """`create` reads the files and returns the contexts, or raises TlsError. `note` gets a line for the log when
        the files have changed. `create_early` is like `create`, but ignores the clock. It is used only at the start, if
        the files are not yet valid. On a reload, keeping the old contexts is the better choice. `inherited` is the
        `Reloading` of the parent process, whose contexts are used if the files are being copied."""
        self._create = create
        self._files = [*files]
        self._note = note
        self._used = self._failed = self._stamp()
        """The `_stamp` of the files in use, and that of the last files that could not be used."""
        self._failures = 0
        self._lock = threading.Lock()
        self.check: Callable[[T], None] = lambda new: None
        """Raises TlsError if new contexts must not be used."""
        self.warning = ""
        """A warning for the log if the first files were used although they are not yet valid; else empty."""
        self.refusal = ""
        """Why the files now on disk are not used; empty if they are in use."""
        self._certificates: dict[PemFile, tuple[Fields, ...]]
        self._contents: dict[PemFile, bytes]
        try:
            self.current: T = create()
        except NotYetValid as error:
            if create_early is None:
                raise
            self.current = create_early()
            self.warning = str(error)
        except HalfCopied:
            if inherited is None:
                raise
            self.current = inherited.current
            self._certificates = inherited._certificates
            self._used = []
            self._contents = inherited._contents
            return
        self._contents, self._certificates = self._read()

    def certificates(self, file: PemFile) -> tuple[Fields, ...]:
        """Return the certificates that the file had when `current` was created."""
        return self._certificates[file]

    def pem(self, ca_certs: PemFile | None, pair: Pair | None) -> Pem:
        """Return the contents that these files had when `current` was created. Their present contents may be unchecked,
        or half copied."""
        contents = self._contents
        files = ca_certs, pair and pair.key, pair and pair.certificate
        return Pem(*(contents[file] if file else None for file in files))

    def _read(self) -> tuple[dict[PemFile, bytes], dict[PemFile, tuple[Fields, ...]]]:
        """Return the contents of each file that is not optional, and the certificates in it."""
        contents = {file: read(file) for file in self._files if not file.is_optional}
        return contents, {file: parse_pem(data) for file, data in contents.items()}

    def _stamp(self) -> list[tuple[int, ...]]:
        stamp: list[tuple[int, ...]] = []
        for file in self._files:
            try:
                status = file.path.stat()
                stamp.append((status.st_mtime_ns, status.st_size, status.st_ino, status.st_ctime_ns))
            except OSError as error:
                stamp.append((error.errno or 0,))
        return stamp

    def refresh(self) -> None:
        """Create the contexts again if a file has changed."""
        with self._lock:
            self._refresh()

    def _refresh(self) -> None:
        stamp = self._stamp()
        if stamp == self._used:
            self._failed = stamp
            self.refusal = ""
            return
        # Try failed files again even if they have not changed: the certificate may become valid later.
        if stamp != self._failed:
            self._failed = stamp
            self._failures = 0
        names = ", ".join(file.name for file in self._files)
        try:
            new = self._create()
            self.check(new)
            contents, certificates = self._read()
        except TlsError as error:
            self._failures += 1
            if self._failures == _STABLE:
                self.refusal = str(error)
                self._note(logging.WARNING, f"keeps the old TLS files: {error}")
        else:
            if self._stamp() != stamp:
                return  # the files have changed again, so `new` and `certificates` may not match
            # Set the certificates before `current`: as soon as a handshake can succeed with a new CA, `certificates`
            # must include that CA.
            self._certificates = certificates
            self._contents = contents
            self.current = new
            self._used = stamp
            self.refusal = ""
            self._note(logging.INFO, f"uses the new TLS files ({names})")
