"""The parts of `raftkv-node` that concern its process: arguments, log, health checks and the service manager."""
