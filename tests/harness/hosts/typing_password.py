"""typing_password.py PASSWORD COMMAND...: runs the command at a terminal, and types the password at each prompt."""

import os
import pty
import sys
from contextlib import suppress


def main(password, *command):
    child, terminal = pty.fork()
    if child == 0:
        os.execvp(command[0], command)
    output, prompts = b"", 0
    with suppress(OSError):  # Linux reports the end of a terminal as an error
        while piece := os.read(terminal, 4096):
            output += piece
            os.write(1, piece.replace(b"\r", b""))
            if output.count(b"[sudo] password for") > prompts:
                prompts += 1
                os.write(terminal, f"{password}\n".encode())
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
