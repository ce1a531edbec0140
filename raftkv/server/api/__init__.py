"""The APIs of a node. Each decodes a request, calls the server (raftkv/server/services), and encodes the response."""
