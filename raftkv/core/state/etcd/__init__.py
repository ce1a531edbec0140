"""The part of the state machine that carries out requests of etcd's API."""
