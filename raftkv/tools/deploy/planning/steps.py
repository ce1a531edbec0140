"""The steps that apply a change of the folder to the cluster."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from raftkv.tools.deploy.folder import Machine


class Action(StrEnum):
    """A kind of step. Its value is its text in the plan."""

    PREPARE = "install the wanted version, without starting it"
    BACK_UP = "make a backup, which is kept until you delete it"
    START = "install its folder, and start the node"
    INSTALL = "install its folder"
    INSTALL_PARTLY = "install its folder, except the node's settings"
    RESTART = "install its folder, and restart the node"
    ADD = "add it as member {id}"
    AWAIT_VOTE = "wait until it is a voter"
    REMOVE = "remove member {id} from the cluster"
    REVOKE = "revoke its certificates"
    UNINSTALL = "uninstall the node, and keep its data"


INSTALLING: Final = (Action.START, Action.INSTALL, Action.INSTALL_PARTLY, Action.RESTART)


@dataclass(frozen=True, slots=True)
class Step:
    """An action for one machine, with the changes that the plan shows below it."""

    action: Action
    machine: Machine
    changes: tuple[str, ...] = field(default=(), compare=False)
    leaves_outdated_node: bool = field(default=False, compare=False)
    """Whether the node still needs a restart after this installation. The node may be broken until that restart, so the
    step does not wait for it to serve."""
    resumes_upgrade: bool = field(default=False, compare=False)
    """Whether a member already runs the new version, so that this backup does not predate the upgrade."""

    def __str__(self) -> str:
        return f"{self.machine.name}: {self.action.format(id=self.machine.id)}"
