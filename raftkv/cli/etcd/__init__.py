"""The program `raftkv-etcd`: translates the flags of etcd into the arguments and settings of a node."""
