"""What each call costs a node, before and after its store has filled up."""
