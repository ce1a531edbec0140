"""The login with which STATUS and DOCTOR work while the cluster has no leader.

An ordinary login needs a leader, since a member's own users may be out of date. If the call has `HEADER`, a member
without a leader, or with a stalled disk, checks the password by itself, and returns a token that is good only for the
method `Status`.
"""

from typing import Final

HEADER: Final = "raftkv-status-login"
TOKEN_PREFIX: Final = "status."
"""The beginning of a token that is good only for `Status`. No ordinary token has a dot."""
