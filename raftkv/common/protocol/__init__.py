"""What clients and nodes must agree on: operations and their encoding, errors, limits, addresses and keys of locks."""
