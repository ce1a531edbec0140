"""Changes the members and the leader at the request of an operator, and knows where the members serve clients."""
