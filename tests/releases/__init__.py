"""What earlier releases offered still works: their interface, their clients and their nodes."""
