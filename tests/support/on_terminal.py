"""Runs one of the project's programs with its standard input as its controlling terminal, so that Ctrl-C reaches it."""

import fcntl
import os
import runpy
import sys
import termios

from raftkv.tools.console import startup

if __name__ == "__main__":
    if os.getsid(0) != os.getpid():
        os.setsid()
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    del sys.argv[0]
    startup.prepare(sys.argv[0])
    runpy.run_path(sys.argv[0], run_name="__main__")
