"""The operating system and the terminal: clocks, threads, timed waits, sockets, text files, shell quoting and
progress."""
