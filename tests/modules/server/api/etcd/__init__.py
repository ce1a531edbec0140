"""The services of etcd's API."""
