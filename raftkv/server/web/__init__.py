"""Shows Raft at work: what each member does at a moment, as a page in a browser, in a terminal, or from a recording."""
