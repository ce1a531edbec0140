"""The promise for small machines, under a real kernel in a virtual machine."""
