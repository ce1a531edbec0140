"""The tests of the source, in the same folders as in raftkv/."""
