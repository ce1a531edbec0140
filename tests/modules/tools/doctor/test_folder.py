"""Each difference between the folder and the cluster is named, with its fix."""

import pytest

from raftkv.tools.doctor.folder_checks import differences


def fixes(members, revoked_at=0):
    *machines, removed = ({"id": id, "name": f"kv{id}", "peer_address": f"kv{id}:2380"} for id in (1, 2, 3))
    issued = [{"holder": "raftkv.member-3", "revoked_at": revoked_at}]
    description = {"form": "systemd", "members": machines, "removed": [removed], "issued": issued}
    return [each.mend for each in differences(description, members)]


def test_folder_that_fits_has_no_finding():
    assert fixes({1: "KV1:2380", 2: ""}, revoked_at=1) == []


@pytest.mark.parametrize(
    ("members", "revoked_at", "fix"),
    [
        ({1: ""}, 1, "--remove kv2"),
        ({1: "", 2: "", 3: ""}, 0, "--add kv3"),
        ({1: "", 2: ""}, 0, "--remove 3"),
        ({1: "", 2: "", 4: ""}, 1, "MEMBER REMOVE 4"),
        ({1: "", 2: "elsewhere:2380"}, 1, "--move"),
    ],
)
def test_difference_is_named_with_its_fix(members, revoked_at, fix):
    [found] = fixes(members, revoked_at)
    assert fix in found
