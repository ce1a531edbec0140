"""The I/O of `raftkv apply`: it looks at the folder, the machines and the members, and takes the planned steps."""
