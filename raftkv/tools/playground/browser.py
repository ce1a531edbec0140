"""The playground's session for the static page, which calls it through Pyodide (page/static.js). Arguments and results
are text.
"""

import json

from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.session import PlaygroundSession


class BrowserSession:
    def __init__(self) -> None:
        self._session = PlaygroundSession()

    def view(self, known: str) -> str:
        return json.dumps(self._session.view(**json.loads(known)))

    def link(self) -> str:
        """Return the text of a link to the present moment; empty if the run is too long."""
        try:
            return self._session.link()
        except ActionError:
            return ""

    def save(self) -> str:
        return json.dumps(self._session.save())

    def restore(self, saved: str) -> bool:
        """Continue the session that `save` has returned before a reload. Returns whether this version can read it."""
        try:
            self._session.restore(json.loads(saved))
        except ActionError, ValueError, TypeError:
            return False
        return True

    def act(self, action: str) -> str:
        try:
            self._session.act(json.loads(action))
        except ActionError as error:
            return json.dumps({"error": str(error)})
        return "{}"
