"""What `raftkv-node` does as a process, around the node itself."""
