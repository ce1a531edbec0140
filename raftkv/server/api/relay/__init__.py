"""Carries the calls of clients that can't reach the leader: follower.py passes them on, and leader.py receives them.

A relay does not decode the client's messages. So the session stays the client's, and a retry by another route is
applied once. Members relay calls through an RPC of its own, Relay, so that the leader never takes the client for the
member that relays, and gives it none of that member's rights.

A follower does not relay the writes of etcd's clients, but forwards them (services/requests/forwarding.py).
"""
