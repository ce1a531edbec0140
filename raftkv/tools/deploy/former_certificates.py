"""Keeps the certificates of a removed application away from a new one with the same name.

A node takes the common name of a certificate for its user, so such a certificate would get the new application's data.
"""

from pathlib import Path

from raftkv.client.access.layout import PROFILE_KEY
from raftkv.client.client import Client
from raftkv.tools.certificates import key_id
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import CLIENT_CA, Description, app_folder, read_certificates, read_key
from raftkv.tools.doctor.certificates import ask_members


def check_former_certificates(admin: Path, cluster: Description, name: str, client: Client) -> list[str]:
    """Raise Failed if an earlier certificate could log in as this user, which does not exist yet. Returns warnings.

    An application that still has its profile is the same one, which the cluster has lost in a restore.
    """
    trusted = {key_id(ca) for ca in read_certificates(admin / f"{CLIENT_CA}.pem")}
    issued = [each for each in cluster.issued if each.holder == name and each.issuer in ("", *trusted)]
    valid_keys = {each.key for each in issued if not each.revoked_at}
    folder = app_folder(admin, name)
    key = read_key(folder / PROFILE_KEY)
    revoke = f"`raftkv setup DIR --revoke {name}` and `raftkv apply DIR`"
    if valid_keys and (key is None or key_id(key) not in valid_keys):
        raise Failed(
            f"the certificates of a former application {name} would give access to the new one; first revoke them "
            f"with {revoke}, or choose another name"
        )
    revoked = {int(each.serial, 16) for each in issued if each.revoked_at}
    for member in ask_members(client) if revoked else ():
        if member.for_clients and not revoked <= (member.for_clients.revoked or set()):
            raise Failed(
                f"{member.name} still accepts the revoked certificates of {name}; first install the revocation list "
                "with `raftkv apply DIR`, and check it with `raftkv doctor`"
            )
    kept = f"all copies of {folder} have access to {name} again; if this is another application, run {revoke}"
    return [kept] if valid_keys else []
