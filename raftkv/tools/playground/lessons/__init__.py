"""The lessons of the playground."""
