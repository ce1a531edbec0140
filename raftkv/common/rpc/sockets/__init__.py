"""Opens sockets: listening ones, and connections to other machines."""
