"""Plans, without I/O, the steps that make a cluster match its folder.

`raftkv apply` takes them; `setup` prints them.
"""
