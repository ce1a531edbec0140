"""Drives a headless Chromium over its DevTools protocol, through two pipes: without a port or a further package."""

import base64
import itertools
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from fcntl import F_DUPFD, fcntl
from pathlib import Path
from typing import Any, Self

PROGRAM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)

_SECONDS_MAX = 60.0
_OPTIONS = (
    *("--headless", "--remote-debugging-pipe", "--disable-gpu", "--no-first-run", "--hide-scrollbars"),
    # It would look for updates and for Google's services.
    *("--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"),
    "--js-flags=--expose-gc",
)
_START = (
    "import os, sys; os.dup2(int(sys.argv[1]), 3); os.dup2(int(sys.argv[2]), 4); os.execv(sys.argv[3], sys.argv[3:])"
)
"""Chromium reads commands from descriptor 3, and writes to 4."""


class ScriptError(AssertionError):
    """A JavaScript expression has thrown an exception."""


class Browser:
    """A browser with a profile of its own. A context manager."""

    def __init__(self) -> None:
        assert PROGRAM, "Chromium is not installed"
        self._profile = tempfile.TemporaryDirectory(prefix="raftkv-browser-", ignore_cleanup_errors=True)
        commands, self._to_browser = os.pipe()
        self._from_browser, responses = os.pipe()
        theirs = [fcntl(fd, F_DUPFD, 10) for fd in (commands, responses)]
        options = [*_OPTIONS, f"--user-data-dir={self._profile.name}"]
        if os.geteuid() == 0:
            options.append("--no-sandbox")  # as root it starts only so
        self._process = subprocess.Popen(
            [sys.executable, "-S", "-c", _START, *map(str, theirs), PROGRAM, *options],
            pass_fds=theirs,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for fd in (commands, responses, *theirs):
            os.close(fd)
        self._numbers = itertools.count(1)
        self._rest = b""
        self._pages: dict[str, Page] = {}
        self._blank: list[Page] = []
        """Closed pages that can be used again: to make one takes a second of CPU time."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:  # killed, it would leave processes that still write to the profile
            self.call("Browser.close")
            self._process.wait(10)
        except AssertionError, OSError, subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._to_browser)
        os.close(self._from_browser)
        self._profile.cleanup()

    def page(self, **settings: Any) -> Page:
        """A blank page with cookies of its own; the settings are those of `Page.emulate`."""
        if self._blank:
            page = self._blank.pop()
            page.errors = []
            page.emulate(**settings)
            return page
        context = self.call("Target.createBrowserContext")["browserContextId"]
        target = self.call("Target.createTarget", url="about:blank", browserContextId=context)["targetId"]
        session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self._pages[session] = Page(self, session, context)
        for domain in ("Page", "Runtime", "Log"):
            page.call(f"{domain}.enable")
        page.emulate(**settings)
        return page

    def call(self, method: str, session: str = "", seconds: float = _SECONDS_MAX, **parameters: Any) -> Any:
        """The response to a command. What the pages report meanwhile goes to them."""
        number = next(self._numbers)
        command = {"id": number, "method": method, "params": parameters} | ({"sessionId": session} if session else {})
        os.write(self._to_browser, json.dumps(command).encode() + b"\0")
        deadline = time.monotonic() + seconds
        while True:
            message = self._read(deadline)
            if message.get("id") == number:
                assert "error" not in message, f"{method}: {message['error']}"
                return message["result"]

    def _read(self, deadline: float) -> dict[str, Any]:
        while b"\0" not in self._rest:
            readable, _, _ = select.select([self._from_browser], [], [], max(0.0, deadline - time.monotonic()))
            assert readable, "Chromium does not respond"
            received = os.read(self._from_browser, 1 << 20)
            assert received, "Chromium has ended"
            self._rest += received
        text, _, self._rest = self._rest.partition(b"\0")
        message: dict[str, Any] = json.loads(text)
        if page := self._pages.get(message.get("sessionId", "")):
            page.note(message)
        return message


class Page:
    def __init__(self, browser: Browser, session: str, context: str) -> None:
        self._browser = browser
        self._session = session
        self._context = context
        self.errors: list[str] = []
        """What the console shows as errors: exceptions, refused requests, violations of the security policy."""
        self.expected_error = ""
        """A text that an error may contain without being noted."""
        self._has_left_the_disk = False

    def call(self, method: str, **parameters: Any) -> Any:
        return self._browser.call(method, self._session, **parameters)

    def note(self, message: dict[str, Any]) -> None:
        parameters = message.get("params", {})
        match message.get("method"):
            case "Runtime.exceptionThrown":
                details = parameters["exceptionDetails"]
                self.errors.append(details.get("exception", {}).get("description") or details["text"])
            case "Runtime.consoleAPICalled" if parameters["type"] in ("error", "assert", "warning"):
                self.errors.append(" ".join(str(value.get("value")) for value in parameters["args"]))
            case "Log.entryAdded" if parameters["entry"]["level"] in ("error", "warning"):
                entry = parameters["entry"]
                if not self.expected_error or self.expected_error not in entry["text"]:
                    self.errors.append(f"{entry['text']} {entry.get('url', '')}")

    def close(self) -> None:
        if self._has_left_the_disk:  # it may have cookies, and requests that still fail
            self._browser.call("Target.disposeBrowserContext", browserContextId=self._context)
            return
        self.call("Emulation.setScriptExecutionDisabled", value=False)
        self.open("about:blank")
        self._browser._blank.append(self)

    def emulate(
        self, width: int = 1280, height: int = 900, dark: bool = False, still: bool = False, scale: float = 1
    ) -> None:
        """Sets the size of the window, and what the reader prefers: dark colours, no motion."""
        self.call(
            "Emulation.setDeviceMetricsOverride",
            **{"width": width, "height": height, "deviceScaleFactor": scale, "mobile": width < 600},
        )
        wishes = {
            "prefers-color-scheme": "dark" if dark else "light",
            "prefers-reduced-motion": "reduce" if still else "no-preference",
        }
        features = [{"name": name, "value": value} for name, value in wishes.items()]
        self.call("Emulation.setEmulatedMedia", features=features)
        self.wait_for_frame()

    def open(self, address: str) -> None:
        """Returns when the scripts of the document have run."""
        self._has_left_the_disk |= address.startswith("http")
        assert "errorText" not in self.call("Page.navigate", url=address), address
        self.wait_for("document.readyState === 'complete'")

    def run(self, expression: str, seconds: float = _SECONDS_MAX) -> Any:
        """The JSON value of a JavaScript expression, or of what its promise gives."""
        response = self.call(
            "Runtime.evaluate", seconds=seconds, expression=expression, returnByValue=True, awaitPromise=True
        )
        if "exceptionDetails" in response:
            raise ScriptError(response["exceptionDetails"])
        return response["result"].get("value")

    def wait_for(self, expression: str, seconds: float = _SECONDS_MAX) -> Any:
        """The value of the expression as soon as it is true. Until then it may throw, as for a missing element."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                # A busy page, such as one that starts Pyodide, evaluates nothing meanwhile.
                if outcome := self.run(expression, max(seconds, _SECONDS_MAX)):
                    return outcome
            except ScriptError as error:
                outcome = error
            assert time.monotonic() < deadline, (
                f"after {seconds} s, {expression} gives {outcome!r}\n{self.run('document.body.innerText')}"
            )
            time.sleep(0.01)

    def wait_for_frame(self) -> None:
        """Parts of a page are drawn, or adapt to a new size, only when the browser renders the next frame."""
        self.run("new Promise(requestAnimationFrame).then(() => new Promise(requestAnimationFrame))")

    def press(self, key: str, modifiers: int = 0) -> None:
        """Presses a key such as Tab, Enter or ArrowDown."""
        codes = {
            "Tab": 9,
            "Enter": 13,
            " ": 32,
            "Escape": 27,
            "ArrowLeft": 37,
            "ArrowUp": 38,
            "ArrowRight": 39,
            "ArrowDown": 40,
        }
        text = {"Enter": "\r", " ": " "}.get(key, "")
        common = {"key": key, "code": key, "windowsVirtualKeyCode": codes[key], "modifiers": modifiers}
        self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **common)
        self.call("Input.dispatchKeyEvent", type="keyUp", **common)

    def screenshot(self, path: Path, whole: bool = True) -> None:
        image = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(image["data"]))
