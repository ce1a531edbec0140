"""The command DOCTOR, which looks at a cluster and names what is wrong."""
