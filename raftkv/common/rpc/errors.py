"""The one type of error with which a call or a request fails, from the state machine to the transport."""

from typing import Final, NamedTuple

from raftkv.common.rpc import StatusCode

TRAILER: Final = "call-effect"
"""The name of the trailer that carries `RpcError.had_no_effect`. Its value is `none` if that is true, else
`unknown`."""
_NO_EFFECT: Final = "; nothing has been done"
"""Says in the details that a call had no effect, for people."""


class Refusal(NamedTuple):
    """Why a server does not accept a connection."""

    reason: str = ""
    """Empty if the server accepts the connection."""
    attachment: bytes = b""
    """Data for the calling program, which gets it in a trailer."""


class RpcError(Exception):
    """A gRPC status. It is raised, or passed to a callback in place of a response. An outgoing call ends with one even
    if it has succeeded: then the code is OK.

    Known errors are constants (protocol/errors.py, services/failures.py). Code tells them apart by `kind`, never by
    `details`. Raise `CONSTANT.new()`: a constant that is raised itself would keep every traceback for ever."""

    def __init__(self, code: StatusCode, details: str, number: int = 0, *, had_no_effect: bool = False) -> None:
        super().__init__(details)
        self.code = code
        self.details = details
        self.number = number
        """The number under which the state machine stores the error as a result; 0: it is never stored."""
        self.had_no_effect = had_no_effect
        """Whether the call may be repeated because it has certainly had no effect. The code can't say this: UNAVAILABLE
        and RESOURCE_EXHAUSTED also end calls that were carried out in part."""
        self.denial = ""
        """Set if the caller was not authorized: the explanation for clients that do not expect etcd's exact text."""
        self.attachment = b""
        """`Refusal.attachment`, if the server has refused the connection."""
        self._kind: RpcError | None = None

    @property
    def kind(self) -> RpcError:
        """The constant from which this error was made, or the error itself."""
        return self._kind or self

    @property
    def status(self) -> int:
        """The number of `code`."""
        return self.code.value[0]

    def new(self, code: StatusCode | None = None, details: str = "", denial: str = "") -> RpcError:
        """Return an error of the same kind, with another code or other details if they are given."""
        error = RpcError(code or self.code, details or self.details, self.number, had_no_effect=self.had_no_effect)
        error._kind = self.kind
        error.denial = denial
        return error


def no_effect(code: StatusCode, reason: str, advice: str = "") -> RpcError:
    return RpcError(code, f"{reason}{_NO_EFFECT}{advice and ': '}{advice}", had_no_effect=True)


def reason_and_advice(details: str) -> tuple[str, str]:
    """Split the details of a `no_effect` error into the reason and the advice, for a message that describes the effect
    in its own words. The advice begins with a colon."""
    reason, _, advice = details.partition(_NO_EFFECT)
    return reason, advice
