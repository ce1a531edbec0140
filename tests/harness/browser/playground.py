"""Serves the playground in its two places, and takes its lessons in a browser."""

import re
import subprocess
import sys
import threading
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FAST = "raft.act({do: 'speed', percent: 100000})"
STATE_AT_REST = """(async () => {
    const lessons = document.getElementById("lessons");
    do await raft.act(); while (lessons.dataset.state === "running");
    return lessons.dataset.state;
})()"""


@contextmanager
def local_command():
    """Yields the address of the page."""
    words = [sys.executable, str(ROOT / "client.py"), "playground", "--no-browser"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as program:
        try:
            yield next(found[0] for line in program.stdout if (found := re.search(r"http://\S+", line)))
        finally:
            program.terminate()


@contextmanager
def static_server(directory, before_response=lambda path: None):
    """Yields the address of the directory, and a list of the paths that have been fetched."""
    fetched = []

    class Handler(SimpleHTTPRequestHandler):
        def do_GET(self):
            before_response(self.path)
            super().do_GET()

        def log_message(self, *_):
            fetched.append(self.path)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=directory)) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", fetched
        finally:
            server.shutdown()


def take_course(page):
    """From the first screen on, press nothing but Enter. Yields the state of the lesson at each stop."""
    page.run(FAST)
    page.run("document.activeElement.blur()")
    page.press("Enter")
    while state := page.run(STATE_AT_REST):
        assert state != "astray", page.run("document.body.innerText")
        assert page.run("document.activeElement.matches('#lessons .main')")
        yield state
        page.press("Enter")
