"""The shell of the program `raftkv`: reads lines at a prompt, parses them as commands, and runs them."""
