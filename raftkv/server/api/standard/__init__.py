"""gRPC's standard services: health checks and reflection."""
