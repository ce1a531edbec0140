"""Keys with their revisions, ranges, transactions, and views of a prefix."""
