"""The operating system and the terminal: clocks, timed waits, sockets, text files, shell quoting and progress."""
