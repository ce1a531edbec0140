"""The other members: who they are, the transport to them, snapshot transfer, and bootstrapping a cluster."""
